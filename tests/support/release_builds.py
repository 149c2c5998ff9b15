"""Builds releases of the checkout for this machine, some of them with a fault."""

import pathlib
import platform
import sys

from coordinator import program
from distribution import archive, wheels

CHECKOUT = pathlib.Path(__file__).resolve().parents[2]
WHEELS = CHECKOUT / "build" / "wheels"
PLATFORM = wheels.Platform(platform.machine(), f"{sys.version_info[0]}.{sys.version_info[1]}")
PYTHON = str(pathlib.Path(sys.executable).resolve())
"""An interpreter without the packages of the checkout."""
LEFT_OUT = ("aetcd", "grpcio", "protobuf", "pydantic")
"""Optional packages that would double the time of every transfer."""


def download_wheels():
    """Fill build/wheels from the package index. A build needs no network after that."""
    return wheels.fetch(CHECKOUT, WHEELS, [PLATFORM])


class Builder:
    def __init__(self, directory):
        self._directory, self._folder = directory, directory / "files"
        needed = [path for path in download_wheels()[PLATFORM] if not path.name.startswith(LEFT_OUT)]
        archive.assemble(CHECKOUT, {PLATFORM: needed}, program.VERSION, self._folder)

    def build(self, version, *edits):
        """Return the path of a new archive. Each edit is a module's path, a text in it, and the text's replacement."""
        edits = (("coordinator/program.py", program.VERSION, version), *edits)
        paths = [self._folder / "lib" / "any" / name for name, _, _ in edits]
        originals = [path.read_text(encoding="utf-8") for path in paths]
        for path, text, (_, old, new) in zip(paths, originals, edits, strict=True):
            assert old in text, (path, old)
            path.write_text(text.replace(old, new, 1), encoding="utf-8")
        try:
            index = archive.write_index(self._folder, version, [PLATFORM])
            return archive.write(self._folder, index, self._directory)
        finally:
            for path, text in zip(paths, originals, strict=True):
                path.write_text(text, encoding="utf-8")
