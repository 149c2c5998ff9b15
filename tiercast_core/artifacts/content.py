"""Imports artifacts into a store, exports them from it, and verifies them.

These functions read whole artifacts and hold their manifests in memory. Long-running processes call them through
`worker`. All of them can raise `OSError`.
"""

import os
import pathlib
import shutil
import stat
from collections.abc import Callable, Mapping

import msgspec

from tiercast import errors
from tiercast_core.artifacts import manifest, pack, release, sources, store
from tiercast_core.artifacts.manifest import Entry, Kind
from tiercast_core.support import syscalls

_INODE_BYTES = 4096  # what a file or folder occupies at least on common file systems
_WRITE_BITS = 0o222
_TOP = Entry(b"", Kind.FOLDER, manifest.FOLDER_MODE)

Known = Mapping[bytes, tuple[sources.Source, Entry]]
"""The stored files whose content a pack omits, by their digests."""


class Summary(msgspec.Struct, frozen=True):
    files: int = 0
    size_bytes: int = 0


def summary(entries: manifest.Manifest) -> Summary:
    return Summary(manifest.file_count(entries), manifest.size_bytes(entries))


def load(artifacts: store.Store, digest: str) -> sources.Source:
    """Return a stored artifact, without reading its files. Raises `DamagedError` if its manifest is missing or
    has been modified.
    """
    try:
        encoded = (artifacts.folder(digest) / store.MANIFEST).read_bytes()
    except OSError as error:
        if errors.lacking(error):
            raise
        encoded = b""
    if manifest.digest(encoded) != digest:
        raise errors.DamagedError("the artifact's list of files is missing or has been modified")
    return sources.in_folder(artifacts.files(digest), manifest.decode(encoded))


def verify(artifacts: store.Store, digest: str) -> Summary:
    """Compare an artifact's files with its manifest, and record whether the artifact passed. Raises
    `DamagedError` if a file is missing or has been modified.
    """
    try:
        source = load(artifacts, digest)
        _check_against_manifest(source)
    except errors.DamagedError:
        artifacts.mark(digest, verified=False)
        raise
    _set_folder_modes(artifacts, source)  # an earlier version may have left a folder that cannot be entered
    artifacts.mark(digest, verified=True)
    return summary(source.entries)


def _check_against_manifest(source: sources.Source) -> None:
    for entry in source.entries:
        if not matches_manifest_entry(source, entry):
            raise errors.DamagedError(
                f"the artifact's file {manifest.quote_path(entry.path)} is missing or has been modified"
            )


def matches_manifest_entry(source: sources.Source, entry: Entry) -> bool:
    """Return whether a stored file, folder or link is as the manifest describes it."""
    file_path = source.locate(entry)
    try:
        mode = os.lstat(file_path).st_mode
    except OSError:
        return False
    match entry.kind:
        case Kind.FOLDER:
            return stat.S_ISDIR(mode)
        case Kind.LINK:
            return stat.S_ISLNK(mode) and os.readlink(file_path) == entry.content  # noqa: PTH115 pathlib would normalise the target
        case Kind.FILE:
            return mode == stat.S_IFREG | read_only_mode(entry) and pack.is_intact(source, entry)


def export_pack(artifacts: store.Store, digest: str, base: str = "") -> pathlib.Path:
    """Return the path of an artifact's pack in the store's cache. If the cache has no intact pack, write one first.

    `base` is the digest of the version that the receiver already has; the pack is then a patch against that
    version. If the artifact or its base is damaged, it is marked as unverified and `DamagedError` or
    `DamagedBaseError` is raised.
    """
    try:
        pack.verify_checksum(artifacts.pack(digest, base))
    except FileNotFoundError, pack.DamagedPackError:
        artifacts.pack(digest, base).unlink(missing_ok=True)
    else:
        return artifacts.pack(digest, base)
    scratch = artifacts.new_scratch()
    try:
        with (scratch / "pack").open("wb") as output:
            pack.write(output, load(artifacts, digest), load_base(artifacts, base))
            output.flush()
            os.fsync(output.fileno())
        return (scratch / "pack").replace(artifacts.pack(digest, base))
    except pack.DamagedBaseError:
        artifacts.mark(base, verified=False)
        raise
    except errors.DamagedError, FileNotFoundError, IsADirectoryError, NotADirectoryError:
        verify(artifacts, digest)
        raise
    finally:
        store.remove_tree(scratch)


def load_base(artifacts: store.Store, base: str) -> sources.Source | None:
    """Return the base of a patch, or None if `base` is empty. Raises `DamagedBaseError` if its manifest is damaged."""
    try:
        return load(artifacts, base) if base else None
    except errors.DamagedError as error:
        raise pack.DamagedBaseError(f"the previous version of the artifact is damaged: {error.message}") from error


