"""The list of an artifact's files. The SHA-256 digest of the encoded list identifies the artifact.

Invariant: a manifest that passes `check` can be written below a folder without touching anything outside it, and none
of its symbolic links leads out of that folder.
"""

import enum
import hashlib
from collections.abc import Iterable, Mapping
from typing import Annotated

import msgspec

from tiercast import errors
from tiercast.common import limits, units

FOLDER_MODE, FILE_MODE, LINK_MODE = 0o755, 0o644, 0o777
PERMISSIONS = 0o777
"""The mode bits that are preserved. The setuid, setgid and sticky bits are dropped."""
_NAME_BYTES = 255  # NAME_MAX
_LINKS_FOLLOWED = 40  # as in Linux


class Kind(enum.IntEnum):
    FILE = 0
    FOLDER = 1
    LINK = 2


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """One file, folder or symbolic link of an artifact."""

    path: bytes
    kind: Kind
    mode: Annotated[int, msgspec.Meta(ge=0, le=PERMISSIONS)]
    size: Annotated[int, msgspec.Meta(ge=0)] = 0
    content: bytes = b""
    """The SHA-256 digest of a file, or the target of a link."""


Manifest = tuple[Entry, ...]
"""The entries, sorted by path, so that every folder precedes its contents."""


def from_entries(entries: Iterable[Entry]) -> Manifest:
    """Build a manifest by sorting the entries and adding missing parent folders. Raises the same errors as
    `check`.
    """
    by_path = {entry.path: entry for entry in entries}
    for path in tuple(by_path):
        parent = _parent(path)
        while parent and parent not in by_path:
            by_path[parent] = Entry(parent, Kind.FOLDER, FOLDER_MODE)
            parent = _parent(parent)
        check_size(len(by_path), 0)
    manifest = tuple(by_path[path] for path in sorted(by_path))
    check(manifest)
    return manifest


def encode(manifest: Manifest) -> bytes:
    """Encode a manifest as msgpack. Raises `TooLargeError` if the result exceeds the size limit."""
    encoded = msgspec.msgpack.encode(manifest)
    if len(encoded) > limits.ARTIFACT_MANIFEST_BYTES:
        raise errors.TooLargeError(
            f"the artifact's list of files is too large: {units.format_size(len(encoded))} "
            f"(limit {units.format_size(limits.ARTIFACT_MANIFEST_BYTES)})",
            hint="split the artifact into several smaller artifacts",
        )
    return encoded


def decode(encoded: bytes) -> Manifest:
    """Decode and check a manifest. Raises `DamagedError` if it cannot be decoded, or the errors of `check`."""
    try:
        manifest: Manifest = msgspec.msgpack.decode(encoded, type=Manifest)
    except msgspec.DecodeError as error:
        raise errors.DamagedError("the artifact's list of files is damaged and cannot be decoded") from error
    check(manifest)
    return manifest


def digest(encoded: bytes) -> str:
    return hashlib.sha256(encoded).hexdigest()


def size_bytes(manifest: Manifest) -> int:
    return sum(entry.size for entry in manifest)


def file_count(manifest: Manifest) -> int:
    """Return the number of files and links."""
    return sum(entry.kind is not Kind.FOLDER for entry in manifest)


def quote_path(path: bytes) -> str:
    """Format a path for use in a message."""
    return repr(path.decode(errors="replace")[:200])


def check_size(entries: int, total_bytes: int) -> None:
    """Raise `TooLargeError` if the number of entries or the total size exceeds the limits for an artifact. The
    numbers may be running totals.
    """
    hint = "leave out the files that the program does not need, or split the artifact into several smaller artifacts"
    if entries > limits.ARTIFACT_ENTRIES:
        raise errors.TooLargeError(
            f"the artifact has too many files and folders (limit {limits.ARTIFACT_ENTRIES:,})",
            hint=hint,
        )
    if total_bytes > limits.ARTIFACT_BYTES:
        raise errors.TooLargeError(
            f"the artifact is too large: at least {units.format_size(total_bytes)} "
            f"(limit {units.format_size(limits.ARTIFACT_BYTES)})",
            hint=hint,
        )


def check_path(path: bytes) -> None:
    """Raise `UsageError` unless the path is relative, normalised and short enough."""
    parts = path.split(b"/")
    if path.startswith(b"/"):
        problem = "is an absolute path"
    elif b".." in parts:
        problem = "contains '..'"
    elif b"" in parts or b"." in parts or b"\0" in path:
        problem = "is not a valid path"
    elif len(path) > limits.ARTIFACT_PATH_BYTES:
        problem = f"is too long: {len(path)} bytes (limit {limits.ARTIFACT_PATH_BYTES})"
    elif max(map(len, parts)) > _NAME_BYTES:
        problem = f"contains a name that is too long (limit {_NAME_BYTES} bytes)"
    else:
        return
    raise errors.UsageError(
        f"{quote_path(path)} {problem}", hint="every path must be relative and stay inside the artifact"
    )


def check(manifest: Manifest) -> None:
    """Raise `UsageError` or `TooLargeError` if the manifest cannot be unpacked safely."""
    check_size(len(manifest), size_bytes(manifest))
    folders, previous = {b""}, b""
    for entry in manifest:
        check_path(entry.path)
        if entry.path <= previous:
            raise errors.UsageError(
                f"{quote_path(entry.path)} is listed twice or out of order in the artifact's list of files"
            )
        if _parent(entry.path) not in folders:
            raise errors.UsageError(
                f"the artifact's entry {quote_path(entry.path)} is inside "
                f"{quote_path(_parent(entry.path))}, which is not a folder"
            )
        if entry.kind is Kind.FOLDER:
            folders.add(entry.path)
        previous = entry.path
    links = {entry.path: entry.content for entry in manifest if entry.kind is Kind.LINK}
    for path, target in links.items():
        if not target or b"\0" in target or len(target) > limits.ARTIFACT_PATH_BYTES:
            raise errors.UsageError(
                f"the symbolic link {quote_path(path)} has an invalid target: the target is empty, is too long or "
                "contains a NUL byte"
            )
        if _link_escapes_artifact(path, links):
            raise errors.UsageError(
                f"the link {quote_path(path)} points outside the artifact, to {quote_path(target)}",
                hint="replace the link with a copy of its target, or with a relative link inside the artifact",
            )


def _parent(path: bytes) -> bytes:
    return path.rpartition(b"/")[0]


def _link_escapes_artifact(path: bytes, links: Mapping[bytes, bytes]) -> bool:
    """Return whether a symbolic link leads outside the artifact. Links are followed as the kernel would follow
    them, and a loop does not count as an escape.
    """
    position, _, name = path.rpartition(b"/")
    remaining, followed = [name], 0
    while remaining and followed <= _LINKS_FOLLOWED:
        part = remaining.pop()
        if part == b"..":
            if not position:
                return True
            position = _parent(position)
        elif part not in {b"", b"."}:
            below = b"%s/%s" % (position, part) if position else part
            target = links.get(below)
            if target is None:
                position = below
            elif target.startswith(b"/"):
                return True
            else:
                remaining += reversed(target.split(b"/"))
                followed += 1
    return False
