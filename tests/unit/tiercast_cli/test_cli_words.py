"""Small words of the command line: exit codes, durations, sources, texts of documents, commands by entry point."""

import errno
import importlib.metadata
import os
import pathlib
from typing import Any

import click
import hypothesis
import msgspec
import pytest
from hypothesis import strategies

from coordinator.api.responses import statuses
from tests.support import builders, terminal
from tiercast import errors
from tiercast.api import base
from tiercast.common import durations
from tiercast.connection import contexts, https
from tiercast_cli import main
from tiercast_cli.console import exits, session, sources
from tiercast_cli.console.output import document_text, findings, printing
from tiercast_core.document import model, reading


def subclasses(kind: type) -> set[type]:
    below: set[type] = set(kind.__subclasses__())
    return below.union(*(subclasses(one) for one in below))


def test_every_code_has_an_exit_code() -> None:
    codes = {getattr(kind, "code") for kind in subclasses(errors.TiercastError)}  # noqa: B009 a type knows no code
    codes = {code for code in codes if code in statuses.BY_CODE} | statuses.BY_CODE.keys()
    assert codes - exits.BY_CODE.keys() == set()


@pytest.mark.parametrize(
    ("code", "number"),
    [
        ("invalid", 3),
        ("conflict", 4),
        ("refused", 4),
        ("unknown_outcome", 6),
        ("no_quorum", 8),
        ("no_coordinator", 8),
        ("unauthenticated", 9),
        ("damaged", 10),
        ("in_use", 10),
        ("usage", 64),
        ("never heard of", 1),
    ],
)
def test_exit_codes_are_a_contract(code: str, number: int) -> None:
    assert exits.of_code(code) == number


@pytest.mark.parametrize(
    ("text", "span_s"),
    [("90s", 90), ("5m", 300), ("500ms", 0.5), ("1h30m", 5400), ("2d", 172800), ("10", 10), ("0.5s", 0.5)],
)
def test_durations_are_read(text: str, span_s: float) -> None:
    assert durations.parse_seconds(text) == span_s


@pytest.mark.parametrize("text", ["", "s", "5 m", "-1s", "1w", "nan", "1e9s", "٣s", "1" * 30])
def test_what_is_no_duration_is_refused(text: str) -> None:
    with pytest.raises(errors.UsageError, match="not a duration"):
        durations.parse_seconds(text)


@pytest.mark.parametrize(
    ("span_s", "text"),
    [
        (0.4804, "480 ms"),
        (12.34, "12.3 s"),
        (59.99, "60.0 s"),
        (320, "5 m 20 s"),
        (300, "5 m"),
        (11400, "3 h 10 m"),
        (187200, "2 d 4 h"),
    ],
)
def test_durations_are_written_for_people(span_s: float, text: str) -> None:
    assert durations.format_duration(span_s) == text


@hypothesis.given(strategies.floats(min_value=0, max_value=1e8))
def test_every_duration_can_be_written(span_s: float) -> None:
    assert durations.format_duration(span_s)


