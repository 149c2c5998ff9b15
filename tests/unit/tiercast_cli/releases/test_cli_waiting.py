"""Waiting is on the rollout: over restarts, until it is settled or the time is over, and never its end."""

import pathlib
from typing import Any

import msgspec
import pytest

from tests.support import fake_mic, fake_mic_holds, terminal
from tiercast import errors
from tiercast.api import base
from tiercast.connection import polling
from tiercast_cli.console.output import stages
from tiercast_core import names

ROLLOUT = base.Verb.ROLLOUT
LOST = errors.UnreachableError("no answer from https://127.0.0.1:8443: connection refused")
STEPS = (1, "servers"), (1, "healthy_time"), (1, "healthy_time"), (2, "servers")
RUNNING = fake_mic.rollout("running", ready=4, blocking=(fake_mic.LATE,), index=3)
REACHED = fake_mic.rollout("reached", ready=5, reachable=5, absent=(fake_mic.AWAY,), index=5)
NO_MIC = base.Problem("no_coordinator", "no coordinator (MIC) answers now")


@pytest.fixture
def cli(tmp_path: pathlib.Path) -> terminal.Terminal:
    return terminal.Terminal(tmp_path)


def applied(cli: terminal.Terminal, *words: str) -> terminal.Done:
    return cli.run("apply", "d-7f3a", "--yes", *words)


@pytest.mark.parametrize(
    ("views", "words", "code", "closing"),
    [
        (
            [RUNNING, fake_mic.rollout()],
            (),
            0,
            "converged: revision 42, 2 sites, 6 servers, 14 roles, 412 ms",
        ),
        ([RUNNING, REACHED], (), 0, "reached: revision 42"),
        ([REACHED], ("--wait", "all", "--timeout", "5s"), 7, "reached: revision 42"),
        ([REACHED, fake_mic.rollout()], ("--wait", "all"), 0, "converged: revision 42"),
        ([RUNNING], ("--timeout", "5s"), 6, "running: revision 42"),
        ([fake_mic.rollout("failed")], ("--wait", "all"), 5, "failed: revision 42"),
        ([fake_mic.rollout("aborted")], (), 5, "aborted: revision 42"),
        ([RUNNING, fake_mic.rollout("superseded")], (), 11, "superseded: revision 42"),
    ],
)
def test_the_closing_line_and_the_exit_code_say_how_it_ended(
    cli: terminal.Terminal, views: list[Any], words: tuple[str, ...], code: int, closing: str
) -> None:
    cli.system.answers[ROLLOUT] = list(views)
    done = applied(cli, *words)
    assert done.out.startswith(closing)
    assert done.out.count("\n") == 1
    assert done.exit == code


def test_without_a_terminal_only_a_long_wait_prints_progress(cli: terminal.Terminal) -> None:
    cli.system.answers[ROLLOUT] = [RUNNING, fake_mic.rollout()]
    assert "servers ready" not in applied(cli).stderr
    cli.system.answers[ROLLOUT] = RUNNING
    assert applied(cli, "--timeout", "3m").stderr.count("running: 4/6 servers ready; waiting for n2") == 1


def test_a_log_gets_one_line_for_each_step_of_a_staged_rollout(cli: terminal.Terminal) -> None:
    replace, staged = msgspec.structs.replace, fake_mic_holds.STAGED
    steps = [replace(staged, state="running", stage=stage, waiting_for=cause, reason=cause) for stage, cause in STEPS]
    cli.system.answers[base.Verb.STAGES] = [*steps, replace(staged, state="aborted")]
    accepted = replace(fake_mic.GOOD[base.Verb.APPLY], version=staged.version, rollout="", staged=True)
    cli.system.answers[base.Verb.APPLY] = accepted
    lines = applied(cli, "--stages", "1,50%,rest").stderr.splitlines()
    assert [one[:12] for one in lines if one.startswith("stage ")] == ["stage 1 of 3"] * 2 + ["stage 2 of 3"]


def test_an_error_during_the_wait_says_that_the_change_was_accepted(cli: terminal.Terminal) -> None:
    cli.system.answers[ROLLOUT] = base.Problem("not_found", "there is no rollout ro-7")
    done = applied(cli)
    assert (done.exit, "revision 42 was accepted" in done.stderr) == (1, True)


def test_a_lost_connection_is_no_verdict(cli: terminal.Terminal) -> None:
    cli.system.answers[ROLLOUT] = [RUNNING, LOST, NO_MIC, LOST, fake_mic.rollout()]
    done = applied(cli)
    assert done.exit == 0
    assert "no answer from https://127.0.0.1:8443: connection refused, retrying" in done.stderr
    assert "no answer from https://127.0.0.1:8443, retrying: no coordinator (MIC) answers now" in done.stderr


def test_pauses_between_attempts_grow_and_stay_short(cli: terminal.Terminal) -> None:
    cli.system.answers[ROLLOUT] = LOST
    done = applied(cli, "--timeout", "20s")
    assert done.exit == 6
    assert "timed out before the coordinator reported the state of rollout ro-7" in done.out
    assert cli.clock.slept[:4] == [0.2, 0.4, 0.8, 1.0]
    assert max(cli.clock.slept) == polling.PAUSE_MAX_S
    assert done.stderr.count("retrying") == 1, "one line for one trouble, where nobody watches"


