"""Moves the data of programs from the folder of their worker process, where 0.1.0 ran them, to `state/<role>/`.

A program runs in the worker's folder for as long as that contains `files/<role>/`, which a complete move removes.

Invariants:

- A program finds the data that it used last, whichever version of Tiercast runs it.
- Only files that Tiercast wrote are deleted.
- A file that cannot be moved stays where it is.
"""

import contextlib
import os
import pathlib
import shutil
import threading
from collections.abc import Collection

import msgspec

from nodeagent.servershell.workers import node_folder
from nodeagent.supervision import (
    active_state,
    file_records,
    shared_data,
)
from tiercast.common import atomic_file, redaction
from tiercast_core.host import file_status, logs, safe_files

OWN, FILES = node_folder.OWN, node_folder.FILES
_RESERVED = frozenset({*OWN, FILES, active_state.FOLDER})
_LOG = logs.Log("servershell")
_MOVING = threading.RLock()
"""Serializes moves. Worker processes are started and removed in parallel threads, and one thread may move the
data of another worker process.
"""


class _LastGood(msgspec.Struct):
    """A role's last good parameters, as stored on disk. This module reads them only to find the names of the role's
    files.
    """

    params: dict[str, msgspec.Raw]


def prepare(nodes: pathlib.Path, state: pathlib.Path, roles: Collection[str], on_server: Collection[str]) -> None:
    """Before a worker process starts, move the data of its `roles` to where those roles expect it. Raises
    `OSError` on failure.

    `on_server` lists all roles that run on this server.
    """
    with _MOVING:
        for folder in sorted(nodes.iterdir()):
            if set(_roles_working_in(folder)).intersection(roles):
                migrate(folder, state)
        try:
            shared_data.move_out_of_removed(state, on_server)
        except OSError as problem:
            _LOG.error("leaving shared data in the folder of a removed role", reason=redaction.reason(problem))


def _roles_working_in(directory: pathlib.Path) -> list[str]:
    """Return the roles whose programs use a worker process's folder as their working directory. These roles have a
    subdirectory in `files/`. Entries whose names contain a dot are not roles.
    """
    return sorted(
        path.name for path in directory.glob(f"{FILES}/*") if file_status.is_dir(path) and "." not in path.name
    )


def migrate(directory: pathlib.Path, state: pathlib.Path) -> None:
    """Move program data from a worker process's folder, where release 0.1.0 kept it, to the roles' directories in
    `state/`. The worker process must be stopped. `shared_data` explains what happens to files that several roles
    use.
    """
    with _MOVING:
        roles = _roles_working_in(directory)
        if not roles:
            return
        data = [
            path
            for path in directory.iterdir()
            if path.name not in {*OWN, FILES} and not node_folder.is_state_link(path)
        ]
        try:
            for role in roles:
                with safe_files.open_folder(state / role / FILES, state / role, create=True):
                    pass
            for path in data:
                _move_data(path, [state / role / path.name for role in roles])
            _copy_links_to_roles(directory, state, roles)
            for role in roles:  # last, so that an interrupted move is repeated
                _move_files(directory, state, role)
        except (OSError, shutil.Error) as problem:
            _LOG.error(
                "leaving program data in its old location",
                directory=str(directory),
                reason=redaction.reason(problem),
            )
            return
    if data:
        _LOG.info("moved program data to its new location", source=str(directory), target=str(state / roles[0]))


def _move_data(path: pathlib.Path, places: list[pathlib.Path]) -> None:
    """Move a program's data file to `places[0]`. Create symbolic links to the file at its old path and at the
    remaining `places`. A file that already exists at one of `places` is renamed and kept.
    """
    destination, *others = places
    for link in others:
        if os.path.lexists(link) and shared_data.link_target(link) != destination.parent.resolve() / destination.name:
            with safe_files.open_folder(link.parent, link.parent) as folder:
                folder.rename(link.name, _free_name(folder, link.name))
        shared_data.replace_link(link, destination)
    with safe_files.open_folder(destination.parent, destination.parent) as folder:
        _move(path, folder)
    path.symlink_to(destination)


def _copy_links_to_roles(directory: pathlib.Path, state: pathlib.Path, roles: list[str]) -> None:
    """Copy the symbolic links to program data from a worker process's folder into the state directory of each of
    `roles`. The roles can then reach data that was moved out of the folder earlier.
    """
    for path in filter(node_folder.is_state_link, directory.iterdir()):
        for link in (state / role / path.name for role in roles):
            if file_status.exists(path) and not os.path.lexists(link):
                link.symlink_to(path.readlink())


def remove_program_links(nodes: pathlib.Path) -> None:
    """Remove the links that an earlier release has created for a program with its own user.
    The program has chosen their names, so one of them could stand for a file of the worker process.
    """
    for path in nodes.glob("*@*/*"):
        with contextlib.suppress(OSError):
            is_unused = path.name in _RESERVED or not _roles_working_in(path.parent)
            if node_folder.is_state_link(path) and is_unused and _is_owned_by_program_user(path.readlink().parent):
                path.unlink()


def _is_owned_by_program_user(state_dir: pathlib.Path) -> bool:
    """Return whether a state directory belongs to a program's own user."""
    return file_status.is_dir(state_dir) and safe_files.is_less_privileged(state_dir.stat().st_uid)


def _free_name(folder: safe_files.Folder, name: str) -> str:
    number = 2
    while folder.status(free := f"{name}.{number}") is not None:
        number += 1
    return free


def _move(source: pathlib.Path, folder: safe_files.Folder) -> None:
    """Move a file into a folder. If the folder has an older file of that name, keep that file under a numbered name."""
    aside = _free_name(folder, source.name)
    folder.move_in(source, f"{aside}.new")
    if folder.status(source.name) is not None:
        folder.rename(source.name, aside)
    folder.rename(f"{aside}.new", source.name)


def _move_files(directory: pathlib.Path, state: pathlib.Path, role: str) -> None:
    """Move a role's `files` directory from a worker process's folder to the role's state directory. Files that the
    program has created in that directory are moved too.
    """
    source, state_dir, record = directory / FILES / role, state / role, f".{role}.json"
    with (
        safe_files.open_folder(state_dir / FILES, state_dir) as parent,
        safe_files.open_folder(state_dir / FILES / role, state_dir, create=True) as target,
    ):
        former, listed = file_records.read(parent, record), _files_written_by_tiercast(directory, role)
        for path in sorted(source.iterdir()):
            if path.name in former and file_records.digest(target, path.name) == former[path.name]:
                target.remove(path.name)  # Tiercast wrote it
            _move(path, target)
        if file_status.is_dir(aside := source.with_name(f"{role}.aside")):
            _move(aside, parent)
        source.with_name(record).unlink(missing_ok=True)
        source.rmdir()
        present = {name: digest for name in listed if (digest := file_records.digest(target, name))}
        if former or present:
            atomic_file.replace(parent.descriptor, record, msgspec.json.encode(former | present), durable=False)


def _files_written_by_tiercast(directory: pathlib.Path, role: str) -> Collection[str]:
    """Return the names of the files that Tiercast wrote for the role."""
    try:
        good = msgspec.json.decode((directory / "last-good" / f"{role}.json").read_bytes(), type=_LastGood)
        return msgspec.json.decode(good.params.get("files", b"{}"), type=dict[str, msgspec.Raw])
    except OSError, msgspec.DecodeError:
        return ()
