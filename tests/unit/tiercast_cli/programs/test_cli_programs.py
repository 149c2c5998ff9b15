"""`logs` and `restart` at a terminal: what is printed, what is requested, and where a rolling restart stops."""

import pathlib
from typing import Any

import msgspec
import pytest

from tests.support import fake_mic, fake_mic_programs, terminal
from tiercast import errors
from tiercast.api import base, program_messages, programs, views

Verb = base.Verb
DESCRIBED = fake_mic_programs.DESCRIBED
PAGE = fake_mic.GOOD[Verb.LOG]


@pytest.fixture
def cli(tmp_path: pathlib.Path) -> terminal.Terminal:
    return terminal.Terminal(tmp_path)


def page(*texts: str, **changes: Any) -> programs.LogView:
    lines = tuple(program_messages.LogLine(fake_mic_programs.WALL, text) for text in texts)
    return msgspec.structs.replace(PAGE, lines=lines, **changes)


def described(role: str, health: str, level: str = "", detail: str = "", **changes: Any) -> programs.RoleDescribed:
    state = msgspec.structs.replace(
        fake_mic_programs.STATE, role=role, health=health,
        level=level or ("ready" if health == "healthy" else "accepted"),
        detail=detail,
    )  # fmt: skip
    return msgspec.structs.replace(DESCRIBED, role=role, state=state, **changes)


def test_pages_follow_one_another_and_a_terminal_gets_no_controls(cli: terminal.Terminal) -> None:
    cli.system.answers[Verb.LOG] = [
        page("one", more=True, next="1.4"),
        page("tw\x1b[31mo\x1b[0m\x07", lost=True),
    ]
    done = cli.run("logs", "web1", colour=True)
    assert done.out == "2023-11-14 22:13:20.000Z  one\n2023-11-14 22:13:20.000Z  two\ufffd\n"
    assert done.stderr == "web1: earlier lines have been deleted from the log\n"
    first, second = (request for _, request in cli.system.requests)
    assert (first.tail, first.after, second.after) == (programs.LAST_LINES, "", "1.4")
    assert cli.run("logs", "web1", "-o", "plain").out == "tw\x1b[31mo\x1b[0m\x07\n"
    assert msgspec.json.decode(cli.run("logs", "web1", "-o", "json").out) == {
        "role": "web1", "server": "n1", "at": fake_mic_programs.WALL, "text": "tw\x1b[31mo\x1b[0m\x07",
    }  # fmt: skip


def test_the_request_follows_from_the_options(cli: terminal.Terminal) -> None:
    cli.run("logs", "web1", "--since", "1h", "--on", "n2")
    request = cli.system.request(Verb.LOG)
    assert (request.since, request.tail, request.on) == (terminal.WALL_S - 3600, programs.ALL_LINES, "n2")
    cli.run("logs", "web1", "--previous", "--tail", "3")
    request = cli.system.request(Verb.LOG)
    assert (request.previous, request.tail, request.follow) == (True, 3, False)
    assert cli.run("logs", "web1", "-f", "--previous").exit == 64
    assert cli.run("logs").exit == 64


@pytest.mark.parametrize(
    ("options", "expected_text"),
    [
        ("", "web1: no lines on n1\n  hint: a Python program buffers its output "),
        ("-f", "web1: no lines yet on n1\n  hint: a Python program buffers its output "),
        ("--since 5m", "web1: no lines on n1\n"),
        ("-f --tail 0", ""),
    ],
)
def test_a_program_without_output_is_reported_with_the_usual_cause(
    cli: terminal.Terminal, options: str, expected_text: str
) -> None:
    cli.system.answers[Verb.LOG] = [page(), KeyboardInterrupt()]
    stderr = cli.run("logs", "web1", *options.split()).stderr
    assert stderr.startswith(expected_text)
    assert ("hint" in stderr) == ("hint" in expected_text)


def test_follow_waits_at_the_server_over_its_absence_and_a_move(cli: terminal.Terminal) -> None:
    away = errors.UnreachableError("n1 does not answer now")
    cli.system.answers[Verb.LOG] = [
        page("one"), page("two"), away, away, page("three", server="n2", lost=True), KeyboardInterrupt(),
    ]  # fmt: skip
    done = cli.run("logs", "web1", "-f", "-o", "plain")
    assert (done.exit, done.out) == (130, "one\ntwo\nthree\n")
    assert done.stderr == "web1: n1 does not answer now; retrying\nweb1 has moved to n2\n"
    assert [request.wait_s for _, request in cli.system.requests][:2] == [0.0, 6.0]
    assert sum(cli.clock.slept) >= 3.0


