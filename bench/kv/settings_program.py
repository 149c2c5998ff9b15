"""Runs many programs that follow one folder of settings, each with a client and a connection of its own.

Usage: `python -m bench.kv.settings_program KIND COUNT PORT`, where PORT is that of etcd. The process prints a line when
all its programs have their settings, and exits when its standard input closes.
"""

import asyncio
import dataclasses
import importlib
import os
import random
import resource
import sys
import threading
import time

import msgspec

import tiercast
from tiercast import direct

HOST = "127.0.0.1"
FOLDER, ACKS = "shop/", "acks/"
_SETTLED_REFRESHES = 10  # after which the interval no longer grows
_OWN_CONNECTION = {"grpc.use_local_subchannel_pool": 1, "grpc.enable_http_proxy": 0}


@dataclasses.dataclass
class Shop:
    price: int
    currency: str = "EUR"
    banner: str = ""
    checkout: bool = True
    pool_size: int = 10
    timeout_s: float = 2.5


async def _follow_settings(_port: int) -> object:
    """Start as a program that has run for some minutes. A new client asks for the web roles' addresses more often."""
    client = tiercast.Client()
    settings, channel = client.settings(FOLDER, Shop), _channel(client)
    channel._refreshes = _SETTLED_REFRESHES  # noqa: SLF001 the alternative is to wait for five minutes
    channel._refresh_at = time.monotonic() + random.uniform(0, direct.REFRESH_MAX_S)  # noqa: SLF001 as above
    return settings


def _channel(client: tiercast.Client) -> direct.Channel:
    assert client._api.channel is not None  # noqa: SLF001 the direct connection is not public
    return client._api.channel  # noqa: SLF001 as above


async def _follow_etcd(port: int) -> object:
    """Decode the model after each event, and acknowledge with a put. As in `settings` and in etcd's blocking clients, a
    thread waits for the events. It calls gRPC directly, without the wrappers of those clients.
    """
    grpc, rpc = importlib.import_module("grpc"), importlib.import_module("aetcd.rpc")
    channel = grpc.insecure_channel(f"{HOST}:{port}", tuple(_OWN_CONNECTION.items()))
    keys, folder = rpc.KVStub(channel), {"key": FOLDER.encode(), "range_end": FOLDER.encode()[:-1] + b"0"}
    found = keys.Range(rpc.RangeRequest(**folder))
    texts = {item.key.decode().removeprefix(FOLDER): item.value.decode() for item in found.kvs}
    wanted = rpc.WatchCreateRequest(**folder, start_revision=found.header.revision + 1)
    responses = rpc.WatchStub(channel).Watch(iter([rpc.WatchRequest(create_request=wanted)]))
    next(responses)
    own_key = f"{ACKS}{os.getpid()}/{id(channel)}".encode()

    def follow() -> None:
        for event in (event for response in responses for event in response.events):
            keys.Put(rpc.PutRequest(key=own_key, value=_decode(texts, event.kv.key, event.kv.value)))

    threading.Thread(target=follow, daemon=True).start()
    return channel


async def _follow_etcd_in_loop(port: int) -> object:
    """Like `_follow_etcd`, but the programs of a process share an event loop, which separate programs could not."""
    client, folder = importlib.import_module("aetcd").Client(HOST, port, options=_OWN_CONNECTION), FOLDER.encode()
    found = await client.get_prefix(folder)
    texts = {item.key.decode().removeprefix(FOLDER): item.value.decode() for item in found}
    watch = await client.watch_prefix(folder, start_revision=found.header.revision + 1)
    own_key = f"{ACKS}{os.getpid()}/{id(client)}".encode()

    async def follow() -> None:
        async for event in watch:
            await client.put(own_key, _decode(texts, event.kv.key, event.kv.value))

    return asyncio.create_task(follow())


def _decode(texts: dict[str, str], key: bytes, value: bytes) -> bytes:
    """Apply an event, and return the acknowledgement."""
    texts[key.decode().removeprefix(FOLDER)] = value.decode()
    return b"%d" % msgspec.convert(texts, Shop, strict=False).price


KINDS = {"settings": _follow_settings, "etcd": _follow_etcd, "aetcd": _follow_etcd_in_loop}


async def _run(kind: str, count: int, port: int) -> None:
    _, open_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (open_files, open_files))
    followers = [await KINDS[kind](port) for _ in range(count)]
    sys.stdout.write(f'{{"programs": {len(followers)}}}\n')
    sys.stdout.flush()
    await asyncio.to_thread(sys.stdin.read)
    os._exit(0)  # closing hundreds of clients would take long


if __name__ == "__main__":
    asyncio.run(_run(sys.argv[1], int(sys.argv[2]), int(sys.argv[3])))
