"""A program for the Python client of 0.9.0. It prints as JSON what it sees on a server of `tiercast.testing`. With the
path of a cache as its argument, it prints the settings of the fixture `settings` instead.

The program imports nothing from `tests`, because it also runs with the released client alone. It must keep working
without a change.
"""

import asyncio
import copy
import dataclasses
import json
import pathlib
import queue
import subprocess
import sys
import tempfile
import time

import tiercast
import tiercast.aio
import tiercast.testing

WAIT_S = 180


@dataclasses.dataclass
class Listener:
    port: int
    tags: list[str] = dataclasses.field(default_factory=list)
    note: str | None = None


@dataclasses.dataclass
class Database:
    host: str
    port: int = 5432


@dataclasses.dataclass
class Shop:
    db: Database
    greeting: str
    pool_size: int = 10


def describe_error(function, *arguments):
    """Return the nearest public class and the code of a copy of the error that a call raises."""
    try:
        function(*arguments)
    except tiercast.TiercastError as error:
        rebuilt = copy.deepcopy(error)  # through `__reduce_ex__`, as pickle does
        names = [base.__name__ for base in type(rebuilt).mro() if base.__name__ in tiercast.__all__]
        return [names[0], rebuilt.code]
    return None


async def read_with_asyncio():
    settings = await tiercast.aio.Client().settings("shop/", Listener)
    with settings:
        return dataclasses.asdict(settings.current)


def follow_settings(client, folder):
    seen = {"an empty folder": describe_error(client.settings, "shop/", Listener)}
    client.put("shop/port", "80")
    client.put("shop/tags", json.dumps(["a", "b"]))
    updates, cache = queue.Queue(), str(folder / "listener.cache")
    with client.settings("shop/", Listener, cache=cache, on_change=updates.put) as settings:
        seen["at first"] = [dataclasses.asdict(settings.current), settings.error]
        written = client.put("shop/note", "010")
        update = updates.get(timeout=WAIT_S)
        seen["after a change"] = [dataclasses.asdict(update), written <= settings.revision]
        seen["with asyncio"] = asyncio.run(read_with_asyncio())
        client.put("shop/port", "not a port")
        deadline_s = time.monotonic() + WAIT_S
        while settings.error is None and time.monotonic() < deadline_s:
            time.sleep(0.02)
        seen["after a typo"] = [settings.current.port, isinstance(settings.error, tiercast.InvalidSettingsError)]
    with client.settings("shop/", Listener, cache=cache) as restarted:
        return seen | {"from the cache": restarted.current.port}


def write_keys(client, folder):
    schema = folder / "counts.json"
    schema.write_text('{"properties": {"visitors": {"type": "integer"}}}', encoding="utf-8")
    command = ["tiercast", "kv", "configure", "counts/", "--schema", schema, "--yes"]
    subprocess.run(command, stdout=subprocess.DEVNULL, check=True)
    puts = [tiercast.Put(f"rows/{row}", "x") for row in range(800)]
    return {
        "against a schema": describe_error(client.put, "counts/visitors", "many"),
        "a large transaction": client.txn([], puts).succeeded,
    }


def close_client(client):
    watch = client.watch("light")
    next(watch)
    client.close(watches=False)
    client.put("light", "green")
    values = [event.item.text for event in next(watch).events]
    client.close(watches=True)
    return {"a watch that stays": values, "a watch that ends": list(watch)}


def use_test_server():
    with tempfile.TemporaryDirectory() as name, tiercast.testing.server() as client:
        folder = pathlib.Path(name)
        return follow_settings(client, folder) | write_keys(client, folder) | close_client(client)


def read_shop(cache):
    with tiercast.Client(retry=1).settings("shop/", Shop, cache=cache) as settings:
        current = dataclasses.asdict(settings.current)
        return {"current": current, "revision": settings.revision, "is_stale": settings.error is not None}


if __name__ == "__main__":
    print(json.dumps(read_shop(sys.argv[1]) if sys.argv[1:] else use_test_server()))
