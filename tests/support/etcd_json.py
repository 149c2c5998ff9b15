"""Sends requests of etcd's JSON API to the etcd port or to a real etcd, and makes the responses comparable."""

import base64
import io
import json
import pathlib
import ssl
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import aiohttp
import anyio

from bench import ports
from bench.store import etcd
from tests.support import conditions, etcd_shop


def b(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


@asynccontextmanager
async def asking(shop: etcd_shop.Shop, token: str | None = None) -> AsyncIterator[aiohttp.ClientSession]:
    """As a client with the machine's certificate; without `token` the administrator's."""
    context = ssl.create_default_context(cafile=shop.directory / "ca.pem")
    context.load_cert_chain(shop.directory / "cert.pem", shop.directory / "key.pem")
    shown = shop.world.token.text if token is None else token
    async with aiohttp.ClientSession(
        f"https://127.0.0.1:{shop.port}",
        connector=aiohttp.TCPConnector(ssl=context),
        headers={"Authorization": shown} if shown else {},
        timeout=aiohttp.ClientTimeout(total=etcd_shop.WAIT_S),
    ) as session:
        yield session


async def ask(session: aiohttp.ClientSession, path: str, body: object) -> list[Any]:
    """Status and answer."""
    data = body if isinstance(body, str) else json.dumps(body)
    async with session.post(path, data=io.BytesIO(data.encode())) as response:
        return [response.status, json.loads(await response.text())]


def alike(value: Any) -> Any:
    """Without what is each system's own: headers, revisions, ids."""
    if isinstance(value, dict):
        own = {"create_revision", "mod_revision", "ID"}
        kept = {name: one for name, one in value.items() if name != "header"}
        return {name: "" if name in own else alike(one) for name, one in kept.items()}
    return [alike(one) for one in value] if isinstance(value, list) else value


@asynccontextmanager
async def real_etcd(directory: pathlib.Path) -> AsyncIterator[aiohttp.ClientSession]:
    client, peer = ports.free(), ports.free()
    (argv,) = etcd.arguments(directory, {"e0": (client, peer)})
    process = await anyio.open_process(argv, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        async with aiohttp.ClientSession(f"http://127.0.0.1:{client}") as session:
            await conditions.eventually(lambda: serves(session), "etcd serves requests", pause_s=0.02)
            yield session
    finally:
        process.kill()
        await process.wait()


async def serves(session: aiohttp.ClientSession) -> bool:
    try:
        async with session.get("/health") as response:
            return response.status == 200
    except aiohttp.ClientError:
        return False
