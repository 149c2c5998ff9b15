"""Runs one probe against a program: a TCP connection, an HTTP request or a command."""

import contextlib
import os
import re
import socket

import anyio
import anyio.abc
import anyio.streams.buffered

from nodeagent.roles import durations, ports, probe_params
from nodeagent.roles.programs import captured, program
from tiercast.common import redaction
from tiercast_core.document import expansion

LINE_BYTES = 64 * 1024
SWITCHING_PROTOCOLS = 101  # the only 1xx status that no other response follows
_STATUS = re.compile(rb"HTTP/\d\.\d (\d{3})(?: |\r|$)")


def default_address(target: program.Program) -> str:
    return expansion.LOOPBACK if target.context.address == expansion.ANY_ADDRESS else target.context.address


async def run(target: program.Program, probe: probe_params.Ready, runner: captured.Runner | None = None) -> str | None:
    """Return the reason why the probe failed, or None if it succeeded. `runner` replaces `captured.run`."""
    timeout_s = durations.seconds(probe.timeout)
    address = probe.address or default_address(target)
    try:
        if probe.exec is not None:
            outcome = await (runner or captured.run)(
                target.context.launcher, target.probe_command(probe.exec), timeout_s
            )
            return None if outcome.is_success else outcome.describe(probe.exec[0], timeout_s)
        assert probe.port is not None
        if probe.http is None:
            await _connect(address, probe.port, timeout_s)
            return None
        with anyio.fail_after(timeout_s):
            async with await anyio.connect_tcp(address, probe.port) as stream:
                return await _probe_http(stream, probe.http, address)
    except TimeoutError:
        return f"the probe timed out after {timeout_s:g} s"
    except anyio.BrokenResourceError:
        return f"the connection to {address}:{probe.port} was reset"
    except OSError as error:
        if probe.port is None:
            return f"cannot run the probe: {redaction.reason(error)}"
        return _connection_failure(address, probe.port)


async def _connect(address: str, port: int, timeout_s: float) -> None:
    """Open a TCP connection and close it, at a fraction of the CPU time that a stream costs."""
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_STREAM) as probe:
        probe.setblocking(False)
        try:
            probe.connect((address, port))
        except BlockingIOError:
            with contextlib.suppress(OSError):
                probe.getpeername()
                return  # the program is on this machine, so the handshake is usually complete already
            with anyio.fail_after(timeout_s):
                await anyio.wait_writable(probe.fileno())
            if number := probe.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                raise OSError(number, os.strerror(number)) from None


def _connection_failure(address: str, port: int) -> str:
    """Describe a failed connection, with its usual cause: many programs listen on 127.0.0.1 by default."""
    message, other = f"cannot connect to {address}:{port}", ports.other_listening_address(address, port)
    if other:
        return (
            f"{message}; a program is listening on {other}:{port} instead, so make it listen on {{address}}, or give "
            f"the probe `address: {other}`"
        )
    return message


async def _probe_http(stream: anyio.abc.ByteStream, request: probe_params.Http, address: str) -> str | None:
    host = request.host or (f"[{address}]" if ":" in address else address) + f":{request.port}"
    lines = (
        f"GET {request.path} HTTP/1.1",
        f"Host: {host}",
        "User-Agent: tiercast-probe",
        "Connection: close",
    )
    await stream.send("".join(f"{line}\r\n" for line in (*lines, "")).encode())
    response = anyio.streams.buffered.BufferedByteReceiveStream(stream)
    while line := await _read_line(response):
        match = _STATUS.match(line)
        if match is None:
            return f"the response to GET {request.path} is not HTTP"
        status = int(match[1])
        if status in (request.status or range(200, 400)):
            return None
        if status // 100 != 1 or status == SWITCHING_PROTOCOLS:
            return f"GET {request.path} returned status {status}"
        while await _read_line(response):  # skip the headers of an interim response (RFC 9110, 15.2)
            pass
    return f"GET {request.path} returned no response"


async def _read_line(response: anyio.streams.buffered.BufferedByteReceiveStream) -> bytes:
    """Return the next line without its line ending. If the line is too long or incomplete, return the part that
    was received.
    """
    try:
        return (await response.receive_until(b"\n", LINE_BYTES)).rstrip(b"\r")
    except anyio.IncompleteRead, anyio.DelimiterNotFound:
        return await response.receive(LINE_BYTES) if response.buffer else b""
