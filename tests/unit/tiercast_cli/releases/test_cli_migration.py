"""Changes that need several steps, on the command line: when they start, what is printed, how it ends."""

import json
import pathlib

import msgspec
import pytest

from tests.support import document_changes, fake_mic, fake_mic_migration, terminal
from tiercast.api import base
from tiercast_core import names
from tiercast_core.document import model
from tiercast_core.document.migration import mic

Verb = base.Verb
REFUSED = base.Problem("refused", "refused by D3: the address of n1 would change", "wait")
PLANNED = msgspec.structs.replace(fake_mic.PLANNED, verdict="refused", steps=fake_mic_migration.STEPS)
STARTED = msgspec.structs.replace(fake_mic.GOOD[Verb.APPLY], migration="m59-1a2b3c")


@pytest.fixture
def cli(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> terminal.Terminal:
    monkeypatch.chdir(tmp_path)
    pathlib.Path("system.yaml").write_text("schema: tiercast/1  # ours\n")
    made = terminal.Terminal(tmp_path)
    made.system.answers |= {
        Verb.PLAN: PLANNED,
        Verb.APPLY: [REFUSED, STARTED],
        Verb.MIGRATION: [fake_mic_migration.WAITING, fake_mic_migration.DONE],
    }
    return made


def test_a_script_gets_the_change_in_steps_and_waits_for_the_last(cli: terminal.Terminal) -> None:
    done = cli.run("apply", "system.yaml", "--yes")
    assert done.exit == 0
    text = "step 3 of 5: waiting for w1, w2 (offline since "
    assert text in done.stderr
    assert "; `tiercast rollout abort` restores revision 59" in done.stderr
    assert "done: 5 steps; revision 61 is active" in done.stderr
    assert cli.system.request(Verb.APPLY).steps == -1


def test_what_a_web_role_remembers_of_the_migration_before_ends_no_wait(cli: terminal.Terminal) -> None:
    before = msgspec.structs.replace(fake_mic_migration.DONE, id="m40-ffffff", version=names.Version(1, 41))
    cli.system.answers[Verb.MIGRATION] = [before, fake_mic_migration.WAITING, fake_mic_migration.DONE]
    done = cli.run("apply", "system.yaml", "--yes")
    assert (done.exit, "revision 41 is active" in done.stderr) == (0, False)
    assert "done: 5 steps; revision 61 is active" in done.stderr


def test_a_script_starts_nothing_that_would_wait_for_who_is_away(cli: terminal.Terminal) -> None:
    waiting = msgspec.structs.replace(PLANNED.steps[1], waits_for=("w1",))
    cli.system.answers[Verb.PLAN] = msgspec.structs.replace(PLANNED, steps=(PLANNED.steps[0], waiting))
    done = cli.run("apply", "system.yaml", "--yes")
    assert done.exit == 4
    assert "the change needs 2 steps, and would wait for w1" in done.stderr
    assert "--step 2" in done.stderr
    cli.system.answers[Verb.APPLY] = STARTED
    assert cli.run("apply", "system.yaml", "--yes", "--step", "2").exit == 0
    assert cli.system.request(Verb.APPLY).steps == 2


def test_a_new_coordinator_may_still_be_connecting(cli: terminal.Terminal) -> None:
    copying = msgspec.structs.replace(PLANNED.steps[1], action=mic.ACTION, waits_for=("c3",))
    connecting = msgspec.structs.replace(PLANNED, steps=(PLANNED.steps[0], copying))
    cli.system.answers[Verb.PLAN] = [connecting, connecting, PLANNED]
    done = cli.run("apply", "system.yaml", "--yes")
    assert (done.exit, "waiting for c3 to connect" in done.stderr) == (0, True)


def test_the_steps_are_planned_with_the_rollout_options_of_the_command(cli: terminal.Terminal) -> None:
    assert cli.run("apply", "system.yaml", "--yes", "--now", "--skip-frozen").exit == 0
    planned = cli.system.request(Verb.PLAN)
    assert (planned.at_once, planned.skip_frozen, planned.rollback) == (True, True, False)


def test_the_steps_of_a_rollback_are_planned_as_a_rollback(cli: terminal.Terminal) -> None:
    cli.system.answers[Verb.ROLLBACK] = [REFUSED, STARTED]
    assert cli.run("rollback", "--to", "40", "--yes").exit == 0
    assert cli.system.request(Verb.PLAN).rollback


def test_what_no_steps_can_make_stays_refused(cli: terminal.Terminal) -> None:
    cli.system.answers[Verb.PLAN] = msgspec.structs.replace(PLANNED, steps=())
    done = cli.run("apply", "system.yaml", "--yes")
    assert (done.exit, "refused by D3" in done.stderr) == (4, True)


def test_the_user_is_prompted_to_confirm_the_steps(cli: terminal.Terminal) -> None:
    cli.system.answers[Verb.APPLY] = STARTED
    done = cli.run("apply", "system.yaml", typed="n\n")
    assert "take these 2 steps on top of revision 41?" in done.stderr
    assert "nothing was changed" in done.stderr
    assert cli.run("apply", "system.yaml", "--strand", "n1", typed="y\n").exit == 0
    assert cli.system.request(Verb.APPLY).strand == ("n1",)


@pytest.mark.parametrize(("needs", "offers_strand"), [((), True), (("n1",), False)])
def test_strand_is_not_suggested_if_data_depends_on_the_server(cli, needs, offers_strand) -> None:
    step = msgspec.structs.replace(PLANNED.steps[0], waits_for=("n1",), action="", needs=needs)
    cli.system.answers[Verb.PLAN] = msgspec.structs.replace(PLANNED, steps=(step,))
    done = cli.run("apply", "system.yaml", "--yes")
    assert (done.exit, "--strand" in done.stderr) == (4, offers_strand)


def test_the_question_names_an_inferred_rename_and_the_line_that_would_state_it(cli) -> None:
    rename = {"kind": "site", "old": "b001", "new": "harbour", "line": "former: [b001]"}
    plan = msgspec.Raw(json.dumps({"renames": [rename]}).encode())
    cli.system.answers[Verb.PLAN] = msgspec.structs.replace(PLANNED, plan=plan)
    done = cli.run("apply", "system.yaml", typed="n\n")
    assert "and rename site b001 to harbour (`former: [b001]` would state it)?" in done.stderr + done.out


def test_a_plan_with_steps_can_be_saved_and_applied(cli: terminal.Terminal) -> None:
    done = cli.run("plan", "system.yaml", "--out", "change.plan", "--detailed-exitcode")
    assert done.exit == 2
    cli.system.answers[Verb.APPLY] = STARTED
    assert cli.run("apply", "change.plan", "--yes").exit == 0
    assert cli.system.request(Verb.APPLY).steps == -1


def test_the_migration_is_shown_and_changed(cli: terminal.Terminal) -> None:
    cli.system.answers[Verb.MIGRATION] = fake_mic_migration.WAITING
    assert cli.run("migration").out.startswith("m59-1a2b3c by ada, 2023-11-14 22:13:20Z: new network plan\n")
    assert json.loads(cli.run("migration", "show", "-o", "json").out)["total"] == 5
    for act in ("pause", "resume", "retry", "cancel"):
        assert cli.run("migration", act, *(["--yes"] if act == "cancel" else [])).exit == 0
        assert cli.system.request(Verb.MIGRATE).act == act


def test_an_offline_server_is_distinguished_from_a_slow_step(cli: terminal.Terminal) -> None:
    cli.system.answers[Verb.MIGRATION] = fake_mic_migration.WAITING
    done = cli.run("migration", "show", "--watch", "--timeout", "3s")
    assert done.exit == 7
    assert "the migration continues; follow it with `tiercast migration show --watch`" in done.stderr


def test_a_log_has_one_line_for_each_state_however_long_it_lasts(cli: terminal.Terminal) -> None:
    view = fake_mic_migration.WAITING
    older = tuple(msgspec.structs.replace(row, since_s=row.since_s + 900_000.0) for row in view.waits_for)
    later = msgspec.structs.replace(view, waits_for=older, index=10)
    cli.system.answers[Verb.MIGRATION] = [view, later, fake_mic_migration.DONE]
    assert cli.run("apply", "system.yaml", "--yes").stderr.count("step 3 of 5: waiting for w1, w2") == 1


def test_one_that_was_cancelled_meanwhile_is_no_success(cli: terminal.Terminal) -> None:
    back = msgspec.structs.replace(fake_mic_migration.DONE, state="cancelled", back=True)
    cli.system.answers[Verb.MIGRATION] = [fake_mic_migration.WAITING, back]
    assert cli.run("apply", "system.yaml", "--yes").exit == 11


def test_the_waiting_command_uses_the_new_admin_endpoint_and_saves_its_address(
    cli: terminal.Terminal,
) -> None:
    """The next step waits until an administrator has asked there."""
    url = "https://10.1.0.12:8443"
    waits = (f"an administrator has been answered at {url}: tiercast status --server {url}",)
    waiting = msgspec.structs.replace(fake_mic_migration.WAITING, waits_for=(), waits=waits, asks=(url,))
    cli.system.answers[Verb.APPLY] = STARTED
    cli.system.answers[Verb.MIGRATION] = [waiting, waiting, fake_mic_migration.DONE]
    done = cli.run("apply", "system.yaml", "--yes")
    assert done.exit == 0
    assert f"waiting until an administrator has been answered at {url}" in done.stderr
    assert f"the system is moving to {url}; that address has been added to the context" in done.stderr
    assert [verb for verb, _ in cli.system.requests].count(Verb.MIGRATION) == 3


def test_steps_are_planned_without_a_system(cli: terminal.Terminal) -> None:
    """With what is supposed; a change that no steps make keeps its refusal alone."""
    old = document_changes.base()
    documents = {
        "old": old,
        "new": document_changes.base(
            document_changes.both(
                document_changes.other_address, document_changes.move("mic1", "central.c1", "central.c2")
            )
        ),
        "never": document_changes.base(
            document_changes.both(document_changes.other_address, document_changes.other_master_domain)
        ),
    }
    for name, document in documents.items():
        pathlib.Path(f"{name}.json").write_bytes(model.canonical(document))
    done = cli.run("plan", "new.json", "--offline", "old.json")
    assert done.exit == 0
    assert "step 3: the store is copied to c2" in done.out
    assert "assumes that every server is connected" in done.stderr
    answer = json.loads(cli.run("plan", "new.json", "--offline", "old.json", "-o", "json").out)
    assert [step["action"] for step in answer["steps"]] == ["", "", "store.members", ""]
    assert cli.run("plan", "new.json", "--offline", "old.json", "--detailed-exitcode").exit == 2
    refused = cli.run("plan", "never.json", "--offline", "old.json")
    assert (refused.exit, "refused D8" in refused.out, "refused D3" in refused.out) == (4, True, False)
    assert not cli.system.requests


@pytest.mark.parametrize(
    ("fields", "code"),
    [
        ({"problem": "paused by ada"}, 0),
        ({"problem": "reworded", "is_paused_for_clients": True}, 6),
        ({"problem": "clients still use an address of the API that the next step closes: till"}, 6),
    ],
)
def test_only_a_pause_for_clients_counts_as_a_timeout(cli, fields, code):
    cli.system.answers[Verb.MIGRATION] = msgspec.structs.replace(fake_mic_migration.WAITING, state="paused", **fields)
    assert cli.run("migration", "--watch").exit == code
