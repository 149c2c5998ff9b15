"""Reads and writes the files of a bundle and of its receipt.

A bundle file consists of `MAGIC`, named parts, and the SHA-256 of all preceding bytes. The first part is the
signed bundle. The other parts are artifacts, whose digests are in the signed document. The checksum serves only
to detect damage early.
"""

import hashlib
import pathlib
import struct
from collections.abc import Iterable, Iterator
from typing import BinaryIO

import msgspec

from tiercast import errors

MAGIC = b"tiercast bundle 1\n"
RECEIPT_MAGIC = b"tiercast receipt 1\n"
RECEIPT = "receipt"
"""The `kind` of the signed statement in a bundle's receipt."""
SIGNED = "signed"
SIGNED_BYTES = 128 * 1024 * 1024
RECEIPT_BYTES = 1024 * 1024
_HEADER = struct.Struct(">64sQ")
_CHECKSUM_BYTES = 32
_BLOCK_BYTES = 1024 * 1024


class Part(msgspec.Struct, frozen=True):
    """The position of one part in a bundle file."""

    name: str
    offset: int
    size_bytes: int


def write(output: BinaryIO, parts: Iterable[tuple[str, pathlib.Path]]) -> None:
    """Write a bundle file to `output`. `parts` gives the name of each part and the file that holds the part's
    content.
    """
    checksum = hashlib.sha256()

    def put(data: bytes) -> None:
        checksum.update(data)
        output.write(data)

    put(MAGIC)
    for name, path in parts:
        part = Part(name, 0, path.stat().st_size)
        put(_HEADER.pack(name.encode(), part.size_bytes))
        with path.open("rb") as file:
            for block in read_part_blocks(file, part):
                put(block)
    output.write(checksum.digest())


def verify_and_list_parts(file: BinaryIO) -> list[Part]:
    """Verify a bundle file and return its parts, starting with the signed bundle. Raises `DamagedError` if the
    file is damaged.
    """
    if file.read(len(MAGIC)) != MAGIC:
        raise errors.DamagedError(
            "the file is not a Tiercast bundle", hint="create a bundle with `tiercast bundle create`"
        )
    damaged = errors.DamagedError(
        "the bundle was altered or is incomplete", hint="copy the bundle file again, or create a new bundle"
    )
    end, checksum = file.seek(0, 2) - _CHECKSUM_BYTES, hashlib.sha256()
    for block in read_part_blocks(file, Part("", 0, end)):
        checksum.update(block)
    if file.read() != checksum.digest():
        raise damaged
    parts, offset = list[Part](), len(MAGIC)
    while offset + _HEADER.size <= end:
        file.seek(offset)
        name, size_bytes = _HEADER.unpack(file.read(_HEADER.size))
        parts.append(Part(name.rstrip(b"\0").decode(errors="replace"), file.tell(), size_bytes))
        offset = file.tell() + size_bytes
    if offset != end or not parts or parts[0].name != SIGNED or parts[0].size_bytes > SIGNED_BYTES:
        raise damaged
    return parts


def read_part_blocks(file: BinaryIO, part: Part) -> Iterator[bytes]:
    """Yield the content of one part of a bundle file in blocks of limited size."""
    file.seek(part.offset)
    left = part.size_bytes
    while left > 0 and (block := file.read(min(left, _BLOCK_BYTES))):
        left -= len(block)
        yield block