def test_an_error_that_waiting_cannot_fix_ends_the_wait(cli: terminal.Terminal) -> None:
    cli.system.answers[ROLLOUT] = base.Problem("unauthenticated", "the token has expired", "log in")
    done = applied(cli)
    assert done.exit == 9
    assert "the token has expired" in done.stderr


def test_ctrl_c_detaches_and_says_how_to_come_back(cli: terminal.Terminal) -> None:
    cli.system.answers[ROLLOUT] = [RUNNING, KeyboardInterrupt()]
    done = applied(cli)
    assert done.exit == 130
    assert "detached; the rollout continues; follow it with `tiercast status ro-7 -w`" in done.stderr
    assert [verb for verb, _ in cli.system.requests if verb not in {ROLLOUT, base.Verb.APPLY}] == [base.Verb.WHOAMI]


def test_each_poll_requests_only_newer_state(cli: terminal.Terminal) -> None:
    cli.system.answers[ROLLOUT] = [RUNNING, REACHED]
    applied(cli, "--timeout", "10s")
    requests = [request for verb, request in cli.system.requests if verb == ROLLOUT]
    assert [(one.rollout, one.index) for one in requests] == [("ro-7", 0), ("ro-7", 3)]
    assert requests[0].wait_s == 0
    assert requests[1].wait_s > 0


def test_a_server_that_responds_at_once_without_changes_is_not_polled_in_a_busy_loop(
    cli: terminal.Terminal,
) -> None:
    class Hasty(terminal.System):
        def call(self, ask: Any) -> Any:
            now = self._clock.now
            answer = super().call(ask)
            self._clock.now = now
            return answer

    cli.system = Hasty(cli.clock)
    cli.system.answers[ROLLOUT] = RUNNING
    assert applied(cli, "--timeout", "20s").exit == 6
    assert len(cli.system.requests) < 30


def test_a_change_whose_answer_was_lost_is_sent_again_under_its_key(cli: terminal.Terminal) -> None:
    unknown = errors.UnknownOutcomeError("https://127.0.0.1:8443 took the request and did not answer")
    cli.system.answers[base.Verb.APPLY] = [unknown, LOST, fake_mic.GOOD[base.Verb.APPLY]]
    assert applied(cli).exit == 0
    keys = [ask.headers["Idempotency-Key"] for ask in cli.system.asks if ask.path.endswith("/apply")]
    assert keys == ["key-1"] * 3


def test_a_change_that_never_left_is_not_repeated(cli: terminal.Terminal) -> None:
    cli.system.answers[base.Verb.APPLY] = LOST
    done = applied(cli)
    assert done.exit == 8
    assert [verb for verb, _ in cli.system.requests] == [base.Verb.WHOAMI, base.Verb.APPLY]


def test_an_unknown_outcome_stays_unknown(cli: terminal.Terminal) -> None:
    cli.system.answers[base.Verb.APPLY] = base.Problem(
        "unknown_outcome", "it may or may not have been done", "look at the history"
    )
    done = applied(cli)
    assert done.exit == 6
    assert "it may or may not have been done" in done.stderr


def test_watching_a_rollout_goes_on_until_it_is_settled(cli: terminal.Terminal) -> None:
    cli.system.answers[ROLLOUT] = [RUNNING, REACHED, LOST, fake_mic.rollout()]
    done = cli.run("status", "ro-7", "-w", "--exit-code")
    assert (done.exit, done.out.partition(":")[0]) == (0, "converged")


def test_watching_the_system_prints_what_changed_until_ctrl_c(cli: terminal.Terminal) -> None:
    older = msgspec.structs.replace(fake_mic.STATUS, index=7, digest="a" * 64)
    aged = msgspec.structs.replace(fake_mic.STATUS, index=7, digest="b" * 64)
    newer = msgspec.structs.replace(fake_mic.STATUS, index=8, digest="c" * 64)
    away = base.Problem("no_coordinator", "no coordinator (MIC) answers now")
    cli.system.answers[base.Verb.STATUS] = [older, aged, LOST, away, newer, KeyboardInterrupt()]
    done = cli.run("status", "-w")
    assert done.exit == 130
    assert [line[20:32] for line in done.out.splitlines() if "revision 42" in line] == ["a" * 12, "c" * 12]
    requests = [(one.index, one.wait_s > 0) for verb, one in cli.system.requests if verb == base.Verb.STATUS]
    assert requests == [(0, False), (7, True), (7, True), (7, True), (7, True), (8, True)]
    assert "no coordinator" in done.stderr


def test_what_was_seen_is_what_is_applied(cli: terminal.Terminal) -> None:
    done = cli.run("apply", "d-7f3a", typed="y\n")
    assert done.exit == 0
    sent = cli.system.request(base.Verb.APPLY)
    assert (sent.if_generation, sent.if_revision) == (1, 41)


