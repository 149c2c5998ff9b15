"""Checks that the demo can run on this machine, and reports all obstacles together."""

import pathlib
import socket

from bench.artifacts import shop
from bench.demo import addresses, documents, engine, observe, release
from tiercast import errors
from tiercast.common import limits, redaction


def check(kind: engine.Kind = engine.Kind.RAFT) -> None:
    """Raise `InUseError` if an address or port that the demo needs is not available, or `NotFoundError` if the
    storage backend is not installed.
    """
    engine.check(kind)
    check_free(needed() | engine.endpoints(kind))


def check_free(endpoints: set[observe.Endpoint], user: str = "demo") -> None:
    """Raise `InUseError` if one of the addresses and ports is not available. `user` names what needs them."""
    refused = {endpoint: reason for endpoint in sorted(endpoints) if (reason := _refusal(endpoint))}
    if not refused:
        return
    listeners = observe.holders(refused)
    lines = [
        f"{address}:{port} ({reason}{_owner(listeners.get((address, port)))})"
        for (address, port), reason in refused.items()
    ]
    more = f", and {len(lines) - 5} more" if len(lines) > 5 else ""
    raise errors.InUseError(f"the {user} cannot listen on {', '.join(lines[:5])}{more}", hint=_hint(listeners, user))


def needed() -> set[observe.Endpoint]:
    """Return every address and port on which the demo will listen."""
    wanted = {(server.address, limits.PORT_SHELL) for server in addresses.PLACES.values()}
    wanted |= {addresses.MIC, addresses.WS, (addresses.FIRST.address, limits.PORT_RAFT), *addresses.ICS}
    for edition in (documents.EXAMPLE, documents.CHANGE, documents.WITHOUT_NORTH, documents.CORRECTED):
        wanted |= {observe.endpoint(program) for program in edition.programs.values()}
    return wanted | {(addresses.PLACES[name].address, shop.PORT) for name in release.SERVERS}


def _refusal(endpoint: observe.Endpoint) -> str:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(endpoint)
        except OSError as error:
            return redaction.reason(error)
    return ""


def _owner(process: observe.Process | None) -> str:
    if process is None:
        return ""
    try:
        words = pathlib.Path(f"/proc/{process.pid}/cmdline").read_bytes().split(b"\0")
    except OSError:
        words = []
    return f": pid {process.pid}, {b' '.join(words).decode(errors='replace').strip()[:100]}"


def _hint(listeners: dict[observe.Endpoint, observe.Process], user: str) -> str:
    if not listeners:
        return "find the processes that use these ports with `ss -lntp`"
    pids = " ".join(str(pid) for pid in sorted({process.pid for process in listeners.values()}))
    return f"check whether another {user} is running; if one was killed, remove its processes with: kill -9 {pids}"
