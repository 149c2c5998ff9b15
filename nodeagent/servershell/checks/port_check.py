"""Reports which ports of this machine are in use, and by which program. The coordinator asks for this report before
it lets a role start on the server.

The check runs in a thread, because it reads /proc and briefly binds ports. Unless the server agent runs as root, it
cannot name the programs of other users.
"""

import contextlib
from collections.abc import Iterator

import anyio.to_thread

from nodeagent.servershell.checks import prepare_check
from tiercast_core.host import port_holders, procfs
from tiercast_core.propagation.protocol import port_messages


async def check(query: port_messages.PortCheck) -> port_messages.PortCheckResult:
    """Return those of the requested ports that are in use."""
    return port_messages.PortCheckResult(await anyio.to_thread.run_sync(lambda: tuple(_ports_in_use(query))))


def _ports_in_use(query: port_messages.PortCheck) -> Iterator[port_messages.UnavailablePort]:
    for address, port in query.places[: port_messages.PLACES]:
        reason = prepare_check.bind_problem(address, port)
        if reason is not None:
            holder = _describe_port_holder(port)
            yield port_messages.UnavailablePort(address, port, f"{holder} listens there" if holder else reason)


def _describe_port_holder(port: int) -> str:
    """Describe the program that listens on a port, as in `nginx (pid 812)`. Return an empty string if it is not
    visible.
    """
    sockets = port_holders.listening_sockets(port)
    for process in procfs.processes() if sockets else ():
        if not sockets.isdisjoint(port_holders.open_files(process.pid)):
            with contextlib.suppress(OSError):
                name = (procfs.PROC / str(process.pid) / "comm").read_text(errors="replace").strip()
                return f"{name} (pid {process.pid})"
    return ""
