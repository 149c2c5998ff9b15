"""`--app` limits a command to one application, and a change of several applications reports the worst result."""

import json
import re

import msgspec
import pytest
import yaml

from coordinator.api.http import event_stream
from tests.support import application_documents, fake_mic, fake_mic_holds, fake_mic_views, terminal
from tiercast import errors
from tiercast.api import applications, base, forecast, views
from tiercast_core import names

Verb = base.Verb
PARTS = tuple(
    base.Applied(names.Version(1, revision), "d" * 64, f"ro-{revision}", unchanged=False, applications=(name,))
    for revision, name in ((42, "shop"), (43, "signs"))
)


@pytest.fixture
def cli(tmp_path):
    return terminal.Terminal(tmp_path)


def requests(cli, verb):
    return [msgspec.structs.asdict(request) for sent_verb, request in cli.system.requests if sent_verb == verb]


@pytest.mark.parametrize(
    ("words", "verb"),
    [
        ("apply d-7f3a --yes", Verb.APPLY),
        ("plan d-7f3a", Verb.PLAN),
        ("rollback --to 41 --yes", Verb.ROLLBACK),
        ("rollout", Verb.STAGES),
        ("rollout pause", Verb.STEER),
        ("rollout status", Verb.STATUS),
        ("history", Verb.HISTORY),
        ("status", Verb.STATUS),
    ],
)
def test_a_command_sends_the_application_and_rejects_an_empty_one(cli, words, verb):
    assert cli.run(*words.split(), "--app", "").exit == 64
    assert cli.system.requests == []
    assert cli.run(*words.split(), "--app", "signs").exit == 0
    assert requests(cli, verb)[-1]["application"] == "signs"


@pytest.mark.parametrize("words", ["apply d-7f3a --yes --prepare", "history --drafts", "status ro-7"])
def test_an_option_that_covers_the_whole_system_excludes_an_application(cli, words):
    assert cli.run(*words.split(), "--app", "signs").exit == 64


@pytest.mark.parametrize(
    ("states", "code"),
    [(("converged", "converged"), 0), (("failed", "converged"), 5), (("superseded", "failed"), 5)],
)
def test_an_apply_waits_for_each_release_and_exits_with_the_worst_code(cli, states, code):
    cli.system.answers[Verb.APPLY] = msgspec.structs.replace(PARTS[0], parts=PARTS)
    cli.system.answers[Verb.ROLLOUT] = [*map(fake_mic.rollout, states * 2)]
    done = cli.run("apply", "d-7f3a", "--yes")
    closing = [(line.partition(":")[0], line.rpartition("; ")[2]) for line in done.out.splitlines()]
    assert (done.exit, closing) == (code, [(states[0], "shop"), (states[1], "signs")])
    assert [one["rollout"] for one in requests(cli, Verb.ROLLOUT)] == ["ro-42", "ro-43"]
    result = json.loads(cli.run("apply", "d-7f3a", "--yes", "-o", "json").out)
    assert [one["state"] for one in (result["rollout"], *result["rollouts"])] == [states[0], *states]


def test_an_apply_lists_a_part_that_only_ends_a_rollout_without_waiting_for_it(cli):
    ending = msgspec.structs.replace(PARTS[1], rollout="", unchanged=True, only_ends_rollout=True)
    cli.system.answers[Verb.APPLY] = msgspec.structs.replace(PARTS[0], parts=(ending, PARTS[0]))
    cli.system.answers[Verb.ROLLOUT] = fake_mic.rollout("converged")
    done = cli.run("apply", "d-7f3a", "--yes", "--replace", "-o", "json")
    result = json.loads(done.out)
    assert (done.exit, result["rollout"]["state"], result["rollouts"]) == (
        0,
        "converged",
        [None, result["rollout"]],
    )
    assert "replaced: the earlier rollout has ended; signs" in done.stderr


