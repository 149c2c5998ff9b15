"""Treats a release of Tiercast as an artifact.

The file `release.json` describes a release and lists its files. The artifact consists of exactly those files, so an
archive and an installed version of the same release have the same digest.
"""

import hashlib
import os
import pathlib
import re
import sys
from typing import Annotated, Final

import msgspec

from tiercast import errors
from tiercast_core.artifacts import manifest, sources

INDEX: Final = "release.json"
FAMILY: Final = "tiercast-release"
"""The artifacts of releases have names such as `tiercast-release/0.4.1`."""
VERSION_PATTERN: Final = r"^[0-9][0-9A-Za-z.+-]{0,31}$(?!\n)"
INDEX_BYTES: Final = 16 * 1024 * 1024  # about fifty times the index of one architecture
NOT_A_RELEASE: Final = "build the archive with `make dist`"


class Description(msgspec.Struct, frozen=True):
    """The content of `release.json`."""

    version: Annotated[str, msgspec.Meta(pattern=VERSION_PATTERN)]
    protocol: Annotated[int, msgspec.Meta(ge=1)]
    """The newest protocol version, which determines the documents that the release can read."""
    store_level: int
    """The highest feature level of a store that the release can open."""
    platforms: tuple[str, ...]
    """The architectures and versions of Python, such as `x86_64-3.15`."""
    files: tuple[
        tuple[str, Annotated[int, msgspec.Meta(ge=0)], Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{64}$")]],
        ...,
    ]
    """The path, size and SHA-256 digest of each file."""
    python: str = ""
    """The version of the Python that the release carries, or an empty string if it uses the machine's."""

    def runs_on(self, platform: str) -> bool:
        """Return whether the release runs on a server that reports this platform."""
        return (f"{platform.partition('-')[0]}-{self.python}" if self.python else platform) in self.platforms

    @property
    def name(self) -> str:
        return f"{FAMILY}/{self.version}"


def is_name(name: str) -> bool:
    """Return whether an artifact's name has the form that the name of a release must have."""
    family, _, version = name.partition("/")
    return family == FAMILY and re.match(VERSION_PATTERN, version) is not None


def running_folder() -> pathlib.Path | None:
    """Return the files of the release that this process runs, or None if Tiercast was installed with pip."""
    folder = pathlib.Path(sys.prefix, "release")
    return folder if (folder / INDEX).is_file() else None


def read_index(path: pathlib.Path) -> tuple[bytes, Description]:
    """Return the content of a `release.json`, and its decoded form. Raises `UsageError` if the file is invalid."""
    try:
        with path.open("rb") as file:
            index = file.read(INDEX_BYTES)
        return index, msgspec.json.decode(index, type=Description)
    except (FileNotFoundError, IsADirectoryError, msgspec.DecodeError) as error:
        raise errors.UsageError(
            f"this is not a release of Tiercast, because it has no valid {INDEX}", hint=NOT_A_RELEASE
        ) from error


def _entries(index: bytes, description: Description) -> manifest.Manifest:
    files = ((INDEX, len(index), hashlib.sha256(index).hexdigest()), *description.files)
    return manifest.from_entries(
        manifest.Entry(name.encode(), manifest.Kind.FILE, manifest.FILE_MODE, size, bytes.fromhex(digest))
        for name, size, digest in files
    )


def load_from_folder(folder: pathlib.Path) -> tuple[sources.Source, Description]:
    """Return the release in a folder, without reading its files. Raises `UsageError` if the folder has no release."""
    index, description = read_index(folder / INDEX)
    return sources.in_folder(folder, _entries(index, description)), description


def load_from_archive(unpacked: sources.Source) -> tuple[sources.Source, Description]:
    """Return the release in an unpacked archive. Raises `UsageError` unless the archive has a complete release."""
    files = {entry.path.partition(b"/")[2]: entry for entry in unpacked.entries if entry.kind is manifest.Kind.FILE}
    if INDEX.encode() not in files:
        raise errors.UsageError(f"this is not a release of Tiercast, because it has no {INDEX}", hint=NOT_A_RELEASE)
    index, description = read_index(pathlib.Path(os.fsdecode(unpacked.locate(files[INDEX.encode()]))))
    entries = _entries(index, description)
    for entry in entries:
        found = files.get(entry.path)
        if entry.kind is manifest.Kind.FILE and (
            found is None or (found.size, found.content) != (entry.size, entry.content)
        ):
            raise errors.UsageError(
                f"the release is damaged: the file {manifest.quote_path(entry.path)} is missing or has been modified",
                hint=NOT_A_RELEASE,
            )
    return sources.Source(entries, lambda entry: unpacked.locate(files[entry.path])), description
