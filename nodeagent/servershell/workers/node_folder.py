"""Manages the folder of a worker process, `nodes/<node>/`, and migrates the program data that release 0.1.0 kept
there.

When a worker process is removed, Tiercast's own files in its folder are deleted, and all other files are kept. The
notes of `data_watch` stay too, until the next worker process of their program adopts them.

Release 0.1.0 ran programs in this folder, so their files are moved to `state/<role>/`. The exception is the
compatibility mode, in which programs that share a worker process still run in this folder. A program runs in the
folder if and only if the folder contains `files/<role>/`. Links in the folder let a server find the moved data
after a downgrade to 0.1.0.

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
from collections.abc import Collection, Iterable

import msgspec

from coordinator.config import references, topology
from coordinator.host import error_count, logs, safe_files
from nodeagent.supervision import (
    active_state,
    control_group,
    file_records,
    orphans,
    ready_marks,
    shared_data,
    spec,
    state_links,
)
from tiercast.common import atomic_file, redaction

OWN = (
    spec.FILE,
    spec.HAD_ADDRESS,
    "node.new",  # written before 0.6.0
    f"{spec.FILE}.new",
    "process.json",
    "process.json.new",
    control_group.FILE,
    error_count.FILE,
    f"{error_count.FILE}.new",
    orphans.RECORDS,
    ready_marks.FOLDER,
    "last-good",
)
FILES = "files"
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


def prepare(
    directory: pathlib.Path,
    state: pathlib.Path,
    roles: Collection[str],
    sharing: Collection[str],
    on_server: Collection[str],
) -> None:
    """Before a worker process starts, move the data of its `roles` to where those roles expect it. Raises
    `OSError` on failure.

    The roles in `sharing` run in the worker process's folder. `on_server` lists all roles that run on this
    server.
    """
    with _MOVING:
        for folder in sorted(directory.parent.iterdir()):
            if set(_roles_working_in(folder)).intersection(roles) and not (sharing and folder == directory):
                migrate_legacy_data(folder, state)
        try:
            shared_data.move_out_of_removed(state, on_server)
        except OSError as problem:
            _LOG.error("leaving shared data in the folder of a removed role", reason=redaction.reason(problem))
        for role in set(sharing).difference(_roles_working_in(directory)):
            _link_state(directory, state, role)
            (directory / FILES / role).mkdir(mode=0o700, parents=True)


def record_role_renames(state: pathlib.Path, nodes: Iterable[topology.Node]) -> None:
    """Let `state/<role>/` follow the renames of the programs in the planned worker processes."""
    programs = (one for node in nodes for one in node.roles if one.type in references.PROGRAMS)
    state_links.record_names(state, {one.identity: one.name for one in programs})


def _roles_working_in(directory: pathlib.Path) -> list[str]:
    """Return the roles whose programs use a worker process's folder as their working directory. These roles have a
    subdirectory in `files/`. Entries whose names contain a dot are not roles.
    """
    return sorted(path.name for path in directory.glob(f"{FILES}/*") if path.is_dir() and "." not in path.name)


def remove(directory: pathlib.Path) -> None:
    """Delete the files that Tiercast wrote for a removed worker process. The folder stays if it has other
    content.
    """
    with _MOVING:
        migrate_legacy_data(directory, directory.parents[1] / "state")
        _delete_own_files(directory)


def _delete_own_files(directory: pathlib.Path) -> None:
    links = [path.name for path in directory.glob("*") if _is_state_link(path)]
    for name in (*OWN, *links):
        with contextlib.suppress(OSError):
            safe_files.remove_tree(directory / name, directory)
    for pattern in ("*.grant", "*.state"):  # an old grant must not apply to a later role of the same name
        for path in (directory / active_state.FOLDER).glob(pattern):
            with contextlib.suppress(OSError):
                path.unlink()
    for path in (directory / active_state.FOLDER, directory / FILES, directory):
        with contextlib.suppress(OSError):
            path.rmdir()


def _is_state_link(path: pathlib.Path) -> bool:
    """Return whether a path in a worker process's folder is a symbolic link to program data in `state/`."""
    return path.is_symlink() and path.readlink().is_relative_to(path.parents[2] / "state")


def migrate_legacy_data(directory: pathlib.Path, state: pathlib.Path) -> None:
    """Move program data from a worker process's folder, where release 0.1.0 kept it, to the roles' directories in
    `state/`. The worker process must be stopped. `shared_data` explains what happens to files that several roles
    use.
    """
    with _MOVING:
        roles = _roles_working_in(directory)
        if not roles:
            return
        data = [path for path in directory.iterdir() if path.name not in {*OWN, FILES} and not _is_state_link(path)]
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
    for path in filter(_is_state_link, directory.iterdir()):
        for link in (state / role / path.name for role in roles):
            if path.exists() and not os.path.lexists(link):
                link.symlink_to(path.readlink())


def create_downgrade_links(nodes: pathlib.Path, state: pathlib.Path) -> None:
    """Create links in each worker process's folder to its programs' data in `state/`, so that the programs find
    their data if the server is downgraded to release 0.1.0.
    """
    for directory in nodes.glob("*@*"):
        with contextlib.suppress(OSError):  # a full disk must not hinder the end of a ServerShell
            _link(directory, state)


def remove_program_links(nodes: pathlib.Path) -> None:
    """Remove the links that `create_downgrade_links` of an earlier release has created for a program with its own user.
    The program has chosen their names, so one of them could stand for a file of the worker process.
    """
    for path in nodes.glob("*@*/*"):
        with contextlib.suppress(OSError):
            is_unused = path.name in _RESERVED or not _roles_working_in(path.parent)
            if _is_state_link(path) and is_unused and _is_owned_by_program_user(path.readlink().parent):
                path.unlink()


def _is_owned_by_program_user(state_dir: pathlib.Path) -> bool:
    """Return whether a state directory belongs to a program's own user."""
    return state_dir.is_dir() and safe_files.is_less_privileged(state_dir.stat().st_uid)


def _link(directory: pathlib.Path, state: pathlib.Path) -> None:
    for path in directory.iterdir():
        if _is_state_link(path) and not path.exists():
            path.unlink()
    for role in directory.name.partition("@")[0].split("+"):
        if role not in _roles_working_in(directory) and not _is_owned_by_program_user(
            state / role
        ):  # 0.1.0 has no `user`
            _link_state(directory, state, role)


def _link_state(directory: pathlib.Path, state: pathlib.Path, role: str) -> None:
    if not safe_files.exists(state / role / FILES / role, state / role):
        return  # not a program, or one that has never run in its state folder
    reserved = _RESERVED if _is_owned_by_program_user(state / role) else {*OWN, FILES}
    for path in (state / role).iterdir():
        link = directory / path.name
        if path.name not in reserved and not os.path.lexists(link):
            link.symlink_to(path)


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
        if (aside := source.with_name(f"{role}.aside")).is_dir():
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
    except (OSError, msgspec.DecodeError):
        return ()