@pytest.mark.parametrize(
    ("options", "target"),
    [
        ("", (41, True)),
        ("--replace", (41, True)),
        ("--urgent --replace", (41, True)),
        ("--urgent", (40, msgspec.UNSET)),
        ("--to 41", (41, msgspec.UNSET)),
    ],
)
def test_a_rollback_withdraws_a_staged_release_unless_it_is_urgent_or_names_a_revision(cli, options, target):
    history = cli.system.answers[Verb.HISTORY]
    cli.system.answers[Verb.HISTORY] = msgspec.structs.replace(history, back=40, back_from_staged=41)
    assert cli.run("rollback", "--app", "signs", "--yes", *options.split()).exit == 0
    assert [(one["to"], one["withdraw_staged"]) for one in requests(cli, Verb.ROLLBACK)] == [target]


@pytest.mark.parametrize(
    ("options", "code"), [("", 4), ("--urgent", 4), ("--to 41", 4), ("--to 41 --urgent", 0), ("--replace", 0)]
)
def test_a_rollback_that_changes_nothing_fails_if_the_release_to_undo_stays(cli, options, code):
    history = cli.system.answers[Verb.HISTORY]
    cli.system.answers[Verb.HISTORY] = msgspec.structs.replace(history, back=40, back_from_staged=41)
    cli.system.answers[Verb.ROLLBACK] = msgspec.structs.replace(PARTS[1], unchanged=True)
    assert cli.run("rollback", "--app", "signs", "--yes", *options.split()).exit == code


def test_a_failed_change_with_an_automatic_revert_does_not_suggest_a_rollback(cli):
    predicted = forecast.Forecast(revision=43, policy=(forecast.Setting("auto_revert", "true", "document"),))
    cli.system.answers[Verb.APPLY] = msgspec.structs.replace(PARTS[1], forecast=predicted)
    cli.system.answers[Verb.ROLLOUT] = fake_mic.rollout("failed", blocking=(fake_mic.LATE,))
    done = cli.run("apply", "d-7f3a", "--yes", "--urgent")
    assert (done.exit, "tiercast rollback" in done.stderr) == (5, False)
    assert "`tiercast rollout --app signs`" in done.stderr


def test_the_hints_of_a_release_name_its_application(cli):
    cli.system.answers[Verb.APPLY] = PARTS[1]
    cli.system.answers[Verb.ROLLOUT] = fake_mic.rollout("failed", blocking=(fake_mic.LATE,))
    assert "`tiercast rollback --app signs`" in cli.run("apply", "d-7f3a", "--yes").stderr
    cli.system.answers[Verb.APPLY] = msgspec.structs.replace(PARTS[1], staged=True)
    cli.system.answers[Verb.STAGES] = msgspec.structs.replace(fake_mic_holds.STOPPED, applications=("signs",))
    assert "`tiercast rollout abort --app signs`" in cli.run("apply", "d-7f3a", "--yes").stderr
    assert requests(cli, Verb.STAGES)[-1]["revision"] == 43


def test_a_saved_plan_keeps_its_application(cli, tmp_path):
    own, whole = str(tmp_path / "own.plan"), str(tmp_path / "whole.plan")
    cli.run("plan", "d-7f3a", "--app", "signs", "--out", own)
    cli.run("plan", "d-7f3a", "--out", whole)
    for words in ((own, "--app", "shop"), (own, "--prepare"), (whole, "--app", "signs")):
        assert cli.run("apply", "--yes", *words).exit == 64
    assert cli.run("apply", "--yes", own).exit == 0
    assert [one["application"] for one in requests(cli, Verb.APPLY)] == ["signs"]


def version_rows(cli, *words):
    table = cli.run(*words, "--app", "signs").out.partition("\nRUNS")[2]
    return [re.split(" {2,}", line) for line in table.splitlines()[1:]]


