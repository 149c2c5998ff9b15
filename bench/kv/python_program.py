"""One program in the comparison of the Python clients. It reads a request per line, and responds with a line.

Usage: `python -m bench.kv.python_program CLIENT PORT`, where PORT is that of etcd. Every client runs in processes of
its own, because the generated protobuf code of etcd's clients cannot share one. All times come from the monotonic
clock, which is the same in every process.
"""

import asyncio
import importlib
import itertools
import json
import os
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

HOST = "127.0.0.1"
VALUE = b"v" * 100
KEY, WATCHED, LOCK = "bench/key", "bench/watched", "bench/lock"
CONCURRENT_PUTS = 64
TTL_S = 30
SETTLE_S = 0.01  # lets a waiting program become idle before the measured step


class Tiercast:
    """The public client. The other classes have the same methods, as far as their rows need them."""

    async def connect(self, _port: int) -> None:
        import tiercast.aio  # noqa: PLC0415 the other programs do not need it

        self._client = tiercast.Client()
        self._asyncio_client = tiercast.aio.Client(self._client)

    async def put(self, key: str, value: bytes) -> None:
        self._client.put(key, value)

    async def put_concurrently(self, key: str, value: bytes) -> None:
        await self._asyncio_client.put(key, value)

    async def get(self, key: str) -> bytes | None:
        item = self._client.get(key)
        return None if item is None else item.data

    async def watch(self, key: str) -> AsyncIterator[bytes]:
        for changes in self._client.watch(key):
            for event in () if changes.reset else changes.events:
                yield event.item.data

    async def acquire(self) -> float:
        """Wait for the lock, and return the time at which this program got it."""
        self._lock = self._client.lock(LOCK, ttl=TTL_S)
        self._lock.acquire()
        return time.monotonic()

    async def count_contenders(self) -> int:
        return len(self._client.get_prefix(f"{LOCK}/"))

    async def release(self) -> None:
        self._lock.release()


class Etcd3:
    """The package `etcd3`. Its own lock has no queue, so this class follows etcd's standard recipe, as
    Tiercast does.
    """

    async def connect(self, port: int) -> None:
        os.environ["PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION"] = (
            "python"  # its generated code is too old for the fast one
        )
        self._client = importlib.import_module("etcd3").client(HOST, port, timeout=TTL_S)

    async def put(self, key: str, value: bytes) -> None:
        self._client.put(key, value)

    async def get(self, key: str) -> bytes | None:
        value: bytes | None = self._client.get(key)[0]
        return value

    async def watch(self, key: str) -> AsyncIterator[bytes]:
        for event in self._client.watch(key)[0]:
            yield event.value

    async def acquire(self) -> float:
        self._lease = self._client.lease(TTL_S)
        revision = self._client.put(f"{LOCK}/{self._lease.id:x}", "", lease=self._lease).header.revision
        while True:
            queue = self._client.get_prefix_response(f"{LOCK}/")
            ahead = [item for item in queue.kvs if item.create_revision < revision]
            if not ahead:
                return time.monotonic()
            last = max(ahead, key=lambda item: item.create_revision)
            events, cancel = self._client.watch(last.key, start_revision=queue.header.revision + 1)
            next(events)
            cancel()

    async def count_contenders(self) -> int:
        return len(self._client.get_prefix_response(f"{LOCK}/").kvs)

    async def release(self) -> None:
        self._lease.revoke()


class EtcdSdkPython(Etcd3):
    """The package `etcd-sdk-python`, a successor of `etcd3` that works with the fast protobuf."""

    async def connect(self, port: int) -> None:
        self._client = importlib.import_module("pyetcd").client(HOST, port, timeout=TTL_S)


class Aetcd:
    """The package `aetcd`."""

    async def connect(self, port: int) -> None:
        self._client = importlib.import_module("aetcd").Client(HOST, port)
        await self._client.connect()

    async def put(self, key: str, value: bytes) -> None:
        await self._client.put(key.encode(), value)

    put_concurrently = put


CLIENTS = {"tiercast": Tiercast, "etcd3": Etcd3, "etcd-sdk-python": EtcdSdkPython, "aetcd": Aetcd}


async def _time_calls(call: Callable[[], Awaitable[object]], until: float) -> list[float]:
    """Repeat a call until a time, but at least once, and return the duration of each call."""
    durations_s: list[float] = []
    while (began := time.monotonic()) < until or not durations_s:
        await call()
        durations_s.append(time.monotonic() - began)
    return durations_s


class Requests:
    """Each method handles the request of its name."""

    def __init__(self, client: Any) -> None:  # noqa: ANN401 one of `CLIENTS`
        self._client = client
        self._keys = itertools.cycle([f"bench/{os.getpid()}/{number}" for number in range(CONCURRENT_PUTS)])
        self._events: AsyncIterator[bytes] | None = None

    async def time_puts(self, until: float) -> list[float]:
        return await _time_calls(lambda: self._client.put(next(self._keys), VALUE), until)

    async def time_gets(self, until: float) -> list[float]:
        async def get() -> None:
            if await self._client.get(KEY) != VALUE:
                raise ValueError("a get did not return the value that was written")

        return await _time_calls(get, until)

    async def time_free_locks(self, until: float) -> list[float]:
        async def acquire_and_release() -> None:
            await self._client.acquire()
            await self._client.release()

        return await _time_calls(acquire_and_release, until)

    async def time_concurrent_puts(self, until: float) -> list[float]:
        def put_all() -> Awaitable[object]:
            keys = itertools.islice(self._keys, CONCURRENT_PUTS)
            return asyncio.gather(*(self._client.put_concurrently(key, VALUE) for key in keys))

        return await _time_calls(put_all, until)

    async def put_watched_key(self, value: str) -> float:
        """Return the time at which the put began."""
        await asyncio.sleep(SETTLE_S)
        began = time.monotonic()
        await self._client.put(WATCHED, value.encode())
        return began

    async def await_event(self, value: str) -> float:
        """Return the time at which the watch has delivered this value."""
        self._events = self._events or self._client.watch(WATCHED)
        while await anext(self._events) != value.encode():
            pass
        return time.monotonic()

    async def acquire_lock(self) -> float:
        return float(await self._client.acquire())

    async def release_lock(self, contenders: int) -> float:
        """Release the lock once its queue has this length, and return the time at which the release began."""
        while await self._client.count_contenders() < contenders:  # noqa: ASYNC110 only the server knows
            await asyncio.sleep(SETTLE_S)
        await asyncio.sleep(SETTLE_S * (contenders - 1))
        began = time.monotonic()
        await self._client.release()
        return began


async def _serve(name: str, port: int) -> None:
    client: Any = CLIENTS[name]()
    await client.connect(port)
    await client.put(KEY, VALUE)
    requests, result = Requests(client), None
    while True:
        sys.stdout.write(json.dumps({"result": result}) + "\n")
        sys.stdout.flush()
        if not (line := sys.stdin.readline()):
            os._exit(0)  # the threads of some clients would delay an ordinary exit
        request = json.loads(line)
        result = await getattr(requests, request["name"])(*request["arguments"])


if __name__ == "__main__":
    asyncio.run(_serve(sys.argv[1], int(sys.argv[2])))
