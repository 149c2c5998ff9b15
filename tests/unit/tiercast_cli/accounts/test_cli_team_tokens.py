"""The command line adapts its hints and defaults to the rights of the reader's token."""

import msgspec
import pytest

from tests.support import terminal
from tiercast.api import applications, base, stages

Verb = base.Verb
ADMINISTRATOR = base.Who("ada", "administrator", "cluster")
READER = msgspec.structs.replace(ADMINISTRATOR, scopes=("cfg:r",))
TEAM = base.Who("signs-ci", "viewer", "cluster", scopes=("cfg:r", "deploy:signs"), deploys=("signs",))


@pytest.fixture
def cli(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "signs.yaml").write_text("applications: {signs: {variables: {banner: sale}}}")
    return terminal.Terminal(tmp_path)


@pytest.mark.parametrize(
    ("who", "action", "is_own", "is_denied"),
    [
        (ADMINISTRATOR, "skip", False, False),
        (READER, "abort", False, True),
        (TEAM, "skip", True, True),
        (TEAM, "abort", True, False),
        (TEAM, "abort", False, True),
    ],
)
def test_the_hint_of_a_rollout_says_whom_to_ask_if_the_token_may_not_follow_it(cli, who, action, is_own, is_denied):
    answers, hint = cli.system.answers, f"run `tiercast rollout {action} --app signs`"
    release = stages.Release(
        id="r3-a", revision=3, author="ada", message="", programs=(), state="running", sites=stages.Sites()
    )
    signs = applications.Application(name="signs", revision=2, versions=(), releases=(release,), sites=())
    answers[Verb.WHOAMI] = who
    answers[Verb.STAGES] = msgspec.structs.replace(answers[Verb.STAGES], id=release.id, hint=hint)
    answers[Verb.APPLICATIONS] = applications.ApplicationsView((signs,), (release.id,) * is_own)
    done = cli.run("rollout", "show")
    assert (done.exit, hint in done.stderr, "ask an administrator" in done.stderr) == (0, True, is_denied)


def test_the_hint_of_an_error_says_whom_to_ask_if_the_token_may_not_follow_it(cli):
    cli.system.answers[Verb.WHOAMI] = TEAM
    cli.system.answers[Verb.STEER] = base.Problem("refused", "north is frozen", "run `tiercast thaw --site north`")
    assert "ask an administrator" in cli.run("rollout", "resume", "--app", "signs").stderr


@pytest.mark.parametrize(
    ("command", "verb"),
    [
        ("apply signs.yaml --yes --wait none", Verb.APPLY),
        ("plan signs.yaml", Verb.PLAN),
        ("validate signs.yaml", Verb.VALIDATE),
        ("rollback --to 1 --yes --wait none", Verb.ROLLBACK),
        ("rollout pause", Verb.STEER),
    ],
)
@pytest.mark.parametrize(
    ("who", "implied"),
    [
        (TEAM, "signs"),
        (msgspec.structs.replace(TEAM, scopes=(*TEAM.scopes, "deploy:shop")), ""),
        (msgspec.structs.replace(ADMINISTRATOR, scopes=("cfg", "deploy:signs")), ""),
    ],
    ids=["team", "two applications", "administrator"],
)
def test_only_the_token_of_one_team_implies_its_application(cli, command, verb, who, implied):
    cli.system.answers[Verb.WHOAMI] = who
    cli.run(*command.split())
    sent = [request.application for one, request in cli.system.requests if one is verb]
    assert sent == ([] if verb is Verb.VALIDATE and not implied else [implied])
