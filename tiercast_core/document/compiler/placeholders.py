"""Finds the placeholders in the texts of a source document.

A placeholder is `{word}` or `{kind:argument}`, and an argument may contain placeholders itself. As on the servers,
`${word}`, `%{word}` and `{{word}}` are plain text.
"""

import enum
import re
from collections.abc import Iterator, Mapping

import msgspec

from tiercast_core.document import secret_references

OF_THE_SERVER = ("files", "state", "server", "address", "role", "site", "active")
"""The placeholders that a server fills in when it starts a program."""
OF_THE_PLACE = ("site", "server", "role")
"""The placeholders for a role's site, server and name. The compiler fills them in, except in texts whose
placeholders the server fills in.
"""
REFERENCES = ("address", "port")
PASSED_ON: Mapping[str, str] = {
    "artifact": "artifacts",
    **dict.fromkeys(("secret", *secret_references.INSERTED), "secrets"),
}
"""The kinds of `{kind:name}` that a server fills in, each with the role parameter that must declare the name.

With the entry `"secret": "secrets"`, the compiler checks `{secret:db}` against `params.secrets` and leaves it in place.
"""
INDEX = "index"
"""The number of a copy of a role that has a `count`."""
VARIABLE = "var"
LITERAL = "literal"

_PLACEHOLDER = re.compile(
    r"(?<![$%])\{(?:(?P<kind>[a-z_]{2,20})(?::(?P<argument>(?:[^\s{}]|\{[^\s{}]{1,99}\}){1,200}))?\}"
    r"|(?P<malformed>(?:var:|(?:address|port):[A-Za-z0-9_-]{0,99}\{)[^{}\n]{0,80}\}?))"
)
MALFORMED = "malformed"


class FillingComponent(enum.Enum):
    """The component that fills in `{site}`, `{server}` and `{role}` in a text."""

    SERVER = "server"
    """The server fills in the placeholders. This applies to the commands, the environment and the files of a
    program.
    """
    COMPILER = "compiler"
    RESTART_CHECK = "restart check"
    """The compiler fills in these three, and the server the others. This applies to `restart_when.exec`."""


class Placeholder(msgspec.Struct, frozen=True, gc=False):
    """One placeholder that the compiler has to fill in or check."""

    word: str
    """The placeholder as written, with its braces."""
    kind: str
    argument: str | None


class Text(msgspec.Struct, frozen=True, eq=False, gc=False):
    """A string that has been split into plain text and placeholders."""

    pieces: tuple[str | int, ...]
    """The parts of the text. Each part is plain text or an index into `slots`."""
    slots: tuple[Placeholder, ...]
    """The distinct placeholders of the text."""


def parse(text: str, filler: FillingComponent) -> Text:
    """Split a text into plain text and placeholders. A placeholder that the compiler neither fills in nor checks
    is treated as plain text.
    """
    pieces: list[str | int] = []
    indexes: dict[Placeholder, int] = {}
    end = 0
    for match in matches(text, filler):
        slot = Placeholder(match[0], match["kind"] or MALFORMED, match["argument"])
        if match.start() > end:
            pieces.append(text[end : match.start()])
        pieces.append(indexes.setdefault(slot, len(indexes)))
        end = match.end()
    if end < len(text):
        pieces.append(text[end:])
    return Text(tuple(pieces), tuple(indexes))


def matches(text: str, filler: FillingComponent) -> Iterator[re.Match[str]]:
    """Yield the placeholders that the compiler has to fill in or check."""
    for match in _PLACEHOLDER.finditer(text):
        start, end = match.span()
        if text[start - 1 : start] == "{" and (text[end : end + 1] == "}" or match["malformed"]):
            continue
        if filler is FillingComponent.SERVER and match["argument"] is None and match["kind"] in OF_THE_SERVER:
            continue
        yield match


def known_names() -> tuple[str, ...]:
    """Return the names of all known placeholders. A placeholder that takes an argument is listed with a trailing
    colon, such as `var:`.
    """
    return (*OF_THE_SERVER, INDEX, *(f"{kind}:" for kind in (VARIABLE, *REFERENCES, LITERAL, *PASSED_ON)))
