"""Keeps the settings with which a role's program can start if the current ones fail, and deletes withdrawn ones.

The values of a role with `settings` are in the server's folder `settings/`, so that a program with its own user cannot
choose the variables of its next start. The Python client keeps its caches below the role's state directory. The
program can write there, so this module only ever deletes in that place.
"""

import contextlib
import pathlib
from collections.abc import Collection

import msgspec

from tiercast.common import atomic_file, redaction
from tiercast.settings import cache_file
from tiercast_core.host import file_status, logs, safe_files

FOLDER = "settings"
CACHE_VARIABLE = "TIERCAST_SETTINGS_CACHE"
CACHE_FOLDER = "files/.settings"
_CACHE_BYTES = 64 * 1024 * 1024  # far more than a folder of settings, and little enough to read at once
_LOG = logs.Log("settings")


class _Header(msgspec.Struct):
    prefix: str


def load(server_directory: pathlib.Path, identity: str, prefix: str) -> cache_file.Cached | None:
    """Return a role's saved values of a folder. If they exist but are unusable, log the reason."""
    try:
        saved = msgspec.json.decode(
            (server_directory / FOLDER / f"{identity}.json").read_bytes(), type=cache_file.Cached
        )
    except FileNotFoundError:
        return None
    except (OSError, ValueError) as error:
        _LOG.warning("cannot read the last good settings", role=identity, reason=redaction.reason(error))
        return None
    return saved if saved.prefix == prefix else None


def store(server_directory: pathlib.Path, identity: str, saved: cache_file.Cached) -> None:
    """Save a role's values durably. Raises `OSError` on failure."""
    atomic_file.make_directories(server_directory / FOLDER)
    atomic_file.replace(server_directory / FOLDER, f"{identity}.json", msgspec.json.encode(saved), durable=True)


def discard(server_directory: pathlib.Path, identity: str) -> None:
    """Delete the values of a role that no longer has `settings`."""
    try:
        (server_directory / FOLDER / f"{identity}.json").unlink(missing_ok=True)
    except OSError as error:
        _LOG.warning("cannot delete withdrawn settings", role=identity, reason=redaction.reason(error))


def remove_withdrawn(
    server_directory: pathlib.Path, identities: Collection[str] = (), published: tuple[str, ...] = ()
) -> bool:
    """Delete all saved values and caches, except those that the roles with these `identities` have of the `published`
    prefixes. Return whether that has succeeded.

    A role's parameters do not count, because the role returns to its earlier ones if a release fails.
    """
    is_complete = True
    for path in (*server_directory.glob(f"{FOLDER}/*"), *server_directory.glob("state/*")):
        try:
            if path.parent.name == FOLDER:
                identity = path.name.removesuffix(".new").removesuffix(".json")
                _remove_values(path, published if identity in identities else ())
            elif file_status.is_dir(path) and (
                path.name in identities or not file_status.is_symlink(path)
            ):  # a rename leaves a link
                _remove_caches(path, published if path.name in identities else ())
        except OSError as error:
            _LOG.warning("cannot delete withdrawn settings", path=str(path), reason=redaction.reason(error))
            is_complete = False
    return is_complete


def _remove_values(path: pathlib.Path, kept: tuple[str, ...]) -> None:
    with contextlib.suppress(FileNotFoundError):
        prefix = _prefix_of(path.read_bytes())  # None while the worker process is writing the file
        if not kept or not (prefix is None or prefix.startswith(kept)):
            path.unlink()


def _remove_caches(state: pathlib.Path, kept: tuple[str, ...]) -> None:
    with (
        contextlib.suppress(FileNotFoundError, NotADirectoryError, safe_files.UnsafePathError),
        safe_files.open_folder(state / CACHE_FOLDER, state, safe_files.SymlinkPolicy.NONE) as folder,
    ):
        for name in folder.names():
            prefix = None
            with contextlib.suppress(FileNotFoundError, safe_files.UnsafePathError), folder.open_file(name) as file:
                prefix = _prefix_of(file.read(_CACHE_BYTES))
            if prefix is None or not prefix.startswith(kept):
                folder.remove_tree(name)


def _prefix_of(data: bytes) -> str | None:
    try:
        return msgspec.json.decode(data, type=_Header).prefix
    except ValueError, RecursionError:
        return None
