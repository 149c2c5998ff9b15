"""Extends the files of an outbox with few system calls, because every `send` does so."""

import os


def write_at(path: str, offset: int, data: bytes, *, is_durable: bool) -> None:
    """Write into an existing file. Raises `OSError` on failure."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
    try:
        written = 0
        while written < len(data):
            written += os.pwrite(descriptor, data[written:], offset + written)
        if is_durable:
            os.fdatasync(descriptor)
    finally:
        os.close(descriptor)
