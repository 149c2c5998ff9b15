"""Finds out whether a change would restart all programs of a worker process, without changing any program."""

import anyio.to_thread

from nodeagent.servershell.checks import prepare_check, rehearsal
from tiercast_core.document import topology
from tiercast_core.document.changes import diff
from tiercast_core.host import logs

_LOG = logs.Log("servershell")


async def restarts_all_programs(check_env: rehearsal.CheckEnv, running: topology.Node, planned: topology.Node) -> bool:
    """Return whether every program needs a restart for its new parameters, and accepts them. A program that rejects its
    parameters keeps running.
    """
    before = {placed.name: placed for placed in running.roles}

    def needs_restarts() -> bool:
        pairs = ((before[placed.name], placed) for placed in planned.roles)
        try:
            if not all(diff.needs_restart(old, new, check_env.catalogue) for old, new in pairs):
                return False
        except Exception:  # noqa: BLE001 code of a role type, whose faults must not end the root process of a server
            _LOG.crashed("a role type raised an exception while comparing parameters", node=planned.name)
            return False
        return not prepare_check.role_problems(
            planned.roles, running.roles, check_env.catalogue, (), check_env.layout.nodes
        )

    if not await anyio.to_thread.run_sync(needs_restarts):
        return False
    return not any([await rehearsal.run_check(check_env, placed) for placed in planned.roles])
