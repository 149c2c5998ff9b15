"""Plan files: applied as they were made, or not at all."""

import json
import pathlib
import stat

import msgspec
import pytest

from tests.support import fake_mic, terminal
from tiercast.api import base, forecast

Verb = base.Verb


@pytest.fixture
def cli(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> terminal.Terminal:
    monkeypatch.chdir(tmp_path)
    pathlib.Path("system.yaml").write_text("schema: tiercast/1  # ours\n")
    made = terminal.Terminal(tmp_path)
    assert made.run("plan", "system.yaml", "--out", "change.plan").exit == 0
    return made


def test_a_plan_is_for_its_owner_alone_and_holds_the_document(cli: terminal.Terminal) -> None:
    assert stat.S_IMODE(pathlib.Path("change.plan").stat().st_mode) == 0o600
    plain = json.loads(pathlib.Path("change.plan").read_text())
    assert plain["source"]["files"] == [{"name": "system.yaml", "text": "schema: tiercast/1  # ours\n"}]


def test_what_is_applied_is_what_was_planned_on_the_base_it_was_planned_on(cli: terminal.Terminal) -> None:
    pathlib.Path("system.yaml").write_text("changed since\n")
    assert cli.run("apply", "change.plan", "--yes").exit == 0
    request = cli.system.request(Verb.APPLY)
    assert request.source.files[0].text == "schema: tiercast/1  # ours\n"
    assert (request.if_generation, request.if_revision) == (1, 41)
    assert (request.if_digest, request.if_base_digest) == (fake_mic.DIGEST, "b" * 64)


def test_the_plan_of_a_draft_names_the_draft(cli: terminal.Terminal) -> None:
    cli.run("plan", "d-7f3a", "--out", "draft.plan")
    cli.run("apply", "draft.plan", "--yes")
    assert cli.system.request(Verb.APPLY).source.draft == "d-7f3a"


@pytest.mark.parametrize("verdict", ["direct", "unchanged"])
def test_the_question_counts_the_other_sites_and_offers_the_command_that_spares_them(cli, verdict):
    predicted = forecast.Forecast(revision=42, early=forecast.Early(sites=99, servers=198, instead="--urgent"))
    cli.system.answers[Verb.PLAN] = msgspec.structs.replace(fake_mic.PLANNED, verdict=verdict, forecast=predicted)
    done = cli.run("apply", "system.yaml", "--now", "-m", "tax rate", typed="n\n")
    assert "`tiercast apply system.yaml -m 'tax rate' --urgent`" in done.stderr
    assert "and start waiting changes at 99 other sites (198 servers)? [y/N]" in done.stderr
    assert Verb.APPLY not in dict(cli.system.requests)
    cli.run("plan", "system.yaml", "--now", "--out", "now.plan")
    assert "at 99 other sites" in cli.run("apply", "now.plan", typed="n\n").stderr


def test_a_plan_is_not_applied_without_a_word(cli: terminal.Terminal) -> None:
    assert cli.run("apply", "change.plan").exit == 64
    done = cli.run("apply", "change.plan", typed="n\n")
    assert (done.exit, "nothing was changed" in done.stderr) == (0, True)
    assert [verb for verb, _ in cli.system.requests if verb == Verb.APPLY] == []


@pytest.mark.parametrize(
    ("text", "exit_code", "expected_text"),
    [
        ('{"tiercast_plan":3}', 64, "written by a newer version"),
        ('{"tiercast_plan":', 64, "is damaged"),
        ('{"tiercast_plan":"x"}', 64, "is damaged"),
    ],
)
def test_a_file_that_is_not_a_plan_is_rejected(
    cli: terminal.Terminal, text: str, exit_code: int, expected_text: str
) -> None:
    pathlib.Path("bad.plan").write_text(text)
    done = cli.run("apply", "bad.plan", "--yes")
    assert (done.exit, expected_text in done.stderr) == (exit_code, True)


def test_a_plan_of_another_version_is_rejected(cli: terminal.Terminal) -> None:
    plain = json.loads(pathlib.Path("change.plan").read_text())
    pathlib.Path("new.plan").write_text(json.dumps({**plain, "tiercast_plan": 3}, separators=(",", ":")))
    done = cli.run("apply", "new.plan", "--yes")
    assert (done.exit, "written by a newer version" in done.stderr) == (64, True)


def test_a_refused_plan_is_never_sent(cli: terminal.Terminal) -> None:
    plain = json.loads(pathlib.Path("change.plan").read_text())
    pathlib.Path("no.plan").write_text(json.dumps({**plain, "verdict": "refused"}, separators=(",", ":")))
    assert cli.run("apply", "no.plan", "--yes").exit == 4
    assert [verb for verb, _ in cli.system.requests if verb == Verb.APPLY] == []


def test_a_plan_that_cannot_be_written_says_so(cli: terminal.Terminal) -> None:
    done = cli.run("plan", "system.yaml", "--out", "nowhere/change.plan")
    assert (done.exit, "there is no directory" in done.stderr) == (64, True)


def test_a_plan_is_applied_with_its_rollout_options(cli: terminal.Terminal) -> None:
    cli.run("plan", "system.yaml", "--out", "staged.plan", "--stages", "1,rest", "--stage-time", "2m")
    assert json.loads(pathlib.Path("staged.plan").read_text())["tiercast_plan"] == 2, "0.2.0 must reject it"
    done = cli.run("apply", "staged.plan", "--yes", "--stages", "2,rest")
    assert (done.exit, "plan file conflict with --stages 2,rest" in done.stderr) == (64, True)
    cli.environment["TIERCAST_STAGES"] = "5,rest"
    assert cli.run("apply", "staged.plan", "--yes", "--replace").exit == 0
    request = cli.system.request(Verb.APPLY)
    assert (request.stages, request.stage_s, request.replace) == (("1", "rest"), 120.0, True)
