"""Runs Debian's etcd with its default durability settings, and provides a minimal gRPC client for it."""

import asyncio
import contextlib
import itertools
import pathlib
import urllib.error
import urllib.request
from collections.abc import Mapping

from bench.peers import client_group, http2
from bench.store import ours

CONNECTIONS = 8
METRICS_S = 5.0
_PUT = b"/etcdserverpb.KV/Put"
_RANGE = b"/etcdserverpb.KV/Range"


class RefusedError(Exception):
    """The write failed, or its result is unknown."""


class Client(http2.Connection):
    """A minimal etcd client that sends each request on its own HTTP/2 stream."""

    def __init__(self) -> None:
        super().__init__()
        self._waiting: dict[int, asyncio.Future[bytes]] = {}

    async def put(self, key: bytes, value: bytes) -> None:
        """Write a key. Raises `RefusedError` if the write fails or its result is unknown."""
        await self._called(_PUT, http2.field(1, key) + http2.field(2, value))

    async def has(self, key: bytes) -> bool:
        """Return whether the key exists. Raises `RefusedError` if the request fails."""
        answer = await self._called(_RANGE, http2.field(1, key))
        return any(number == 2 for number, _value in http2.fields(answer))

    async def _called(self, verb: bytes, payload: bytes) -> bytes:
        stream = self.call(verb, payload, last=True)
        done: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._waiting[stream] = done
        return await done

    def close(self) -> None:
        self._transport.abort()

    def message(self, stream: int, payload: bytes) -> None:
        done = self._waiting.pop(stream, None)
        if done is not None and not done.done():
            done.set_result(payload)

    def ended(self, stream: int) -> None:
        done = self._waiting.pop(stream, None)
        if done is not None and not done.done():
            done.set_exception(RefusedError("etcd rejected the request"))  # usually a change of leader

    def connection_lost(self, _problem: Exception | None) -> None:
        for done in self._waiting.values():
            if not done.done():
                done.set_exception(RefusedError("the connection to etcd was closed"))
        self._waiting.clear()


def arguments(base: pathlib.Path, ports: Mapping[str, tuple[int, int]]) -> list[tuple[str, ...]]:
    """Return the arguments of each member's process. `ports` maps each member's name to its client port and its
    peer port.

    The members use TLS among themselves, as Tiercast's members do.
    """
    cluster = ",".join(f"{name}=https://{ours.HOST}:{peer}" for name, (_client, peer) in ports.items())
    result: list[tuple[str, ...]] = []
    for name, (client, peer) in ports.items():
        client_url, peer_url = f"http://{ours.HOST}:{client}", f"https://{ours.HOST}:{peer}"
        result.append((
            "etcd", "--name", name, "--data-dir", str(base / name), "--log-level", "error",
            "--listen-client-urls", client_url, "--advertise-client-urls", client_url, "--quota-backend-bytes",
            str(8 << 30),
            "--listen-peer-urls", peer_url, "--initial-advertise-peer-urls", peer_url, "--initial-cluster", cluster,
            "--peer-auto-tls",
        ))  # fmt: skip
    return result


def metric(port: int, name: str) -> float | None:
    """Return a metric of a member, or None if the member does not respond. The call blocks."""
    try:
        with urllib.request.urlopen(f"http://{ours.HOST}:{port}/metrics", timeout=METRICS_S) as answer:
            lines = answer.read().decode().splitlines()
    except OSError, urllib.error.URLError:
        return None
    return next((float(line.split()[-1]) for line in lines if line.startswith(f"{name} ")), None)


class Etcd:
    """An etcd cluster with one or three members. Puts go to the first member."""

    name = "etcd"

    def __init__(self, base: pathlib.Path, members: int) -> None:
        self._ports = {f"e{number}": (ours.free_port(), ours.free_port()) for number in range(members)}
        self._argv = arguments(base, self._ports)
        self._processes: list[asyncio.subprocess.Process] = []
        self._clients: list[Client] = []
        self._turn = itertools.count()

    @property
    def port(self) -> int:
        """Return the port of the member that receives the puts."""
        return self._ports["e0"][0]

    @property
    def pids(self) -> list[int]:
        """Return the process ids of the members."""
        return [process.pid for process in self._processes]

    def find_leader_port(self) -> int:
        """Return the client port of the leader, which responds fastest. The call blocks."""
        ports = [port for port, _peer in self._ports.values()]
        return max(ports, key=lambda port: metric(port, "etcd_server_is_leader") or 0.0)

    async def launch(self) -> None:
        """Start the members' processes, without waiting for them. After `close`, they use their earlier data."""
        for argv in self._argv:
            self._processes.append(await asyncio.create_subprocess_exec(*argv, stderr=asyncio.subprocess.DEVNULL))

    async def start(self) -> None:
        await self.launch()
        first = self._ports["e0"][0]
        self._clients = [await client_group.reached(Client, first) for _ in range(CONNECTIONS)]
        async with asyncio.timeout(30):
            for _ in self._clients:  # each of them, so that all know the server's windows before large data is sent
                await self.put(b"/ready", b"")

    async def put(self, key: bytes, value: bytes) -> None:
        while True:
            try:
                await self._clients[next(self._turn) % CONNECTIONS].put(key, value)
            except RefusedError:
                await asyncio.sleep(0)
                continue  # as etcd's own clients do
            return

    async def syncs(self) -> float:
        """Return the number of journal syncs of the member that receives the puts."""
        port = self._ports["e0"][0]
        return await asyncio.to_thread(metric, port, "etcd_disk_wal_fsync_duration_seconds_count") or 0.0

    async def close(self) -> None:
        for client in self._clients:
            client.close()
        while self._processes:
            process = self._processes.pop()
            with contextlib.suppress(ProcessLookupError):  # Ctrl-C reaches the members too
                process.kill()
            await process.wait()