def test_a_rollback_names_what_it_goes_back_to(cli: terminal.Terminal) -> None:
    cli.run("rollback", "--yes")
    sent = cli.system.request(base.Verb.ROLLBACK)
    assert (sent.to, sent.if_generation, sent.if_revision, sent.message) == (
        41,
        1,
        42,
        "rollback to revision 41",
    )


def test_a_rollback_passes_over_what_failed_and_says_so(cli: terminal.Terminal) -> None:
    known = cli.system.answers[base.Verb.HISTORY]
    newest, older = known.revisions
    failed = msgspec.structs.replace(newest, version=names.Version(1, 43), outcome="failed")
    middle = msgspec.structs.replace(newest, state="superseded", outcome="failed")
    cli.system.answers[base.Verb.HISTORY] = msgspec.structs.replace(known, revisions=(failed, middle, older))
    done = cli.run("rollback", "--yes")
    assert "back to revision 41 (converged); skipped: 42 (failed)" in done.stderr
    assert cli.system.request(base.Verb.ROLLBACK).to == 41
    done = cli.run("rollback", "--to", "42", "--yes")
    assert "back to revision 42 (failed)" in done.stderr
    middle = msgspec.structs.replace(middle, outcome="converged", digest=older.digest + "0")
    cli.system.answers[base.Verb.HISTORY] = msgspec.structs.replace(known, revisions=(failed, middle, older), back=41)
    assert "`--to 42` restores it" in cli.run("rollback", "--yes").stderr
    assert "skipped" not in done.stderr


def test_a_closed_window_ends_the_wait_unless_a_timeout_is_given(cli):
    waiting = msgspec.structs.replace(RUNNING, ready=5, waiting_for_window=1)
    cli.system.answers[ROLLOUT] = [waiting, fake_mic.rollout()]
    done = applied(cli)
    assert (done.exit, "tiercast rollout resume --now" in done.stderr) == (6, True)
    cli.system.answers[ROLLOUT] = [waiting, fake_mic.rollout()]
    assert applied(cli, "--timeout", "12h").exit == 0


@pytest.mark.parametrize(
    ("numbers", "code", "closing"),
    [
        ({"scheduled": 2}, 0, "scheduled: revision 42"),
        ({"scheduled": 1}, 6, "running: revision 42"),
        ({"scheduled": 1, "state": "failed"}, 5, "failed: revision 42"),
    ],
    ids=["stored", "waits with the previous revision", "failed"],
)
def test_wait_scheduled_succeeds_once_the_waiting_servers_have_stored_the_revision(cli, numbers, code, closing):
    cli.system.answers[ROLLOUT] = [msgspec.structs.replace(RUNNING, waiting_for_window=2, **numbers)]
    done = applied(cli, "--wait", "scheduled", "--timeout", "5s")
    assert (done.exit, done.out.startswith(closing)) == (code, True)


@pytest.mark.parametrize(("state", "code"), [("running", 6), ("paused", 6), ("stopped", 5)])
def test_an_unfinished_staged_rollout_is_not_converged(cli, state, code):
    canaries = base.NextRevision(names.Version(1, 43), state, "converged", 1, 1, 1)
    cli.system.answers |= {
        base.Verb.STATUS: msgspec.structs.replace(fake_mic.STATUS, rollout=fake_mic.rollout(), next_revision=canaries),
        base.Verb.STAGES: msgspec.structs.replace(fake_mic_holds.STAGED, state=state),
        ROLLOUT: fake_mic.rollout(),
    }
    assert [cli.run(*words, "--exit-code").exit for words in (["status"], ["rollout", "status"])] == [code] * 2


@pytest.mark.parametrize(
    ("states", "staged", "code"),
    [
        (["converged"], 0, 0),
        (["converged"], 43, 6),
        (["converged", "pending"], 0, 7),
        (["pending", "applying"], 0, 6),
        (["failed", "pending"], 43, 5),
    ],
)
def test_the_exit_code_of_a_limited_account_reports_its_sites(cli, states, staged, code):
    site = base.SiteView("north", states[0], dict.fromkeys(states, 1), ())
    cli.system.answers[base.Verb.STATUS] = msgspec.structs.replace(
        fake_mic.STATUS, rollout=None, sites=(site,), staged=staged
    )
    done = cli.run("status", "--exit-code")
    assert done.exit == code
    assert "tiercast rollout" not in done.out, "the account may not run that command"
    if "failed" in states:
        assert "tiercast status --not-converged" in done.out


@pytest.mark.parametrize(
    ("first_ready", "ending"), [(0, "2/3 servers ready; waiting for n1"), (1, "3/3 servers ready")]
)
def test_the_progress_never_waits_for_a_server_that_it_counts_as_ready(first_ready, ending):
    replace, (first, second, rest) = msgspec.structs.replace, fake_mic_holds.STAGED.stages
    counted = (replace(first, ready=first_ready), replace(second, ready=2), rest)
    view = replace(fake_mic_holds.STAGED, stages=counted, waiting_for="reconnect", reason="waiting for n1")
    assert stages.progress(view).endswith(ending)
