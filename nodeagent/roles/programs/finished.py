"""Remembers which one-off programs have succeeded.

A program that has exited with status 0, and whose restart policy is not `always`, does not run again with the
same parameters, even after its worker process or its machine has restarted.
"""

import contextlib
import hashlib
import pathlib
from typing import Any

import msgspec

from nodeagent.roles import process_params
from nodeagent.roles.programs import program
from tiercast_core.host import safe_files

_MARK_BYTES = 128
_HASHED_IF_SET = (
    *("ready.done", "stop.scope", "ready.address", "health.address", "sandbox", "position", "voters"),
    *("data_directory", "identity", "group_identity", "restart_when", "restart_when.references", "secrets"),
    *("secrets.*.generate", "artifacts", "keys", "settings", "settings_json", "settings_keep_names", "settings_turns"),
    "metrics",
)
"""The parameters that a stored digest includes only if they are set. Add every new parameter, and keep the order.
Otherwise an upgrade of Tiercast runs every finished program again.
"""


def is_done(target: program.Program) -> bool:
    """Return whether the program has already succeeded with these parameters. If they differ only in how they name
    root, the program counts as done, and its record is updated.
    """
    if target.params.restart_policy == "always":
        return False
    with contextlib.suppress(OSError):
        mark = safe_files.read(_marker_path(target), target.state, _MARK_BYTES)
        if mark == _params_digest(target):
            return True
        users = process_params.ROOT_OR_UNSET
        if target.params.user in users and any(mark == _params_digest(target, user=user) for user in users):
            mark_done(target)
            return True
    return False


def mark_done(target: program.Program) -> None:
    """Record that the program has succeeded. If the disk is full, nothing is recorded, and the program runs again
    when its worker process restarts.
    """
    with contextlib.suppress(OSError):
        safe_files.replace(_marker_path(target), target.state, _params_digest(target), durable=False)


def clear_done(target: program.Program) -> None:
    """Delete the record that a one-off program has succeeded, so that the program runs again."""
    with contextlib.suppress(OSError):
        safe_files.remove(_marker_path(target), target.state)


def _marker_path(target: program.Program) -> pathlib.Path:
    return target.state / "files" / f".{target.identity}.done"


def _params_digest(target: program.Program, **changes: object) -> bytes:
    """Return a digest of the parameters that affect a one-off program. The program runs again when the digest
    changes.
    """
    blank = process_params.ProcessParams(command=target.params.command)
    quiet = {name: getattr(blank, name) for name in process_params.QUIET} | {"start_timeout": "5m"}  # as stored
    values = msgspec.to_builtins(msgspec.structs.replace(target.params, **quiet, **changes))
    if target.params.ready is blank.ready:  # a stored digest must not depend on the server's default
        values["ready"]["after"] = "1s"
    del values["stop"]["delay"]  # like the quiet parameters, the delay never restarts a program
    for path in _HASHED_IF_SET:
        _drop_if_unset(values, path.split("."))
    return hashlib.sha256(msgspec.json.encode(values, order="sorted")).hexdigest().encode()


def _drop_if_unset(values: dict[str, Any], path: list[str]) -> None:
    for key in [key for key in values if path[0] in {key, "*"}]:
        if len(path) == 1 and not values[key]:
            del values[key]
        elif len(path) > 1 and isinstance(values[key], dict):
            _drop_if_unset(values[key], path[1:])
