"""Reads the record of the files that Tiercast has written for a program, and compares files with it. The program can
replace the record as well as the files.
"""

import hashlib
import os

import msgspec

from tiercast_core.host import safe_files

MAX_BYTES = 64 * 1024 * 1024
"""More than any file that Tiercast writes. A larger file is the program's own, and is not read."""


def read(folder: safe_files.Folder, name: str) -> dict[str, str]:
    """Return the recorded digests by file name, without the names that lead out of the directory. The result is empty
    if the record cannot be read.
    """
    try:
        digests = msgspec.json.decode(_content(folder, name), type=dict[str, str])
    except OSError, msgspec.DecodeError:
        return {}
    return {file: value for file, value in digests.items() if safe_files.is_single_path_component(file)}


def digest(folder: safe_files.Folder, name: str) -> str | None:
    """Return the digest of a file's content or of a link's target, or None if the entry cannot be read."""
    try:
        return hashlib.sha256(os.fsencode(folder.read_link(name)[0]) or _content(folder, name)).hexdigest()
    except OSError:
        return None


def _content(folder: safe_files.Folder, name: str) -> bytes:
    with folder.open_file(name) as file:
        size_bytes = os.fstat(file.fileno()).st_size
        if size_bytes > MAX_BYTES:
            raise OSError(f"{folder.path / name} is too large")
        return file.read(size_bytes)
