"""Keeps a role from starting after an upgrade has changed its behaviour, until the user changes or restarts the role.

The server agent writes one file for each such role, and the role's worker process deletes it.
"""

import hashlib
import pathlib
from collections.abc import Mapping

import msgspec

from tiercast.common import atomic_file
from tiercast_core import role

FOLDER = "unreviewed"
CODE = "unreviewed"


def _digest(params: Mapping[str, object]) -> str:
    return hashlib.sha256(msgspec.json.encode(params, order="sorted")).hexdigest()


def _read(root: pathlib.Path, name: str) -> tuple[str, str] | None:
    """Return the digest of the role's parameters and the reason, if the role is unreviewed."""
    try:
        digest, _, reason = (root / FOLDER / name).read_text(errors="replace").partition("\n")
    except FileNotFoundError:
        return None
    return digest, reason


def add(root: pathlib.Path, name: str, params: Mapping[str, object], reason: str) -> None:
    """Keep a role from starting with these parameters. Raises `OSError` on failure."""
    (root / FOLDER).mkdir(mode=0o700, exist_ok=True)
    atomic_file.replace(root / FOLDER, name, f"{_digest(params)}\n{reason}".encode(), durable=True)


def check(root: pathlib.Path, name: str) -> None:
    """Raise `RoleRefusedError` if the role must not start."""
    if (entry := _read(root, name)) is not None:
        raise role.RoleRefusedError(CODE, entry[1])


def release(root: pathlib.Path, name: str) -> None:
    if _read(root, name) is not None:
        (root / FOLDER / name).unlink(missing_ok=True)


def release_if_changed(root: pathlib.Path, name: str, params: Mapping[str, object]) -> None:
    if (entry := _read(root, name)) is not None and entry[0] != _digest(params):
        release(root, name)
