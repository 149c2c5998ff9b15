"""Makes `state/<role>/` lead to the data of a renamed role, whose directory keeps the role's first name.

The server agent records the last name of each state directory, and creates a link when it sees that name change. A role
without a recorded name gets no link, because a script that reads `state/*` would then find its data twice.

Invariants:

- A role never reaches another role's data through a link of this module.
- No directory, and no link that a user has made, is replaced or deleted.
"""

import contextlib
import os
import pathlib
import re
from collections.abc import Mapping

import msgspec

from tiercast.common import atomic_file
from tiercast_core.host import file_status

NAMES = ".names"
_TARGET = re.compile(r"\./([^/]+)/\.")
"""The spelling of the target tells these links from those of a user."""


def linked_state_name(path: pathlib.Path) -> str:
    """Return the name of the state directory to which `path` leads, or an empty string if `path` is not such a link."""
    try:
        match = _TARGET.fullmatch(os.readlink(path))  # noqa: PTH115 pathlib would normalise the target
    except OSError:
        return ""
    return match[1] if match else ""


def links_to(state: pathlib.Path, identity: str) -> list[pathlib.Path]:
    """Return the links to one state directory."""
    return [path for path in sorted(state.iterdir()) if linked_state_name(path) == identity]


def last_names(state: pathlib.Path) -> dict[str, str]:
    """Return the name of the role that has last used each state directory."""
    try:
        return msgspec.json.decode((state / NAMES).read_bytes(), type=dict[str, str])
    except OSError, msgspec.DecodeError:
        return {}


def record_names(state: pathlib.Path, roles: Mapping[str, str]) -> None:
    """Record the names of the server's roles, which are given by identity, and link each new name if it is free. A
    failure is ignored, because no program needs the links.
    """
    with contextlib.suppress(OSError):
        known = last_names(state)
        changed = {identity: role for identity, role in roles.items() if known.get(identity) != role}
        for identity, role in changed.items():
            for outdated in {*links_to(state, identity)} - {state / role}:
                outdated.unlink()
            if linked_state_name(link := state / role) not in {"", identity}:
                link.unlink()
            is_new_name = identity in known or not file_status.exists(state / identity)
            if is_new_name and role not in roles and not os.path.lexists(link):
                link.symlink_to(f"./{identity}/.")
        if changed:
            atomic_file.replace(state, NAMES, msgspec.json.encode(known | changed), durable=False)


def create_directory(state: pathlib.Path, identity: str) -> pathlib.Path:
    """Create and return a state directory, in place of any link of that name. Raises `OSError` on failure."""
    folder = state / identity
    if linked_state_name(folder):
        folder.unlink(missing_ok=True)
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    return folder