def import_pack(
    artifacts: store.Store, path: pathlib.Path, digest: str, name: str, known: Known | None = None
) -> Summary:
    """Unpack a pack into the store, or use it to repair the stored copy of the artifact. Raises
    `DamagedPackError`, `DamagedBaseError`, `NoSpaceError`, and the errors of `manifest.check`.
    """
    pack.verify_checksum(path)
    scratch, base_digest = artifacts.new_scratch(), ""
    try:
        with path.open("rb") as file:
            reader = pack.Reader(file, digest)
            base_digest = reader.header.base
            base = load_base(artifacts, base_digest)
            entries = reader.entries(base)
            new_bytes = manifest.size_bytes(
                tuple(pack.new_files(entries, () if base is None else base.entries, known or ()))
            )
            store.check_space(scratch, new_bytes + _INODE_BYTES * len(entries))
            _write_files(reader, sources.in_folder(scratch / store.FILES, entries), base, _link_or_copy, known)
        _put_in_place(artifacts, digest, name, scratch, entries)
    except pack.DamagedBaseError:
        artifacts.mark_damaged(base_digest)
        raise
    finally:
        store.remove_tree(scratch)
    return summary(entries)


def import_release(artifacts: store.Store, folder: pathlib.Path) -> None:
    """Add an installed release to the store, with hard links where possible. Raises `DamagedError` if a file of the
    release has been modified.
    """
    source, description = release.load_from_folder(folder)
    digest = manifest.digest(manifest.encode(source.entries))
    if (artifacts.folder(digest) / store.MANIFEST).exists():
        return
    scratch = artifacts.new_scratch()
    try:
        target = sources.in_folder(scratch / store.FILES, source.entries)
        if scratch.stat().st_dev != folder.stat().st_dev:
            store.check_space(scratch, manifest.size_bytes(source.entries))
        for entry in (_TOP, *source.entries):
            if entry.kind is Kind.FOLDER:
                os.mkdir(target.locate(entry))  # noqa: PTH102 paths are bytes
            else:
                _reuse_existing_file(source, entry, (entry, target.locate(entry)), _link_or_copy)
        _check_against_manifest(target)
        _put_in_place(artifacts, digest, description.name, scratch, source.entries)
    finally:
        store.remove_tree(scratch)


def extract_pack(path: pathlib.Path, digest: str, scratch: pathlib.Path, folder: pathlib.Path) -> Summary:
    """Unpack a complete pack (not a patch) into `folder`, and restore the original file modes. Raises
    `DamagedError` if the pack is damaged.

    The files are first written to `scratch` and verified there, and are then moved. `scratch` must be a new folder
    on the same file system.
    """
    with path.open("rb") as file:
        reader = pack.Reader(file, digest)
        entries = reader.entries(None)
        _write_files(reader, sources.in_folder(scratch, entries), None, shutil.copyfile)
    folder.mkdir(exist_ok=True)
    for child in store.listing(scratch):
        child.rename(folder / child.name)
    target = sources.in_folder(folder, entries)
    for entry in reversed(entries):
        if entry.kind is not Kind.LINK:
            os.chmod(target.locate(entry), _usable_mode(entry))  # noqa: PTH101 paths are bytes
    return summary(entries)


def _write_files(
    reader: pack.Reader,
    target: sources.Source,
    base: sources.Source | None,
    duplicate: Callable[[bytes, bytes], object],
    known: Known | None = None,
) -> None:
    """Create an artifact's files, folders and links in a new folder. The files are write-protected, but the folders
    are left writable so that the caller can still move or repair their contents.
    """
    in_base = {} if base is None else {entry.content: entry for entry in base.entries if entry.kind is Kind.FILE}
    written: dict[bytes, Entry] = {}
    for entry in (_TOP, *target.entries):
        file_path = target.locate(entry)
        if entry.kind is Kind.FOLDER:
            os.mkdir(file_path)  # noqa: PTH102 paths are bytes
        elif entry.kind is Kind.LINK:
            os.symlink(entry.content, file_path)  # noqa: PTH211 as above
        elif entry.size and entry.content in written:
            _reuse_existing_file(target, written[entry.content], (entry, file_path), duplicate)
        elif entry.size and base is not None and entry.content in in_base:
            _check_base(base, in_base[entry.content])
            _reuse_existing_file(base, in_base[entry.content], (entry, file_path), duplicate)
        elif entry.size and known and entry.content in known:
            _reuse_existing_file(*known[entry.content], (entry, file_path), duplicate)
        else:
            _extract_file(reader, entry, file_path, base)
            written[entry.content] = entry


