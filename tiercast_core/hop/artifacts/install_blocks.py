"""Cuts a release into the compressed blocks that new machines download, and compresses each block only once."""

import contextlib
import functools
import os
import pathlib
import tempfile
import threading
import weakref
import zlib
from collections.abc import Iterator

from tiercast import errors
from tiercast_core.artifacts import release

BLOCK_BYTES = 256 * 1024  # takes seconds on a slow line, and little is lost if the line fails


class ReleaseBlockStream:
    """The index and the files of one release, as a stream of blocks. Several threads may read the stream.

    The compressed blocks are kept in a file without a name, which disappears with this object or with the process.
    """

    def __init__(self, folder: pathlib.Path, scratch: pathlib.Path, level: int) -> None:
        self.folder, self._scratch, self._level = folder, scratch, level
        self._lock = threading.Lock()
        self._kept: dict[int, tuple[int, int]] = {}
        """The size and the position in the file of each compressed block, by the block's offset in the stream."""

    def iter_from(self, offset: int) -> Iterator[bytes]:
        """Yield the compressed blocks from `offset` on. Raises `DamagedError` if the release is incomplete."""
        while offset < sum(size for _, size in self._files):
            with self._lock:
                block = self._block(offset)
            yield block
            offset += BLOCK_BYTES - offset % BLOCK_BYTES

    @functools.cached_property
    def _files(self) -> list[tuple[str, int]]:
        index, description = release.read_index(self.folder / release.INDEX)
        return [(release.INDEX, len(index)), *((name, size) for name, size, _ in description.files)]

    @functools.cached_property
    def _descriptor(self) -> int:
        with tempfile.TemporaryFile(dir=self._scratch) as file:
            descriptor = os.dup(file.fileno())
        weakref.finalize(self, os.close, descriptor)
        return descriptor

    def _block(self, offset: int) -> bytes:
        if offset in self._kept:
            return os.pread(self._descriptor, *self._kept[offset])
        block = zlib.compress(self._read(offset, BLOCK_BYTES - offset % BLOCK_BYTES), self._level)
        with contextlib.suppress(OSError):  # on a full disk, the block is compressed again next time
            position = os.lseek(self._descriptor, 0, os.SEEK_END)
            if offset % BLOCK_BYTES == 0 and os.write(self._descriptor, block) == len(block):
                self._kept[offset] = len(block), position
        return block

    def _read(self, offset: int, size_bytes: int) -> bytes:
        data = b""
        for name, size in self._files:
            if (wanted := min(size - offset, size_bytes - len(data))) > 0:
                if not (self.folder / name).resolve().is_relative_to(self.folder.resolve()):
                    raise errors.DamagedError("the index of the release names a file outside the release")
                with (self.folder / name).open("rb") as file:
                    file.seek(offset)
                    part = file.read(wanted)
                if len(part) < wanted:
                    raise errors.DamagedError("a file of the release is too short")
                data += part
            offset = max(0, offset - size)
        return data
