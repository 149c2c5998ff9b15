"""Tests `tiercast store` on a real server, with the coordinator running and stopped.

The store is inspected, saved, damaged and restored.
"""

import pathlib
import shutil
from collections.abc import Iterator

import pytest

from bench.demo import addresses, cluster, observe
from tests.integration import key_histories
from tests.integration import two_site_cluster as clusters
from tests.support import loaded_commands

pytestmark = pytest.mark.integration

C1 = addresses.ServerAddress("c1", "central", "127.0.51.1")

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


class SingleServer:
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

    def back_up_and_restore(self) -> None:
        """Create a backup, lose the server's directory, and start the server again from the archive."""
        passphrase, words = "a few words for the archive\n", ("archive.tcb", "--passphrase-file", "-")
        created = self.world.run("backup", "create", "-o", *words, given=passphrase)
        assert created.code == 0, created
        self.down()
        shutil.rmtree(self.directory)
        options = ("--address", C1.address, "--listen", "1s", "--yes", "--dir", str(self.directory))
        restored = self.world.run("server", "restore", *words, *options, given=passphrase)
        assert restored.code == 0, restored
        self.up()

    def store(self, *words: str) -> cluster.Ran:
        return self.world.run("store", *words, "--dir", str(self.directory))

    def coordinator(self) -> str:
        ran = self.world.run("status")
        return ran.out + ran.stderr


@pytest.fixture
def single_server() -> Iterator[SingleServer]:
    with loaded_commands.World({"c1": C1}) as running:
        yield SingleServer(running)


def journals(single_server: SingleServer) -> list[pathlib.Path]:
    return sorted((single_server.directory / "store").glob("journal-*"))


def test_store_is_inspected_saved_and_restored(single_server: SingleServer) -> None:
    single_server.up()
    shown = single_server.store("status")
    assert shown.code == 0, shown
    assert "the running coordinator (active)" in shown.out
    assert "(this, leader)" in shown.out
    refused = single_server.store("check")
    assert refused.code == 10, refused
    assert "another process is using the store" in refused.stderr
    assert "`tiercast server stop" in refused.stderr
    saved = single_server.world.root / "copies" / "saved"  # a folder that does not exist yet
    shown = single_server.store("snapshot", "-o", str(saved))
    assert shown.code == 0, shown
    assert "written by the running coordinator" in shown.out
    assert saved.stat().st_mode & 0o777 == 0o600
    assert single_server.store("snapshot", "-o", str(saved)).code == 10  # never overwritten

    single_server.down()
    shown = single_server.store("status")
    assert shown.code == 0, shown
    assert "source    the files" in shown.out
    shown = single_server.store("check")
    assert shown.code == 0, shown
    assert "all checksums are valid" in shown.out
    assert "active    r1" in shown.out
    again = single_server.world.root / "again"
    assert "read from the files" in single_server.store("snapshot", "-o", str(again)).out

    refused = single_server.store("restore", str(again))
    assert refused.code == 10, refused
    assert f"mv {single_server.directory / 'store'} " in refused.stderr
    shutil.rmtree(single_server.directory / "store")
    damaged = single_server.world.root / "damaged"
    data = bytearray(saved.read_bytes())
    data[len(data) // 2] ^= 1
    damaged.write_bytes(data)
    assert single_server.store("restore", str(damaged)).code == 10
    assert single_server.store("restore", str(again)).code == 0
    assert single_server.store("check").code == 0
    single_server.up()
    assert "needs recovery" not in single_server.coordinator()
    check_history_survives_a_backup(single_server)


def check_history_survives_a_backup(single_server: SingleServer) -> None:
    document = single_server.world.root / "history.yaml"
    document.write_text(DOCUMENT.replace("tiercast/1", "tiercast/2") + key_histories.SECTION)
    applied = single_server.world.run("apply", str(document), "--yes", "--wait", "all")
    assert applied.code == 0, applied
    entries = key_histories.write(single_server.world)
    single_server.back_up_and_restore()
    key_histories.check_restored(single_server.world, entries)


def test_a_snapshot_older_than_what_was_issued_is_served_read_only(single_server: SingleServer) -> None:
    single_server.up()
    old = single_server.world.root / "old"
    assert single_server.store("snapshot", "-o", str(old)).code == 0
    document = single_server.world.root / "next.yaml"
    document.write_text(DOCUMENT)
    applied = single_server.world.run("apply", str(document), "--yes", "--wait", "none")
    assert applied.code == 0, applied
    clusters.until(lambda: observe.answers((C1.address, 9000)), "the server has taken what was issued")
    single_server.down()
    shutil.rmtree(single_server.directory / "store")
    restored = single_server.store("restore", str(old))
    assert restored.code == 0, restored
    assert "the coordinator will report `needs recovery`" in restored.out
    single_server.up()
    assert "needs recovery" in single_server.coordinator()


def test_damage_is_detected_and_reported(single_server: SingleServer) -> None:
    single_server.up()
    single_server.down()
    (journal,) = journals(single_server)
    data = bytearray(journal.read_bytes())
    data[300] ^= 1
    journal.write_bytes(data)
    shown = single_server.store("check")
    assert shown.code == 10, shown
    assert "is damaged" in shown.stderr


def test_command_reports_a_missing_store_and_does_not_create_one(single_server: SingleServer) -> None:
    for words in (("status",), ("check",)):
        shown = single_server.store(*words)
        assert shown.code == 1, shown
        assert "there is no store" in shown.stderr
        assert "tiercast store rejoin" in shown.stderr
    assert not (single_server.directory / "store").exists()
