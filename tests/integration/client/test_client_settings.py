"""`client.settings` and `kv exec`, with a real coordinator and web role."""

import asyncio
import dataclasses
import decimal
import json
import os
import pathlib
import queue
import signal
import subprocess
import sys
import textwrap

import msgspec
import pydantic
import pytest

import tiercast
from tests.support import conditions, direct_world, installation
from tiercast import aio
from tiercast.settings import live
from tiercast_cli.console import exits
from tiercast_core.settings import settings_variables

pytestmark = pytest.mark.integration


@dataclasses.dataclass
class Database:
    port: int
    socket: pathlib.Path | None = None


@dataclasses.dataclass
class PlainShop:
    db: Database
    version: str = ""
    price: decimal.Decimal = decimal.Decimal(0)
    is_open: bool = False
    hosts: list[str] = dataclasses.field(default_factory=list)


class StructShop(msgspec.Struct):
    db: Database
    version: str = ""
    price: decimal.Decimal = decimal.Decimal(0)
    is_open: bool = False
    hosts: list[str] = []


class PydanticShop(pydantic.BaseModel, strict=True):
    db: Database
    version: str = ""
    price: decimal.Decimal = decimal.Decimal(0)
    is_open: bool = False
    hosts: list[str] = []


class Pool(pydantic.BaseModel):
    size: int = 5
    limit: int = 5


@pytest.fixture(scope="module")
def system(tmp_path_factory):
    with direct_world.running(tmp_path_factory.mktemp("settings")) as running:
        yield running


@pytest.fixture
def client(system, monkeypatch):
    monkeypatch.setattr(live, "READ_S", conditions.EFFECT_S)
    monkeypatch.setattr(live, "POLL_S", 0.05)
    own = system.client()
    own.delete("shop/", prefix=True)
    yield own
    own.close(watches=True)


@pytest.fixture
def environment(system):
    selection = {
        "TIERCAST_SERVER": system.url,
        "TIERCAST_CA": str(system.ca),
        "TIERCAST_TOKEN": system.world.token.text,
    }
    return os.environ | selection


def put(client, **values):
    return client.txn(success=[tiercast.Put(f"shop/{name}", value) for name, value in values.items()]).revision


def warnings(caplog):
    return [record.getMessage() for record in caplog.records if record.name == "tiercast" and record.levelno >= 30]


def unreachable_client(system):
    return tiercast.Client(servers="https://127.0.0.1:1", ca=system.ca, token=system.world.token.text, retry=0)


@pytest.mark.parametrize("model", [PlainShop, StructShop, PydanticShop])
def test_each_kind_of_model_gets_typed_values_and_keeps_them_after_a_typo(client, model, caplog):
    put(client, version="1.10", price="1.10", is_open="true", hosts='["a"]', **{"db/port": "1", "db/socket": "/run"})
    settings = client.settings("shop", model)
    first = settings.current
    assert first == model(
        db=Database(1, pathlib.Path("/run")), version="1.10", price=first.price, is_open=True, hosts=["a"]
    )
    assert (str(first.price), warnings(caplog)) == ("1.10", [])
    client.put("shop/db/port", "808O")
    assert isinstance(conditions.until(lambda: settings.error), tiercast.InvalidSettingsError)
    (warning,) = conditions.until(lambda: warnings(caplog))
    assert (settings.current is first, "port" in warning, "808O" in warning) == (True, True, False)
    with pytest.raises(tiercast.InvalidSettingsError):
        client.settings("shop/", model)
    revision = client.put("shop/db/port", "8080")
    conditions.until(lambda: settings.revision == revision)
    assert (settings.current.db.port, settings.error) == (8080, None)


@pytest.mark.parametrize("path", ["direct", "https"])
def test_the_callback_gets_whole_transactions_and_outlives_its_own_errors(system, client, path):
    def record(pool):
        seen.put((pool.size, pool.limit))
        raise ValueError

    seen = queue.SimpleQueue()
    put(client, size="0", limit="0")
    with system.client(path=path).settings("shop/", Pool, on_change=record):
        for number in range(1, 4):
            put(client, size=str(number), limit=str(number))
            assert seen.get(timeout=conditions.EFFECT_S) == (number, number)
            put(client, size=str(number), other=str(number))


