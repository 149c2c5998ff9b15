"""Manages the folder of a worker process, `nodes/<node>/`, and migrates the program data that release 0.1.0 kept
there.

When a worker process is removed, Tiercast's own files in its folder are deleted, and all other files are kept.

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
import hashlib
import os
import pathlib
import shutil
import threading
from collections.abc import Collection, Iterable

import msgspec

from coordinator.config import references, topology
from coordinator.host import logs
from coordinator.support import redaction
from nodeagent.supervision import (
    active_state,
    control_group,
    orphans,
    ready_marks,
    shared_data,
    spec,
    state_links,
)

OWN = (
    spec.FILE,
    spec.HAD_ADDRESS,
    "node.new",  # written before 0.6.0
    f"{spec.FILE}.new",
    "process.json",
    "process.json.new",
    control_group.FILE,
    orphans.RECORDS,
    ready_marks.FOLDER,
    "last-good",
)
FILES = "files"
_LOG = logs.Log("servershell")
_MOVING = threading.RLock()
"""Serializes moves. Worker processes are started and removed in parallel threads, and one thread may move the
data of another worker process.
"""


class _Good(msgspec.Struct):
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
            if set(_working_in(folder)).intersection(roles) and not (sharing and folder == directory):
                take_along(folder, state)
        try:
            shared_data.rescue(state, on_server)
        except OSError as problem:
            _LOG.error(
                "leaving shared data in the folder of a removed role", reason=redaction.reason(problem)
            )
        for role in set(sharing).difference(_working_in(directory)):
            _link_state(directory, state, role)
            (directory / FILES / role).mkdir(mode=0o700, parents=True)


def note_names(state: pathlib.Path, nodes: Iterable[topology.Node]) -> None:
    """Let `state/<role>/` follow the renames of the programs in the planned worker processes."""
    programs = (one for node in nodes for one in node.roles if one.type in references.PROGRAMS)
    state_links.follow(state, {one.identity: one.name for one in programs})


def _working_in(directory: pathlib.Path) -> list[str]:
    """Return the roles whose programs use a worker process's folder as their working directory. These roles have a
    subdirectory in `files/`. Entries whose names contain a dot are not roles.
    """
    return sorted(
        path.name for path in directory.glob(f"{FILES}/*") if path.is_dir() and "." not in path.name
    )


def remove(directory: pathlib.Path) -> None:
    """Delete the files that Tiercast wrote for a removed worker process. The folder stays if it has other
    content.
    """
    with _MOVING:
        take_along(directory, directory.parents[1] / "state")
        _delete_own_files(directory)


def _delete_own_files(directory: pathlib.Path) -> None:
    links = [path.name for path in directory.glob("*") if _is_state_link(path)]
    for name in (*OWN, *links):
        path = directory / name
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path, ignore_errors=True)
        else:
            with contextlib.suppress(OSError):
                path.unlink(missing_ok=True)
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


def take_along(directory: pathlib.Path, state: pathlib.Path) -> None:
    """Move program data from a worker process's folder, where release 0.1.0 kept it, to the roles' directories in
    `state/`. The worker process must be stopped. `shared_data` explains what happens to files that several roles
    use.
    """
    with _MOVING:
        roles = _working_in(directory)
        if not roles:
            return
        data = [
            path
            for path in directory.iterdir()
            if path.name not in {*OWN, FILES} and not _is_state_link(path)
        ]
        try:
            for role in roles:
                (state / role / FILES).mkdir(mode=0o700, parents=True, exist_ok=True)
            for path in data:
                _move_data(path, [state / role / path.name for role in roles])
            _share_links(directory, state, roles)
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
        _LOG.info(
            "moved program data to its new location", source=str(directory), target=str(state / roles[0])
        )


def _move_data(path: pathlib.Path, places: list[pathlib.Path]) -> None:
    """Move a program's data file to `places[0]`. Create symbolic links to the file at its old path and at the
    remaining `places`. A file that already exists at one of `places` is renamed and kept.
    """
    destination, *others = places
    for link in others:
        if (
            os.path.lexists(link)
            and shared_data.link_target(link) != destination.parent.resolve() / destination.name
        ):
            link.rename(_free_name(link))
        shared_data.point(link, destination)
    _move(path, destination)
    path.symlink_to(destination)


def _share_links(directory: pathlib.Path, state: pathlib.Path, roles: list[str]) -> None:
    """Copy the symbolic links to program data from a worker process's folder into the state directory of each of
    `roles`. The roles can then reach data that was moved out of the folder earlier.
    """
    for path in filter(_is_state_link, directory.iterdir()):
        for link in (state / role / path.name for role in roles):
            if path.exists() and not os.path.lexists(link):
                link.symlink_to(path.readlink())


def leave_links(nodes: pathlib.Path, state: pathlib.Path) -> None:
    """Create links in each worker process's folder to its programs' data in `state/`, so that the programs find
    their data if the server is downgraded to release 0.1.0.
    """
    for directory in nodes.glob("*@*"):
        with contextlib.suppress(OSError):  # a full disk must not hinder the end of a ServerShell
            _link(directory, state)


def _link(directory: pathlib.Path, state: pathlib.Path) -> None:
    for path in directory.iterdir():
        if _is_state_link(path) and not path.exists():
            path.unlink()
    for role in directory.name.partition("@")[0].split("+"):
        if role not in _working_in(directory):
            _link_state(directory, state, role)


def _link_state(directory: pathlib.Path, state: pathlib.Path, role: str) -> None:
    if not (state / role / FILES / role).is_dir():
        return  # not a program, or one that has never run in its state folder
    for path in (state / role).iterdir():
        link = directory / path.name
        if path.name not in {*OWN, FILES} and not os.path.lexists(link):
            link.symlink_to(path)


def _free_name(path: pathlib.Path) -> pathlib.Path:
    number = 2
    while os.path.lexists(free := path.with_name(f"{path.name}.{number}")):
        number += 1
    return free


def _move(source: pathlib.Path, target: pathlib.Path) -> None:
    """Move a file from `source` to `target`. If an older file exists at `target`, keep that file under a numbered
    name.
    """
    aside = _free_name(target)
    temporary = aside.with_name(f"{aside.name}.new")
    shutil.move(source, temporary)
    if os.path.lexists(target):
        target.rename(aside)
    temporary.rename(target)


def _move_files(directory: pathlib.Path, state: pathlib.Path, role: str) -> None:
    """Move a role's `files` directory from a worker process's folder to the role's state directory. Files that the
    program has created in that directory are moved too.
    """
    source, target = directory / FILES / role, state / role / FILES / role
    record = target.with_name(f".{role}.json")
    former, listed = _read_digests(record), _listed_files(directory, role)
    target.mkdir(mode=0o700, exist_ok=True)
    for path in sorted(source.iterdir()):
        destination = target / path.name
        if destination.is_file() and _digest(destination) == former.get(path.name):
            destination.unlink()  # Tiercast wrote it
        _move(path, destination)
    if (aside := source.with_name(f"{role}.aside")).is_dir():
        _move(aside, target.with_name(aside.name))
    source.with_name(record.name).unlink(missing_ok=True)
    source.rmdir()
    present = {name: _digest(target / name) for name in listed if (target / name).is_file()}
    if former or present:
        record.write_bytes(msgspec.json.encode(former | present))


def _listed_files(directory: pathlib.Path, role: str) -> Collection[str]:
    """Return the names of the files that Tiercast wrote for the role."""
    try:
        good = msgspec.json.decode((directory / "last-good" / f"{role}.json").read_bytes(), type=_Good)
        return msgspec.json.decode(good.params.get("files", b"{}"), type=dict[str, msgspec.Raw])
    except (OSError, msgspec.DecodeError):
        return ()


def _read_digests(record: pathlib.Path) -> dict[str, str]:
    """Read the file that lists the digest of each file that Tiercast wrote for a role in `state/`. Return the
    digests by file name, or an empty dictionary if the file cannot be read.
    """
    try:
        return msgspec.json.decode(record.read_bytes(), type=dict[str, str])
    except (OSError, msgspec.DecodeError):
        return {}


def _digest(path: pathlib.Path) -> str:
    return hashlib.sha256(path.read_bytes()).hexdigest()