@pytest.mark.parametrize("command", ["status", "rollout show"])
def test_the_status_of_an_application_lists_the_sites_by_version(cli, command):
    assert version_rows(cli, *command.split()) == [
        ["revision 42 (new banner)", "current", "central", "-", "-"],
        [
            "signs/4 (last reported)",
            "waiting",
            "north (offline)",
            "revision 42 (new banner)",
            "window, until 2023-11-15 01:13:20Z",
        ],
    ]


def test_the_status_of_an_application_omits_the_digest_of_the_whole_document(cli):
    assert "digest" in cli.run("status").out
    assert "digest" not in cli.run("status", "--app", "signs").out


def test_a_site_waits_for_the_changes_that_it_has_missed_under_their_shortened_messages(cli):
    message = "undo of revision 9: revision 9 was reverted automatically"
    site = msgspec.structs.replace(
        fake_mic_holds.SIGNS.sites[0],
        state="waiting",
        revisions=(8,),
        waits_for="connection",
        missed_revisions=(10,),
    )
    versions = (*fake_mic_holds.SIGNS.versions, applications.Version(revision=10, message=message))
    cli.system.answers[Verb.APPLICATIONS] = applications.ApplicationsView(
        (msgspec.structs.replace(fake_mic_holds.SIGNS, sites=(site,), versions=versions, releases=()),)
    )
    assert [row[3] for row in version_rows(cli, "status")] == ["revision 10 (undo of revision 9: revision 9 was...)"]


def test_sites_share_a_row_only_if_they_run_the_same(cli):
    sites = {
        "a": {"artifacts": ("signs/5",)},
        "b": {"artifacts": ("signs/5",), "revisions": (40,)},
        "c": {"artifacts": ("signs/4",), "pins": {"version": "4"}},
        "d": {"artifacts": (), "is_uncertain": True, "online": False},
        "e": {"pins": {"version": "3"}},
        "f": {"has_fallen_back": True},
    }
    listed = tuple(
        msgspec.structs.replace(fake_mic_holds.SIGNS.sites[0], site=site, **fields) for site, fields in sites.items()
    )
    cli.system.answers[Verb.APPLICATIONS] = applications.ApplicationsView(
        (msgspec.structs.replace(fake_mic_holds.SIGNS, sites=listed),)
    )
    assert {row[2]: row[0] for row in version_rows(cli, "status")} == {
        "a, b": "signs/5",
        "c": "signs/4 (pinned)",
        "d (offline)": "unknown",
        "e": "revision 42 (pinned: version=3)",
        "f": "the version before revision 42",
    }
    assert [row[2:4] for row in version_rows(cli, "status", "-o", "wide", "--site", "a,b")] == [
        ["40", "b"],
        ["42", "a"],
    ]


@pytest.mark.parametrize(("application", "changed"), [("signs", {"b001-signs"}), ("default", {"b001-ic", "b002-ic"})])
def test_an_offline_plan_takes_only_the_section_of_the_application(cli, tmp_path, application, changed):
    change = """
    applications: {shop: {variables: {tax: "20"}}, signs: {variables: {banner: new}}}
    site_templates: {branch: {roles: {ic: {params: {port: 7999}}}}}
    """
    old, new = tmp_path / "old.json", tmp_path / "new.json"
    old.write_text(json.dumps(application_documents.data()))
    new.write_text(json.dumps(application_documents.data(change)))
    done = cli.run("plan", str(new), "--offline", str(old), "--app", application, "-o", "json")
    assert {one["role"] for one in json.loads(done.out)["difference"]["roles"]} == changed
    assert cli.run("plan", str(new), "--offline", str(old), "--app", "sings").exit == 64


def test_an_offline_plan_shows_a_count_of_zero_as_a_count(cli, tmp_path):
    for count in (2, 0):
        change = f"site_templates: {{branch: {{roles: {{signs: {{count: {count}}}}}}}}}"
        (tmp_path / f"{count}.json").write_text(json.dumps(application_documents.data(change)))
    page = cli.run("plan", str(tmp_path / "0.json"), "--offline", str(tmp_path / "2.json")).out
    assert "count 2 -> 0" in page
    assert "template" not in page


