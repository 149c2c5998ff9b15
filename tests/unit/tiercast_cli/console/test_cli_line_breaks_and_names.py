"""Line breaks, progress, completion of files, `--yes`, short role names and failed jobs on the command line."""

import click
import msgspec
import pytest
from click import shell_completion

from tests.support import fake_mic, fake_mic_programs, terminal
from tiercast.api import base, job_messages, jobs, views
from tiercast_cli import main
from tiercast_cli.console import file_completion, fleet, line_breaks, session, transfer_rate
from tiercast_core.support import states

Verb = base.Verb
MISSING = base.Problem("not_found", "there is no role shop")


@pytest.fixture
def cli(tmp_path):
    return terminal.Terminal(tmp_path)


def test_a_long_line_breaks_between_words_and_never_in_a_command():
    line = "  hint: \x1b[31mfailed\x1b[0m " + "word " * 9 + "run `tiercast describe b001-shop` to see the cause"
    lines = session.strip_colours(line_breaks.wrap(line, 70)).splitlines()
    assert lines[1] == "    `tiercast describe b001-shop` to see the cause"
    assert " ".join(lines).split() == session.strip_colours(line).split()


@pytest.mark.parametrize("line", ["  12 | " + "a b " * 30, "tiercast server join " + "a b " * 30, "x" * 100])
def test_source_lines_commands_and_long_words_stay_whole(line):
    assert line_breaks.wrap(line, 40) == line


@pytest.mark.parametrize("command", ["describe n2", "describe web1", "events", "status"])
def test_only_a_terminal_gets_broken_lines(cli, command):
    piped = cli.run(*command.split()).out
    cli.environment["COLUMNS"] = "50"
    fitted = session.strip_colours(cli.run(*command.split(), colour=True).out)
    assert max(map(len, piped.splitlines())) > 50
    assert max(len(line) for line in fitted.splitlines() if "`" not in line) <= 50


def test_the_rate_ignores_what_was_transferred_before_a_resumption():
    rate = transfer_rate.Rate()
    assert rate.text(90 * 1024, 100 * 1024, 7.0) == ""
    assert rate.text(92 * 1024, 100 * 1024, 9.0) == "1.0 KiB/s, 8.0 s left"
    assert rate.text(0, 100 * 1024, 10.0) == ""


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_the_shell_completes_files_where_there_is_no_other_completion(shell, monkeypatch):
    monkeypatch.setattr(shell_completion, "_available_shells", dict(shell_completion._available_shells))
    file_completion.register()
    complete = shell_completion.get_completion_class(shell)(main.root, {}, "tiercast", "_TIERCAST_COMPLETE")
    assert [item.type for item in complete.get_completions(["apply"], "sys")] == ["file"]
    assert [item.value for item in complete.get_completions(["apply"], "--dry")] == ["--dry-run"]


@pytest.mark.parametrize(
    "path", ["restart", "run", "freeze", "rollout abort", "artifact rm", "kv put", "server restart"]
)
def test_commands_that_act_accept_yes(path):
    command, context = main.root, click.Context(main.root)
    for word in path.split():
        command = command.get_command(context, word)
    assert any("--yes" in parameter.opts for parameter in command.params)


def with_shops(cli):
    rows = [
        views.RoleRow(name, "process", "", "n1", "north", "ready")
        for name in ("north-shop", "north-workshop", "shop-n1")
    ]
    cli.system.answers[Verb.ROLES] = views.RolesView(fake_mic.STATUS.version, 3, {}, tuple(rows), "")


def test_a_short_name_selects_its_copies_for_a_restart(cli):
    with_shops(cli)
    cli.system.answers[Verb.ROLE] = MISSING
    done = cli.run("restart", "shop", "--site", "north", "--dry-run", "--yes")
    assert [line.split()[1] for line in done.out.splitlines()[1:]] == ["north-shop", "shop-n1"]
    assert cli.run("restart", "sho", "--dry-run").exit != 0


@pytest.mark.parametrize(
    ("word", "selected"),
    [
        ("worker", ["north-worker-1", "north-worker-2", "worker-1"]),
        ("north-worker", ["north-worker-1", "north-worker-2"]),
        ("shop", ["north-shop"]),
        ("work", []),
        ("migrate", ["north-shop--migrate"]),
    ],
)
def test_the_name_of_a_role_with_a_count_selects_its_numbered_copies(cli, word, selected):
    roles = ("north-worker-1", "north-worker-2", "worker-1", "worker-old", "north-shop", "north-shop-2")
    roles += ("north-shop--migrate", "north-shop--worker")
    rows = tuple(views.RoleRow(name, "process", "", "n1", "north", "ready") for name in roles)
    cli.system.answers[Verb.ROLES] = views.RolesView(fake_mic.STATUS.version, 3, {}, rows, "")
    cli.system.answers[Verb.ROLE] = MISSING
    done = cli.run("restart", word, "--dry-run")
    assert [line.split()[1] for line in done.out.splitlines()[1:]] == selected
    assert (done.exit == 0) == bool(selected)


def test_many_servers_that_are_not_installed_do_not_hide_an_offline_server(cli, monkeypatch):
    servers = [
        fake_mic.server(f"b{n}", "north", "absent", linked=False, revision="r42" if n == 7 else "") for n in range(8)
    ]
    monkeypatch.setattr(fleet, "servers", lambda *_: servers)
    rows = tuple(views.RoleRow(f"b{n}-shop", "process", "", f"b{n}", "north", "ready") for n in range(8))
    cli.system.answers[Verb.ROLES] = views.RolesView(fake_mic.STATUS.version, 3, {}, rows, "")
    assert cli.run("restart", "*shop", "--dry-run").stderr.splitlines() == [
        "skipped 8 offline servers:",
        "  not installed: b0, b1, b2, b3, b4 and 2 more",
        "  b7 (offline): b7-shop",
    ]


def test_a_short_name_selects_the_logs_of_its_copies(cli):
    with_shops(cli)
    cli.system.answers[Verb.LOG] = [MISSING, fake_mic_programs.GOOD[Verb.LOG]]
    assert cli.run("logs", "shop").exit == 0
    assert [request.role for verb, request in cli.system.requests if verb == Verb.LOG] == [
        "shop",
        "north-shop",
        "shop-n1",
    ]


def test_a_job_whose_last_run_failed_is_described_as_failed(cli):
    run = job_messages.Run("0" * 16, "request", terminal.WALL_S, "failed", 2.0, 37, "exited with status 37")
    state = msgspec.structs.replace(fake_mic_programs.STATE, failed_run=run)
    job = jobs.JobRow("web1", "n1", "north", reported=True)
    cli.system.answers |= {
        Verb.DESCRIBE: base.Problem("not_found", "there is no server web1"),
        Verb.ROLE: msgspec.structs.replace(fake_mic_programs.DESCRIBED, state=state, job=job, runs=(run,)),
    }
    first, *rest = cli.run("describe", "web1").out.splitlines()
    assert first == "web1  failed  its last run did not succeed: exited with status 37"
    assert "last runs:" in rest


def test_every_state_of_a_disconnected_server_is_counted_as_offline():
    assert states.format_counts({"converged": 2, "lost": 1, "pending": 3, "unknown": 1}) == "2 converged, 5 offline"
