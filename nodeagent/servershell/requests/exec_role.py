"""Finds the user, directory and environment of a role's program, for `tiercast exec --as`.

The values follow from the revision that the server runs, so they exist even while the program is down.
"""

import functools
from typing import NamedTuple

import msgspec

from coordinator import effects, names, role
from coordinator.config import active_references, expansion
from coordinator.host import compatibility, role_types
from nodeagent.servershell.local import view_socket
from nodeagent.supervision import active_state, role_errors, secret_cache
from tiercast import errors
from tiercast.common import clock, settings


class RunningRole(NamedTuple):
    """A role in the revision that the server runs."""

    expanded: expansion.Expanded
    placed: expansion.PlacedRole
    node: names.NodeName


def command_template(
    running: RunningRole, layout: settings.ServerDirectoryLayout, launcher: effects.Launcher
) -> effects.Command:
    """Return the environment, directory and bounds of a role's program. Raises `RefusedError` if the role has no
    program, and `RoleRefusedError` if the server lacks its user or one of its secrets.
    """
    expanded, placed, _ = running
    if compatibility.is_server_in_mode_0_1(str(layout.root)):
        placed = msgspec.structs.replace(placed, references={})
    kind = role_types.with_builtin_job(role_types.load()).get(placed.type)
    if kind is None or kind.program is None:
        raise errors.RefusedError(f"{placed.name} is a role of type {placed.type}, which has no program")
    followed = active_references.resolve(expanded, placed, active_state.read_followed(layout.root))
    try:
        command = kind.program(kind.read(followed.running_params), _context(running, layout, launcher))
    except (role.RoleRefusedError, OSError):
        raise
    except Exception as error:  # noqa: BLE001 code of a role type, whose faults must not end the server agent
        raise errors.RefusedError(f"the role type {placed.type!r} {role_errors.describe_unexpected(error)}") from None
    # The command stays out of the role's cgroup, where it would count as a leftover of the program.
    return msgspec.structs.replace(
        command, log_path="", bounds=msgspec.structs.replace(command.bounds, control_group="")
    )


def _context(running: RunningRole, layout: settings.ServerDirectoryLayout, launcher: effects.Launcher) -> role.Context:
    placed = running.placed
    log_path = str(layout.logs / f"{placed.name}.log")
    return role.Context(
        role=placed.name,
        server=placed.server or names.ServerName(""),
        site=placed.site or names.SiteName(""),
        address=placed.address,
        node_directory=str(layout.nodes / running.node),
        state_directory=str(layout.state / placed.identity),
        server_directory=str(layout.root),
        log_path=log_path,
        socket=layout.socket(view_socket.SOCKET),
        clock=clock.SystemClock(),
        random=clock.SystemRandom(),
        launcher=launcher,
        view=lambda: role.View(names.NO_VERSION, names.Digest(""), b"", second_schema=False),
        changed=lambda: None,
        background=lambda _function: None,
        secret=functools.partial(secret_cache.Cache(layout.root).reveal, log_path),
    )
