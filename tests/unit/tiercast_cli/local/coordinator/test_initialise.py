"""`server init` makes everything or nothing."""

import errno
import os
import pathlib
import socket

import click.testing
import pytest

from coordinator.runtime.store import engine
from nodeagent.main import install_service
from tiercast import errors
from tiercast.common import limits
from tiercast.connection import contexts
from tiercast_cli.local.agent import commands
from tiercast_cli.local.coordinator import init, init_defaults
from tiercast_core.host import machine_addresses

WORDS = ("--name", "c1", "--address", "127.0.83.1", "--site", "central", "--master-domain", "acme")


def made(directory: pathlib.Path, context: pathlib.Path) -> Exception | None:
    os.environ["TIERCAST_CONTEXT_FILE"] = str(context)
    try:
        done = click.testing.CliRunner().invoke(init.init, ["--dir", str(directory), *WORDS])
    finally:
        del os.environ["TIERCAST_CONTEXT_FILE"]
    return done.exception if isinstance(done.exception, Exception) else None


def test_a_first_server_is_made_once(tmp_path: pathlib.Path) -> None:
    assert made(tmp_path / "c1", tmp_path / "contexts") is None
    assert isinstance(made(tmp_path / "c1", tmp_path / "contexts"), errors.InUseError)


def test_a_disk_that_fills_up_during_init_leaves_nothing_behind(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_given: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(engine, "save_etcd_settings", full)
    assert isinstance(made(tmp_path / "c1", tmp_path / "contexts"), OSError)
    assert list(tmp_path.glob("c1*")) == []


@pytest.mark.parametrize("mode", [0o644, 0o666])
def test_contexts_that_others_can_read_stop_it_before_anything_is_made(tmp_path: pathlib.Path, mode: int) -> None:
    context = tmp_path / "contexts"
    context.write_text("{}")
    context.chmod(mode)
    assert isinstance(made(tmp_path / "c1", context), errors.UsageError)
    assert not (tmp_path / "c1").exists()


def test_it_says_what_to_do_next_and_never_shows_the_token(tmp_path: pathlib.Path) -> None:
    context = tmp_path / "contexts"
    os.environ["TIERCAST_CONTEXT_FILE"] = str(context)
    try:
        done = click.testing.CliRunner().invoke(init.init, ["--dir", str(tmp_path / "c1"), *WORDS])
    finally:
        del os.environ["TIERCAST_CONTEXT_FILE"]
    assert done.exit_code == 0
    next_ = done.output.partition("next:")[2]
    for word in ("server run", "token create", "backup create"):
        assert word in next_
    assert "tca_" not in done.output
    assert "tca_" in context.read_text()


@pytest.mark.parametrize(
    ("address", "wrong"),
    [("192.0.2.7", errors.UsageError), ("nonsense", errors.UsageError), ("127.0.83.9", errors.InUseError)],
)
def test_an_address_that_is_not_here_or_is_taken_stops_it_before_anything_is_made(
    tmp_path: pathlib.Path, address: str, wrong: type[Exception]
) -> None:
    elsewhere = ["--name", "c1", "--address", address, "--site", "central", "--master-domain", "acme"]
    os.environ["TIERCAST_CONTEXT_FILE"] = str(tmp_path / "contexts")
    try:
        with socket.create_server(("127.0.83.9", limits.PORT_MIC)):
            words = ["--dir", str(tmp_path / "c1"), *elsewhere]
            done = click.testing.CliRunner().invoke(init.init, words)
    finally:
        del os.environ["TIERCAST_CONTEXT_FILE"]
    assert isinstance(done.exception, wrong)
    assert not (tmp_path / "c1").exists()


def test_a_directory_that_holds_anything_is_not_used(tmp_path: pathlib.Path) -> None:
    (tmp_path / "c1").mkdir()
    (tmp_path / "c1" / "notes").write_text("mine")
    assert isinstance(made(tmp_path / "c1", tmp_path / "contexts"), errors.InUseError)
    assert (tmp_path / "c1" / "notes").read_text() == "mine"


def test_contexts_that_cannot_be_written_stop_it_before_anything_is_made(tmp_path: pathlib.Path) -> None:
    assert isinstance(made(tmp_path / "c1", pathlib.Path("/proc/nowhere/contexts")), errors.UsageError)
    assert not (tmp_path / "c1").exists()


def test_a_directory_too_deep_for_its_sockets_is_refused_before_anything_is_made(
    tmp_path: pathlib.Path,
) -> None:
    deep = tmp_path / ("d" * 60) / ("e" * 60)
    assert isinstance(made(deep, tmp_path / "contexts"), errors.UsageError)
    assert list(tmp_path.glob("d*")) == []


def test_an_existing_directory_stays_where_the_context_cannot_be_kept(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_given: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(contexts, "write_context", full)
    (tmp_path / "c1" / "lost+found").mkdir(parents=True)
    assert isinstance(made(tmp_path / "c1", tmp_path / "contexts"), OSError)
    assert [one.name for one in (tmp_path / "c1").iterdir()] == ["lost+found"]
    assert isinstance(made(tmp_path / "c2", tmp_path / "contexts"), OSError)
    assert not (tmp_path / "c2").exists()


def without_options(tmp_path, monkeypatch, addresses, *words):
    monkeypatch.setattr(machine_addresses, "ipv4", lambda: addresses)
    monkeypatch.setattr(socket, "gethostname", lambda: "Office-1.acme.example")
    environment = {contexts.VARIABLE: str(tmp_path / "contexts"), "TIERCAST_DIR": str(tmp_path / "c1")}
    return click.testing.CliRunner().invoke(commands.server, ["init", *words], env=environment)


def test_a_machine_with_one_address_needs_no_option(tmp_path, monkeypatch):
    assert without_options(tmp_path, monkeypatch, ("127.0.83.1",)).exit_code == 0
    assert contexts.read(tmp_path / "contexts").contexts["office-1"].servers == ("https://127.0.83.1:8443",)


def test_a_machine_with_several_addresses_requires_an_explicit_address(tmp_path, monkeypatch):
    error = without_options(tmp_path, monkeypatch, ("127.0.83.1", "127.0.83.2")).exception
    assert isinstance(error, errors.UsageError)
    assert "127.0.83.2" in error.message
    assert list(tmp_path.iterdir()) == []


def test_a_service_that_cannot_be_installed_leaves_a_server_that_can_be_run(tmp_path, monkeypatch):
    monkeypatch.setattr(install_service, "MACHINE", install_service.Systemd(tmp_path / "none", tmp_path, (), "true"))
    result = without_options(tmp_path, monkeypatch, ("127.0.83.1",), "--now")
    assert isinstance(result.exception, errors.NotFoundError)
    assert f"tiercast server run --dir {tmp_path / 'c1'}" in result.output


@pytest.mark.parametrize(
    ("host_name", "name"),
    [("3f2a9c", "server-3f2a9c"), ("", "server"), ("b\u00fcro pc.lan", "b-ro-pc"), ("a" * 64, "a" * 63)],
)
def test_any_host_name_gives_a_valid_server_name(host_name, name):
    assert init_defaults.name(host_name) == name
