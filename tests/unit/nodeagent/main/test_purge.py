"""`server uninstall --purge` removes a server and its installation, and keeps data unless it is told otherwise."""

import os

import pytest
from click import testing

from nodeagent.installer import install
from nodeagent.main import install_service, purge
from tests.unit.nodeagent.main import systemd_world
from tiercast import errors
from tiercast_cli.local.agent import service_commands
from tiercast_core.artifacts import release

DATA = ("state/shop/orders.db", "outbox/0a/entries", "logs/shop.log")
OWN = ("identity/server.pem", "ledger/head", "secrets/db", "machine.json", "releases/1/app", "lock")
INSTALLED = ("bin/tiercast", "versions/0.5.0/release/release.json", "installed", "state.json", "install.lock")


def create(folder, *names):
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text("content")


def files(folder):
    return {str(path.relative_to(folder)) for path in folder.rglob("*") if path.is_file()} - {"lock"}


@pytest.fixture
def world(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    made = systemd_world.World(tmp_path)
    made.prefix, made.link = tmp_path / "opt", tmp_path / "link"
    create(made.layout.root, *DATA, *OWN)
    create(made.prefix, *INSTALLED)
    (made.prefix / "site-packages").mkdir()
    made.link.symlink_to(made.prefix / "bin/tiercast")
    monkeypatch.setattr(release, "running_folder", lambda: made.prefix / "versions/0.5.0/release")
    monkeypatch.setattr(install, "LINK", str(made.link))
    monkeypatch.setattr(install_service, "MACHINE", made.machine)
    made.install()
    return made


def uninstall(world, *words):
    words = ("--dir", str(world.layout.root), *words)
    return testing.CliRunner().invoke(service_commands.uninstall, words, catch_exceptions=False).output


def test_the_data_and_the_outbox_stay_until_their_deletion_is_requested(world):
    create(world.layout.root, "nodes/old@1/files/old/conf", "nodes/old@1/rows.db")
    assert f"kept     logs, outbox, state in {world.layout.root}" in uninstall(world, "--purge", "--yes")
    assert files(world.layout.root) >= {*DATA, "state/old/rows.db"}
    assert not files(world.layout.root) & set(OWN)
    assert not world.prefix.exists()
    assert not world.link.is_symlink()
    assert not list(world.machine.units.iterdir())
    assert "undelivered entries" in uninstall(world, "--purge", "--delete-data", "--yes")
    assert not world.layout.root.exists()


def test_a_coordinator_keeps_its_store_with_the_keys_that_belong_to_it(world):
    create(world.layout.root, "store/log", "identity/authority/ca.key", "snapshots/1")
    before = files(world.layout.root)
    uninstall(world, "--purge", "--yes")
    assert files(world.layout.root) == before
    assert not world.prefix.exists()


def test_files_of_others_and_the_targets_of_links_are_never_deleted(world, tmp_path):
    create(tmp_path, "disk/rows.db", "c1/notes.txt", "opt/bin/other", "opt/site-packages/roles.py")
    (world.layout.state / "db").symlink_to(tmp_path / "disk")
    assert "kept     notes.txt" in uninstall(world, "--purge", "--delete-data", "--yes")
    assert files(world.layout.root) == {"notes.txt"}
    assert files(world.prefix) == {"bin/other", "site-packages/roles.py"}
    assert files(tmp_path / "disk") == {"rows.db"}


def test_nothing_changes_without_a_confirmation(world, tmp_path):
    before = files(tmp_path)
    assert "DELETE   the data of all programs" in uninstall(world, "--purge", "--delete-data", "--dry-run")
    for words in (("--purge",), ("--delete-data", "--yes")):
        with pytest.raises(errors.UsageError):
            uninstall(world, *words)
    assert files(tmp_path) == before


def test_the_installation_stays_for_the_unit_of_another_server(world, tmp_path):
    first, world.layout = world.layout, type(world.layout)(tmp_path / "c2")
    create(world.layout.root, *OWN)
    world.install("second")
    world.layout = first
    with pytest.raises(errors.InUseError, match="belongs to a different server"):
        uninstall(world, "--purge", "--yes", "--unit", "second")
    assert "from which second.service runs" in uninstall(world, "--purge", "--yes")
    assert files(world.prefix) == set(INSTALLED)
    assert install_service.server_directories_by_unit(world.machine) == {"second.service": str(tmp_path / "c2")}


def test_an_installation_that_a_process_still_uses_is_kept_with_an_error(world, monkeypatch):
    monkeypatch.setattr(purge, "_using_processes", lambda _prefix: ["4711"])
    monkeypatch.setattr(purge, "EXIT_S", purge.POLL_INTERVAL_S)
    with pytest.raises(errors.InUseError, match="process 4711"):
        uninstall(world, "--purge", "--yes")
    assert files(world.prefix) == set(INSTALLED)
