"""The folder in which one coordinator, site relay or server agent keeps artifacts. This module is cheap to import.

    DIGEST/files/      the artifact's files
    DIGEST/manifest    the list of those files; missing once the files are known to be damaged
    DIGEST/name        the name under which the artifact was first stored
    DIGEST/verified    exists while the files may be used; otherwise it is called `unverified`
    DIGEST/shared      exists once the files are hard links to the equal files of other artifacts; see `sharing`
    packs/             packs that were made or received, named DIGEST-BASE
    partial/           incomplete packs, named by their id
    scratch/           work in progress

Invariant: a folder DIGEST appears in one rename, after all of its files have been verified and written to disk.
"""

import contextlib
import os
import pathlib
import re
import shutil
import stat
import tempfile

import msgspec

from tiercast import errors
from tiercast.common import units

DIGEST = re.compile(r"[0-9a-f]{64}")
FILES, MANIFEST, NAME, VERIFIED, UNVERIFIED = "files", "manifest", "name", "verified", "unverified"
SHARED = "shared"
RELAY_FOLDER = "artifacts"
"""The name of a site relay's store in the relay's state directory."""
PASSABLE = 0o711  # a program may run as another user
RESERVE_BYTES, RESERVE_SHARE = 64 * 1024 * 1024, 20
"""The free space that artifacts must leave on a disk: 64 MiB or one twentieth of the disk, whichever is smaller."""


class StoredArtifact(msgspec.Struct, frozen=True):
    """One artifact in a store. The times are seconds since 1970."""

    digest: str
    name: str
    stored_at: float
    used_at: float
    is_damaged: bool = False


class Store(msgspec.Struct, frozen=True):
    """A folder of artifacts. This class provides the paths and the operations that do not read the artifacts'
    files. The operations that read files are in the module `content`.
    """

    root: pathlib.Path
    read_only: bool = False
    """Whether the folders of the artifacts are write-protected too, because programs run from them."""

    def create(self) -> None:
        """Create the store's folders if they are missing. Raises `OSError` on failure."""
        if not self.root.is_dir():
            self.root.mkdir(parents=True, exist_ok=True)
            self.root.chmod(PASSABLE if self.read_only else 0o700)
        for folder in (self.packs, self.partials, self.scratch):
            folder.mkdir(mode=0o700, exist_ok=True)

    @property
    def packs(self) -> pathlib.Path:
        return self.root / "packs"

    @property
    def partials(self) -> pathlib.Path:
        return self.root / "partial"

    @property
    def scratch(self) -> pathlib.Path:
        return self.root / "scratch"

    def folder(self, digest: str) -> pathlib.Path:
        return self.root / checked_digest(digest)

    def files(self, digest: str) -> pathlib.Path:
        return self.folder(digest) / FILES

    def pack(self, digest: str, base: str = "") -> pathlib.Path:
        return self.packs / f"{checked_digest(digest)}-{checked_digest(base) if base else ''}"

    def partial(self, pack_id: str) -> pathlib.Path:
        return self.partials / checked_digest(pack_id)

    def has(self, digest: str) -> bool:
        """Return whether the artifact is complete and verified."""
        return os.access(self.folder(digest) / VERIFIED, os.F_OK)

    def mark(self, digest: str, *, verified: bool) -> None:
        """Mark an artifact as verified, which allows its use, or as unverified. The change is a rename, so it
        works on a full disk. Raises `OSError` on failure.
        """
        old, new = (UNVERIFIED, VERIFIED) if verified else (VERIFIED, UNVERIFIED)
        try:
            (self.folder(digest) / old).replace(self.folder(digest) / new)
        except FileNotFoundError:
            if verified:
                (self.folder(digest) / new).touch()

    def mark_damaged(self, digest: str) -> None:
        """Mark an artifact as damaged, so that it is not used as the base for a patch until it has been repaired."""
        self.mark(digest, verified=False)
        (self.folder(digest) / MANIFEST).unlink(missing_ok=True)

    def list_artifacts(self) -> tuple[StoredArtifact, ...]:
        """Return all stored artifacts, including unverified ones, starting with the most recently stored."""
        result = [_read_artifact(folder) for folder in listing(self.root) if DIGEST.fullmatch(folder.name)]
        return tuple(sorted(result, key=lambda artifact: (-artifact.stored_at, artifact.digest)))

    def unshared_digests(self) -> frozenset[str]:
        """Return the digests of the verified artifacts that may contain copies of other artifacts' files."""
        folders = (folder for folder in listing(self.root) if DIGEST.fullmatch(folder.name))
        return frozenset(one.name for one in folders if not os.access(one / SHARED, os.F_OK) and self.has(one.name))

    def remove(self, digest: str) -> None:
        """Remove an artifact, and every pack that contains it or uses it as a base. Raises `OSError` on failure."""
        self.mark(digest, verified=False)
        for pack in listing(self.packs):
            if digest in pack.name:
                pack.unlink(missing_ok=True)
        remove_tree(self.folder(digest))

    def new_scratch(self) -> pathlib.Path:
        self.create()
        return pathlib.Path(tempfile.mkdtemp(dir=self.scratch))

    def expire(self, packs_before: float, scratch_before: float) -> None:
        """Remove the packs that were last used before the time `packs_before`, and the temporary files that were
        last used before `scratch_before`. Raises `OSError` on failure.
        """
        for folder, before in (
            (self.packs, packs_before),
            (self.partials, packs_before),
            (self.scratch, scratch_before),
        ):
            for path in listing(folder):
                with contextlib.suppress(FileNotFoundError):
                    if path.stat().st_mtime < before:
                        remove_tree(path)


