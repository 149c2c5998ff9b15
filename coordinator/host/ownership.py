"""Keeps a server's directory usable by its owner when root runs a command that writes there.

Invariant: only what root has created meanwhile changes its owner. No link is followed, and a file with several hard
links is left alone, because the owner could otherwise obtain any file of root.
"""

import contextlib
import itertools
import os
import pathlib
from collections.abc import Iterator

from coordinator.host import safe_files

_OF_PROGRAMS = frozenset({"nodes", "state", "releases", "published", "lost+found"})


@contextlib.contextmanager
def kept(root: pathlib.Path, *, is_new: bool = False) -> Iterator[None]:
    """When the block ends, even with an error, give root's new files to the owner of the server's identity, or with
    `is_new` to the owner of the directory. Raises `OSError` on failure.
    """
    marker = root if is_new else root / "identity"
    if os.geteuid() != 0 or not marker.is_dir() or (owner := marker.stat()).st_uid == 0:
        yield
        return
    with safe_files.Folder(os.open(root, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC), root) as top:
        before = {folder.path / name for folder, name in _entries_of_root(top)}
        try:
            yield
        finally:
            for folder, name in _entries_of_root(top):
                if folder.path / name not in before:
                    folder.give_from_root(name, owner.st_uid, owner.st_gid)


def _entries_of_root(top: safe_files.Folder) -> Iterator[tuple[safe_files.Folder, str]]:
    for entry in sorted(set(top.names()) - _OF_PROGRAMS):
        with contextlib.ExitStack() as stack, contextlib.suppress(FileNotFoundError):  # the server may be running
            below = stack.enter_context(top.child(entry)).walk() if top.is_folder(entry) else ()
            for folder, name in itertools.chain(below, [(top, entry)]):
                if (status := folder.status(name)) is not None and status.st_uid == 0:
                    yield folder, name
