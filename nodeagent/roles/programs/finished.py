"""Remember finished programs: with `restart: on-failure` or `never`, a program that exited with status 0 is not
started again with the same parameters, even after a restart of its node or machine.
"""

import contextlib
import hashlib
import pathlib
from typing import Any

import msgspec

from nodeagent.roles import process_params
from nodeagent.roles.programs import program

MARKS_SINCE = 3
"""The protocol version of the first release that wrote these marks."""


def is_done(now: program.Program) -> bool:
    """Whether it exited with status 0 under these parameters."""
    if now.params.restart_policy == "always":
        return False
    with contextlib.suppress(OSError):
        return _place(now).read_bytes() == _mark(now)
    return False


def keep(now: program.Program) -> None:
    """Record its exit with status 0. On a full disk nothing is recorded, and the program runs once more after a
    restart of its node.
    """
    with contextlib.suppress(OSError):
        _place(now).write_bytes(_mark(now))


def forget(now: program.Program) -> None:
    """Let it run once more."""
    with contextlib.suppress(OSError):
        _place(now).unlink(missing_ok=True)


def _place(now: program.Program) -> pathlib.Path:
    return now.state / "files" / f".{now.context.role}.done"


def _mark(now: program.Program) -> bytes:
    """Return a digest of the parameters that the program sees.

    A parameter of a later release counts only if it is set, so that an upgrade does not run the program again.
    """
    blank = process_params.ProcessParams(command=now.params.command)
    quiet = {name: getattr(blank, name) for name in process_params.QUIET}
    values = msgspec.to_builtins(msgspec.structs.replace(now.params, **quiet))
    for since, paths in process_params.SINCE.items():
        for path in paths if since > MARKS_SINCE else ():
            _drop_if_unset(values, path.split("."))
    return hashlib.sha256(msgspec.json.encode(values, order="sorted")).hexdigest().encode()


def _drop_if_unset(values: dict[str, Any], path: list[str]) -> None:
    for key in [key for key in values if path[0] in {key, "*"}]:
        if len(path) == 1 and not values[key]:
            del values[key]
        elif len(path) > 1 and isinstance(values[key], dict):
            _drop_if_unset(values[key], path[1:])
