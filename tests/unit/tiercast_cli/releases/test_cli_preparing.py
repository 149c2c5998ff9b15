"""`tiercast apply --prepare`, `--prepared`, `--withdraw`: what it waits for, what it prints, how it ends."""

import pathlib

import msgspec
import pytest

from tests.support import fake_mic_prepare, terminal
from tiercast.api import base, prepare
from tiercast_core import names

Verb = base.Verb
DOCUMENT = """\
schema: tiercast/1
general: {master_domain: acme}
domains: {acme: {fqdn: acme.example}}
sites: {central: {type: master, domains: [acme]}}
servers: {c1: {interfaces: {lan: 10.1.0.11}}}
roles: {mic1: {type: mic}, dc1: {type: dc}, ws1: {type: ws}}
structure: {central: {c1: [mic1, dc1, ws1]}}
"""


@pytest.fixture
def cli(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> terminal.Terminal:
    monkeypatch.chdir(tmp_path)
    pathlib.Path("system.yaml").write_text(DOCUMENT)
    return terminal.Terminal(tmp_path)


def test_it_waits_until_all_who_can_be_reached_hold_it_and_names_the_absent(
    cli: terminal.Terminal,
) -> None:
    coming = fake_mic_prepare.view(fake_mic_prepare.HELD, fake_mic_prepare.COMING)
    cli.system.answers[Verb.PREPARED] = [coming, fake_mic_prepare.GOOD[Verb.PREPARED]]
    done = cli.run("apply", "--prepare", "system.yaml", "--yes")
    assert done.exit == 0
    assert done.out == (
        "revision 43 is prepared on 1/2 servers; 1 offline\n  offline, and will check the revision when they "
        "reconnect: n3\n"
    )
    assert "revision 43 is prepared; no server runs it yet" in done.stderr
    assert done.stderr.endswith("activate the prepared revision with `tiercast apply --prepared`\n")


def test_what_cannot_work_is_named_by_server_and_role(cli: terminal.Terminal) -> None:
    cli.system.answers[Verb.PREPARED] = fake_mic_prepare.view(fake_mic_prepare.REFUSED, fake_mic_prepare.HELD)
    done = cli.run("apply", "--prepare", "system.yaml", "--yes")
    assert done.exit == 5
    assert done.out == (
        "revision 43 is prepared on 1/2 servers; 1 cannot run it\n"
        "  n2 (north): web2: 10.2.0.12:8080 cannot be listened at (in use)\n"
    )


def test_what_is_prepared_already_is_looked_at_as_if_it_were_new(cli: terminal.Terminal) -> None:
    made = fake_mic_prepare.GOOD[Verb.PREPARE]
    cli.system.answers[Verb.PREPARE] = msgspec.structs.replace(made, unchanged=True)
    cli.system.answers[Verb.PREPARED] = fake_mic_prepare.view(fake_mic_prepare.REFUSED)
    done = cli.run("apply", "--prepare", "system.yaml", "--yes")
    assert done.exit == 5
    assert "revision 43 is already prepared; no server runs it yet" in done.stderr
    cli.system.answers[Verb.PREPARE] = msgspec.structs.replace(made, unchanged=True, version=made.base)
    done = cli.run("apply", "--prepare", "system.yaml", "--yes")
    assert (done.exit, "unchanged: revision 42 already has this document" in done.stderr) == (0, True)


def test_it_does_not_wait_for_ever_and_all_means_all(cli: terminal.Terminal) -> None:
    cli.system.answers[Verb.PREPARED] = fake_mic_prepare.view(fake_mic_prepare.COMING)
    assert cli.run("apply", "--prepare", "system.yaml", "--yes", "--timeout", "3s").exit == 6
    assert cli.run("apply", "--prepare", "system.yaml", "--yes", "--wait", "none").exit == 0
    cli.system.answers[Verb.PREPARED] = fake_mic_prepare.GOOD[Verb.PREPARED]
    assert cli.run("apply", "--prepare", "system.yaml", "--yes", "--wait", "all").exit == 7


def test_ctrl_c_detaches(cli: terminal.Terminal) -> None:
    cli.system.answers[Verb.PREPARED] = KeyboardInterrupt()
    done = cli.run("apply", "--prepare", "system.yaml", "--yes")
    assert done.exit == 130
    assert "tiercast apply --prepared" in done.stderr


def test_what_is_prepared_is_activated_by_its_number(cli: terminal.Terminal) -> None:
    assert cli.run("apply", "--prepared", "--yes").exit == 0
    assert cli.system.request(Verb.APPLY).source == base.Source(revision=43)


def test_it_is_taken_back(cli: terminal.Terminal) -> None:
    done = cli.run("apply", "--withdraw", "--yes", "-o", "json")
    assert (done.exit, done.stderr) == (0, "revision 43 was withdrawn; its number will not be used again\n")
    assert msgspec.json.decode(done.out) == {"revision": 43}
    assert cli.system.request(Verb.WITHDRAW) == prepare.Withdraw(43), "no other one"


def test_nothing_is_withdrawn_in_a_dry_run_or_without_confirmation(
    cli: terminal.Terminal,
) -> None:
    done = cli.run("apply", "--withdraw", "--dry-run")
    assert (done.exit, done.stderr) == (0, "dry run: revision 43 would be withdrawn; nothing was changed\n")
    done = cli.run("apply", "--withdraw", "--dry-run", "-o", "json")
    assert msgspec.json.decode(done.out) == {"revision": 43}
    done = cli.run("apply", "--withdraw", typed="n\n")
    assert (done.exit, "withdraw the prepared revision 43?" in done.stderr) == (0, True)
    assert "nothing was changed" in done.stderr
    assert Verb.WITHDRAW not in [verb for verb, _request in cli.system.requests]


def test_it_says_beforehand_that_nothing_runs_yet(cli: terminal.Terminal) -> None:
    done = cli.run("apply", "--prepare", "system.yaml", typed="n\n")
    assert "prepare (without running it yet) on top of revision 41?" in done.stderr
    assert (done.exit, Verb.PREPARE in [verb for verb, _request in cli.system.requests]) == (0, False)


def test_an_ic_that_cannot_hold_it_is_named_with_those_behind_it(cli: terminal.Terminal) -> None:
    behind = prepare.Checked("n1", "north", "blocked", reason="its IC ic1 on n2 cannot hold it")
    view = fake_mic_prepare.view(fake_mic_prepare.HELD, behind)
    relay = prepare.Relayed("ic1", "n2", "north", "refused", "No space left on device")
    cli.system.answers[Verb.PREPARED] = msgspec.structs.replace(view, relays=(relay,))
    done = cli.run("apply", "--prepare", "system.yaml", "--yes")
    assert done.exit == 5
    assert done.out == (
        "revision 43 is prepared on 1/2 servers; 1 blocked\n"
        "  ic1 on n2 (north): cannot store the revision (No space left on device)\n"
        "  waiting for their site relay: n1\n"
    )


def test_programs_get_one_answer_whatever_comes_of_it(cli: terminal.Terminal) -> None:
    done = cli.run("apply", "--prepare", "system.yaml", "--yes", "-o", "json")
    response = msgspec.json.decode(done.out)
    assert (response["prepared"]["version"], response["view"]["counts"]["held"]) == ([1, 43], 1)
    done = cli.run("apply", "--prepare", "system.yaml", "--dry-run", "-o", "json")
    assert msgspec.json.decode(done.out)["view"] is None


def test_waiting_goes_on_over_another_mic_and_ends_where_another_is_prepared(
    cli: terminal.Terminal,
) -> None:
    away = base.Problem("no_coordinator", "there is no coordinator now")
    good = fake_mic_prepare.GOOD[Verb.PREPARED]
    cli.system.answers[Verb.PREPARED] = [away, away, good]
    assert cli.run("apply", "--prepare", "system.yaml", "--yes").exit == 0
    cli.system.answers[Verb.PREPARED] = away
    assert cli.run("apply", "--prepare", "system.yaml", "--yes", "--timeout", "5s").exit == 6
    cli.system.answers[Verb.PREPARED] = msgspec.structs.replace(good, version=names.Version(1, 44))
    done = cli.run("apply", "--prepare", "system.yaml", "--yes")
    assert (done.exit, "revision 43 is no longer prepared: revision 44" in done.stderr) == (4, True)
    cli.system.answers[Verb.PREPARED] = base.Problem("not_found", "no revision is prepared")
    done = cli.run("apply", "--prepare", "system.yaml", "--yes")
    assert (done.exit, "revision 43 is no longer prepared" in done.stderr) == (4, True)


@pytest.mark.parametrize(
    "words", [("--prepare", "--prepared"), ("--prepared", "system.yaml"), ("--withdraw", "system.yaml")]
)
def test_what_makes_no_sense_together_is_refused(cli: terminal.Terminal, words: tuple[str, ...]) -> None:
    assert cli.run("apply", *words, "--yes").exit == 64
