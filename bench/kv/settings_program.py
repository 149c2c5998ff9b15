"""Runs many programs that follow one folder of settings, each with a client and a connection of its own.

Usage: `python -m bench.kv.settings_program KIND COUNT PORT`, where PORT is that of etcd. The process prints a line when
all its programs have their settings, and exits when its standard input closes.
"""

import asyncio
import dataclasses
import importlib
import os
import sys
import threading

import msgspec

import tiercast

HOST = "127.0.0.1"
FOLDER, ACKS = "shop/", "acks/"


@dataclasses.dataclass
class Shop:
    price: int
    currency: str = "EUR"
    banner: str = ""
    checkout: bool = True
    pool_size: int = 10
    timeout_s: float = 2.5


async def _follow_settings(_port: int) -> object:
    return tiercast.Client().settings(FOLDER, Shop)


async def _follow_keys(_port: int) -> object:
    """Open a plain watch, which costs the coordinator everything that `settings` does, except the reports."""
    changes = iter(tiercast.Client().watch(FOLDER, prefix=True))
    next(changes)
    threading.Thread(target=list, args=(changes,), daemon=True).start()
    return changes


async def _follow_etcd(port: int) -> object:
    """Do the least that a program on etcd needs: decode the model after each event, and acknowledge with a put."""
    options = {"grpc.use_local_subchannel_pool": 1, "grpc.enable_http_proxy": 0}
    client, folder = importlib.import_module("aetcd").Client(HOST, port, options=options), FOLDER.encode()
    found = await client.get_prefix(folder)
    texts = {item.key.decode().removeprefix(FOLDER): item.value.decode() for item in found}
    watch = await client.watch_prefix(folder, start_revision=found.header.revision + 1)
    own_key = f"{ACKS}{os.getpid()}/{id(client)}".encode()

    async def follow() -> None:
        async for event in watch:
            texts[event.kv.key.decode().removeprefix(FOLDER)] = event.kv.value.decode()
            await client.put(own_key, b"%d" % msgspec.convert(texts, Shop, strict=False).price)

    return asyncio.create_task(follow())


KINDS = {"settings": _follow_settings, "watch": _follow_keys, "etcd": _follow_etcd}


async def _run(kind: str, count: int, port: int) -> None:
    followers = [await KINDS[kind](port) for _ in range(count)]
    sys.stdout.write(f'{{"programs": {len(followers)}}}\n')
    sys.stdout.flush()
    await asyncio.to_thread(sys.stdin.read)
    os._exit(0)  # closing hundreds of clients would take long


if __name__ == "__main__":
    asyncio.run(_run(sys.argv[1], int(sys.argv[2]), int(sys.argv[3])))
