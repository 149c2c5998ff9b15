"""`switchover` at a terminal: what is requested beforehand, what is waited for, and how it ends."""

import pathlib

import msgspec
import pytest

from tests.support import fake_mic_programs, terminal
from tiercast import errors
from tiercast.api import base, programs

Verb = base.Verb
MOVES = "redis1 on n1 stops, then redis2 on n2 becomes active\n"


@pytest.fixture
def cli(tmp_path: pathlib.Path) -> terminal.Terminal:
    return terminal.Terminal(tmp_path)


def seen(does: str, waits: str = "") -> programs.RoleDescribed:
    instances = (programs.Instance("redis1", "n1", "stopped"), programs.Instance("redis2", "n2", does))
    return msgspec.structs.replace(fake_mic_programs.DESCRIBED, role="redis2", instances=instances, waits=waits)


def test_it_waits_until_the_other_one_is_active(cli: terminal.Terminal) -> None:
    away = errors.UnreachableError("MIC does not answer")
    cli.system.answers[Verb.ROLE] = [seen("synced", "redis1 on n1 is being stopped"), away, seen("active")]
    done = cli.run("switchover", "cache", "--yes")
    assert (done.exit, done.out) == (0, "redis2 on n2 is active after 1.5 s\n")
    assert done.stderr == f"{MOVES}redis1 on n1 is being stopped\nMIC does not answer\n"
    requests = [request for verb, request in cli.system.requests if verb == Verb.SWITCHOVER]
    assert requests == [
        programs.Switchover("cache", rehearse=True),
        programs.Switchover("cache", "redis2"),
    ], "the one that was shown"


def test_without_a_confirmation_nothing_is_switched(cli: terminal.Terminal) -> None:
    done = cli.run("switchover", "cache")
    assert (done.exit, done.out) == (64, "")
    assert "confirm with --yes" in done.stderr
    assert [request.rehearse for _, request in cli.system.requests] == [True]


def test_what_does_not_become_active_is_named_with_what_it_waits_for(cli: terminal.Terminal) -> None:
    cli.system.answers[Verb.ROLE] = seen("standby", "n1 is away, and redis1 may still be active there")
    done = cli.run("switchover", "cache", "--to", "redis2", "--timeout", "5s", "-y")
    assert (done.exit, done.out) == (6, "")
    assert "is not active after 5.0 s: n1 is away, and redis1 may still be active there\n" in done.stderr


def test_a_script_gets_both_instances(cli: terminal.Terminal) -> None:
    cli.system.answers[Verb.ROLE] = seen("active")
    done = cli.run("switchover", "cache", "-y", "-o", "json")
    assert msgspec.json.decode(done.out) == {
        "group": "cache", "active": "redis1", "active_server": "n1", "to": "redis2", "to_server": "n2",
    }  # fmt: skip


def test_an_abandoned_switchover_fails_with_its_reason(cli: terminal.Terminal) -> None:
    cli.system.answers[Verb.ROLE] = msgspec.structs.replace(seen("synced"), failure="redis2 is behind")
    done = cli.run("switchover", "cache", "--force", "-y")
    assert done.exit != 0
    assert "redis2 is behind" in done.stderr
    assert [request.force for verb, request in cli.system.requests if verb == Verb.SWITCHOVER] == [True, True]
