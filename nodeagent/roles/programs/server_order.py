"""Orders the starts and restarts of the roles of one server according to `start_after`.

A program starts after the roles in its `start_after` are ready. If one revision restarts both the program and
those roles, the program stops first. Worker processes learn about each other through
`nodeagent.supervision.ready_marks`. When whole worker processes stop, the server agent orders the stops instead
(`nodeagent.servershell.workers.node_set`).
"""

import pathlib

import anyio

from nodeagent.roles.programs import program
from nodeagent.supervision import ready_marks
from tiercast.common import limits, wording
from tiercast_core import role
from tiercast_core.document import long_stops

PAUSE_S = 0.2


async def wait_for_dependencies(target: program.Program, timeout_s: float, *, may_repeat: bool = False) -> None:
    """Wait until every role of `start_after` is ready in the current revision. Raises `RoleRefusedError` if one
    of them does not become ready.

    A long stop on the server can delay those roles for longer than a start may take. If the caller `may_repeat` the
    start, the error then has the code `long_stops.DRAINING`, and comes before the start times out.
    """
    context, deadline = target.context, anyio.current_time() + timeout_s
    has_drained = False
    while missing := [
        name
        for name in target.params.start_after
        if not ready_marks.is_ready(_workers_directory(context), name, context.view().version)
    ]:
        has_drained = has_drained or (may_repeat and any(ready_marks.draining_programs(_workers_directory(context))))
        if has_drained and anyio.current_time() + timeout_s / 2 >= deadline:
            await anyio.sleep(PAUSE_S)
            raise role.RoleRefusedError(long_stops.DRAINING, "another program is still stopping")
        if anyio.current_time() + PAUSE_S >= deadline and not has_drained:
            verb = "is" if len(missing) == 1 else "are"
            raise role.RoleRefusedError(
                "waits_for",
                f"{wording.listing(missing)} {verb} not ready on this server (required by start_after)",
            )
        await anyio.sleep(PAUSE_S)


async def wait_for_dependents(context: role.Context) -> None:
    """Delay a role's restart until its dependent programs have stopped. A dependent program lists the role in
    `start_after`. The wait covers only the programs that are also being restarted, and has a timeout that
    does not run while one of them is draining.
    """
    nodes = _workers_directory(context)
    with anyio.move_on_after(limits.NODE_STOP_TIMEOUT_S) as timer:
        while ready_marks.has_changing_dependent(nodes, context.role, context.view().version):
            if any(ready_marks.draining_programs(nodes, context.role)):
                timer.deadline = anyio.current_time() + limits.NODE_STOP_TIMEOUT_S
            await anyio.sleep(PAUSE_S)


def _workers_directory(context: role.Context) -> pathlib.Path:
    return pathlib.Path(context.server_directory) / "nodes"
