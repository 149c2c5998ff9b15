"""The folder of a worker node, `nodes/<node>/`: Tiercast's own files are deleted with the node, all others stay.

Programs of version 0.1.0 work in that folder; their files are moved to `state/<role>/`, where they run at present. Links
in the folder let a server that goes back to 0.1.0 find them, and what was made since. Laws: a program finds the data that it
used last, whichever version runs; only files that Tiercast wrote are deleted; a file that cannot be moved stays where it is.
"""

import contextlib
import hashlib
import os
import pathlib
import shutil
from collections.abc import Collection

import msgspec

from coordinator.host import logs
from coordinator.support import redaction
from nodeagent.supervision import control_group, orphans, ready_marks, spec

OWN = (
    spec.FILE,
    "node.new",
    "process.json",
    "process.json.new",
    control_group.FILE,
    orphans.RECORDS,
    ready_marks.FOLDER,
    "last-good",
)
FILES = "files"
_LOG = logs.Log("servershell")


class _Good(msgspec.Struct):
    """The names of the files in the parameters that a node remembers."""

    params: dict[str, msgspec.Raw]


def remove(directory: pathlib.Path) -> None:
    """Delete our files of a removed node. The folder stays if it has other content."""
    links = [path.name for path in directory.glob("*") if _is_taken(path)]
    for name in (*OWN, *links):
        path = directory / name
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path, ignore_errors=True)
        else:
            with contextlib.suppress(OSError):
                path.unlink(missing_ok=True)
    for path in (directory / FILES, directory):
        with contextlib.suppress(OSError):
            path.rmdir()


def _is_taken(path: pathlib.Path) -> bool:
    """Whether the path is a link that `take_along` left."""
    return path.is_symlink() and path.readlink().is_relative_to(path.parents[2] / "state")


def take_along(directory: pathlib.Path, state: pathlib.Path) -> None:
    """Move the files, while the node does not run. Programs that shared the folder continue to share its files."""
    if not (directory / FILES).is_dir():
        return
    roles = sorted(path.name for path in (directory / FILES).iterdir() if path.is_dir())
    if not roles:
        return
    left = [path for path in directory.iterdir() if path.name not in {*OWN, FILES} and not _is_taken(path)]
    try:
        for role in roles:
            (state / role / FILES).mkdir(mode=0o700, parents=True, exist_ok=True)
            _take_files(directory, state, role)
        for path in left:
            kept = state / roles[0] / path.name
            _move(path, kept)
            path.symlink_to(kept)
            for other in roles[1:]:
                if not (state / other / path.name).exists():
                    (state / other / path.name).symlink_to(kept)
    except (OSError, shutil.Error) as problem:
        _LOG.error(
            "data of programs stays in the old place",
            directory=str(directory),
            reason=redaction.reason(problem),
        )
        return
    if left:
        _LOG.info("data of programs moved", source=str(directory), target=str(state / roles[0]))


def leave_links(nodes: pathlib.Path, state: pathlib.Path) -> None:
    """Link what programs have in `state/`, for a ServerShell of version 0.1.0 that may be the next one here."""
    for directory in nodes.glob("*@*"):
        with contextlib.suppress(OSError):  # a full disk must not hinder the end of a ServerShell
            _link(directory, state)


def _link(directory: pathlib.Path, state: pathlib.Path) -> None:
    for path in directory.iterdir():
        if _is_taken(path) and not path.exists():
            path.unlink()
    for role in directory.name.partition("@")[0].split("+"):
        if not (state / role / FILES / role).is_dir():
            continue  # a role of Tiercast's own
        for path in (state / role).iterdir():
            link = directory / path.name
            if path.name not in {*OWN, FILES} and not os.path.lexists(link):
                link.symlink_to(path)


def _move(source: pathlib.Path, target: pathlib.Path) -> None:
    """What is there already was in use before: it goes aside, under a free name."""
    number = 2
    while os.path.lexists(aside := target.with_name(f"{target.name}.{number}")):
        number += 1
    fresh = aside.with_name(f"{aside.name}.new")
    shutil.move(source, fresh)
    if os.path.lexists(target):
        target.rename(aside)
    fresh.rename(target)


def _take_files(directory: pathlib.Path, state: pathlib.Path, role: str) -> None:
    """Move the files that the document lists for a role, and those that the program made beside them."""
    source, target = directory / FILES / role, state / role / FILES / role
    record = target.with_name(f".{role}.json")
    former, listed = _recorded(record), _listed(directory, role)
    target.mkdir(mode=0o700, exist_ok=True)
    for path in sorted(source.iterdir()):
        there = target / path.name
        if there.is_file() and _digest(there) == former.get(path.name):
            there.unlink()  # Tiercast wrote it
        _move(path, there)
    source.rmdir()
    present = {name: _digest(target / name) for name in listed if (target / name).is_file()}
    if former or present:
        record.write_bytes(msgspec.json.encode(former | present))


def _listed(directory: pathlib.Path, role: str) -> Collection[str]:
    """The names of the files that Tiercast wrote for it."""
    try:
        good = msgspec.json.decode((directory / "last-good" / f"{role}.json").read_bytes(), type=_Good)
        return msgspec.json.decode(good.params.get("files", b"{}"), type=dict[str, msgspec.Raw])
    except (OSError, msgspec.DecodeError):
        return ()


def _recorded(record: pathlib.Path) -> dict[str, str]:
    """Digests of the files that Tiercast wrote in `state/`."""
    try:
        return msgspec.json.decode(record.read_bytes(), type=dict[str, str])
    except (OSError, msgspec.DecodeError):
        return {}


def _digest(path: pathlib.Path) -> str:
    return hashlib.sha256(path.read_bytes()).hexdigest()
