"""The options and the confirmation that `tiercast store recover` and `tiercast server restore` share."""

import sys
from collections.abc import Callable

import click

from tiercast import errors
from tiercast.common import durations
from tiercast_cli.console import revision_number
lazy from coordinator.runtime.store import recovery, recovery_summary

REVISION = click.option(
    "--revision",
    type=revision_number.Revision(),
    default=None,
    metavar="N",
    help=(
        "Adopt this revision instead of the newest one that is found. Servers that run a newer revision go back to it."
    ),
)
YES = click.option("--yes", is_flag=True, help="Adopt the newest configuration without asking for confirmation.")
SUPERSEDE = click.option(
    "--supersede",
    is_flag=True,
    help="Continue even if the system has a working coordinator. Switch that coordinator off before this server "
    "starts. The keys that only it has are lost.",
)


def listen_option[Command: Callable[..., object]](default: str | None) -> Callable[[Command], Command]:
    return click.option(
        "--listen",
        "listen_s",
        default=default,
        show_default=default is not None,
        metavar="DURATION",
        callback=lambda _context, _option, text: None if text is None else durations.parse_seconds(text),
        help="First let the sites connect and report their revisions, for at most this long.",
    )


def print_progress(line: str) -> None:
    click.echo(line, err=True)


def confirm_recovery(result: recovery.SearchResult, revision: int | None, *, yes: bool) -> recovery.SearchResult:
    """Print what the recovery will do, and return the result with the revision that the operator has confirmed.
    Raises `UsageError` if there is no terminal to ask on.
    """
    result = result if revision is None else result.with_revision(revision)
    while True:
        for line in recovery_summary.summary(result):
            click.echo(line)
        if yes:
            return result
        if not sys.stdin.isatty():
            raise errors.UsageError(
                "the recovery needs confirmation, but there is no terminal; nothing was changed",
                hint="confirm with --yes",
            )
        question = "adopt this configuration? [y/N, or the number of another revision]"
        answer = click.prompt(question, default="", show_default=False, err=True).strip().lower()
        if answer in {"y", "yes"}:
            return result
        if not answer.removeprefix("r").isdecimal():
            raise click.Abort
        try:
            result = result.with_revision(int(answer.removeprefix("r")))
        except errors.NotFoundError as error:
            print_progress(f"{error.message}; {error.hint}")
