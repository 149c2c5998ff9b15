"""The benchmark's client of etcd under overload."""

import asyncio  # noqa: TID251 the client is asyncio's
import types

from bench.peers import client_group, etcd_clients, http2

DATA, HEADERS, LAST = 0, 1, 0x5


def test_a_refused_put_is_repeated_and_a_confirmed_one_is_not(monkeypatch):
    monkeypatch.setattr(client_group, "RETRY_S", 0.0)
    written = bytearray()

    async def main():
        client = etcd_clients.Watching(b"key")
        client.connection_made(types.SimpleNamespace(write=written.extend))
        refused, confirmed = client.put(b"a", b"refused"), client.put(b"b", b"confirmed")
        client.data_received(http2.frame(HEADERS, LAST, refused))
        client.data_received(http2.frame(DATA, 0, confirmed, bytes(5)) + http2.frame(HEADERS, LAST, confirmed))
        await asyncio.sleep(0.01)

    asyncio.run(main())
    assert (written.count(b"refused"), written.count(b"confirmed")) == (2, 1)
