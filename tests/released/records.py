"""Reads and writes the generated JSON records of the releases, which are stored as `NAME.json.xz`.

The same text always compresses to the same bytes, because an xz file contains no name and no time.
"""

import lzma
import pathlib

SUFFIX = ".json.xz"


def read(path: pathlib.Path) -> str:
    """Return the text of a file, which is decompressed if its name ends in `.xz`."""
    content = path.read_bytes()
    return (lzma.decompress(content) if path.suffix == ".xz" else content).decode()


def write(path: pathlib.Path, text: str) -> None:
    """Write a text to a file, which is compressed if its name ends in `.xz`."""
    content = text.encode()
    path.write_bytes(lzma.compress(content) if path.suffix == ".xz" else content)
