"""The commands that turn one server into a cluster."""

import msgspec
import pytest
import yaml

from tests.support import fake_mic, mic_world, terminal
from tiercast.api import base
from tiercast_cli.console.output import document_text
from tiercast_core.document import model, redundancy

Verb = base.Verb
NEW = "c2=10.1.0.12,c3=10.1.0.13"
REVISION = fake_mic.REVISION.version.revision


@pytest.fixture
def cli(tmp_path):
    cli, body = terminal.Terminal(tmp_path), model.canonical(mic_world.basic()).decode()
    cli.system.answers[Verb.BASIS] = base.Basis(body)
    cli.system.answers[Verb.SHOW] = base.Shown(fake_mic.REVISION, (base.File(f"revision-{REVISION}.json", body),))
    return cli


def applied(cli):
    return [request for verb, request in cli.system.requests if verb == Verb.APPLY]


def test_each_new_server_gets_a_coordinator_and_a_web_role_once_it_is_connected(cli):
    offline = msgspec.structs.replace(fake_mic.DESCRIBED.server, linked=False)
    cli.system.answers[Verb.DESCRIBE] = [
        msgspec.structs.replace(fake_mic.DESCRIBED, server=offline),
        fake_mic.DESCRIBED,
    ]
    done = cli.run("apply", "--add-coordinators", NEW, "--yes")
    assert (done.exit, "to connect" in done.stderr) == (0, False)  # a log would get the line at every poll
    (request,) = applied(cli)
    assert request.if_revision == REVISION
    placed = yaml.safe_load(request.source.files[0].text)["structure"]["central"]
    assert (placed["c2"], placed["c3"]) == (["mic2", "ws2"], ["mic3", "ws3"])
    assert [verb for verb, _ in cli.system.requests].count(Verb.DESCRIBE) == 3


@pytest.mark.parametrize(
    "words",
    [
        ["c2=10.1.0.12"],
        ["c2,c3"],
        ["c2=10.1.0,c3=10.1.0.13"],
        ["c2=10.1.0.12,c2=10.1.0.13"],
        [f"c1=10.1.0.99,{NEW}"],
        [NEW, "system.yaml"],
        [NEW, "--app", "shop"],
    ],
)
def test_bad_input_changes_nothing(cli, words):
    assert cli.run("apply", "--yes", "--add-coordinators", *words).exit == 64
    assert applied(cli) == []


def test_a_server_that_has_not_joined_changes_nothing(cli):
    cli.system.answers[Verb.DESCRIBE] = base.Problem("not_found", "no such server")
    done = cli.run("apply", "--add-coordinators", NEW, "--yes")
    assert done.exit != 0
    assert "tiercast token create" in done.stderr
    assert applied(cli) == []


def test_a_written_document_is_kept_and_the_lines_are_printed(cli):
    cli.system.answers[Verb.SHOW] = base.Shown(fake_mic.REVISION, (base.File("mine.yaml", "schema: tiercast/2\n"),))
    done = cli.run("apply", "--add-coordinators", NEW, "--yes")
    assert done.exit != 0
    assert done.stderr.count("roles: [coordinator, web]") == 3
    assert applied(cli) == []


def test_one_command_creates_the_join_tokens_of_several_servers(cli):
    assert len(cli.run("token", "create", "--server", "c2,c3", "-o", "json").json()["tokens"]) == 2
    assert [request.server for _, request in cli.system.requests] == ["c2", "c3"]


@pytest.fixture
def three(cli):
    addresses = dict(entry.split("=") for entry in NEW.split(","))
    document = redundancy.with_coordinators(mic_world.basic(), addresses)
    file = base.File("system.yaml", document_text.yaml_text(document))
    cli.system.answers[Verb.BASIS] = base.Basis(model.canonical(document).decode())
    cli.system.answers[Verb.SHOW] = base.Shown(fake_mic.REVISION, (file,))
    return cli


@pytest.mark.parametrize(("removed", "left"), [("c2,c3", "c1"), ("c1,c3", "c2")])
def test_the_remaining_coordinator_keeps_every_core_role(three, removed, left):
    assert three.run("apply", "--remove-coordinators", removed, "--yes").exit == 0
    document = yaml.safe_load(applied(three)[0].source.files[0].text)
    assert [*document["servers"]] == [*document["structure"]["central"]] == [left]
    assert sorted(document["structure"]["central"][left]) == sorted(document["roles"])
    assert {role["type"] for role in document["roles"].values()} >= {"mic", "ws", "dc"}


@pytest.mark.parametrize("words", [["c2"], ["c2,c2"], ["c1,c2,c3"], ["c2,c9"], ["c2,c3", "--add-coordinators", NEW]])
def test_a_bad_removal_changes_nothing(three, words):
    assert three.run("apply", "--yes", "--remove-coordinators", *words).exit == 64
    assert applied(three) == []


@pytest.mark.parametrize("words", [["--yes"], ["--dry-run"], []])
@pytest.mark.parametrize("is_in_plan", [False, True])
def test_only_a_file_is_warned_of_undoing_the_growth(three, tmp_path, words, is_in_plan):
    warnings = ("undoes: revision 3 would be undone: roles.mic2", "replace: this change replaces a rollout")
    text = "".join(f"warning {one}\n" for one in warnings if is_in_plan) + "stop mic2\n"
    three.system.answers[Verb.PLAN] = msgspec.structs.replace(fake_mic.PLANNED, text=text)
    three.system.answers[Verb.APPLY] = msgspec.structs.replace(
        fake_mic.GOOD[Verb.APPLY], plan_text=text, warnings=warnings
    )
    (file := tmp_path / "old.yaml").write_text(document_text.yaml_text(mic_world.basic()))
    for source, count in ((["--remove-coordinators", "c2,c3"], 0), ([str(file)], 1)):
        done = three.run("apply", *source, *words, typed="y\n")
        assert (done.exit, done.stderr.count("undoes:"), done.stderr.count("replace:")) == (0, count, 1)


def test_a_removal_keeps_a_written_document(three):
    three.system.answers[Verb.SHOW] = base.Shown(fake_mic.REVISION, (base.File("mine.yaml", "schema: tiercast/2\n"),))
    assert three.run("apply", "--remove-coordinators", "c2,c3", "--yes").exit == 4
    assert applied(three) == []


@pytest.mark.parametrize(("comment", "is_written"), [("", False), ("# ours\n", True)])
def test_kv_configure_mentions_the_users_files_only_if_the_cluster_has_a_written_document(three, comment, is_written):
    (file,) = three.system.answers[Verb.SHOW].files
    three.system.answers[Verb.SHOW] = base.Shown(fake_mic.REVISION, (base.File(file.name, comment + file.text),))
    done = three.run("kv", "configure", "shop/", "--history", "--yes")
    assert (done.exit, "your own files" in done.stderr) == (0, is_written)


def test_a_replacement_waits_for_the_failover_but_not_for_ever(cli):
    verb, words = Verb.LINE_CREATE, ("token", "create", "--server", "c3", "--replace")
    problems = [base.Problem(code, "not yet") for code in ("unknown_outcome", "no_coordinator", "conflict")]
    cli.system.answers[verb] = [*problems, cli.system.answers.get(verb, fake_mic.GOOD[verb])]
    assert "tiercast server join" in cli.run(*words).out
    cli.system.answers[verb] = problems[-1]
    assert cli.run(*words).exit == 4
