"""Commands that were probably written for a shell, and secrets that every server can read: warnings of rule S18. Pure."""

import posixpath
import re
from collections.abc import Iterator, Mapping, Sequence

from coordinator import role
from coordinator.support import redaction

Place = tuple[str | int, ...]

_SHELLS = frozenset(("sh", "ash", "bash", "busybox", "dash", "fish", "ksh", "zsh", "ssh", "su"))
_OPERATORS = frozenset(("|", "||", "&&", ">", ">>", "<", "2>&1"))
_COMPARING = frozenset(("[", "expr", "test"))
_VARIABLE = re.compile(
    r"(?:^|[=:])(\$(?:\{[A-Z_][A-Z0-9_]*\}|\([A-Z_][A-Z0-9_]*\)|[A-Z_][A-Z0-9_]*))(?=$|[/:,])"
)
_QUOTES = "\u201c\u201d\u201e\u2018\u2019\u00ab\u00bb"
"""Those that text processors put in place of straight ones."""
_ODD = ("\n~", "\n$", "=$", ":$")
"""What the looks of `of_command` find holds one of these, where each word stands behind a line break."""
_BY_SHELL = 'a shell does, as in [sh, -c, "exec PROGRAM $HOME/data"]'


def found(command: Sequence[str], environment: Mapping[str, str], directory: str) -> Iterator[role.Doubt]:
    """All of them; nearly every role has none, and costs one look at its words."""
    program = command[0]
    bare = program[0] not in "/{" and ("/" in program or " " in program)
    if bare or _is_odd(command):
        yield from of_command(("command",), command, directory)
    if environment and (
        redaction.names_secret("\n".join(environment)) or not "".join(environment.values()).isascii()
    ):
        yield from of_environment(environment)


def _is_odd(command: Sequence[str]) -> bool:
    text = "\n" + "\n".join(command)
    if not text.isascii() or not _OPERATORS.isdisjoint(command):
        return True
    return ("$" in text or "~" in text) and any(part in text for part in _ODD)


def of_command(place: Place, words: Sequence[str], directory: str) -> Iterator[role.Doubt]:
    """What its words show; `directory` is the working directory that the role names, if any."""
    program = words[0]
    names = {posixpath.basename(word) for word in words}
    if not names & _SHELLS:
        for index, word in enumerate(words):
            yield from _for_a_shell((*place, index), word, operators=not names & _COMPARING)
    if " " in program and "/" not in program:
        split = f"each argument is an item of the list: [{', '.join(program.split())}]"
        yield role.Doubt((*place, 0), f"the name of the program has a blank ({program!r})", split)
    if "/" in program and program[0] not in "/{~$" and not directory:
        message = f"{program} is looked for in the role's own folder on its server"
        hint = "write its whole path; one of `files` is {files}/NAME"
        yield role.Doubt((*place, 0), message, hint)
    for index, word in enumerate(words):
        yield from _quoted((*place, index), word)


def of_environment(environment: Mapping[str, str]) -> Iterator[role.Doubt]:
    """Secrets, unless the value is the path of a file, and quotes that belong to a value."""
    for name, value in environment.items():
        yield from _quoted(("environment", name), value)
        if value and value[0] not in "/{" and redaction.names_secret(name):
            message = f"every server can read {name} in the document"
            yield role.Doubt(
                ("environment", name), message, "let the program read it from a file of its server"
            )


def _for_a_shell(place: Place, word: str, *, operators: bool) -> Iterator[role.Doubt]:
    if word.startswith("~/"):
        yield role.Doubt(place, "no shell replaces ~ here", "write the whole path")
    elif "$" in word and (found := _VARIABLE.search(word)):
        yield role.Doubt(place, f"no shell replaces {found[1]} here", _BY_SHELL)
    elif operators and word in _OPERATORS:
        yield role.Doubt(place, f"the program gets {word} as an argument", _BY_SHELL)


def _quoted(place: Place, word: str) -> Iterator[role.Doubt]:
    if not word.isascii() and len(word) > 1 and word[0] in _QUOTES and word[-1] in _QUOTES:
        message = f"the quotes {word[0]} {word[-1]} are part of the text"
        yield role.Doubt(place, message, f'write straight ones: "{word[1:-1]}"')
