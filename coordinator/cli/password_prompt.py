"""Reads passwords from a prompt without echo or from the first line of stdin; never from an argument or a variable.

An existing password may have two readings: version 0.1.0 kept the byte-order mark of a file as part of the password,
so the second reading restores what it stored.
"""

import getpass
import sys
from collections.abc import Callable, Sequence

import click

from coordinator import errors, limits
from coordinator.cli import session
from coordinator.cli.http import api_client
from coordinator.host import secret_input
from coordinator.support import decoding

from_stdin = click.option(
    "--password-stdin", "from_stdin", is_flag=True, help="Read the password from the first line of stdin."
)


def present(shown: session.Session, *, from_stdin: bool, question: str = "password: ") -> tuple[str, ...]:
    """The readings of an existing password, to be tried in order. Raises `UsageError` where stdin is no terminal and
    no password was given.
    """
    if from_stdin:
        return _readings(shown, new=False)
    _somebody(shown)
    return (_typed(shown, question),)


def proven(readings: Sequence[str], ask: Callable[[str], api_client.Answer]) -> api_client.Answer:
    """The answer to the first reading that the system accepts. Raises as `ask` does."""
    *others, last = readings
    for password in others:
        try:
            return ask(password)
        except api_client.ProblemError as problem:
            if problem.problem.code != "unauthenticated":
                raise
    return ask(last)


def chosen(shown: session.Session, *, from_stdin: bool, whose: str) -> str:
    """Read a new password, twice on a terminal. Raises `UsageError`."""
    if from_stdin:
        password = _line(shown)
        if odd := secret_input.oddity(password):
            shown.message(f"the password: {odd}")
        return password
    _somebody(shown)
    first = _typed(shown, f"new password for {whose}: ")
    if len(first) < limits.PASSWORD_CHARACTERS_MIN:  # the system says so too, after the second prompt
        raise errors.UsageError(
            f"a password has {limits.PASSWORD_CHARACTERS_MIN} or more characters",
            hint="nothing was changed; try again: a few words are easy to remember and hard to guess",
        )
    if _typed(shown, "again: ") != first:
        raise errors.UsageError("the two are not the same", hint="nothing was changed; try again")
    return first


def prompt(shown: session.Session, question: str, otherwise: str = "") -> str:
    """Read a text with echo. Raises `UsageError` where stdin is no terminal."""
    _somebody(shown)
    shown.ask(f"{question} [{otherwise}]: " if otherwise else f"{question}: ")
    return _line(shown) or otherwise


def _somebody(shown: session.Session) -> None:
    if not shown.terminal:
        raise errors.UsageError(
            "there is no terminal to ask for a password on",
            hint="say --password-stdin, and the name as an argument",
        )


def _typed(shown: session.Session, question: str) -> str:
    if shown.stdin is sys.stdin.buffer:
        return decoding.composed(getpass.getpass(question, stream=sys.stderr))
    shown.ask(question)
    return _line(shown)


def _line(shown: session.Session) -> str:
    return _readings(shown, new=True)[0]


def _readings(shown: session.Session, *, new: bool) -> tuple[str, ...]:
    line, shown.stdin = secret_input.next_line(shown.stdin)
    result = secret_input.readings(line, secret_input.PIPED, new=True)
    if new:
        return result
    others = secret_input.readings(line, secret_input.PIPED, new=False)[1:]
    return (
        *result,
        *(item for item in others if item.encode(errors="ignore").decode() == item),
    )  # JSON is UTF-8