@pytest.mark.parametrize("application", ["signs", "default"])
def test_an_offline_plan_reports_an_error_at_its_line_in_the_teams_file(cli, tmp_path, application):
    old, new = tmp_path / "old.json", tmp_path / "team.yaml"
    old.write_text(json.dumps(application_documents.data(), indent=1))
    change = "applications: {signs: {colour: red}}" if application == "signs" else "general: {colour: red}"
    text = "\n\n" + yaml.safe_dump(application_documents.data(change))
    new.write_text(text)
    done = cli.run("plan", str(new), "--offline", str(old), "--app", application)
    line = text[: text.index("colour")].count("\n") + 1
    assert (done.exit, done.stderr.count(f"{new}:{line}:")) == (3, 1)


FILTERED = {
    "validate FILE": Verb.VALIDATE,
    "roles": Verb.ROLES,
    "logs": Verb.ROLES,
    "logs web1": Verb.ROLES,
    "restart": Verb.ROLES,
    "restart web1": Verb.ROLES,
    "events": Verb.PAST_EVENTS,
    "events -f": Verb.PAST_EVENTS,
}


def test_the_event_stream_of_an_application_omits_other_applications(cli):
    cli.system.answers[Verb.PAST_EVENTS] = views.PastEventsView((), 0, 0.0, application="signs")
    owners = (("shop",), ("shop", "signs"), (), ("shop",))
    events = (
        msgspec.structs.replace(fake_mic_views.EVENTS[0], id=f"3.{number}", applications=own)
        for number, own in enumerate(owners)
    )
    encoded = (event_stream.encode_event(one.kind, one.id, msgspec.json.encode(one)) for one in events)
    cli.system.streams = [[*encoded, KeyboardInterrupt()]]
    done = cli.run("events", "-f", "--app", "signs", "-o", "json")
    assert [json.loads(line)["id"] for line in done.out.splitlines()] == ["3.1", "3.2"]
    assert "tiercast events -f --app signs --after 3.3" in done.stderr


def test_validate_suggests_the_application_for_a_file_that_has_only_its_section(cli, tmp_path):
    (file := tmp_path / "signs.yaml").write_text("applications: {signs: {variables: {banner: sale}}}")
    done = cli.run("validate", str(file))
    assert (done.exit, "--app signs" in done.stderr) == (3, True)
    assert [verb for verb, _ in cli.system.requests] == [base.Verb.WHOAMI]


def test_a_rollback_without_an_earlier_release_shows_the_cause_that_the_coordinator_gives(cli):
    cli.system.answers[Verb.HISTORY] = msgspec.structs.replace(cli.system.answers[Verb.HISTORY], back=0)
    cli.system.answers[Verb.PLAN] = errors.NotFoundError("there is nothing to roll back to")
    done = cli.run("rollback", "--app", "signs", "--yes")
    assert "there is nothing to roll back to" in done.stderr
    assert requests(cli, Verb.ROLLBACK) == []


def test_the_history_lists_every_revision_and_says_why_one_was_aborted(cli):
    history = cli.system.answers[Verb.HISTORY]

    def revision(number, **fields):
        return msgspec.structs.replace(history.revisions[0], version=names.Version(1, number), **fields)

    revisions = (revision(24, first_revision=22), revision(23), revision(21, outcome="aborted", reason="b1 has failed"))
    cli.system.answers[Verb.HISTORY] = msgspec.structs.replace(history, revisions=revisions)
    lines = cli.run("history").out.splitlines()
    assert [line.split()[0] for line in lines[1:-1]] == ["r24", "r23", "r21"]
    assert "began as r22" in lines[1]
    assert lines[-1] == "r21 aborted: b1 has failed"
    cli.run("history", "-o", "json")
    assert [one.get("reasons", False) for one in requests(cli, Verb.HISTORY)] == [False, True, False]
