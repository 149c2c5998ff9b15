"""The messages of `tiercast upgrade` and `tiercast token create --install`."""

import msgspec
import pytest

from tests.support import terminal
from tiercast.api import base, upgrades


@pytest.fixture
def cli(tmp_path):
    made = terminal.Terminal(tmp_path)
    servers = (
        upgrades.ServerRelease("b001-a", "b001", upgrades.OFFLINE, "0.4.0"),
        upgrades.ServerRelease("b002-a", "b002", upgrades.NOT_ENROLLED),
    )
    made.system.answers[base.Verb.UPGRADE_STATUS] = upgrades.UpgradeView("0.4.1", "0.4.0", 0, servers)
    return made


def test_status_only_counts_the_servers_that_have_not_joined(cli):
    text = cli.run("upgrade", "status").out
    assert ("1 not installed" in text, "b001-a" in text, "b002-a" in text) == (True, True, False)
    assert "b002-a" in cli.run("upgrade", "status", "--all").out


def test_a_rollback_names_the_version_to_which_it_returns(cli):
    assert "from Tiercast 0.4.1 to 0.4.0" in cli.run("upgrade", "rollback", "--dry-run").stderr


@pytest.mark.parametrize(("options", "typed"), [((), "n\n"), ((), "y\n"), (("--yes",), ""), (("--dry-run",), "")])
def test_a_rollback_prints_a_warning_once_even_if_the_user_then_declines(cli, options, typed):
    answers = cli.system.answers
    answers[base.Verb.UPGRADE] = msgspec.structs.replace(answers[base.Verb.UPGRADE], warnings=("0.4.0 ignores a",))
    done = cli.run("upgrade", "rollback", *options, typed=typed)
    assert (done.exit, done.stderr.count("warning: 0.4.0 ignores a\n")) == (0, 1)


def test_a_misspelt_subcommand_is_not_taken_for_an_archive(cli):
    done = cli.run("upgrade", "stauts")
    assert (done.exit, "did you mean `tiercast upgrade status`?" in done.stderr) == (64, True)


def test_an_install_line_for_a_server_that_the_document_lacks_has_a_warning(cli):
    done = cli.run("token", "create", "--install", "--server", "b02-a")
    assert (done.exit, "no server 'b02-a'; did you mean 'b002-a'?" in done.stderr) == (0, True)
    assert "warning" not in cli.run("token", "create", "--install", "--server", "b002-a").stderr
