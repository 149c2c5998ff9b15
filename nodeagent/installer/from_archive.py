"""The program that `python3 tiercast-VERSION.tar.zst` runs.

Python cannot read zstd before version 3.14. The archive therefore ends with a frame that zstd skips and that Python
runs as a zip application. The zip file contains this module, the installer and a decompressor for each platform.
"""

from __future__ import annotations

import importlib
import json
import pathlib
import shutil
import sys
import tarfile
import zipfile
from collections.abc import Iterator
from typing import IO, Any


def _decompressor(archive: zipfile.ZipFile, library: str, scratch: pathlib.Path) -> Any:  # noqa: ANN401 a module
    members = [name for name in archive.namelist() if name.startswith(library)]
    if not members:
        return importlib.import_module("compression.zstd")
    archive.extractall(scratch, members)  # noqa: S202 a part of this very program
    sys.path.insert(0, str(scratch / library))
    return importlib.import_module("backports.zstd")


def _contents(path: pathlib.Path, prefix: pathlib.Path, install: Any) -> Iterator[IO[bytes]]:  # noqa: ANN401 a module
    scratch = prefix / "versions" / ".zstd"  # /tmp may forbid the loading of libraries
    with zipfile.ZipFile(path) as archive:
        try:
            zstd = _decompressor(archive, f"lib/{install.this_platform()}/", scratch)
            with zstd.ZstdFile(path) as stream:
                shutil.rmtree(scratch, ignore_errors=True)
                yield from _members(stream, (zstd.ZstdError, EOFError, tarfile.TarError))
        except zipfile.BadZipFile as error:
            raise install.InstallError(f"{path} is damaged; copy it again") from error


class _Member:
    """A file of the archive that appears to end where the archive is damaged, so that its digest does not match."""

    def __init__(self, file: IO[bytes] | None, damage: tuple[type[Exception], ...]) -> None:
        self._file, self._damage = file, damage

    def read(self, size: int) -> bytes:
        try:
            return b"" if self._file is None else self._file.read(size)
        except self._damage:
            return b""


def _members(stream: IO[bytes], damage: tuple[type[Exception], ...]) -> Iterator[Any]:
    try:
        with tarfile.open(fileobj=stream, mode="r|") as tar:
            tar.next()  # the index
            for member in iter(tar.next, None):
                yield _Member(tar.extractfile(member), damage)
    except damage:
        pass
    raise zipfile.BadZipFile


def main() -> None:
    path, install = pathlib.Path(sys.argv[0]), importlib.import_module("install")
    with install.reporting(), zipfile.ZipFile(path) as archive:
        index = archive.read(install.INDEX)
        options = install.parse(json.loads(index), sys.argv[1:])
        install.install(index, _contents(path, options.prefix, install), options)


if __name__ == "__main__":
    main()
