"""The program that the line of `tiercast token create --install` fetches, verifies and runs.

The coordinator appends a call of `main`. The program downloads the release as one stream, which consists of the index
and then the files, starting with the installer. `coordinator.hop.artifacts.installs` is the other end.

Invariant: no downloaded code runs before its digest has been checked.
"""

from __future__ import annotations

import hashlib
import io
import json
import pathlib
import socket
import sys
import time
import types
import zlib
from collections.abc import Iterator
from typing import IO, Any

SILENT_S = 60.0
PATIENCE_S = 600.0  # without any progress; the line can then be repeated
PAUSE_S, REPORT_S = 2.0, 5.0
FRAME_BYTES = 1024 * 1024

Address = Any  # a host and a port


def _printable(data: bytes) -> str:
    return "".join(character for character in data.decode(errors="replace") if character.isprintable())


def _blocks(address: Address, request: str) -> Iterator[bytes]:
    """Yield the blocks that one connection delivers, and an empty block while the server fetches the release."""
    with socket.create_connection(address, SILENT_S) as connection, connection.makefile("rb") as stream:
        connection.sendall(request.encode())
        while True:
            header = stream.read(5)
            size = min(int.from_bytes(header[1:], "big"), FRAME_BYTES)
            data = stream.read(size)
            if len(header) < 5 or len(data) < size:
                raise OSError("the connection was closed")
            if header[:1] == b"R":
                sys.exit(f"error: {_printable(data)}")
            if header[:1] not in {b"D", b"W"}:
                raise OSError(_printable(data))
            yield zlib.decompressobj().decompress(data, FRAME_BYTES) if header[:1] == b"D" else b""


def fetch(token: str, addresses: list[Address], output: IO[bytes], size: int) -> None:
    """Append the stream to `output` until that has `size` bytes. A failed connection is resumed at the next address."""
    request = f"install/1 {token.split('.')[2]} {hashlib.sha256(token.encode()).hexdigest()}"
    progressed = reported = time.monotonic()
    attempts = 0
    while output.tell() < size:
        address = addresses[attempts % len(addresses)]
        blocks = _blocks(address, f"{request} {output.tell()}\n")
        while output.tell() < size:
            try:
                block = next(blocks)
            except (OSError, zlib.error) as error:
                sys.stderr.write(f"retrying   {address[0]}:{address[1]}: {error}\n")
                break
            output.write(block[: size - output.tell()])
            progressed = time.monotonic()
            if progressed - reported > REPORT_S and not (block and isinstance(output, io.BytesIO)):
                state = f"{100 * output.tell() // size}%" if block else "waiting for the relay"
                sys.stderr.write(f"download   {state} ({address[0]})\n")
                reported = progressed
        else:
            return
        if time.monotonic() - progressed > PATIENCE_S:
            sys.exit("error: the download makes no progress\nhint: run the line again to resume the download")
        attempts += 1
        time.sleep(0 if attempts % len(addresses) else PAUSE_S)


def _verified(token: str, addresses: list[Address], head: io.BytesIO, size: int, digest: str) -> bytes:
    start = head.tell()
    fetch(token, addresses, head, start + size)
    data = head.getvalue()[start:]
    if hashlib.sha256(data).hexdigest() != digest:
        sys.exit("error: the download does not match the digest in the line, so nothing was installed")
    return data


def _files(token: str, addresses: list[Address], index: bytes, path: pathlib.Path) -> Iterator[IO[bytes]]:
    """Complete the download in `path`, and yield it once for each file, positioned at that file."""
    sizes = [size for _, size, _ in json.loads(index)["files"]]
    with path.open("a+b") as file:
        fetch(token, addresses, file, len(index) + sum(sizes))
        path.unlink()  # a damaged download must not be resumed
        position = len(index)
        for size in sizes:
            file.seek(position)
            yield file
            position += size


def main(token: str, addresses: list[Address], pinned: dict[str, Any]) -> None:
    """Download, install, join and start. `pinned` has the size and the digest of the release's index."""
    head, install = io.BytesIO(), types.ModuleType("install")
    index = _verified(token, addresses, head, pinned["size"], pinned["digest"])
    release = json.loads(index)
    exec(_verified(token, addresses, head, *release["files"][0][1:]), vars(install))  # noqa: S102 the verified installer
    with install.reporting():
        options = install.parse(release, sys.argv[1:])
        files = _files(token, addresses, index, options.prefix / f"download-{pinned['digest'][:12]}")
        install.install_once(index, files, options)
        if pinned["joins"]:
            places = [f"--at={f'[{host}]' if ':' in host else host}:{port}" for host, port in addresses]
            install.join(options, places, token)
        install.start(options)
    sys.exit(0)
