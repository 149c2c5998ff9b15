"""`server install` and `uninstall`: the unit says what a server needs, and nothing of others is touched.

systemctl is a script here that notes how it was called.
"""

import configparser
import os
import pathlib
import shlex
import shutil

import pytest
from click import testing

from nodeagent.main import install_service, join_server, systemd_unit
from tests.unit.nodeagent.main.systemd_world import World
from tiercast import errors
from tiercast.common import settings
from tiercast_cli.local.agent import join_commands
from tiercast_core.host import lock
from tiercast_core.trust import authority, join_lines


@pytest.fixture
def world(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> World:
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    return World(tmp_path)


def read(text: str) -> configparser.ConfigParser:
    parsed = configparser.ConfigParser(interpolation=None, strict=True)
    parsed.optionxform = str  # type: ignore[assignment,method-assign]
    parsed.read_string(text)
    return parsed


def test_the_unit_keeps_programs_over_restarts_and_starts_with_the_machine(world: World) -> None:
    reported = world.install(user="root", now=True)
    path = world.machine.units / "tiercast.service"
    unit = read(path.read_text(encoding="utf-8"))
    service = dict(unit["Service"])
    assert {
        "Type": "notify",
        "KillMode": "process",
        "Delegate": "yes",
        "DelegateSubgroup": "servershell",
        "Restart": "on-failure",
        "LimitNOFILE": "65536",
        "WatchdogSec": "60",
    }.items() <= service.items()
    assert service["ExecStart"].endswith(f"/tiercast server run --dir {world.layout.root}")
    assert unit["Install"]["WantedBy"] == "multi-user.target"
    assert path.stat().st_mode & 0o777 == 0o644
    assert world.called() == ["daemon-reload", "enable tiercast.service", "restart tiercast.service"]
    assert [line.split()[0] for line in reported] == ["wrote", "wrote", "enabled", "started"]
    assert "%N-programs.service" in unit["Unit"]["Wants"]
    assert "%N-programs.service" in unit["Unit"]["After"]
    programs = read((world.machine.units / "tiercast-programs.service").read_text(encoding="utf-8"))["Service"]
    assert (programs["Delegate"], programs["KillMode"]) == ("yes", "process")


def test_a_join_with_now_starts_the_service(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(install_service, "MACHINE", world.machine)
    monkeypatch.setattr(os, "umask", lambda mask: mask)
    monkeypatch.setattr(join_server, "join", lambda *_: join_server.JoinResult("id", "c2", "parked"))
    ca = authority.create_authority("cluster", 0.0)
    token = join_lines.issue_token(ca.ca_pem, ca.ca_key_pem, "cluster", "0" * 2 * join_lines.ID_BYTES)
    words = [token.text, "--at", "127.0.0.1:7401", "--dir", str(world.layout.root), "--now"]
    assert testing.CliRunner().invoke(join_commands.join, words).exit_code == 0
    assert world.called()[-1] == "restart tiercast.service"

    world.machine.booted.rmdir()
    result = testing.CliRunner().invoke(join_commands.join, words)
    assert isinstance(result.exception, errors.NotFoundError)
    assert f"tiercast server run --dir {world.layout.root}" in result.output


def test_what_was_installed_is_removed_and_data_stays(world: World) -> None:
    world.install(user="root")
    world.log.unlink()
    world.uninstall()
    assert world.called() == [
        "disable tiercast.service",
        "stop tiercast.service",
        "stop tiercast-programs.service",
        "daemon-reload",
    ]
    assert list(world.machine.units.iterdir()) == []
    assert world.layout.identity.is_dir()
    with pytest.raises(errors.NotFoundError, match="does not exist"):
        world.uninstall()


def test_a_dry_run_needs_neither_systemd_nor_root_and_changes_nothing(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    world.machine.booted.rmdir()
    assert systemd_unit.server_directory(world.install(dry_run=True)[0]) == str(world.layout.root)
    assert list(world.machine.units.iterdir()) == []


def test_each_refusal_names_its_cause_and_nothing_is_written(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(errors.UsageError, match="user 'nobody-here' does not exist"):
        world.install(user="nobody-here")
    with (
        lock.DirectoryLock(world.layout.root),
        pytest.raises(errors.InUseError, match=f"process {os.getpid()}"),
    ):
        world.install(now=True)
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    with pytest.raises(errors.NotAllowedError, match="only root"):
        world.install()
    world.machine.booted.rmdir()
    with pytest.raises(errors.NotFoundError, match="systemd is not running"):
        world.install()
    world.layout.identity.rmdir()
    with pytest.raises(errors.NotFoundError, match="no server found in"):
        world.install()
    for bad in ("a/b", "", "x@1", "..", "-n"):
        with pytest.raises(errors.UsageError):
            world.install(bad)
    assert list(world.machine.units.iterdir()) == []


def test_units_of_others_and_of_other_servers_are_left_alone(world: World) -> None:
    (world.machine.units / "nginx.service").write_text("[Service]\n", encoding="utf-8")
    (world.machine.units / "masked.service").symlink_to("/dev/null")
    (world.machine.others[0] / "cron.service").write_text("[Service]\n", encoding="utf-8")
    for name in ("nginx", "masked", "cron.service"):
        with pytest.raises(errors.InUseError, match="not written by Tiercast"):
            world.install(name)
    with pytest.raises(errors.InUseError, match="not written by Tiercast"):
        world.uninstall("nginx")
    world.install("first")
    with pytest.raises(errors.InUseError, match="already"):
        world.install("second")
    shutil.copytree(world.layout.root, other := world.layout.root.with_name("c2"))
    world.layout = settings.ServerDirectoryLayout(other)
    with pytest.raises(errors.InUseError, match="already runs a different server"):
        world.install("first")
    with pytest.raises(errors.InUseError, match="belongs to a different server"):
        world.uninstall("first")


def test_a_service_that_does_not_start_is_reported_with_its_reason(world: World) -> None:
    world.broken.touch()
    with pytest.raises(errors.RefusedError, match=r"exit code 1: Job failed\.") as refused:
        world.install(now=True)
    assert "journalctl -e -u tiercast.service" in refused.value.hint


def test_every_character_of_a_path_means_itself() -> None:
    text = systemd_unit.render(systemd_unit.Unit("/opt/100% my/tiercast", '/srv/a $HOME "b" \\c', "root"))
    unit = read(text)
    words = shlex.split(unit["Service"]["ExecStart"].replace("$$", "$").replace("%%", "%"))
    assert words == ["/opt/100% my/tiercast", "server", "run", "--dir", '/srv/a $HOME "b" \\c']
    assert "$$HOME" in unit["Service"]["ExecStart"]
    assert shlex.split(unit["Unit"]["RequiresMountsFor"]) == ['/srv/a $HOME "b" \\c']
    assert "DelegateSubgroup" not in text
    for program, directory in (("/opt/$x/tiercast", "/srv"), ("/opt/tiercast", "/srv/a\nUser=root")):
        with pytest.raises(errors.UsageError):
            systemd_unit.Unit(program, directory, "root")


@pytest.mark.parametrize(("user", "version"), [("root", 255), ("root", 252), ("shop", 255)])
def test_the_companion_unit_outlasts_the_agent_and_stops_the_programs_at_shutdown(user, version) -> None:
    unit = systemd_unit.Unit("/opt/tiercast/bin/tiercast", "/srv/n1", user, version)
    assert "%N-programs.service" in read(systemd_unit.render(unit))["Unit"]["After"]
    service = read(systemd_unit.render_programs_unit(unit))["Service"]
    assert service["ExecStop"] == "-/opt/tiercast/bin/tiercast server stop --on-shutdown --dir /srv/n1"
    assert service["User"] == user
    assert ("Delegate" in service) is unit.has_programs_unit is ("RemainAfterExit" not in service)


def test_programs_are_stopped_with_the_service_only_where_the_machine_shuts_down(world: World) -> None:
    assert not install_service.is_shutting_down(world.machine)
    world.active.write_text("stopping\n", encoding="utf-8")
    assert install_service.is_shutting_down(world.machine)
