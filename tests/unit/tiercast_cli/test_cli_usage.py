"""Wrong usage in one voice, output that cannot be written, and help that is not cut off."""

import pathlib
import re
import subprocess
import sys

import click
import pytest

from tests.support import terminal
from tiercast.api import base
from tiercast_cli import main
from tiercast_cli.console import command_group, streams, usage_hints

START = "import sys; from tiercast_cli import start; start.main()"


@pytest.mark.parametrize(
    ("words", "message", "hint"),
    [
        ("plna", "unknown command 'plna'", "did you mean `tiercast plan`?"),
        ("kv gte", "unknown command 'gte'", "did you mean `tiercast kv get`?"),
        ("admin token creat", "unknown command 'creat'", "did you mean `tiercast admin token create`?"),
        ("init", "unknown command 'init'", "did you mean `tiercast server init`?"),
        ("list", "unknown command 'list'", "tiercast --help"),
        ("status --wat", "unknown option --wat", "did you mean --watch?"),
        ("history -n 3", "unknown option -n", "tiercast history --help"),
        ("describe", "SERVER|ROLE is missing", "tiercast describe --help"),
        ("completion", "SHELL is missing (choose from bash, zsh, fish)", "tiercast completion --help"),
        ("apply a.yaml --wait", "option '--wait' requires an argument", "tiercast apply --help"),
        ("status a b", "got unexpected extra argument (b)", "tiercast status --help"),
        ("plan a -o xml", "--output: 'xml' is not one of 'table', 'json', 'yaml'", "tiercast plan --help"),
        ("plan a -o yml", "--output: 'yml' is not one of 'table', 'json', 'yaml'", "did you mean yaml?"),
        ("get roles", "unknown command 'get'", "did you mean `tiercast roles`?"),
        ("help status", "unknown command 'help'", "tiercast status --help"),
        ("help kv", "unknown command 'help'", "tiercast kv --help"),
        ("kv help put", "unknown command 'help'", "tiercast kv put --help"),
        ("rollout undo", "unknown command 'undo'", "did you mean `tiercast rollback`?"),
        ("rollout history", "unknown command 'history'", "did you mean `tiercast history`?"),
        ("rollout restart web1", "unknown command 'restart'", "did you mean `tiercast restart`?"),
        ("server list", "unknown command 'list'", "did you mean `tiercast servers`?"),
        ("kv list", "unknown command 'list'", "did you mean `tiercast kv get --prefix`?"),
        ("bundle create", "--site is missing", "tiercast bundle create --help"),
        ("users", "unknown command 'users'", "did you mean `tiercast admin list`?"),
        ("get pods", "unknown command 'get'", "did you mean `tiercast roles`?"),
        ("get nodes", "unknown command 'get'", "did you mean `tiercast servers`?"),
        ("ps", "unknown command 'ps'", "did you mean `tiercast roles`?"),
        ("job run a.yaml", "unknown command 'job'", "did you mean `tiercast apply`?"),
        ("config view", "unknown command 'config'", "did you mean `tiercast context list`?"),
        ("endpoint health", "unknown command 'endpoint'", "did you mean `tiercast status`?"),
        ("delete server n1", "unknown command 'delete'", "did you mean `tiercast server expel`?"),
        (
            "drain n1",
            "unknown command 'drain'",
            (
                "to empty a server, move its roles to another server in the document with `tiercast edit`; while the "
                "server is offline, use `tiercast maintenance SERVER --until 2h`"
            ),
        ),
        (
            "stop web1",
            "unknown command 'stop'",
            "to start or stop a role, set `enabled` in the document: tiercast edit",
        ),
        ("stop", "unknown command 'stop'", "did you mean `tiercast server stop`?"),
        ("logs web1 -n 5", "unknown option -n", "did you mean --tail?"),
        ("roles -n north", "unknown option -n", "did you mean --site?"),
        ("apply a.yaml --auto-approve", "unknown option --auto-approve", "did you mean --yes?"),
        ("apply a.yaml -auto-approve", "unknown option -a", "did you mean --yes?"),
        (
            "-o json status",
            "unknown option -o",
            "put options after the command: tiercast status -o ...",
        ),
        ("apply -f a.yaml", "unknown option -f", "give files as arguments, without -f: tiercast apply FILE"),
        (
            "kv put a -1",
            "unknown option -1",
            "put -- before an argument that starts with -: tiercast kv put ... -- -1",
        ),
        ("rollback 2", "got unexpected extra argument (2)", "did you mean --to 2?"),
        ("token create n3", "got unexpected extra argument (n3)", "did you mean --server n3?"),
        (
            "describe role web1",
            "got unexpected extra argument (web1)",
            "did you mean `tiercast describe web1`?",
        ),
        ("rollback --to two", "--to: 'two' is not a whole number", "tiercast rollback --help"),
        (
            "apply a.yaml --if-revision r4x",
            "--if-revision: 'r4x' is not a whole number",
            "tiercast apply --help",
        ),
        (
            "token create --at foo",
            "--at: 'foo' is not an address with a port; write HOST:PORT, such as 10.1.0.11:7401",
            "tiercast token create --help",
        ),
        (
            "token create --at fd00::11",
            "--at: 'fd00::11' is not an address with a port; write HOST:PORT, such as 10.1.0.11:7401",
            "tiercast token create --help",
        ),
        (
            "audit --since yesterday",
            "--since: 'yesterday' is not a duration; write a duration such as 90s, 5m, 500ms, 1h30m or 1d",
            "tiercast audit --help",
        ),
    ],
)
def test_a_typo_is_reported_in_the_usual_error_format(
    tmp_path: pathlib.Path, words: str, message: str, hint: str
) -> None:
    done = terminal.Terminal(tmp_path).run(*words.split())
    assert done.stderr == f"error: {message}\n  hint: {hint}\n"
    assert done.exit == 64


