"""Finds the user, directory and environment of a role's program, for `tiercast exec --as`.

The values follow from the revision that the server runs, so they exist even while the program is down.
"""

from typing import NamedTuple

import msgspec

from nodeagent.servershell.checks import rehearsal
from nodeagent.servershell.local import view_socket
from nodeagent.supervision import active_state, role_errors
from tiercast import errors
from tiercast.common import settings
from tiercast_core import effects, names, role
from tiercast_core.document import active_references, expansion
from tiercast_core.host import role_types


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
    expanded, placed, node = running
    catalogue = role_types.with_builtin_job(role_types.load())
    kind = catalogue.get(placed.type)
    if kind is None or kind.program is None:
        raise errors.RefusedError(f"{placed.name} is a role of type {placed.type}, which has no program")
    followed = active_references.resolve(expanded, placed, active_state.read_followed(layout.root))
    check_env = rehearsal.CheckEnv(placed.server or names.ServerName(""), layout, catalogue, launcher)
    try:
        context = msgspec.structs.replace(
            rehearsal.detached_context(check_env, placed),
            node_directory=str(layout.nodes / node),
            socket=layout.socket(view_socket.SOCKET),
        )
        command = kind.program(kind.read(followed.running_params), context)
    except role.RoleRefusedError, OSError:
        raise
    except Exception as error:  # noqa: BLE001 code of a role type, whose faults must not end the server agent
        raise errors.RefusedError(f"the role type {placed.type!r} {role_errors.describe_unexpected(error)}") from None
    # The command stays out of the role's cgroup, where it would count as a leftover of the program.
    return msgspec.structs.replace(
        command, log_path="", bounds=msgspec.structs.replace(command.bounds, control_group="")
    )