def test_a_default_that_nobody_has_chosen_is_logged_and_other_keys_do_no_harm(client, caplog):
    settings = client.settings("shop/", Pool, allow_empty=True)
    with client.lock("shop/size"):
        revision = put(client, sise="7", limit="7", logo=b"\x89PNG")
        conditions.until(lambda: settings.revision >= revision)
        assert (settings.current, settings.error) == (Pool(limit=7), None)
    client.delete("shop/limit")
    conditions.until(lambda: settings.current == Pool())
    assert [warning.rpartition(": ")[2] for warning in warnings(caplog)] == ["logo, sise", "limit"]


def test_an_empty_folder_neither_starts_a_program_nor_switches_it_to_its_defaults(client):
    with pytest.raises(tiercast.InvalidSettingsError, match="allow_empty=True"):
        client.settings("shpo/", Pool)
    put(client, size="7")
    with client.settings("shop/", Pool) as settings:
        client.delete("shop/size")
        assert isinstance(conditions.until(lambda: settings.error), tiercast.InvalidSettingsError)
        assert settings.current == Pool(size=7)


def test_the_cache_starts_a_program_during_an_outage_or_after_a_typo(system, client, tmp_path, caplog):
    cache, offline = tmp_path / "new" / "shop.json", unreachable_client(system)
    with pytest.raises(tiercast.UnreachableError):
        offline.settings("shop/", Pool, cache=cache)
    put(client, size="1")
    with client.settings("shop/", Pool, cache=cache) as settings:
        put(client, size="2")
        conditions.until(lambda: settings.current.size == 2)
    assert (cache.stat().st_mode & 0o777, list(cache.parent.iterdir())) == (0o600, [cache])
    put(client, size="three")
    for source, error in ((offline, tiercast.UnreachableError), (client, tiercast.InvalidSettingsError)):
        caplog.clear()
        with source.settings("shop/", Pool, cache=cache) as settings:
            assert (settings.current.size, type(settings.error)) == (2, error)
            assert str(cache) in warnings(caplog)[0]
    with pytest.raises(tiercast.NotAllowedError):
        system.client(system.new_token("other", scopes=("kv:other/:r",)), path="https").settings(
            "shop/", Pool, cache=cache
        )
    with pytest.raises(tiercast.UnreachableError):
        offline.settings("other/", Pool, cache=cache)
    for damaged in (cache.read_bytes()[:-5], b"", b"\xff", b"[]"):
        cache.write_bytes(damaged)
        with pytest.raises(tiercast.UnreachableError):
            offline.settings("shop/", Pool, cache=cache)


def test_settings_report_an_outage_and_catch_up_afterwards(system, client):
    put(client, size="1")
    reader = system.client(path="https")
    settings = reader.settings("shop/", Pool)

    async def reject(_verb, _data):
        raise tiercast.NoCoordinatorError("no coordinator")

    with settings, pytest.MonkeyPatch.context() as patch:
        patch.setattr(system.mic, "handle_request", lambda verb, _kind, data: reject(verb, data))
        put(client, size="2")
        assert isinstance(conditions.until(lambda: settings.error), tiercast.NoCoordinatorError)
        put(client, size="3")
        patch.undo()
        conditions.until(lambda: (settings.current.size, settings.error) == (3, None))


def test_the_asyncio_client_runs_the_callback_in_its_loop(client):
    async def main():
        seen = asyncio.Queue()
        with await aio.Client(client).settings("shop/", Pool, on_change=seen.put) as settings:
            assert settings.current.size == 1
            put(client, size="2")
            assert await asyncio.wait_for(seen.get(), conditions.EFFECT_S) == settings.current == Pool(size=2)

    put(client, size="1")
    asyncio.run(main())


@pytest.mark.parametrize(
    ("prefix", "model", "on_change"),
    [("", Pool, None), ("shop/", dict, None), ("shop/", Pool(), None), ("shop/", Pool, asyncio.sleep)],
)
def test_wrong_arguments_are_rejected(client, prefix, model, on_change):
    with pytest.raises(tiercast.UsageError):
        client.settings(prefix, model, on_change=on_change)


