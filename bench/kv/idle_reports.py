"""Measures what the periodic reports of idle programs cost the coordinator's server.

Two cores cannot run the threads of thousands of clients beside the server. One thread therefore plays all programs.
Each has a direct connection and a watch of its own, and sends the client's pings and reports at the client's intervals.
The reports are on and off in turns, so that a change in the machine's speed affects both figures alike.
"""

import asyncio
import contextlib
import itertools
import os
import pathlib
import resource
import ssl
import statistics
import tempfile
import time
from collections.abc import Iterator, Sequence

import msgspec

from bench import measures
from bench.demo import cleanup, observe
from bench.kv import fan_out, load, settings, settings_program, systems
from bench.store import etcd
from tiercast import direct, direct_connection, direct_requests
from tiercast.api import frames, kv, readers
from tiercast.connection import api_client, connections, https, key_requests
from tiercast.connection.portable import runtimes

TURN_S = 1.0
TURNS = 20  # of each kind
LATE_S = 0.25  # a longer delay would understate the cost
_PINGS_PER_REPORT = round(readers.REPORT_S / direct_connection.PING_S)


class _Program:
    """The connection of a program that follows the folder."""

    def __init__(self, client: https.HttpsClient, endpoint: kv.Endpoint, revision: int) -> None:
        self._link = connections.Connection((endpoint.host, endpoint.port), client.tls, {}, frames.PREFACE)
        self._parser, self._numbers = frames.Parser(frames.SERVER_FRAMES, frames.RESPONSE_BYTES), itertools.count(1)
        self._ack = readers.Ack(
            prefix=settings_program.FOLDER, id=os.urandom(12).hex(), host="web-1", program="shop", pid=os.getpid(),
            revision=revision, keys=1,
        )  # fmt: skip
        runtimes.run(self._link.open(runtimes.BLOCKING, direct.DISCOVERY_S))
        self._send(frames.Hello(client.token.text))
        self._parser.feed(runtimes.run(self._link.receive(runtimes.BLOCKING, direct.DISCOVERY_S)))
        self._link.tls_socket.settimeout(0)
        stream = direct_requests.stream(settings_program.FOLDER, revision + 1, prefix=True)
        assert stream is not None
        self._send(frames.Request(next(self._numbers), stream.verb, stream.body))
        self.report()

    def report(self) -> None:
        ack = msgspec.structs.replace(self._ack, number=(number := next(self._numbers)))
        self._send(frames.Request(number, frames.REPORT, msgspec.json.encode(ack)))

    def ping(self) -> None:
        """Also read the earlier responses. Raises `UnseenError` if one is an error."""
        with contextlib.suppress(ssl.SSLWantReadError):
            while data := self._link.tls_socket.recv(frames.HELLO_BYTES):
                self._parser.feed(data)
            raise observe.UnseenError("the coordinator has closed a program's connection")
        while (frame := self._parser.take()) is not None:
            if isinstance(frame, frames.Response) and frame.code:
                raise observe.UnseenError(f"the coordinator has rejected a program's request: {frame.code}")
        self._send(frames.Ping())

    def _send(self, frame: frames.FromClient) -> None:
        self._link.tls_socket.sendall(frames.encode(frame))

    def close(self) -> None:
        self._link.close()


async def measure(count: int, store: str) -> list[measures.Measure]:
    """Return the share of one core that the coordinator's server needs for idle programs, for the same programs
    without their reports, and the difference.
    """
    _, open_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (open_files, open_files))
    async with contextlib.AsyncExitStack() as stack:
        options: tuple[str, ...] = ()
        store_pids: list[int] = []
        if store == "etcd":
            folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="tiercast-bench-"))
            member = etcd.Etcd(pathlib.Path(folder), 1)
            stack.push_async_callback(member.close)
            await member.start()
            store_pids = member.pids
            options = ("--store", f"etcd://{settings_program.HOST}:{member.port}/tiercast")
        running = await stack.enter_async_context(systems.ours(*options))
        operator = settings.Operator(running, count)
        programs = await _start_programs(stack, operator, count)
        servers = cleanup.lasting_pids(running.directory("c1"))
        used, numbers = load.Used([*servers, *store_pids]), itertools.count()
        turns = []
        for _ in range(TURNS):
            turns.append([_play_turn(servers, programs, numbers, has_reports=choice) for choice in (True, False)])
            await asyncio.sleep(0)  # lets Ctrl-C end the run
        total, watches = map(statistics.mean, zip(*turns, strict=True))
        values = {"watches_cpu_percent": watches, "settings_cpu_percent": total, "reports_cpu_percent": total - watches}
        return fan_out.figures(f"tiercast, {count} idle programs, {store} store", values, used)


async def _start_programs(stack: contextlib.AsyncExitStack, operator: settings.Operator, count: int) -> list[_Program]:
    revision = stack.enter_context(contextlib.closing(operator.client)).put(f"{settings_program.FOLDER}price", "0")
    client = operator.client._api._client  # noqa: SLF001 the direct connection is not public
    assert isinstance(client, https.HttpsClient)
    endpoint = client.call(api_client.Ask(path=f"{key_requests.KV}/endpoints")).as_(kv.Endpoints).endpoints[0]
    programs = []
    for _ in range(count):
        programs.append(stack.enter_context(contextlib.closing(_Program(client, endpoint, revision))))
        await asyncio.sleep(0)
    for program in programs:  # the first ones would otherwise fall silent before their next turn
        program.report()
        await asyncio.sleep(TURN_S / count)
    operator.wait()
    return programs


def _play_turn(
    servers: Sequence[int], programs: Sequence[_Program], numbers: Iterator[int], *, has_reports: bool
) -> float:
    """Send one turn's frames at even intervals, and return the servers' CPU use in percent of a core."""
    steps = max(1, round(len(programs) * TURN_S / direct_connection.PING_S))
    began, before = time.monotonic(), fan_out.cpu_s(servers)
    for step in range(steps):
        number = next(numbers)
        program, rounds = programs[number % len(programs)], number // len(programs)
        if has_reports and not (number % len(programs) + rounds) % _PINGS_PER_REPORT:
            program.report()  # the client sends a periodic report just before its next ping
        program.ping()
        time.sleep(max(0.0, began + (step + 1) * TURN_S / steps - time.monotonic()))
    if time.monotonic() - began > TURN_S + LATE_S:
        raise observe.UnseenError("the programs report too late", hint="the machine is overloaded; use fewer programs")
    return 100 * (fan_out.cpu_s(servers) - before) / TURN_S
