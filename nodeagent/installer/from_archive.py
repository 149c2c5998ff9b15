"""The program that `python3 tiercast-VERSION.tar.zst` runs.

Python cannot read zstd before version 3.14. The archive therefore ends with a frame that zstd skips and that Python
runs as a zip application. The zip file contains this module, the installer and, if the release carries its own Python,
zstd's C library. Any other release needs a Python that reads zstd.
"""

from __future__ import annotations

import ctypes
import importlib
import io
import json
import pathlib
import platform
import shutil
import sys
import tarfile
import zipfile
import zlib
from collections.abc import Iterator
from typing import IO, Any

LIBRARY, PIECE = "libzstd.so.1", "piece"
_READ_BYTES = 128 * 1024


class _ZstdBuffer(ctypes.Structure):
    """`ZSTD_inBuffer` and `ZSTD_outBuffer`."""

    _fields_ = (("data", ctypes.c_char_p), ("size", ctypes.c_size_t), ("position", ctypes.c_size_t))


class _ZstdReader:
    """Reads a zstd file with the C library, which any version of Python can call."""

    def __init__(self, file: IO[bytes], library: ctypes.CDLL) -> None:
        library.ZSTD_createDStream.restype = ctypes.c_void_p
        library.ZSTD_decompressStream.restype = ctypes.c_ssize_t  # an error is a negated code
        self._file, self._library, self._input = file, library, _ZstdBuffer()
        self._stream = ctypes.c_void_p(library.ZSTD_createDStream())

    def read(self, size: int) -> bytes:
        memory = ctypes.create_string_buffer(size)
        output = _ZstdBuffer(ctypes.cast(memory, ctypes.c_char_p), size, 0)
        while True:
            buffers = ctypes.byref(output), ctypes.byref(self._input)
            if self._library.ZSTD_decompressStream(self._stream, *buffers) < 0:
                raise EOFError
            if output.position:
                return ctypes.string_at(memory, output.position)
            if self._input.position == self._input.size:
                data = self._file.read(_READ_BYTES)
                if not data:
                    return b""
                self._input = _ZstdBuffer(data, len(data), 0)


def _open_decompressed(
    file: IO[bytes],
    inner: zipfile.ZipFile,
    scratch: pathlib.Path,
    install: Any,  # noqa: ANN401 a module
) -> tuple[Any, type[Exception]]:
    """Return a reader of the archive's tar file, and the exception with which the reader reports damage."""
    if json.loads(inner.read(install.INDEX)).get("python"):
        name = f"python/{platform.machine()}/lib/{LIBRARY}"
        library = inner.extract(name, scratch) if name in inner.namelist() else LIBRARY
        return _ZstdReader(file, ctypes.CDLL(library)), EOFError
    zstd = importlib.import_module("compression.zstd")
    return zstd.ZstdFile(file), zstd.ZstdError


def _open_archive_files(
    path: pathlib.Path,
    inner: zipfile.ZipFile,
    prefix: pathlib.Path,
    install: Any,  # noqa: ANN401 a module
) -> Iterator[IO[bytes]]:
    scratch = prefix / "versions" / ".zstd"  # /tmp may forbid the loading of libraries
    with path.open("rb") as file:
        try:
            stream, damage = _open_decompressed(file, inner, scratch, install)
        finally:
            shutil.rmtree(scratch, ignore_errors=True)
        yield from _members(stream, (damage, EOFError, tarfile.TarError))


class _DamageTolerantMember:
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
                yield _DamageTolerantMember(tar.extractfile(member), damage)
    except damage:
        pass
    raise zipfile.BadZipFile


def main() -> None:
    path, install = pathlib.Path(sys.argv[0]), importlib.import_module("install")
    with install.reporting():
        try:
            with zipfile.ZipFile(path) as archive:
                pieces = [archive.read(name) for name in archive.namelist() if name.startswith(PIECE)]
            inner = zipfile.ZipFile(io.BytesIO(b"".join(pieces)))
            index = inner.read(install.INDEX)
            options = install.parse(json.loads(index), sys.argv[1:])
            install.install(index, _open_archive_files(path, inner, options.prefix, install), options)
        except (zipfile.BadZipFile, zlib.error) as error:
            raise install.InstallError(f"{path} is damaged; copy it again") from error


if __name__ == "__main__":
    main()
