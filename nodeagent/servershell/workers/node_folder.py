"""Manages the folder of a worker process, `nodes/<node>/`.

When a worker process is removed, Tiercast's own files in its folder are deleted, and all other files are kept. The
notes of `data_watch` stay too, until the next worker process of their program adopts them.
"""

import contextlib
import pathlib
from collections.abc import Iterable

from nodeagent.supervision import (
    active_state,
    control_group,
    orphans,
    ready_marks,
    spec,
    state_links,
)
from tiercast_core.document import references, topology
from tiercast_core.host import error_count, safe_files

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


def record_role_renames(state: pathlib.Path, nodes: Iterable[topology.Node]) -> None:
    """Let `state/<role>/` follow the renames of the programs in the planned worker processes."""
    programs = (one for node in nodes for one in node.roles if one.type in references.PROGRAMS)
    state_links.record_names(state, {one.identity: one.name for one in programs})


def remove(directory: pathlib.Path) -> None:
    """Delete the files that Tiercast wrote for a removed worker process. The folder stays if it has other
    content.
    """
    links = [path.name for path in directory.glob("*") if is_state_link(path)]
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


def is_state_link(path: pathlib.Path) -> bool:
    """Return whether a path in a worker process's folder is a symbolic link to program data in `state/`."""
    return path.is_symlink() and path.readlink().is_relative_to(path.parents[2] / "state")
