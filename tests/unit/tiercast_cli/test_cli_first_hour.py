"""What people try first: two files side by side, names that do not exist, an address that is a name."""

import pathlib
import socket

import msgspec
import pytest

from tests.support import fake_mic, terminal
from tiercast import errors
from tiercast.api import base, views
from tiercast.connection import api_client, contexts, https

Verb = base.Verb
WHOLE = "schema: tiercast/1\ngeneral: {master_domain: acme}\n"


@pytest.fixture
def cli(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> terminal.Terminal:
    monkeypatch.chdir(tmp_path)
    for name, text in {
        "old.yaml": WHOLE,
        "new.yaml": f"{WHOLE}servers: {{}}\n",
        "part.yaml": "servers: {}\n",
    }.items():
        pathlib.Path(name).write_text(text)
    return terminal.Terminal(tmp_path)


def names_of(source: base.Source | None) -> list[str]:
    return [file.name for file in source.files] if source else []


@pytest.mark.parametrize(
    ("files", "old", "new"),
    [
        (("old.yaml", "new.yaml"), ["old.yaml"], ["new.yaml"]),
        (("old.yaml", "part.yaml"), [], ["old.yaml", "part.yaml"]),
        (("old.yaml",), [], ["old.yaml"]),
    ],
)
def test_two_whole_documents_are_compared_and_parts_of_one_are_joined(
    cli: terminal.Terminal, files: tuple[str, ...], old: list[str], new: list[str]
) -> None:
    assert cli.run("diff", *files).exit == 0
    request = cli.system.request(Verb.DIFF)
    assert (names_of(request.old), names_of(request.new)) == (old, new)


@pytest.mark.parametrize(
    ("words", "verb", "empty"),
    [
        ("servers --site nrth", Verb.SERVERS, views.ServersView(version=(1, 42), servers=(), next="")),
        (
            "roles --site nrth",
            Verb.ROLES,
            views.RolesView(version=(1, 42), total=0, counts={}, roles=(), next=""),
        ),
        (
            "nodes --site nrth",
            Verb.NODES,
            views.NodesView(version=(1, 42), total=0, counts={}, nodes=(), next=""),
        ),
    ],
)
def test_an_empty_list_says_that_the_site_does_not_exist(
    cli: terminal.Terminal, words: str, verb: Verb, empty: object
) -> None:
    cli.system.answers[verb] = [empty, fake_mic.GOOD[verb]]
    done = cli.run(*words.split())
    assert done.exit == 0
    assert done.stderr.endswith("there is no site nrth\n  hint: did you mean 'north'?\n")


def test_a_name_in_place_of_an_address_gets_a_hint(monkeypatch: pytest.MonkeyPatch) -> None:
    def unknown(*_: object, **__: object) -> None:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "create_connection", unknown)
    monkeypatch.setattr(https, "_pinned_context", lambda _ca: None)
    with pytest.raises(errors.UnreachableError) as raised:
        https.HttpsClient(contexts.Context("c1", "ca")).call(api_client.Ask(path="/"))
    assert raised.value.hint.startswith("check the host name, or use an address such as https://10.1.0.11:8443")


def test_a_missing_file_is_reported_before_the_missing_confirmation(
    cli: terminal.Terminal,
) -> None:
    done = cli.run("apply", "other.yaml")
    assert (done.exit, cli.system.requests) == (64, [])
    assert done.stderr.startswith("error: cannot read other.yaml: no such file or directory\n")


def test_a_short_password_is_rejected_before_it_is_typed_again(cli: terminal.Terminal) -> None:
    done = cli.run("admin", "add", "ci", typed="short\n")
    assert (done.exit, cli.system.requests) == (64, [])
    assert "again" not in done.stderr.partition("error: ")[0]
    assert "error: the password must have at least 10 characters\n" in done.stderr


@pytest.mark.parametrize("options", [("--once",), ("--document",), ()])
def test_options_of_a_local_watch_mean_a_local_watch(
    cli: terminal.Terminal, tmp_path: pathlib.Path, options: tuple[str, ...]
) -> None:
    done = cli.run("watch", "--dir", str(tmp_path), *options)
    assert (done.exit, done.stderr.startswith("error: cannot reach the server agent at ")) == (8, True)


def test_warnings_of_a_document_are_printed_once_before_the_prompt(cli: terminal.Terminal) -> None:
    text = "no role type 'Process' is known here"
    fault = base.Fault(
        "S18", "warning", ("roles", "web1", "type"), text, "did you mean 'process'?", "old.yaml", 2, 7,
        text="type: Process", caret=7,
    )  # fmt: skip
    planned, applied = fake_mic.GOOD[Verb.PLAN], fake_mic.GOOD[Verb.APPLY]
    cli.system.answers[Verb.PLAN] = msgspec.structs.replace(planned, findings=(fault,))
    cli.system.answers[Verb.APPLY] = msgspec.structs.replace(applied, warnings=(f"S18: {text}", "D10: new"))
    before, _, after = cli.run("apply", "old.yaml", typed="y\n").stderr.partition("[y/N] ")
    assert f"old.yaml:2:7: warning S18: {text}\n" in before
    assert "hint: did you mean 'process'?" in before
    assert text not in after
    assert "warning: D10: new\n" in after


def test_an_empty_list_names_the_type_that_was_meant(cli: terminal.Terminal) -> None:
    there = views.RolesView(version=(1, 42), total=4, counts={"process": {"ready": 4}}, roles=(), next="")
    cli.system.answers[Verb.ROLES] = [msgspec.structs.replace(there, total=0, counts={}), there]
    done = cli.run("roles", "--type", "Proces")
    assert done.stderr == "there is no role of the type Proces\n  hint: did you mean 'process'?\n"


def test_the_table_of_roles_includes_a_removed_role_that_still_runs(cli: terminal.Terminal) -> None:
    view = fake_mic.GOOD[Verb.ROLES]
    row = msgspec.structs.replace(view.roles[0], role="signs", progress="scheduled", artifacts=("signs/4",))
    cli.system.answers[Verb.ROLES] = msgspec.structs.replace(
        view, roles=(), counts={}, removed=(row,), removed_left_out=2
    )
    done = cli.run("roles")
    assert {"signs", "scheduled", "signs/4"} <= set(done.out.splitlines()[1].split())
    assert "2 more removed roles" in done.stderr


def test_logs_take_a_pattern_as_restart_does(cli: terminal.Terminal) -> None:
    cli.run("logs", "*")
    requests = [request.role for verb, request in cli.system.requests if verb is Verb.LOG]
    rows = fake_mic.GOOD[Verb.ROLES].roles
    assert requests == [row.role for row in rows if row.type not in {"mic", "ic", "dc", "ws"}] != []
    done = cli.run("logs", "nothing*")
    assert (done.exit, done.stderr.splitlines()[0]) == (1, "error: no role matches 'nothing*'")


def test_a_name_that_was_given_again_is_once_among_the_expelled(cli: terminal.Terminal) -> None:
    one = fake_mic.GOOD[Verb.SERVERS].servers[0]
    gone = tuple(msgspec.structs.replace(one, server=name) for name in ("n7", "n8", "n7"))
    view = fake_mic.GOOD[Verb.STATUS]
    cli.system.answers[Verb.STATUS] = msgspec.structs.replace(view, expelled=gone, expelled_count=5)
    assert "expelled: n7, n8 and 2 more\n" in cli.run("status").out
