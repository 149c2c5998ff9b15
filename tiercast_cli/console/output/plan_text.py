"""Prints a plan or a diff in colour. If the text was shortened, also prints the command that shows all of it."""

import re
import shlex

from tiercast.api import forecast
from tiercast_cli.console import session

_RED, _GREEN, _YELLOW, _CYAN = "31", "32", "33", "36"
_OF_LINES = {"    +": _GREEN, "    -": _RED, "    @": _CYAN}
_OF_ACTIONS = {
    "start": _GREEN,
    "stop": _RED,
    "restart": _YELLOW,
    "move": _YELLOW,
    "reload": _CYAN,
}
_ACTION = re.compile(r"(?: {4})?(start   |stop    |restart |move    |reload  )\S")
"""Matches an action in a plan. The indent is optional, because the plan of a migration indents the lines of each
step.
"""


def print_plan(console: session.Session, text: str, left_out: int = 0, whole: str = "") -> None:
    """Print a plan or a diff to standard output. If `left_out` items were omitted from the text, suggest the
    command `whole`, which shows everything.
    """
    console.say(text, paint=_colourise, is_prose=True)
    _print_omission_hint(console, left_out, whole)


def print_to_stderr(console: session.Session, text: str, left_out: int = 0, whole: str = "") -> None:
    """Print a plan or a diff to standard error. If `left_out` items were omitted from the text, suggest the command
    `whole`, which shows everything.
    """
    console.message(text, paint=_colourise)
    _print_omission_hint(console, left_out, whole)


def suggest_isolated_change(console: session.Session, predicted: forecast.Forecast | None) -> None:
    """If a change would start waiting changes on other servers, print the user's command in a form that would not."""
    if predicted is not None and predicted.early is not None and predicted.early.instead:
        words = (word for word in console.arguments if word != "--now")
        command = f"tiercast {shlex.join(words)} {predicted.early.instead}"
        console.message(f"  hint: to leave the other servers waiting, run `{command}`")


def _print_omission_hint(console: session.Session, left_out: int, whole: str) -> None:
    if left_out and whole:
        changes = "1 change is" if left_out == 1 else f"{left_out:,} changes are"
        console.message(f"{changes} not listed individually; to see everything, run: {whole}")


def _colourise(line: str) -> str:
    action = _ACTION.match(line)
    code = _OF_ACTIONS[action[1].strip()] if action else _OF_LINES.get(line[:5])
    return f"\x1b[{code}m{line}\x1b[0m" if code else line
