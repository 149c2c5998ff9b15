"""Makes the change of `bench chain` with etcd: one key for each server, which holds the parameters of its roles.

Each running branch server watches its key and acknowledges a new value with a write. The values are computed
beforehand, and the clients neither use TLS nor write to disk.
"""

import asyncio
import contextlib
import pathlib
import time

import msgspec

from bench.chain import counters, document, servers
from bench.peers import client_group, etcd_clients
from bench.store import etcd, ours
from tiercast_core.document import expansion, model

_AT_ONCE = 200
_CHANGE_BYTES = 4


def _key(server: str) -> bytes:
    return f"servers/{server}".encode()


class _Server(etcd_clients.Watching):
    def __init__(self, name: str) -> None:
        super().__init__(_key(name))
        self._ack = etcd_clients.ACKS + name.encode()

    def changed(self, value: memoryview) -> None:
        self.put(self._ack, bytes(value[:_CHANGE_BYTES]))


def _values(body: bytes) -> dict[str, bytes]:
    return {
        server: msgspec.json.encode({placed.name: placed.running_params for placed in roles})
        for server, roles in expansion.expand(model.decode(body)).by_server.items()
    }


async def measure(body: bytes, changes: int, directory: pathlib.Path) -> list[dict[str, float]]:
    """Store the flat document `body` in a new etcd, and return the figures of each change by name."""
    values, acks, cluster = _values(body), client_group.Acks(1), etcd.Etcd(directory, 1)
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(cluster.close)
        await cluster.start()
        listed = list(values.items())
        for start in range(0, len(listed), _AT_ONCE):
            batch = listed[start : start + _AT_ONCE]
            await asyncio.gather(*(cluster.put(_key(name), bytes(_CHANGE_BYTES) + one) for name, one in batch))
        clients: dict[str, etcd_clients.Watching] = {document.HEAD_OFFICE.address: etcd_clients.Publisher(acks)}
        clients |= {place.address: _Server(place.name) for place in (*document.CHANGED_SITE, *document.OTHER_SITE)}
        for address, client in clients.items():
            transport, _ = await asyncio.get_running_loop().create_connection(
                lambda made=client: made,  # type: ignore[misc]  # binds the loop variable
                ours.HOST,
                cluster.port,
                local_addr=(address, 0),
            )
            stack.callback(transport.close)
            await client.watching.wait()
        value = values[document.CHANGED_SERVER.name]
        return [await _change(cluster, acks, number, value) for number in range(1, changes + 1)]


async def _change(cluster: etcd.Etcd, acks: client_group.Acks, number: int, value: bytes) -> dict[str, float]:
    cpu_before, bytes_before, began = counters.cpu_s(cluster.pids), servers.site_bytes(), time.monotonic()
    acks.expect(number)
    await cluster.put(_key(document.CHANGED_SERVER.name), number.to_bytes(_CHANGE_BYTES, "big") + value)
    figures = {"rollout_ms": (await acks.all() - began) * 1000}
    await asyncio.sleep(servers.SETTLE_S)
    figures |= {name: counters.growth(bytes_before[name], now) for name, now in servers.site_bytes().items()}
    figures["office_cpu_us"] = counters.growth(cpu_before, counters.cpu_s(cluster.pids)) * 1e6
    figures["office_memory_bytes"] = sum(map(counters.memory_bytes, cluster.pids))
    return figures
