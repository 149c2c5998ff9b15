"""Probe a program once: with a connection, an HTTP request or a command."""

import re

import anyio
import anyio.abc

from coordinator import effects
from coordinator.support import redaction
from nodeagent.roles import durations, ports, probe_params
from nodeagent.roles.programs import captured, program

FIRST_LINE_BYTES = 4096
_STATUS = re.compile(rb"HTTP/\d\.\d (\d{3})(?: |\r|\n|$)")


async def look(now: program.Program, probe: probe_params.Ready, launcher: effects.Launcher) -> str | None:
    """The problem found, or None."""
    within_s = durations.seconds(probe.timeout)
    address = now.context.address
    try:
        if probe.exec is not None:
            outcome = await captured.run(launcher, now.command(probe.exec), within_s)
            return None if outcome.good else outcome.describe(probe.exec[0], within_s)
        port = probe.port
        assert port is not None
        with anyio.fail_after(within_s):
            async with await anyio.connect_tcp(address, port) as stream:
                return None if probe.http is None else await _ask(stream, probe.http, address)
    except TimeoutError:
        return f"no answer within {within_s:g} s"
    except OSError as error:
        return redaction.reason(error) if probe.port is None else _unconnected(address, probe.port)


def _unconnected(address: str, port: int) -> str:
    """With the usual cause: programs listen on 127.0.0.1 unless they are told otherwise."""
    message, other = f"no connection to {address}:{port}", ports.elsewhere(address, port)
    return (
        f"{message}; a program listens on {other}:{port}: give it {{address}} to listen on"
        if other
        else message
    )


async def _ask(stream: anyio.abc.ByteStream, request: probe_params.Http, address: str) -> str | None:
    host = request.host or (f"[{address}]" if ":" in address else address) + f":{request.port}"
    lines = (
        f"GET {request.path} HTTP/1.1",
        f"Host: {host}",
        "User-Agent: tiercast-probe",
        "Connection: close",
    )
    await stream.send("".join(f"{line}\r\n" for line in (*lines, "")).encode())
    data = b""
    try:
        while b"\n" not in data and len(data) < FIRST_LINE_BYTES:
            data += await stream.receive(FIRST_LINE_BYTES)
    except (anyio.EndOfStream, anyio.BrokenResourceError):
        pass
    match = _STATUS.match(data)
    if match is None:
        return f"{request.path} is answered with something that is not HTTP"
    status = int(match[1])
    good = status in request.status if request.status else 200 <= status < 400
    return None if good else f"{request.path} is answered with status {status}"