def test_a_file_of_somebody_elses_is_no_bug_of_ours(tmp_path: pathlib.Path) -> None:
    cli = terminal.Terminal(tmp_path)
    cli.system.answers[base.Verb.STATUS] = PermissionError(13, "Permission denied", "/etc/shadow")
    done = cli.run("status")
    assert done.stderr == (
        "error: /etc/shadow: permission denied\n  hint: run the command as a user who has access, "
        "or choose another path\n"
    )
    assert done.exit == 9


@pytest.mark.parametrize(
    ("text", "expected_text"),
    [
        ("Say it. Then more.", "Say it"),
        ("Short; and both halves matter.", "Short; and both halves matter"),
        (f"Take a server out for ever: {'its links end, ' * 6}", "Take a server out for ever"),
        (f"Can this machine be a server? {'Address, ports, ' * 6}", "Can this machine be a server?"),
        ("First line\n    of two.\n\n    Another paragraph.", "First line of two"),
        ("", ""),
    ],
)
def test_a_list_of_commands_has_whole_clauses(text: str, expected_text: str) -> None:
    assert command_group.summary(click.Command("one", help=text)) == expected_text


def test_no_list_of_commands_is_cut_off_on_a_narrow_terminal() -> None:
    context = click.Context(main.root, info_name="tiercast", terminal_width=60)
    for name in ("server", "store", "kv", "admin", "domains", "bench"):
        group = main.root.get_command(context, name)
        assert isinstance(group, command_group.Group)
        page = group.get_help(click.Context(group, info_name=name, parent=context, terminal_width=60))
        assert "..." not in page.partition("Commands:")[2]
        assert all(len(line) <= 60 for line in page.splitlines())


def ran(shell_words: str) -> subprocess.CompletedProcess[str]:
    """With a shell's own redirections."""
    script = shell_words.replace("tiercast", '"$0" -c "$1"')
    return subprocess.run(
        ["bash", "-c", script, sys.executable, START], capture_output=True, text=True, timeout=60, check=False
    )


def test_streams_that_are_closed_are_nowhere() -> None:
    done = ran("tiercast plna 2>&-; echo $?; tiercast version >&-; echo $?; tiercast fmt - <&-; echo $?")
    assert done.stdout.split()[-3:] == ["64", "0", "3"], done
    assert "Traceback" not in done.stderr


def test_whoever_reads_no_longer_ends_it_quietly_and_a_full_device_is_named() -> None:
    done = ran("tiercast schema | true; echo ${PIPESTATUS[0]}; tiercast version >/dev/full; echo $?")
    assert done.stdout.split() == ["141", "1"]
    assert done.stderr.startswith("error: input or output: no space left on device")


def test_output_that_is_closed_may_be_closed_again(monkeypatch: pytest.MonkeyPatch) -> None:
    with pathlib.Path("/dev/null").open("w", encoding="utf-8") as out:
        monkeypatch.setattr(sys, "stdout", out)
        streams.redirect_stdout_to_null()
        streams.redirect_stdout_to_null()
        assert out.writable()


def test_no_sentence_of_ours_ends_with_a_full_stop() -> None:
    """Of errors that are raised with a literal."""
    root = pathlib.Path(main.__file__).parent
    sentences = [
        match[1]
        for path in root.rglob("*.py")
        for match in re.finditer(r'Error\(\s*f?"([^"]+)"', path.read_text(encoding="utf-8"))
    ]
    assert len(sentences) > 20
    assert [one for one in sentences if one.endswith(".") or one[:2].istitle()] == []


@pytest.mark.parametrize(
    ("hint", "words", "expected_text"),
    [
        ("`tiercast server stop`, or", "server run --dir a", "`tiercast server stop --dir a`, or"),
        ("`tiercast server stop`, or", "server run", "`tiercast server stop`, or"),
        (
            "`tiercast server init` or `server join`",
            "server run --dir=a",
            "`tiercast server init --dir a` or `server join --dir a`",
        ),
        ("`tiercast server run --dir /b`", "server status --dir a", "`tiercast server run --dir /b`"),
        (
            "tiercast server run, on the machine of MIC",
            "server status --dir a",
            "tiercast server run, on the machine of MIC",
        ),
        ("`tiercast server stop`", "token create --dir a", "`tiercast server stop`"),
        ("`tiercast servers` names all", "server expel --dir a", "`tiercast servers` names all"),
    ],
)
def test_a_hint_names_the_directory_of_the_addressed_server(hint: str, words: str, expected_text: str) -> None:
    assert usage_hints.add_dir_option(hint, words.split()) == expected_text
