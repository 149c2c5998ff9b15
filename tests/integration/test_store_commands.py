"""Tests `tiercast store` on a real server, with the coordinator running and stopped.

The store is inspected, saved, damaged and restored.
"""

import pathlib
import shutil
from collections.abc import Iterator

import pytest

from bench.demo import addresses, cluster, observe
from tests.integration import two_site_cluster as clusters
from tests.support import loaded_commands

pytestmark = pytest.mark.integration

C1 = addresses.Place("c1", "central", "127.0.51.1")

DOCUMENT = f"""
schema: tiercast/1
general: {{master_domain: acme}}
domains: {{acme: {{fqdn: acme.example}}}}
sites: {{central: {{type: master, domains: [acme]}}}}
servers: {{c1: {{interfaces: {{lan: "{C1.address}"}}}}}}
roles:
  mic1: {{type: mic, order: 1}}
  dc1: {{type: dc, order: 1}}
  ws1: {{type: ws, order: 1}}
  greet: {{type: greeter, params: {{port: 9000, greeting: good day}}}}
structure: {{central: {{c1: [mic1, dc1, ws1, greet]}}}}
"""


class House:
    """A cluster with a single server."""

    def __init__(self, running: cluster.World) -> None:
        self.world = running
        self.directory = running.directory("c1")
        words = ("--name", "c1", "--address", C1.address, "--site", "central", "--master-domain", "acme")
        made = running.run("server", "init", *words, "--dir", str(self.directory))
        assert made.code == 0, made

    def up(self) -> None:
        self.world.start("c1")
        clusters.until(lambda: self.world.run("status").code == 0, "the API answers")

    def down(self) -> None:
        assert self.world.run("server", "stop", "--dir", str(self.directory)).code == 0
        assert self.world.shells.pop("c1").wait(60) == 0

    def store(self, *words: str) -> cluster.Ran:
        return self.world.run("store", *words, "--dir", str(self.directory))

    def coordinator(self) -> str:
        ran = self.world.run("status")
        return ran.out + ran.stderr


@pytest.fixture
def house() -> Iterator[House]:
    with loaded_commands.World({"c1": C1}) as running:
        yield House(running)


def journals(house: House) -> list[pathlib.Path]:
    return sorted((house.directory / "store").glob("journal-*"))


def test_store_is_inspected_saved_and_restored(house: House) -> None:
    house.up()
    shown = house.store("status")
    assert shown.code == 0, shown
    assert "the running coordinator (active)" in shown.out
    assert "(this, leader)" in shown.out
    refused = house.store("check")
    assert refused.code == 10, refused
    assert "another process is using the store" in refused.stderr
    assert "`tiercast server stop" in refused.stderr
    saved = house.world.root / "copies" / "saved"  # a folder that does not exist yet
    shown = house.store("snapshot", "-o", str(saved))
    assert shown.code == 0, shown
    assert "written by the running coordinator" in shown.out
    assert saved.stat().st_mode & 0o777 == 0o600
    assert house.store("snapshot", "-o", str(saved)).code == 10  # never overwritten

    house.down()
    shown = house.store("status")
    assert shown.code == 0, shown
    assert "source    the files" in shown.out
    shown = house.store("check")
    assert shown.code == 0, shown
    assert "all checksums are valid" in shown.out
    assert "active    r1" in shown.out
    again = house.world.root / "again"
    assert "read from the files" in house.store("snapshot", "-o", str(again)).out

    refused = house.store("restore", str(again))
    assert refused.code == 10, refused
    assert f"mv {house.directory / 'store'} " in refused.stderr
    shutil.rmtree(house.directory / "store")
    damaged = house.world.root / "damaged"
    data = bytearray(saved.read_bytes())
    data[len(data) // 2] ^= 1
    damaged.write_bytes(data)
    assert house.store("restore", str(damaged)).code == 10
    assert house.store("restore", str(again)).code == 0
    assert house.store("check").code == 0
    house.up()
    assert "needs recovery" not in house.coordinator()


def test_a_snapshot_older_than_what_was_issued_is_served_read_only(house: House) -> None:
    house.up()
    old = house.world.root / "old"
    assert house.store("snapshot", "-o", str(old)).code == 0
    document = house.world.root / "next.yaml"
    document.write_text(DOCUMENT)
    applied = house.world.run("apply", str(document), "--yes", "--wait", "none")
    assert applied.code == 0, applied
    clusters.until(lambda: observe.answers((C1.address, 9000)), "the server has taken what was issued")
    house.down()
    shutil.rmtree(house.directory / "store")
    restored = house.store("restore", str(old))
    assert restored.code == 0, restored
    assert "the coordinator will report `needs recovery`" in restored.out
    house.up()
    assert "needs recovery" in house.coordinator()


def test_damage_is_detected_and_reported(house: House) -> None:
    house.up()
    house.down()
    (journal,) = journals(house)
    data = bytearray(journal.read_bytes())
    data[300] ^= 1
    journal.write_bytes(data)
    shown = house.store("check")
    assert shown.code == 10, shown
    assert "is damaged" in shown.stderr


def test_command_reports_a_missing_store_and_does_not_create_one(house: House) -> None:
    for words in (("status",), ("check",)):
        shown = house.store(*words)
        assert shown.code == 1, shown
        assert "there is no store" in shown.stderr
    assert not (house.directory / "store").exists()
