"""`--help` shows the common commands and options, and `--help-all` shows all of them."""

import re

import click
from click import testing

from tiercast_cli import main
from tiercast_cli.console import short_help


def listed(command, flag):
    result = testing.CliRunner().invoke(command, [flag])
    assert result.exit_code == 0
    return set(re.findall(r"^  ([\w-]+)(?:  |,)", result.output, re.MULTILINE))


def test_the_short_help_lists_the_common_commands_and_the_complete_help_lists_all():
    assert listed(main.root, "--help") & main.COMMANDS.keys() == main.COMMON
    assert listed(main.root, "--help-all") >= main.COMMANDS.keys()


def test_an_option_that_the_short_help_omits_still_works_and_is_completed():
    @click.command(cls=short_help.Command, common=("--often",))
    @click.argument("file")
    @click.option("--often", is_flag=True, help="Common.")
    @click.option("--rarely", is_flag=True, help="Rare.")
    def command(file, often, rarely):
        click.echo(f"{file} {often} {rarely}")

    assert listed(command, "--help") == {"--often", "--help", "--help-all"}
    assert listed(command, "--help-all") == {"--often", "--rarely", "--help", "--help-all"}
    assert testing.CliRunner().invoke(command, ["a", "--rarely"]).output == "a False True\n"
    assert [item.value for item in command.shell_complete(click.Context(command), "--r")] == ["--rarely"]
