"""Recognises the compression of a tar archive, and decompresses the archive as a stream."""

import bz2
import gzip
import lzma
import re
from collections.abc import Callable, Mapping
from compression import zstd
from typing import IO, Any

HEAD_BYTES = 512
"""How much of the start of a file the functions need."""
_READ_BYTES = 64 * 1024
_WINDOW_LOG_MAX = 31  # as `zstd --long=31` writes
_DECOMPRESSORS: Mapping[bytes, Callable[[], Any]] = {
    rb"BZh": bz2.BZ2Decompressor,
    rb"\xfd7zXZ\0|\x5d\0\0": lzma.LZMADecompressor,
    # pzstd starts with a skippable frame.
    rb"\x28\xb5\x2f\xfd|[\x50-\x5f]\x2a\x4d\x18": lambda: zstd.ZstdDecompressor(
        options={zstd.DecompressionParameter.window_log_max: _WINDOW_LOG_MAX}
    ),
}
_UNSUPPORTED = {
    b"7z\xbc\xaf\x27\x1c": "7z",
    b"Rar!\x1a\x07": "RAR",
    b"\x04\x22\x4d\x18": "LZ4",
    b"\x02\x21\x4c\x18": "LZ4",
    b"LZIP": "lzip",
    b"\x89LZO": "lzop",
    b"\x1f\x9d": "compress (.Z)",
    b"!<arch>\n": "ar (.deb)",
    b"\xed\xab\xee\xdb": "RPM",
    b"07070": "cpio",
    b"\xc7\x71": "cpio",
    b"hsqs": "SquashFS",
    b"MSCF": "cabinet",
}


def is_plain_tar(head: bytes) -> bool:
    """Return whether a file starts with a tar header. The header's first bytes are a name and could be anything."""
    return head[257:262] == b"ustar"


def unsupported_format(head: bytes) -> str:
    """Return the name of the file's format if the format is known but cannot be read, or an empty string."""
    names = (name for magic, name in _UNSUPPORTED.items() if head.startswith(magic))
    return "" if is_plain_tar(head) else next(names, "")


def open_decompressed(file: IO[bytes], head: bytes) -> Any:  # noqa: ANN401 anything with `read`
    """Return a stream of the file's decompressed content, or the file itself if it is not compressed."""
    if is_plain_tar(head):
        return file
    if head.startswith(b"\x1f\x8b"):
        return gzip.open(file)
    return next(
        (_MultiStreamReader(file, make) for magic, make in _DECOMPRESSORS.items() if re.match(magic, head)),
        file,
    )


class _MultiStreamReader:
    """Reads consecutive compressed streams, and skips the zeros with which a writer may pad each stream. Python's own
    file classes reject such padding, or take it for the end of the file.
    """

    def __init__(self, file: IO[bytes], make_decompressor: Callable[[], Any]) -> None:
        self._file = file
        self._make_decompressor = make_decompressor
        self._decompressor = make_decompressor()

    def read(self, size: int) -> bytes:
        """Return up to `size` bytes, or none at the end. Raises `EOFError` if the file ends within a stream."""
        while True:
            data = b""
            if self._decompressor.eof:
                data = self._decompressor.unused_data.lstrip(b"\0")
                while not data:
                    if not (padded := self._file.read(_READ_BYTES)):
                        return b""
                    data = padded.lstrip(b"\0")
                self._decompressor = self._make_decompressor()
            elif self._decompressor.needs_input and not (data := self._file.read(_READ_BYTES)):
                raise EOFError
            if result := self._decompressor.decompress(data, size):
                return bytes(result)
