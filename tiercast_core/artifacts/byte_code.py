"""Keeps the Python byte code in an artifact valid.

A `.pyc` file normally records the modification time of its source file, and an artifact does not keep such times.
Python would therefore ignore the byte code on a server, and compile the source at every start. Since Python 3.7, a
`.pyc` file can record a hash of the source instead (PEP 552). This module converts the files that are up to date.
"""

import _imp
import hashlib
import os
import pathlib
import re
import struct

import msgspec

from tiercast_core.artifacts import sources
from tiercast_core.artifacts.manifest import Entry, Kind

_CACHED = re.compile(rb"(?P<folder>(?:.*/)?)__pycache__/(?P<module>[^/]+)\.cpython-3(?P<minor>\d+)(?:\.opt-\d)?\.pyc")
_OLDEST_MINOR = 11  # earlier versions of Python use another hash function
_HEADER = struct.Struct("<4I")  # the magic number, the flags, and the time and size of the source
_CHECKED_HASH = 0b11
_LARGEST_BYTES = 64 * 1024 * 1024  # both files are read into memory


def convert_to_hash_based(source: sources.Source, scratch: pathlib.Path) -> sources.Source:
    """Return the artifact with its up-to-date byte code converted. The converted files are written to `scratch`. Raises
    `OSError` if a file cannot be read or written.
    """
    files = {entry.path: entry for entry in source.entries if entry.kind is Kind.FILE}
    converted: dict[bytes, Entry] = {}
    for path, entry in files.items():
        match = _CACHED.fullmatch(path) if path.endswith(b".pyc") else None
        module = files.get(match["folder"] + match["module"] + b".py") if match else None
        if (
            match
            and module
            and int(match["minor"]) >= _OLDEST_MINOR
            and (data := _convert_to_hashed(source, entry, module))
        ):
            digest = hashlib.sha256(data)
            (scratch / digest.hexdigest()).write_bytes(data)
            converted[path] = msgspec.structs.replace(entry, content=digest.digest())
    if not converted:
        return source

    def locate(entry: Entry) -> bytes:
        return os.fsencode(scratch / entry.content.hex()) if entry.path in converted else source.locate(entry)

    return sources.Source(tuple(converted.get(entry.path, entry) for entry in source.entries), locate, source.times)


def _convert_to_hashed(source: sources.Source, cached: Entry, module: Entry) -> bytes:
    """Return the byte code with a hash in its header, or nothing if Python would not use the byte code as it is."""
    modified_at = source.times.get(module.path)
    if modified_at is None or cached.size < _HEADER.size or max(cached.size, module.size) > _LARGEST_BYTES:
        return b""
    data = pathlib.Path(os.fsdecode(source.locate(cached))).read_bytes()
    magic, *recorded = _HEADER.unpack_from(data)
    if recorded != [0, modified_at % 2**32, module.size]:
        return b""
    text = pathlib.Path(os.fsdecode(source.locate(module))).read_bytes()
    # `importlib.util.source_hash` serves only the running version of Python, whose magic number is the hash's key.
    return struct.pack("<2I", magic, _CHECKED_HASH) + _imp.source_hash(magic, text) + data[_HEADER.size :]
