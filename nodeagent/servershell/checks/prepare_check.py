"""Finds the parts of a prepared revision that cannot work on this machine: ports, addresses, parameters, commands
and directories.

Call these functions in a thread, because they read files and briefly bind ports. They start no program, and check
only new and changed roles. A resource that this server's current configuration uses is never reported as a
conflict.
"""

import pathlib
import socket
from collections.abc import Collection, Iterable, Iterator

import msgspec

from nodeagent.supervision import orphans, role_errors
from tiercast.common import redaction
from tiercast_core import names, role
from tiercast_core.document import expansion
from tiercast_core.host import port_holders
from tiercast_core.propagation import site_reader
from tiercast_core.propagation.child import prepared_body
from tiercast_core.support import dns_names

FINDINGS = 50  # of one server; more would not be read
SENTENCE = 400  # characters of a role type's message
_UNUSED_ADDRESS = "127.255.255.254"  # only a program that listens on all addresses takes a port here


RoleProblem = prepared_body.Problem
"""A problem with a role. Its code is `unknown_type`, `invalid_params`, `address`, `port` or `local`."""


def check_body(
    server: names.ServerName,
    body: bytes,
    now: expansion.Expanded | None,
    catalogue: role.Catalogue,
    workers: pathlib.Path | None = None,
) -> tuple[RoleProblem, ...]:
    """Decode the prepared document `body`, and return the problems that its roles would have on this server. `now`
    is the currently accepted document.

    The server has already parsed `body` once, so the document's limits are not checked again.
    """
    return find_problems(server, site_reader.read(body, server), now, catalogue, workers)


def find_problems(
    server: names.ServerName,
    new: expansion.Expanded,
    now: expansion.Expanded | None,
    catalogue: role.Catalogue,
    workers: pathlib.Path | None = None,
) -> tuple[RoleProblem, ...]:
    """Return the problems that the new and changed roles of the document `new` would have on this server. `now` is
    the currently accepted document.
    """
    running = () if now is None else now.by_server.get(server, ())
    entry = None if now is None else now.document.servers.get(server)
    former = [address for some in (() if entry is None else entry.former.values()) for address in some]
    return role_problems(new.by_server.get(server, ()), running, catalogue, former, workers)


def role_problems(
    new: Iterable[expansion.PlacedRole],
    now: Iterable[expansion.PlacedRole],
    catalogue: role.Catalogue,
    former_addresses: Collection[str] = (),
    workers: pathlib.Path | None = None,
) -> tuple[RoleProblem, ...]:
    """Return the problems that the `new` roles would have if they replaced the roles `now`, which may also
    listen on the server's `former_addresses`. `workers` is the parent of the worker processes' directories.
    """
    before = {item.name: item for item in now if item.running}
    ports_in_use = {place for item in before.values() for place in _endpoints(item, catalogue)}
    ports_in_use |= {(address, port) for _, port in ports_in_use for address in former_addresses}
    result: list[RoleProblem] = []
    for placed in new:
        if placed.running and placed != before.get(placed.name):
            result += _problems_of_role(placed, ports_in_use, catalogue, workers)
    return tuple(result[:FINDINGS])


def _problems_of_role(
    placed: expansion.PlacedRole,
    ports_in_use: set[tuple[str, int]],
    catalogue: role.Catalogue,
    workers: pathlib.Path | None,
) -> Iterator[RoleProblem]:
    role_type = catalogue.get(placed.type)
    if role_type is None:
        yield RoleProblem(placed.name, "unknown_type", f"the role type {placed.type!r} is not installed on this server")
        return
    try:
        params = role_type.read(placed.running_params)
    except msgspec.ValidationError as error:
        yield RoleProblem(placed.name, "invalid_params", redaction.reason(error))
        return
    if (reason := bind_problem(placed.address, 0)) is not None:
        yield RoleProblem(
            placed.name, "address", f"the address {placed.address} does not belong to this machine ({reason})"
        )
        return
    try:
        ports, problems = role_type.ports(params), role_type.check(params)
    except Exception as error:  # noqa: BLE001 code of a role type, whose faults must not end the root process of a server
        detail = f"the check of the role type {placed.type!r} {role_errors.describe_unexpected(error)}"
        yield RoleProblem(placed.name, "local", detail[:SENTENCE])
        return
    for port in ports:
        reason = _port_problem(placed, port, ports_in_use)
        if reason is not None and not (workers and _is_held_by_own_program(workers, placed, port)):
            yield RoleProblem(placed.name, "port", f"cannot listen on {placed.address}:{port} ({reason})")
    for sentence in problems:
        yield RoleProblem(placed.name, "local", sentence[:SENTENCE])


def _port_problem(placed: expansion.PlacedRole, port: int, ports_in_use: set[tuple[str, int]]) -> str | None:
    """Return why a role cannot listen on a port, unless a running role holds that port. A program may listen on all
    addresses, and then holds its port at a new address too.
    """
    is_used = any(used == port for _, used in ports_in_use)
    if (placed.address, port) in ports_in_use or (is_used and dns_names.is_name(placed.address)):
        return None
    is_program = placed.type == "process"
    reason = bind_problem(placed.address, port, for_program=is_program)
    if reason is None or not is_used:
        return reason
    return None if bind_problem(_UNUSED_ADDRESS, port, for_program=is_program) == reason else reason


def _is_held_by_own_program(workers: pathlib.Path, placed: expansion.PlacedRole, port: int) -> bool:
    """Return whether the role's running program listens on a port, which no probe of that program needs to name."""
    directories = (one for one in workers.glob("*") if orphans.recorded_processes(one, placed.name))
    processes = (process for one in directories for process in orphans.find_processes(one, placed.name))
    return port_holders.is_held_by(processes, dns_names.listening_address(placed.address), port)


def _endpoints(placed: expansion.PlacedRole, catalogue: role.Catalogue) -> list[tuple[str, int]]:
    role_type = catalogue.get(placed.type)
    if role_type is None:
        return []
    try:
        return [(placed.address, port) for port in role_type.ports(role_type.read(placed.running_params))]
    except Exception:  # noqa: BLE001 as above
        return []


def bind_problem(address: str, port: int, *, for_program: bool = False) -> str | None:
    """Try to listen at an address and port, and release the port immediately. Return the reason for a failure, or
    None on success.

    If `for_program` is set, a permission error counts as success, because the program may have privileges that the
    server agent lacks.
    """
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_STREAM) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind((dns_names.listening_address(address), port))
            probe.listen(1)
    except PermissionError as denied:  # as at its start: a program may have a privilege that the server agent lacks
        return None if for_program else redaction.reason(denied)
    except OSError as problem:
        return redaction.reason(problem)
    except (OverflowError, TypeError) as problem:
        return redaction.reason(problem)
    return None
