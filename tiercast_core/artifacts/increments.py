"""Packs a series of artifacts so that equal content appears only once, and unpacks such a series. Backups use it.

An *increment* is a pack that is a patch against an earlier artifact of the series, and that omits every file whose
content is in any earlier artifact. Increments can therefore be unpacked only in the order in which they were packed.

Invariant: an artifact that cannot be packed contributes nothing to the series, so no increment depends on it.
"""

import pathlib
from collections.abc import Iterable

from tiercast import errors
from tiercast_core.artifacts import content, pack, retention, sources, store
from tiercast_core.artifacts.manifest import Entry, Kind


def write(artifacts: store.Store, series: Iterable[tuple[str, str]], folder: pathlib.Path) -> None:
    """Write an increment for each pair of digest and name to `folder`. Each file is named after the digest, and appears
    when it is complete. The file of a damaged artifact is empty. Raises `OSError` on failure.
    """
    known: set[bytes] = set()
    newest: dict[str, str] = {}
    previous, incomplete = "", folder / "incomplete"
    for digest, name in series:
        family = retention.unversioned_name(name)
        source = _write_one(artifacts, digest, newest.get(family, previous), known, incomplete)
        if source is None:
            incomplete.write_bytes(b"")
        else:
            known.update(entry.content for entry in source.entries if entry.kind is Kind.FILE)
            newest[family] = previous = digest
        incomplete.replace(folder / digest)


def _write_one(
    artifacts: store.Store, digest: str, base: str, known: set[bytes], path: pathlib.Path
) -> sources.Source | None:
    """Write one increment, and return the artifact. If the artifact is damaged, mark it and return None."""
    try:
        source, old = content.load(artifacts, digest), content.load_base(artifacts, base)
        with path.open("wb") as output:
            pack.write(output, source, old, known=known)
    except pack.DamagedBaseError:
        artifacts.mark(base, verified=False)
        return _write_one(artifacts, digest, "", known, path)
    except errors.DamagedError, FileNotFoundError, IsADirectoryError, NotADirectoryError:
        try:
            content.verify(artifacts, digest)
        except errors.DamagedError:
            return None
        raise  # the artifact is intact, so the fault lies elsewhere
    return source


class Importer:
    """Unpacks the increments of one series into a store, in order."""

    def __init__(self, artifacts: store.Store) -> None:
        self._artifacts = artifacts
        self._known: dict[bytes, tuple[sources.Source, Entry]] = {}

    def add(self, path: pathlib.Path, digest: str, name: str) -> None:
        """Unpack the next increment. Raises the errors of `content.import_pack`."""
        content.import_pack(self._artifacts, path, digest, name, self._known)
        place = sources.in_folder(self._artifacts.files(digest), ())
        for entry in content.load(self._artifacts, digest).entries:
            if entry.kind is Kind.FILE:
                self._known[entry.content] = (place, entry)
