"""A program for the Python client of 0.10.0. It prints as JSON what it sees on a server of `tiercast.testing`. With a
JSON object of options for `settings` as its argument, it prints the settings of the fixture `owned` instead.

The program imports nothing from `tests`, because it also runs with the released client alone. It must keep working
without a change.
"""

import asyncio
import dataclasses
import json
import os
import pathlib
import queue
import subprocess
import sys
import tempfile
import time
import typing

import msgspec

import tiercast
import tiercast.aio
import tiercast.testing

WAIT_S = 180
SCHEMA = {
    "properties": {
        "port": {"type": "integer"},
        "later": {"type": "string"},
        "password": {"type": "string", "writeOnly": True},
    }
}
LENIENT = {"secrets": "shop/", "ignore_unknown": True}
TAKEN_PORT = 13


class Listener(msgspec.Struct, forbid_unknown_fields=True):
    port: int
    password: str = ""

    def __post_init__(self):
        if self.port == TAKEN_PORT:
            raise ValueError("another program uses the port")


@dataclasses.dataclass
class Database:
    host: str
    password: str = "none"


@dataclasses.dataclass
class Shop:
    db: Database
    version: str
    is_open: bool = False
    pool_size: int = 10
    note: str | None = "default"
    tags: list[str] = dataclasses.field(default_factory=list)
    extra: dict[str, typing.Any] = dataclasses.field(default_factory=dict)


def run_command(*words, given=""):
    return subprocess.run(["tiercast", *words], input=given, capture_output=True, text=True, check=False)


def put_password(value):
    run_command("secret", "put", "shop/password", "--yes", given=value).check_returncode()


def apply_and_wait(folder, values, *options):
    """Return the exit code of `kv apply --wait`."""
    (file := folder / "values.json").write_text(json.dumps(values), encoding="utf-8")
    return run_command("kv", "apply", file, "shop/", "--yes", "--wait", "--timeout", f"{WAIT_S}s", *options).returncode


def describe_own_readers(*expected_states):
    """Return the rows of this process in `kv readers`, as soon as they have the expected states."""
    deadline_s = time.monotonic() + WAIT_S
    while True:
        rows = json.loads(run_command("kv", "readers", "shop/", "-o", "json").stdout)["readers"]
        rows = [row for row in rows if row["pid"] == os.getpid()]
        if tuple(row["state"] for row in rows) == expected_states or time.monotonic() > deadline_s:
            return [[row["prefix"], row["program"], row["state"], row["rejected"] > row["revision"]] for row in rows]
        time.sleep(0.2)


def describe_error(function, *arguments):
    try:
        function(*arguments)
    except tiercast.TiercastError as error:
        return [type(error).__name__, error.code]
    return None


async def read_with_asyncio():
    with await tiercast.aio.Client().settings("shop/", Listener, **LENIENT) as settings:
        return msgspec.structs.asdict(settings.current)


def follow_settings(client, folder):
    seen, updates, cache = {}, queue.Queue(), folder / "listener.cache"
    with client.settings("shop/", Listener, cache=str(cache), on_change=updates.put, **LENIENT) as settings:
        seen["at first"] = [msgspec.structs.asdict(settings.current), describe_own_readers("current")]
        seen["an accepted change"] = [apply_and_wait(folder, {"port": 81}), updates.get(timeout=WAIT_S).port]
        urgent = ["--urgent"] * ("--urgent" in run_command("kv", "apply", "--help").stdout)  # the step of an upgrade
        code = apply_and_wait(folder, {"port": TAKEN_PORT}, *urgent)
        error_name = type(settings.error).__name__
        seen["a rejected change"] = [code, settings.current.port, error_name, describe_own_readers("rejected")]
        code, update = apply_and_wait(folder, {"port": 82}), updates.get(timeout=WAIT_S)
        seen["a corrected change"] = [code, update.port, settings.error, describe_own_readers("current")]
        put_password("the second password")
        seen["a rotation"] = updates.get(timeout=WAIT_S).password
        return seen | {"a secret in the cache": b" password" in cache.read_bytes()}


def use_test_server():
    with tempfile.TemporaryDirectory() as name, tiercast.testing.server() as client:
        folder = pathlib.Path(name)
        (schema := folder / "schema.json").write_text(json.dumps(SCHEMA), encoding="utf-8")
        put_password("the first password")
        values = {"port": 80, "later": "for the next version"}
        return {
            "without a reader": apply_and_wait(folder, values, "--schema", schema),
            **follow_settings(client, folder),
            "with asyncio": asyncio.run(read_with_asyncio()),
            "after closing": describe_own_readers(),
            "a strict model": describe_error(client.settings, "shop/", Listener),
            "a password as a key": describe_error(client.put, "shop/password", "x"),
        }


def read_shop(directory=None, **options):
    source = tiercast.Local(directory) if directory else tiercast.Client(retry=1)
    with source.settings("shop/", Shop, **options) as settings:
        return dataclasses.asdict(settings.current)


if __name__ == "__main__":
    print(json.dumps(read_shop(**json.loads(sys.argv[1])) if sys.argv[1:] else use_test_server()))