def _read_artifact(folder: pathlib.Path) -> StoredArtifact:
    try:
        name = (folder / NAME).read_text(encoding="utf-8", errors="replace")
        times = (folder / NAME).stat().st_mtime, folder.stat().st_mtime
    except OSError:
        return StoredArtifact(folder.name, "", 0.0, 0.0, is_damaged=True)
    return StoredArtifact(folder.name, name, *times, is_damaged=not (folder / MANIFEST).exists())


def listing(folder: pathlib.Path) -> list[pathlib.Path]:
    """Return the entries of a folder, or an empty list if the folder does not exist."""
    try:
        return list(folder.iterdir())
    except FileNotFoundError, NotADirectoryError:
        return []


def touch(path: pathlib.Path) -> None:
    """Record that an artifact or a pack has been used."""
    with contextlib.suppress(OSError):
        os.utime(path)


def mark_pack_expired(path: pathlib.Path) -> None:
    """Let `Store.expire` remove a pack at the next opportunity, unless the pack is used again before then."""
    with contextlib.suppress(OSError):
        os.utime(path, (0, 0))


def check_space(folder: pathlib.Path, needed_bytes: int) -> None:
    """Raise `NoSpaceError` if writing `needed_bytes` would leave less than the reserved amount of free space on the
    disk.
    """
    usage = shutil.disk_usage(folder)
    needed_bytes += min(RESERVE_BYTES, usage.total // RESERVE_SHARE)
    if usage.free < needed_bytes:
        raise errors.NoSpaceError(
            f"not enough free disk space: {units.format_size(usage.free)} free, "
            f"{units.format_size(needed_bytes)} needed"
        )


def remove_tree(path: pathlib.Path) -> None:
    """Remove a file or a folder, even if it contains write-protected folders. Raises `OSError` on failure."""
    if path.is_symlink() or not path.is_dir():
        path.unlink(missing_ok=True)
        return
    make_folders_writable(path)
    shutil.rmtree(path)


def make_folders_writable(root: pathlib.Path) -> None:
    """Make a folder and the folders below it writable for their owner. Raises `OSError` on failure."""
    folders = [os.fspath(root)]
    while folders:
        folder = folders.pop()
        mode = stat.S_IMODE(os.stat(folder).st_mode)  # noqa: PTH116 scandir yields strings
        if mode & stat.S_IRWXU != stat.S_IRWXU:
            os.chmod(folder, mode | stat.S_IRWXU)  # noqa: PTH101 as above
        with os.scandir(folder) as entries:
            folders += [entry.path for entry in entries if entry.is_dir(follow_symlinks=False)]


def checked_digest(digest: str) -> str:
    """Return a digest that is safe to use as a file name. Raises `UsageError` if the digest is malformed."""
    if not DIGEST.fullmatch(digest):
        raise errors.UsageError(
            f"invalid digest {digest[:80]!r}", hint="specify the digest as 64 lower-case hexadecimal digits"
        )
    return digest
