"""A client of the coordinator gets the base of a folder, which is wrong at a site that has its own values."""

import asyncio
import dataclasses
import pathlib
import re
import subprocess
import sys
import tempfile

import msgspec
import pytest

import tiercast.aio
from tests.support import builders, conditions, direct_world
from tiercast import errors
from tiercast.api import base, kv, site_values
from tiercast_core.document import model

pytestmark = pytest.mark.integration
WITHOUT_ACCESS = """
import os, types
from tiercast.api import site_values
from tiercast.connection.portable import runtimes
from tiercast.settings import base_reads

async def send(ask):
    own = site_values.Difference(key="/kv/till/tax", value="7", section="site:north", sites=("north",))
    return types.SimpleNamespace(as_=lambda kind: kind(prefix="/kv/till/", revision=1, differences=(own,)))

def start(key):
    reader = base_reads.Reader(os.environ, key.__eq__, base_reads.PYTHON_OPTIONS)
    runtimes.run(base_reads.check(runtimes.BLOCKING, send, "till/", reader))

start("/kv/till/banner")  # the other user may be unable to import modules
if os.getuid() == 0:
    os.setuid(65534)
start("/kv/till/banner")
print("started")
start("/kv/till/tax")
"""


@dataclasses.dataclass
class Till:
    tax: int


@dataclasses.dataclass
class Display:
    banner: str


def set_sections(system, **sections):
    found = system.request(base.Verb.KV_GET, kv.Range(key="till/", prefix=True))
    guard = kv.FolderGuard(prefix="till/", revision=found["revision"], count=len(found["items"]))
    items = tuple(site_values.NewSection(selector=f"site:{site}", values=own) for site, own in sections.items())
    schema = kv.SchemaChange(prefix="till/", text="{}")
    change = site_values.SectionsChange(prefix="till/", sections=items)
    system.request(base.Verb.KV_TXN, kv.Txn(folder=guard, schema=schema, sections=change))


@pytest.fixture
def system(tmp_path):
    with direct_world.running(tmp_path) as running:
        keys = model.Keys(publish=("till/",))
        document = msgspec.structs.replace(builders.document(), schema=model.SOURCE_SCHEMA, keys=keys)
        assert running.portal.call(running.world.apply, running.mic, document)[0] == ""
        client = running.client()
        client.put("till/tax", "19")
        client.put("till/banner", "Welcome")
        set_sections(running, north={"tax": "7"})
        yield running


def start_blocking(client, kind, **options):
    return client.settings("till/", kind, **options)


def start_in_event_loop(client, kind, **options):
    return asyncio.run(tiercast.aio.Client(client).settings("till/", kind, **options))


@pytest.mark.parametrize("start", [start_blocking, start_in_event_loop])
def test_a_program_does_not_start_with_the_base_in_place_of_its_sites_value(system, start, monkeypatch, tmp_path):
    monkeypatch.setenv("TIERCAST_SITE", "north")
    client, cache = system.client(), tmp_path / "till.cache"
    with start(client, Till, allow_base=True, cache=cache) as settings:
        assert settings.current == Till(19)
    for options in ({}, {"cache": cache}):
        with pytest.raises(errors.UsageError, match="site north has its own value for till/tax") as raised:
            start(client, Till, **options)
        assert all(advice in str(raised.value) for advice in ("tiercast.Local()", "allow_base=True"))


@pytest.mark.parametrize(("site", "expected"), [("north", Display("Welcome")), ("central", Till(19)), ("", Till(19))])
def test_a_program_starts_unless_its_site_overrides_a_key_of_its_model(system, monkeypatch, site, expected):
    monkeypatch.setenv("TIERCAST_SITE", site)
    with system.client().settings("till/", type(expected)) as settings:
        assert settings.current == expected


@pytest.fixture
def directory(monkeypatch):
    """The directory of a server whose agent does not run."""
    with tempfile.TemporaryDirectory() as short:  # the path of a socket is limited
        (pathlib.Path(short) / "identity").mkdir()
        monkeypatch.setenv("TIERCAST_DIR", short)
        yield pathlib.Path(short)


def test_a_program_does_not_take_the_base_while_the_agent_of_its_server_is_stopped(system, directory):
    client = system.client()
    with pytest.raises(errors.UnreachableError, match=r"own value for till/tax, and this server's site is not known"):
        client.settings("till/", Till)
    with client.settings("till/", Display) as settings:
        assert settings.current == Display("Welcome")
    (directory / "identity").rmdir()  # the machine is no server
    with client.settings("till/", Till) as settings:
        assert settings.current == Till(19)


def test_a_user_without_access_to_the_server_must_name_the_site(directory):
    directory.chmod(0)
    ran = subprocess.run([sys.executable, "-c", WITHOUT_ACCESS], capture_output=True, text=True, check=False)
    assert ran.stdout == "started\n", ran.stderr
    assert re.search(r"UsageError: .* not known \(this user may not open .*set TIERCAST_SITE", ran.stderr), ran.stderr


def test_a_later_section_does_not_stop_the_updates_of_a_running_program(system, monkeypatch):
    monkeypatch.setenv("TIERCAST_SITE", "central")
    set_sections(system)
    client = system.client()
    with client.settings("till/", Till) as settings:
        set_sections(system, central={"tax": "7"})
        system.portal.call(system.stop_listening)  # the program then reads the whole folder again
        system.portal.call(system.listen)
        client.put("till/tax", "20", urgent=True)
        conditions.until(lambda: (settings.current, settings.error) == (Till(20), None), "the change arrives")