def _extract_file(reader: pack.Reader, entry: Entry, file_path: bytes, base: sources.Source | None) -> None:
    try:
        with open(file_path, "xb") as output:  # noqa: PTH123 paths are bytes
            reader.copy(entry, output)
            os.fchmod(output.fileno(), read_only_mode(entry))
    except pack.DamagedPackError:
        if base is not None:  # a patch that is applied to a modified file looks like a damaged patch
            for old in base.entries:
                _check_base(base, old)
        raise


def _check_base(base: sources.Source, entry: Entry) -> None:
    if entry.kind is Kind.FILE and not pack.is_intact(base, entry):
        raise pack.DamagedBaseError(
            f"the file {manifest.quote_path(entry.path)} in the previous version of the artifact has been modified"
        )


def _reuse_existing_file(
    source: sources.Source,
    original: Entry,
    new: tuple[Entry, bytes],
    duplicate: Callable[[bytes, bytes], object],
) -> None:
    (entry, place), origin = new, source.locate(original)
    if original.size != entry.size:
        raise pack.DamagedPackError(
            f"the size of the file {manifest.quote_path(entry.path)} does not match the artifact's list of files"
        )
    has_same_mode = os.lstat(origin).st_mode == stat.S_IFREG | read_only_mode(entry)
    (duplicate if has_same_mode else shutil.copyfile)(origin, place)
    os.chmod(place, read_only_mode(entry))  # noqa: PTH101 paths are bytes


def _link_or_copy(origin: bytes, place: bytes) -> None:
    try:
        os.link(origin, place)
    except OSError:  # the file system has no hard links, or the file has too many
        shutil.copyfile(origin, place)


def _usable_mode(entry: Entry) -> int:
    """Return an entry's mode, changed so that whoever may list a folder may also enter it. Archives from Windows often
    have folders with the mode 0666.
    """
    return entry.mode | (entry.mode & 0o444) >> 2 if entry.kind is Kind.FOLDER else entry.mode


def read_only_mode(entry: Entry) -> int:
    """Return the file mode with which a file or folder is kept in the artifact store: readable for the owner, and
    writable for nobody.
    """
    return (_usable_mode(entry) | (0o500 if entry.kind is Kind.FOLDER else 0o400)) & ~_WRITE_BITS


def _put_in_place(
    artifacts: store.Store, digest: str, name: str, scratch: pathlib.Path, entries: manifest.Manifest
) -> None:
    (scratch / store.MANIFEST).write_bytes(manifest.encode(entries))
    (scratch / store.NAME).write_text(name, encoding="utf-8")
    (scratch / store.UNVERIFIED).touch()
    folder = artifacts.folder(digest)
    installed = sources.in_folder(artifacts.files(digest), entries)
    scratch.chmod(store.PASSABLE)
    if artifacts.files(digest).is_dir():
        _repair(installed, sources.in_folder(scratch / store.FILES, entries))
        (folder / store.SHARED).unlink(missing_ok=True)
        (scratch / store.MANIFEST).replace(folder / store.MANIFEST)
        (scratch / store.NAME).replace(folder / store.NAME)
    else:
        store.remove_tree(folder)
        syscalls.syncfs(scratch)
        scratch.rename(folder)
    _set_folder_modes(artifacts, installed)
    artifacts.mark(digest, verified=True)
    syscalls.syncfs(folder)


def _set_folder_modes(artifacts: store.Store, installed: sources.Source) -> None:
    for entry in (_TOP, *installed.entries):
        if entry.kind is Kind.FOLDER:
            mode = read_only_mode(entry) | (0 if artifacts.read_only else stat.S_IWUSR)
            os.chmod(installed.locate(entry), mode)  # noqa: PTH101 paths are bytes


def _repair(installed: sources.Source, fresh: sources.Source) -> None:
    """Replace the damaged files of an installed artifact with those from a fresh copy. Intact files are left alone,
    because a program may be running from the folder.
    """
    store.make_folders_writable(pathlib.Path(os.fsdecode(installed.locate(_TOP))))
    for entry in installed.entries:
        if matches_manifest_entry(installed, entry):
            continue
        file_path = pathlib.Path(os.fsdecode(installed.locate(entry)))
        if entry.kind is Kind.FOLDER or file_path.is_dir():
            store.remove_tree(file_path)
        if entry.kind is Kind.FOLDER:
            file_path.mkdir()
        else:
            os.replace(fresh.locate(entry), file_path)  # noqa: PTH105 paths are bytes
