"""Finds the memory-backed directories in which a server keeps the decrypted secrets of its running programs, and the
`renewals` of its standby groups.

The directory for secrets has one subdirectory for each role. All of them belong to the user of the server agent, and
other users can pass through them but not list them, so the owner and mode of each file decide who can read it.
"""

import contextlib
import hashlib
import os
import pathlib
import shutil
import stat
from collections.abc import Iterator

BASES = ("/run", "/dev/shm")  # noqa: S108 `_is_owned_directory` rejects a directory that someone else has created there
"""The memory-backed directories to try, in order of preference. systemd can delete a user's files in /dev/shm
when that user logs out.
"""
IN_MEMORY = frozenset({"tmpfs", "ramfs"})
MODE = 0o711


def ensure_secrets_directory(server_directory: pathlib.Path) -> pathlib.Path:
    """Return the server's directory for secrets, creating it if necessary. Raises `OSError` on failure.

    If the machine has no usable memory-backed file system, the result is `run/secrets/` on the server's disk.
    """
    *preferred, on_disk = _candidates(server_directory)
    for candidate in preferred:
        with contextlib.suppress(OSError):
            if _file_system(candidate.parent) in IN_MEMORY:
                create_unlistable(candidate)
                return candidate
    on_disk.parent.mkdir(mode=0o700, exist_ok=True)
    create_unlistable(on_disk)
    return on_disk


def lease_renewal_directory(server_directory: pathlib.Path) -> pathlib.Path | None:
    """Return the server's directory for renewals without creating it, or None if no file system in memory is usable."""
    for candidate in _tmpfs_paths(server_directory, "renewals"):
        is_free = not os.path.lexists(candidate) and os.access(candidate.parent, os.W_OK)
        with contextlib.suppress(OSError):
            if (is_free or _is_owned_directory(candidate)) and _file_system(candidate.parent) in IN_MEMORY:
                return candidate
    return None


def create_unlistable(directory: pathlib.Path) -> None:
    """Create a directory that other users can traverse but not list. Raises `OSError` if the directory already
    exists and belongs to another user.
    """
    directory.mkdir(mode=0o700, exist_ok=True)
    if not _is_owned_directory(directory):
        raise PermissionError(f"the directory for decrypted secrets, {directory}, belongs to another user")
    directory.chmod(MODE)


def roles(server_directory: pathlib.Path) -> frozenset[str]:
    """Return the names of the roles that have decrypted secrets on this server."""
    return frozenset(path.name for root in _existing(server_directory) for path in root.glob("*"))


def remove_role_secrets(server_directory: pathlib.Path, role_name: str) -> None:
    """Delete the files that hold a role's decrypted secrets."""
    for root in _existing(server_directory):
        shutil.rmtree(root / role_name, ignore_errors=True)


def remove_all(server_directory: pathlib.Path) -> None:
    """Delete the server's decrypted secrets and renewals. Call this function only when none of the server's programs is
    running.
    """
    for root in (
        *_existing(server_directory),
        *filter(_is_owned_directory, _tmpfs_paths(server_directory, "renewals")),
    ):
        shutil.rmtree(root, ignore_errors=True)


def _existing(server_directory: pathlib.Path) -> Iterator[pathlib.Path]:
    return (candidate for candidate in _candidates(server_directory) if _is_owned_directory(candidate))


def _candidates(server_directory: pathlib.Path) -> list[pathlib.Path]:
    return [*_tmpfs_paths(server_directory, "secrets"), server_directory / "run" / "secrets"]


def _tmpfs_paths(server_directory: pathlib.Path, purpose: str) -> list[pathlib.Path]:
    digest = hashlib.sha256(os.fsencode(server_directory.resolve())).hexdigest()[:16]
    return [pathlib.Path(base, f"tiercast-{purpose}-{digest}") for base in BASES]


def _is_owned_directory(directory: pathlib.Path) -> bool:
    try:
        status = directory.lstat()
    except OSError:
        return False
    return stat.S_ISDIR(status.st_mode) and status.st_uid == os.geteuid()


def _file_system(directory: pathlib.Path) -> str:
    """Return the type of the file system that contains a directory; see proc_pid_mounts(5)."""
    lines = pathlib.Path("/proc/self/mounts").read_text(errors="replace").splitlines()
    types = {fields[1]: fields[2] for fields in map(str.split, lines)}
    path = directory.resolve()
    return next((types[str(place)] for place in (path, *path.parents) if str(place) in types), "")
