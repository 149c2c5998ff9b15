"""Finds likely mistakes in a program's parameters, which validation reports as warnings under rule S18.

The warnings cover commands that were probably written for a shell, and secrets in `environment`, which every server
can read.
"""

import posixpath
import re
from collections.abc import Iterator, Mapping, Sequence

from tiercast.common import redaction
from tiercast_core import role

Place = tuple[str | int, ...]

_SHELLS = frozenset(("sh", "ash", "bash", "busybox", "dash", "fish", "ksh", "zsh", "ssh", "su"))
_OPERATORS = frozenset(("|", "||", "&&", ">", ">>", "<", "2>&1"))
_COMPARING = frozenset(("[", "expr", "test"))
_VARIABLE = re.compile(r"(?:^|[=:])(\$(?:\{[A-Z_][A-Z0-9_]*\}|\([A-Z_][A-Z0-9_]*\)|[A-Z_][A-Z0-9_]*))(?=$|[/:,])")
_QUOTES = "\u201c\u201d\u201e\u2018\u2019\u00ab\u00bb"
"""The typographic quotes that word processors substitute for straight ones."""
_ODD = ("\n~", "\n$", "=$", ":$")
"""A quick filter for commands. If the words of a command, joined with line breaks, contain none of these
patterns, `for_command` has nothing to warn about.
"""
_BY_SHELL = 'run the command through a shell, as in [sh, -c, "exec PROGRAM $HOME/data"]'


def for_program(command: Sequence[str], environment: Mapping[str, str], directory: str) -> Iterator[role.Doubt]:
    """Yield the warnings about a program's command and environment variables. Most roles have no warnings, so the
    detailed checks run only if a quick scan finds something suspicious.
    """
    program = command[0]
    bare = program[0] not in "/{" and ("/" in program or " " in program)
    if bare or _needs_detailed_check(command):
        yield from for_command(("command",), command, directory)
    if environment and (
        redaction.is_secret_name("\n".join(environment)) or not "".join(environment.values()).isascii()
    ):
        yield from for_environment(environment)


def _needs_detailed_check(command: Sequence[str]) -> bool:
    text = "\n" + "\n".join(command)
    if not text.isascii() or not _OPERATORS.isdisjoint(command):
        return True
    return ("$" in text or "~" in text) and any(part in text for part in _ODD)


def for_command(place: Place, words: Sequence[str], directory: str) -> Iterator[role.Doubt]:
    """Yield a warning for each likely mistake in one command, such as shell syntax or a relative path. `place` is
    the command's path in the parameters, and `directory` is the role's working directory if the role sets one.
    """
    program = words[0]
    names = {posixpath.basename(word) for word in words}
    if not names & _SHELLS:
        for index, word in enumerate(words):
            yield from _check_shell_syntax((*place, index), word, operators=not names & _COMPARING)
    if " " in program and "/" not in program:
        split = f"write each argument as a separate list item: [{', '.join(program.split())}]"
        yield role.Doubt((*place, 0), f"the program name {program!r} contains a space", split, rejects_change=True)
    if "/" in program and program[0] not in "/{~$" and not directory:
        message = f"{program} is a relative path, so it is looked up in the role's state directory on the server"
        hint = "use an absolute path, or {files}/NAME for one of the role's own files"
        yield role.Doubt((*place, 0), message, hint)
    for index, word in enumerate(words):
        yield from _check_quotes((*place, index), word)


def for_environment(environment: Mapping[str, str]) -> Iterator[role.Doubt]:
    """Yield a warning for each variable that appears to contain a secret (file paths are exempt), and for each
    value in typographic quotes.
    """
    for name, value in environment.items():
        yield from _check_quotes(("environment", name), value)
        if value and value[0] not in "/{" and "{secret" not in value and redaction.is_secret_name(name):
            message = f"{name} looks like a secret, and every server can read the document"
            yield role.Doubt(
                ("environment", name),
                message,
                "store the value with `tiercast secret put`, and list the secret in the role's `secrets` parameter",
            )


def _check_shell_syntax(place: Place, word: str, *, operators: bool) -> Iterator[role.Doubt]:
    if word.startswith("~/"):
        yield role.Doubt(
            place, "~ is not expanded, because the command does not run in a shell", "use an absolute path"
        )
    elif "$" in word and (match := _VARIABLE.search(word)):
        yield role.Doubt(place, f"{match[1]} is not expanded, because the command does not run in a shell", _BY_SHELL)
    elif operators and word in _OPERATORS:
        yield role.Doubt(
            place,
            f"{word} is passed to the program as an argument, because the command does not run in a shell",
            _BY_SHELL,
        )


def _check_quotes(place: Place, word: str) -> Iterator[role.Doubt]:
    if not word.isascii() and len(word) > 1 and word[0] in _QUOTES and word[-1] in _QUOTES:
        message = f"the typographic quotes {word[0]} {word[-1]} become part of the value"
        yield role.Doubt(place, message, f'use straight quotes: "{word[1:-1]}"')