@pytest.fixture
def folder(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> pathlib.Path:
    monkeypatch.chdir(tmp_path)
    return tmp_path


def test_a_word_is_a_file_before_it_is_anything_else(folder: pathlib.Path) -> None:
    cli = terminal.Terminal(folder)
    (folder / "42").write_text("schema: tiercast/1\n")
    cli.run("plan", "42")
    assert cli.system.request(base.Verb.PLAN).source.files[0].name == "42"
    cli.run("plan", "43")
    assert cli.system.request(base.Verb.PLAN).source.revision == 43
    cli.run("plan", "r44")
    assert cli.system.request(base.Verb.PLAN).source.revision == 44


def test_a_folder_is_all_its_yaml_in_order(folder: pathlib.Path) -> None:
    cli = terminal.Terminal(folder)
    (folder / "doc" / "sites").mkdir(parents=True)
    for name in ("b.yaml", "a.yaml", "sites/north.yaml", "notes.txt"):
        (folder / "doc" / name).write_text("schema: tiercast/1\n")
    cli.run("upload", "doc")
    sent = cli.system.request(base.Verb.UPLOAD)
    assert [file.name for file in sent.files] == ["doc/a.yaml", "doc/b.yaml", "doc/sites/north.yaml"]


def test_a_dash_is_standard_input(folder: pathlib.Path) -> None:
    cli = terminal.Terminal(folder)
    cli.run("upload", "-", stdin=b"schema: tiercast/1\n")
    assert cli.system.request(base.Verb.UPLOAD).files == (base.File("<stdin>", "schema: tiercast/1\n"),)


def test_a_file_that_is_not_utf8_is_shown_where(folder: pathlib.Path) -> None:
    cli = terminal.Terminal(folder)
    (folder / "bad.yaml").write_bytes(b"schema: tiercast/1\nx: \xff\n")
    done = cli.run("upload", "bad.yaml")
    assert done.exit == 3
    assert "bad.yaml:2:4: error S00: the file is not UTF-8" in done.stderr
    assert cli.system.requests == []


@pytest.mark.parametrize(
    ("words", "expected_text"),
    [
        (("plan",), "needs exactly one document"),
        (("apply", "a.yaml", "--draft", "d-1", "--yes"), "needs exactly one document"),
        (("plan", "nowhere.yaml"), "cannot read nowhere.yaml"),
        (("upload",), "FILES is missing"),
        (("apply", "42", "--yes", "--timeout", "soon"), "not a duration"),
        (("apply", "42", "--yes", "--if-revision", "0"), "0 is not in the range"),
        (("status", "-o", "xml"), "'xml' is not one of"),
        (("rollback", "--to", "x", "--yes"), "'x' is not a whole number"),
    ],
)
def test_words_that_are_off_are_a_matter_of_usage(
    folder: pathlib.Path, words: tuple[str, ...], expected_text: str
) -> None:
    done = terminal.Terminal(folder).run(*words)
    assert done.exit == 64
    assert expected_text in done.stderr
    assert done.out == ""


def test_a_group_without_its_command_is_its_help_and_no_error(folder: pathlib.Path) -> None:
    done = terminal.Terminal(folder).run("admin")
    assert done.exit == 64
    assert done.stderr.startswith("Usage: tiercast admin")


def test_an_exception_of_ours_is_one_line_and_no_trace(folder: pathlib.Path) -> None:
    cli = terminal.Terminal(folder)
    cli.system.answers[base.Verb.STATUS] = ZeroDivisionError("a bug")
    done = cli.run("status")
    assert done.exit == 1
    assert "an unexpected error occurred: ZeroDivisionError: a bug" in done.stderr
    assert "Traceback" not in done.stderr


def test_tasks_that_end_with_a_failing_disk_name_it(folder: pathlib.Path) -> None:
    cli = terminal.Terminal(folder)
    failed = OSError(errno.EIO, os.strerror(errno.EIO), "/srv/ledger/newest")
    cli.system.answers[base.Verb.STATUS] = ExceptionGroup("tasks", [ExceptionGroup("more", [failed]), failed])
    done = cli.run("status")
    assert "error: /srv/ledger/newest: input/output error" in done.stderr
    cli.system.answers[base.Verb.STATUS] = ExceptionGroup("tasks", [failed, ZeroDivisionError("a bug")])
    assert "an unexpected error occurred" in cli.run("status").stderr


def test_a_document_is_written_so_that_it_reads_the_same() -> None:
    for document in (builders.document(), builders.large(sites=3, servers=3, roles=2, templates=True)):
        for text in (document_text.yaml_text(document), document_text.json_text(document)):
            read = reading.read([reading.Source("again.yaml", text.encode())])
            assert read.findings == ()
            assert read.document is not None
            assert model.canonical(read.document) == model.canonical(document)


WORDS = strategies.text(strategies.characters(blacklist_categories=["Cs"]), max_size=30) | strategies.sampled_from(
    [
        "no",
        "NO",
        "0o17",
        "1_000",
        "1e3",
        "12:30:00",
        "~",
        "null",
        ".inf",
        "=",
        "<<",
        "2026-01-01",
        "- a",
        "a: b",
        "#",
        "x\ny\n",
        " a",
    ]
)


@hypothesis.given(
    strategies.dictionaries(WORDS.filter(bool), WORDS | strategies.integers(-9, 9) | strategies.booleans(), max_size=4)
)
def test_no_text_of_a_parameter_changes_its_meaning_when_written(params: dict[str, Any]) -> None:
    document = builders.modify(lambda plain: plain["roles"]["web1"].update(params=params))
    read = reading.read([reading.Source("again.yaml", document_text.yaml_text(document).encode())])
    assert read.document is not None, read.findings
    assert model.canonical(read.document) == model.canonical(document)


def test_role_types_that_cannot_be_loaded_are_reported_and_left_out() -> None:
    received: list[str] = []
    known = session._installed_catalogue(received.append)
    names = {entry.name for entry in importlib.metadata.entry_points(group="nodeagent.roles")}
    broken = {name for name in names if any(f"{name!r}" in line for line in received)}
    assert set(known) == names - broken


def test_a_declared_command_that_cannot_be_loaded_is_reported() -> None:
    broken = importlib.metadata.EntryPoint("server", "nowhere.at.all:server", main.ENTRY_POINTS)
    with pytest.raises(errors.UsageError, match="cannot be loaded"):
        main.load_plugin("server", [broken])
    assert main.load_plugin("other", [broken]) is None


def test_every_command_of_the_list_is_there(folder: pathlib.Path) -> None:
    for name, listed in main.COMMANDS.items():
        if listed.place:
            done = terminal.Terminal(folder).run(name, "--help")
            assert done.exit == 0, name
            assert done.out.startswith(f"Usage: tiercast {name}")
        assert listed.section in main.SECTIONS


def test_completion_is_a_script_of_the_shell(folder: pathlib.Path) -> None:
    assert "_TIERCAST_COMPLETE" in terminal.Terminal(folder).run("completion", "bash").out


@pytest.mark.parametrize("server", ["http://a:1", "https://", "ftp://a", "https://a:99999", "https://a/path", ""])
def test_an_address_that_is_off_is_refused_before_anything_is_sent(server: str) -> None:
    with pytest.raises(errors.UsageError):
        https.HttpsClient(contexts.Context(server, "PEM"))


def test_a_table_keeps_its_columns_whatever_stands_in_the_cells() -> None:
    lines = printing.table(("A", "BB"), [("x\ny", ""), ("\x1b[2Jlong", "z")])
    assert lines == ["A         BB", "x y       -", "\ufffd[2Jlong  z"]


def test_findings_are_counted() -> None:
    assert findings.summary(()) == "invalid: 0 errors, 0 warnings"
    assert sources.DocumentRef(revision=4).texts == {}


@pytest.fixture
def cli(tmp_path: pathlib.Path) -> terminal.Terminal:
    return terminal.Terminal(tmp_path)


def test_no_two_options_of_a_command_have_one_name() -> None:
    """Click lets the later one have the value of the former, in silence."""
    for name in main.COMMANDS:
        command = main.root.get_command(click.Context(main.root), name)
        if command is not None:
            found = [one.name for one in command.params]
            assert len(found) == len(set(found)), name


@pytest.mark.parametrize("command", ["nodes", "roles"])
def test_the_addressed_system_is_not_confused_with_the_selected_server(command: str, cli: terminal.Terminal) -> None:
    cli.run(command, "--server", "https://a:1,https://b:2", "--on", "n1")
    assert cli.connected[-1].servers == ("https://a:1", "https://b:2")
    assert cli.system.requests[-1][1].server == "n1"
    cli.run(command, "--server", "https://a:1")
    assert cli.system.requests[-1][1].server == ""


def test_a_list_is_read_page_by_page_and_printed_as_one(cli: terminal.Terminal) -> None:
    whole = cli.system.answers[base.Verb.SERVERS]
    first = msgspec.structs.replace(whole, servers=whole.servers[:1], next="north/n1")
    rest = msgspec.structs.replace(whole, servers=whole.servers[1:], next="")
    cli.system.answers[base.Verb.SERVERS] = [first, rest]
    done = cli.run("servers", "-o", "json")
    assert [one["server"] for one in done.json()] == [one.server for one in whole.servers]
    assert [argv.after for _, argv in cli.system.requests] == ["", "north/n1"]


@pytest.mark.parametrize("columns", [68, 80])
def test_tables_fit_the_terminal_without_breaking_or_losing_words(cli, columns):
    for command in (
        "audit",
        "servers -o wide",
        "roles -o wide",
        "history -o wide",
        "admin token list -o wide",
        "token list",
    ):
        cli.environment.pop("COLUMNS", None)
        piped = cli.run(*command.split()).out.splitlines()
        cli.environment["COLUMNS"] = str(columns)
        fitted = cli.run(*command.split()).out
        assert max(map(len, fitted.splitlines())) <= columns, fitted
        words = {word.rstrip(";") for word in fitted.split()}
        assert {word.rstrip(";") for line in piped[1:] for word in line.split()} - {"-"} <= words, fitted


@pytest.mark.parametrize("noun", ["servers", "roles", "nodes", "sites", "events"])
def test_list_after_a_list_command_is_not_taken_for_a_name(cli, noun):
    assert f"did you mean `tiercast {noun}`?" in cli.run(noun, "list").stderr


def test_an_alias_runs_its_command_and_appears_in_the_help(cli):
    listing = cli.run("--help-all").out
    for alias, name, words in (
        ("unfreeze", "thaw", ()),
        ("user", "admin", ("list",)),
        ("join-token", "token", ("list",)),
    ):
        done = cli.run(alias, *words)
        assert (done.exit, done) == (0, cli.run(name, *words))
        assert f"(alias: {alias})" in listing
