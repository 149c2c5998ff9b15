"""Makes the equal files of a store's artifacts share their disk space, by replacing copies with hard links.

Invariants:

- A file is replaced in one rename, and only with a file that has just been compared with its digest. An interruption
  therefore loses nothing, and damage never spreads.
- Every artifact keeps its complete folder, so the removal of another artifact does not affect it.
"""

import contextlib
import errno
import os
import pathlib
from collections.abc import Iterator

from tiercast import errors
from tiercast_core.artifacts import content, sources, store
from tiercast_core.artifacts.manifest import Entry, Kind

_NOT_LINKABLE = frozenset({errno.EMLINK, errno.EPERM, errno.EOPNOTSUPP, errno.EXDEV})

_Key = tuple[bytes, int]
"""The digest and the mode of a file. Links to one file cannot have different modes."""


def link_identical_files(artifacts: store.Store) -> None:
    """Link the files of the artifacts that have been added or repaired to the equal files of all artifacts. This also
    repairs the other artifacts that share a damaged file. Raises `OSError` on failure.
    """
    unshared = artifacts.unshared_digests()
    wanted = {key for digest in unshared for key, _source, _entry in _files(artifacts, digest)}
    intact: dict[_Key, bytes] = {}
    damaged: list[tuple[_Key, bytes]] = []
    for held in sorted(artifacts.list_artifacts(), key=lambda one: one.digest in unshared):
        for key, source, entry in _files(artifacts, held.digest):
            if key in wanted and key not in intact:
                if content.matches_manifest_entry(source, entry):
                    intact[key] = source.locate(entry)
                else:
                    damaged.append((key, source.locate(entry)))
    scratch = artifacts.new_scratch()
    try:
        for key, path in damaged:
            with contextlib.suppress(OSError):  # more than the content of the file may be damaged
                _link(intact.get(key), path, scratch)
        for digest in unshared:
            for key, source, entry in _files(artifacts, digest):
                _link(intact.get(key), source.locate(entry), scratch)
            (artifacts.folder(digest) / store.SHARED).touch()
    finally:
        store.remove_tree(scratch)


def _files(artifacts: store.Store, digest: str) -> Iterator[tuple[_Key, sources.Source, Entry]]:
    """Yield the files of an artifact that have content. An artifact without a valid manifest has none."""
    try:
        source = content.load(artifacts, digest)
    except errors.DamagedError:
        return
    for entry in source.entries:
        if entry.kind is Kind.FILE and entry.size:
            yield (entry.content, content.read_only_mode(entry)), source, entry


def _link(origin: bytes | None, path: bytes, scratch: pathlib.Path) -> None:
    """Replace `path` with a link to `origin`, if the file system allows it."""
    if origin is None or (os.path.lexists(path) and os.path.samestat(os.lstat(origin), os.lstat(path))):
        return
    temporary = scratch / "link"
    temporary.unlink(missing_ok=True)
    try:
        os.link(origin, temporary)
    except OSError as error:
        if error.errno not in _NOT_LINKABLE:
            raise
    else:
        temporary.replace(os.fsdecode(path))
