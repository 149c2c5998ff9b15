"""Reads one value of a `.env` file as python-dotenv does and as Compose does, and spells a value so that both agree.

The module is pure. A value is given as it is written after the `=`, with its quotes. Neither reader sees the
environment, and both leave an unknown reference as it is written.
"""

import contextlib
import re
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

lazy from dotenv import variables

type Lookup = Callable[[str], str | None]
"""Returns the value of an earlier entry, or None if it has none."""

_QUOTES: Final = ("'", '"')
_ESCAPE: Final = re.compile(r"\\(0[0-3][0-7]{2}|.)", re.DOTALL)
_CONTROLS: Final = dict(zip("abfnrtv", "\a\b\f\n\r\t\v", strict=True))
_PYTHON_ESCAPES: Final = {"'": {"\\": "\\", "'": "'"}, '"': _CONTROLS | {"\\": "\\", "'": "'", '"': '"'}}
_COMPOSE_ESCAPES: Final = {
    "'": {"'": "'"},
    '"': _CONTROLS | {"\\": "\\", '"': '"', "$": "$$"} | {f"0{code:03o}": chr(code) for code in range(256)},
}
_PYTHON_COMMENT: Final = re.compile(r"\s#")
COMPOSE_BLANKS: Final = " \t\v\f\r\x85\xa0"
_GO_SPACES: Final = COMPOSE_BLANKS + "\u1680\u2028\u2029\u202f\u205f\u3000" + "".join(map(chr, range(0x2000, 0x200B)))
_DOLLAR: Final = re.compile(r"\$(?:(\$)|([A-Za-z_]\w*+)|\{(?:([A-Za-z_]\w*+)(\}|:?[-+?]))?)", re.ASCII)
_DEPTH: Final = 8  # of defaults within defaults; each level reads the rest of the value again
_BRACE: Final = re.compile(r"[{}\n]")
_IN_DOUBLE_QUOTES: Final = str.maketrans(
    {"\\": "\\\\", '"': '\\"'} | {control: f"\\{letter}" for letter, control in _CONTROLS.items()}
)
_ORDINARY: Final = re.compile(r"""[^\\$'"{}\a\b\f\n\r\t\v]+""")
_ANY_DOLLAR: Final = "${DOLLAR:-$}"
"""A dollar sign that is plain text for both readers wherever it stands."""


class Part(NamedTuple):
    text: str
    origin: str = ""
    """The entry whose value the text is."""
    is_unknown: bool = False
    """Whether the text is a reference to a name that no earlier entry has."""


def join(parts: Sequence[Part]) -> str:
    return "".join(part.text for part in parts)


def read_as_python(written: str, lookup: Lookup) -> list[Part]:
    """python-dotenv knows only `${NAME}` and `${NAME:-default}`, but within any quotes."""
    if (text := written.strip()).startswith(_QUOTES):
        text = _unquote(text, _PYTHON_ESCAPES)
    else:
        text = _PYTHON_COMMENT.split(written, maxsplit=1)[0].strip()
    if "${" not in text:
        return [Part(text)]

    parts = []
    for atom in variables.parse_variables(text):
        if not isinstance(atom, variables.Variable):
            parts.append(Part(atom.resolve({})))
        elif (value := lookup(atom.name)) is not None:
            parts.append(Part(value, atom.name))
        else:
            parts.append(Part(f"${{{atom.name}}}", is_unknown=True) if atom.default is None else Part(atom.default))
    return parts


def read_as_compose(written: str, lookup: Lookup) -> list[Part] | None:
    """Return None if Compose rejects the value."""
    if (text := written.lstrip(COMPOSE_BLANKS)).startswith("'"):
        return [Part(_unquote(text, _COMPOSE_ESCAPES))]
    if text.startswith('"'):
        text = _unquote(text, _COMPOSE_ESCAPES)
    else:
        text = written.partition(" #")[0].lstrip(COMPOSE_BLANKS).rstrip(_GO_SPACES)
    with contextlib.suppress(ValueError):
        return list(_interpolate(text, lookup, 0))
    return None


def _unquote(text: str, escapes: dict[str, dict[str, str]]) -> str:
    known = escapes[text[0]]
    return _ESCAPE.sub(lambda match: known.get(match[1], match[0]), text[1:-1])


def _interpolate(text: str, lookup: Lookup, depth: int) -> Iterator[Part]:
    """Raises `ValueError` for a reference that is invalid, or that requires a value which is missing."""
    end = 0
    while match := _DOLLAR.search(text, end):
        yield Part(text[end : match.start()])
        end, (escaped, bare, braced, operator) = match.end(), match.groups()
        if escaped:
            yield Part("$")
            continue
        if not (name := bare or braced) or depth > _DEPTH:
            raise ValueError
        value = lookup(name)
        if operator in {None, "}"}:
            yield Part(match[0], is_unknown=True) if value is None else Part(value, name)
            continue
        end = _find_closing_brace(text, end) + 1
        is_set = bool(value) if operator.startswith(":") else value is not None
        if operator.endswith("+" if is_set else "-"):
            yield from _interpolate(text[match.end() : end - 1], lookup, depth + 1)
        elif is_set:
            yield Part(value or "", name)
        elif operator.endswith("?"):
            raise ValueError
    yield Part(text[end:])


def _find_closing_brace(text: str, start: int) -> int:
    """Return the place of the matching brace, or else of the line's last one. Raises `ValueError` if it has none."""
    depth, last = 1, -1
    for match in _BRACE.finditer(text, start):
        if match[0] == "\n":
            break
        depth, last = (depth + 1, last) if match[0] == "{" else (depth - 1, match.start())
        if not depth:
            break
    if last < 0:
        raise ValueError
    return last


def spell(parts: Sequence[Part], *, hides_text: bool = False) -> str:
    """Return the plainest spelling that has this meaning for both readers. With `hides_text`, three dots stand for
    each stretch of characters that have no special meaning.
    """
    pieces = list[Part]()
    for part in parts:
        if not part.origin and pieces and not pieces[-1].origin:
            pieces[-1] = Part(pieces[-1].text + part.text)
        elif part.origin or part.text:
            pieces.append(Part(f"\0{part.origin}\0", part.origin) if part.origin else part)
    if hides_text:
        pieces = [one if one.origin else Part(_ORDINARY.sub("...", one.text)) for one in pieces]
    lookup = {one.origin: one.text for one in pieces if one.origin}.get

    def write(quote: str, escape: Callable[[str], str]) -> str:
        return quote + "".join(f"${{{one.origin}}}" if one.origin else escape(one.text) for one in pieces) + quote

    def is_exact(written: str) -> bool:
        readings = read_as_python(written, lookup), read_as_compose(written, lookup)
        return written.isprintable() and all(
            one is not None and join(one) == join(pieces) and not any(part.is_unknown for part in one)
            for one in readings
        )

    candidates = [] if any(not one.origin and one.text.startswith(_QUOTES) for one in pieces[:1]) else [write("", str)]
    if not any(one.text.endswith("\\") or "\\'" in one.text for one in pieces):
        candidates.append(write("'", lambda text: text.replace("'", "\\'")))
    candidates.append(write('"', lambda text: text.translate(_IN_DOUBLE_QUOTES)))
    always = write('"', lambda text: text.translate(_IN_DOUBLE_QUOTES).replace("$", _ANY_DOLLAR))
    return next(filter(is_exact, candidates), always)