def test_a_restart_waits_for_each_role_and_then_takes_the_next(cli: terminal.Terminal) -> None:
    starting = described("web1", "progressing")
    cli.system.answers[Verb.ROLE] = [
        described("web1", "healthy"), described("web2", "healthy"), described("web1", "healthy"), starting,
        described("web1", "healthy"),
        described("web2", "healthy"),
    ]  # fmt: skip
    done = cli.run("restart", "web1", "web2", "web1")
    assert done.exit == 0, done
    assert [line.partition(":")[0] for line in done.out.splitlines()] == ["web1 on n1", "web2 on n1"]
    verbs = [verb for verb, _ in cli.system.requests]
    assert verbs == [*[Verb.ROLE] * 3, Verb.RESTART, *[Verb.ROLE] * 3, Verb.RESTART, Verb.ROLE]


@pytest.mark.parametrize(("order", "code"), [("1.1.9", 0), ("1.1.4", 6), (msgspec.UNSET, 6)])
def test_a_restart_without_a_confirmation_succeeds_only_if_the_server_reports_it(cli, order, code) -> None:
    def with_order(number):
        view = described("ic1", "healthy")
        return msgspec.structs.replace(view, state=msgspec.structs.replace(view.state, restart_order=number))

    away = msgspec.structs.replace(with_order(""), state=None, reason="n1 is offline")
    cli.system.answers[Verb.ROLE] = [with_order("1.1.4"), with_order("1.1.4"), away, with_order(order)]
    cli.system.answers[Verb.RESTART] = errors.UnknownOutcomeError("n1 did not confirm the restart of ic1")
    assert cli.run("restart", "ic1").exit == code
    assert [verb for verb, _ in cli.system.requests].count(Verb.RESTART) == 1


def test_a_role_that_does_not_come_back_is_the_last_one(cli: terminal.Terminal) -> None:
    healthy = [described(name, "healthy") for name in ("web1", "web2", "web3")]
    cli.system.answers[Verb.ROLE] = [*healthy, described("web1", "failed", detail="exited with status 1")]
    done = cli.run("restart", "web1", "web2", "web3")
    assert done.exit == 5
    assert "error: web1 on n1 failed after the restart: exited with status 1" in done.stderr
    assert "hint: run `tiercast describe web1`" in done.stderr  # it answers for a program that has never run too
    assert done.stderr.endswith("not restarted: web2, web3\n")
    assert [verb for verb, _ in cli.system.requests].count(Verb.RESTART) == 1


def test_ctrl_c_lets_the_present_turn_end(cli: terminal.Terminal) -> None:
    cli.system.answers[Verb.ROLE] = [
        described("web1", "healthy"), described("web2", "healthy"), described("web1", "healthy"),
        KeyboardInterrupt(), described("web1", "healthy"),
    ]  # fmt: skip
    done = cli.run("restart", "web1", "web2")
    assert done.exit == 130
    assert done.out.startswith("web1 on n1: ready")
    assert done.stderr.endswith("not restarted: web2\n")


def test_a_pattern_and_a_site_choose_and_a_dry_run_tells_the_turns(cli: terminal.Terminal) -> None:
    done = cli.run("restart", "web*", "--dry-run", "--at-once", "1")
    assert done.out.splitlines() == [
        "BATCH  ROLE  STATE   SERVER  SITE",
        "1      web1  ready   n1      north",
        "2      web2  failed  n2      north",
    ]
    assert cli.system.request(Verb.ROLES) == views.Roles(limit=1000)
    assert [verb for verb, _ in cli.system.requests] == [Verb.ROLES, Verb.SERVERS]
    cli.system.answers[Verb.ROLES] = msgspec.structs.replace(fake_mic.GOOD[Verb.ROLES], roles=())
    assert cli.run("restart", "web1", "--site", "south").exit == 1


def test_nothing_is_restarted_where_one_of_them_cannot_be(cli: terminal.Terminal) -> None:
    cli.system.answers[Verb.ROLE] = [
        described("web1", "healthy"),
        described("web2", "stopped", enabled=False),
    ]
    done = cli.run("restart", "web1", "web2")
    assert (done.exit, done.stderr.splitlines()[0]) == (
        4,
        "error: web2 is disabled, so it cannot be restarted",
    )
    assert Verb.RESTART not in [verb for verb, _ in cli.system.requests]


def test_a_rejected_restart_is_not_announced(cli: terminal.Terminal) -> None:
    cli.system.answers[Verb.ROLE] = described("web1", "healthy")
    assert "web1 on n1: restarting" in cli.run("restart", "web1").stderr
    cli.system.answers[Verb.RESTART] = errors.RefusedError("the site is frozen")
    done = cli.run("restart", "web1")
    assert (done.exit, done.stderr.splitlines()[0]) == (4, "error: web1: the site is frozen")