def test_a_forked_child_reads_current_settings_and_gets_its_callbacks(client, environment):
    program = """
        import ctypes, dataclasses, os, queue, sys, tiercast, time
        from tiercast.settings import live
        live.READ_S = 100
        @dataclasses.dataclass
        class Pool:
            size: int
        client, seen = tiercast.Client(), queue.SimpleQueue()
        settings = client.settings("shop/", Pool, on_change=lambda pool: seen.put((os.getpid(), pool.size)))
        if not (child := os.fork()):
            client.put("shop/size", "2")
            while seen.get() != (os.getpid(), 2):
                pass
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0 and seen.get() == (os.getpid(), 2)
        assert "pydantic" not in sys.modules
    """
    put(client, size="1")
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", textwrap.dedent(program)]
    subprocess.run(command, env=environment, check=True, timeout=2 * conditions.EFFECT_S)


def test_a_process_without_threads_reads_the_store_itself(client, monkeypatch):
    monkeypatch.setattr(live.threads, "are_paused_between_requests", lambda: True)
    monkeypatch.setattr(live, "POLL_S", 0.0)
    put(client, size="1")
    settings = client.settings("shop/", Pool)
    put(client, size="2")
    assert settings.current.size == 2


# --- kv exec ----------------------------------------------------------------------------------------------------------


def exec_command(*options, script):
    return [installation.command(), "kv", "exec", "shop/", *options, "--", "sh", "-c", script]


def test_exec_passes_the_keys_keeps_inherited_variables_and_starts_from_its_cache(client, environment, tmp_path):
    put(client, name="stored", LD_PRELOAD="x", **{"db/pool-size": "ü 5"})
    script = 'echo "$SHOP_DB_POOL_SIZE,$SHOP_NAME,$SHOP_LD_PRELOAD,$LD_PRELOAD"; exit 7'
    command = exec_command("--cache", str(tmp_path / "cache"), script=script)
    for server in (environment["TIERCAST_SERVER"], "https://127.0.0.1:1"):
        variables = environment | {"SHOP_NAME": "own", "TIERCAST_SERVER": server}
        done = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
        assert (done.returncode, done.stdout, "SHOP_NAME" in done.stderr) == (7, "ü 5,own,x,\n", True)
    done = subprocess.run(
        exec_command("--env-prefix=", script="echo"), env=environment, capture_output=True, check=False
    )
    assert (done.returncode, done.stdout) == (exits.Exit.INVALID, b"")


def test_exec_restarts_its_program_only_for_a_valid_change(client, environment):
    put(client, size="1")
    command = exec_command("--restart", script='trap "echo stopped; exit 5" TERM; echo $SHOP_SIZE; sleep 600 & wait')
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen(command, env=environment, text=True, **pipes) as process:
        try:
            assert process.stdout.readline() == "1\n"
            put(client, size="\0")
            assert "NUL" in process.stderr.readline()
            put(client, size="2")
            assert [process.stdout.readline() for _ in range(2)] == ["stopped\n", "2\n"]
        finally:
            process.send_signal(signal.SIGTERM)
        assert (process.stdout.readline(), process.wait()) == ("stopped\n", 5)


@pytest.mark.parametrize(
    ("prefix", "texts"),
    [
        ("SHOP_", {}),
        ("SHOP_", {"a-b": "", "a/b": ""}),
        ("SHOP_", {"a": "x" * settings_variables.VARIABLE_BYTES}),
        ("SHOP_", {f"a{number}": "x" * 100_000 for number in range(11)}),
        ("NODE_", {"options": "--require=x"}),
        ("", {"pythonpath": "/tmp"}),
        ("", {"1st": ""}),
    ],
    ids=lambda value: json.dumps(value)[:30],
)
def test_exec_rejects_keys_that_cannot_be_variables(prefix, texts):
    with pytest.raises(tiercast.UsageError):
        settings_variables.Variables(prefix).convert(texts)
