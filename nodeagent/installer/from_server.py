"""The program that the line of `tiercast token create --install` fetches, verifies and runs.

The coordinator appends a call of `main`. The program downloads the release as one stream, which consists of the index
and then the files, starting with the installer. `tiercast_core.hop.artifacts.installs` is the other end.

Invariant: no downloaded code runs before its digest has been checked.
"""

from __future__ import annotations

import argparse
import base64
import hashlib
import io
import json
import os
import pathlib
import socket
import sys
import time
import types
import urllib.parse
import zlib
from collections.abc import Iterator
from typing import IO, Any

SILENT_S = 60.0
PATIENCE_S = 600.0  # without any progress; the line can then be repeated
PAUSE_S, REPORT_S = 2.0, 5.0
FRAME_BYTES = 1024 * 1024
PROXY = "TIERCAST_PROXY"  # `server join` reads it too
_AGAIN = "import json,os,sys;t,A,r,e=json.load(sys.stdin);os.environ.update(e);r=r.encode();exec(r)"

Address = Any  # a host and a port


def _printable(data: bytes) -> str:
    return "".join(character for character in data.decode(errors="replace") if character.isprintable())


def _format_address(address: Address) -> str:
    return f"[{address[0]}]:{address[1]}" if ":" in address[0] else f"{address[0]}:{address[1]}"


def _open_tunnel(
    connection: socket.socket, stream: IO[bytes], address: Address, proxy: urllib.parse.SplitResult
) -> None:
    lines = [f"CONNECT {_format_address(address)} HTTP/1.1", f"Host: {_format_address(address)}"]
    if proxy.username:
        credentials = urllib.parse.unquote_to_bytes(f"{proxy.username}:{proxy.password or ''}")
        lines.append(f"Proxy-Authorization: Basic {base64.b64encode(credentials).decode()}")
    connection.sendall("\r\n".join([*lines, "", ""]).encode())
    status = stream.readline(FRAME_BYTES)
    if status[9:10] != b"2":
        raise OSError(f"the proxy did not open the connection: {_printable(status[:80])}")
    while stream.readline(FRAME_BYTES).strip():
        pass


def _download_blocks(address: Address, request: str, url: str) -> Iterator[bytes]:
    """Yield the blocks that one connection delivers, and an empty block while the server fetches the release."""
    try:
        proxy = urllib.parse.urlsplit(url if "://" in url else f"//{url}")
        first = (proxy.hostname, proxy.port or 1080) if url else tuple(address)
    except ValueError:
        sys.exit("error: the proxy's address must have the form http://host:port")
    with socket.create_connection(first, SILENT_S) as connection, connection.makefile("rb") as stream:
        if url:
            _open_tunnel(connection, stream, address, proxy)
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
    attempts, proxies = 0, dict.fromkeys((os.environ.get(PROXY, ""), ""))
    routes = [(address, proxy) for address in addresses for proxy in proxies]
    while output.tell() < size:
        address, proxy = routes[attempts % len(routes)]
        blocks = _download_blocks(address, f"{request} {output.tell()}\n", proxy)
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
        time.sleep(0 if attempts % len(routes) else PAUSE_S)


def _fetch_verified(token: str, addresses: list[Address], head: io.BytesIO, size: int, digest: str) -> bytes:
    start = head.tell()
    fetch(token, addresses, head, start + size)
    data = head.getvalue()[start:]
    if hashlib.sha256(data).hexdigest() != digest:
        sys.exit("error: the download does not match the digest in the line, so nothing was installed")
    return data


def _download_and_yield_files(
    token: str, addresses: list[Address], index: bytes, path: pathlib.Path
) -> Iterator[IO[bytes]]:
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
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument("--proxy", default=os.environ.get(PROXY, ""))
    given, arguments = parser.parse_known_args()
    environment = {PROXY: given.proxy.strip()}
    os.environ.update(environment)
    head, install = io.BytesIO(), types.ModuleType("install")
    index = _fetch_verified(token, addresses, head, pinned["size"], pinned["digest"])
    release = json.loads(index)
    exec(_fetch_verified(token, addresses, head, *release["files"][0][1:]), vars(install))  # noqa: S102 the verified installer
    with install.reporting():
        options = install.parse(release, arguments)
        again = [token, addresses, globals().get("r", b"").decode(), environment]  # `r` is this script
        install.repeat_with_sudo(options, ["-Ic", _AGAIN, *arguments], json.dumps(again).encode())
        files = _download_and_yield_files(token, addresses, index, options.prefix / f"download-{pinned['digest'][:12]}")
        install.install_once(index, files, options)
        if pinned["joins"]:
            install.join(options, [f"--at={_format_address(address)}" for address in addresses], token)
        del os.environ[PROXY]  # an agent would pass it on to programs
        install.start(options)
    sys.exit(0)
