"""Completion of names: what the system has, and nothing at all where it does not answer."""

import pathlib
import threading
from typing import Any

import click
import pytest

from tests.support import terminal
from tiercast import errors
from tiercast.api import base
from tiercast.connection import api_client
from tiercast_cli.console import completion, session
from tiercast_cli.programs import logs, restart
from tiercast_cli.releases import diff
from tiercast_cli.status import describe, status

Verb = base.Verb


def completed(complete: Any, system: terminal.System, begun: str = "") -> list[str]:
    command = click.Command("x")
    shown = session.Session.__new__(session.Session)
    shown.client = lambda: system  # type: ignore[method-assign]  # nothing else of it is used
    context = click.Context(command, obj=shown)
    found: list[str] = complete(context, click.Argument(["x"]), begun)
    return found


@pytest.fixture
def system() -> terminal.System:
    return terminal.System(terminal.Clock())


@pytest.mark.parametrize(
    ("complete", "begun", "names"),
    [
        (completion.sites, "", ["north", "central", "south"]),
        (completion.sites, "no", ["north"]),
        (completion.servers, "n", ["n1", "n2"]),
        (completion.roles, "w", ["web1", "web2"]),
        (completion.revisions, "", ["42", "41"]),
        (completion.revisions, "9", []),
    ],
)
def test_names_of_the_system_complete_a_word(
    complete: Any, begun: str, names: list[str], system: terminal.System
) -> None:
    assert completed(complete, system, begun) == names
    assert all(ask.timeout_s <= completion.PATIENCE_S for ask in system.asks)


@pytest.mark.parametrize("problem", [errors.UnreachableError("away"), OSError("no"), errors.UsageError("none")])
def test_whoever_presses_the_key_sees_no_error(problem: Exception, system: terminal.System) -> None:
    system.answers |= {Verb.STATUS: problem, Verb.SERVERS: problem, Verb.HISTORY: problem}
    for complete in (completion.sites, completion.servers, completion.revisions):
        assert completed(complete, system) == []


def test_a_system_that_is_slow_completes_nothing(system: terminal.System, monkeypatch: pytest.MonkeyPatch) -> None:
    answered = threading.Event()

    def late(_ask: api_client.Ask) -> api_client.Answer:
        answered.wait(30)
        raise errors.UnreachableError("too late")

    monkeypatch.setattr(completion, "PATIENCE_S", 0.01)
    monkeypatch.setattr(system, "call", late)
    assert completed(completion.sites, system) == []
    answered.set()


def test_contexts_complete_without_asking_anybody(tmp_path: pathlib.Path) -> None:
    cli = terminal.Terminal(tmp_path)
    shown = session.Session.__new__(session.Session)
    shown.environment = cli.environment
    context = click.Context(click.Command("x"), obj=shown)
    assert completion.complete_contexts(context, click.Argument(["x"]), "") == ["demo"]
    assert completion.complete_contexts(context, click.Argument(["x"]), "x") == []
    assert cli.system.asks == []


def test_outside_of_a_session_nothing_is_completed() -> None:
    assert completion.sites(click.Context(click.Command("x")), click.Argument(["x"]), "") == []


def test_commands_that_take_names_complete_them(tmp_path: pathlib.Path) -> None:
    for command, name in (
        (status.status, "site"),
        (describe.describe, "name"),
        (logs.logs, "roles"),
        (restart.restart, "roles"),
        (diff.diff, "words"),
    ):
        (parameter,) = [one for one in command.params if one.name == name]
        assert parameter._custom_shell_complete is not None
