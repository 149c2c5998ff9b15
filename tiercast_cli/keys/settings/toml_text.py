"""Reads a TOML file. `tomllib` checks the syntax and builds the values, and a second pass finds their positions."""

import bisect
import datetime as dt
import math
import re
import tomllib
from typing import Any, Final

from tiercast.common import limits, redaction
from tiercast_cli.keys.settings import settings_keys
from tiercast_core.formats import positions

TOKEN: Final = re.compile(
    r"#[^\n]*"
    r'|"""(?:[^"\\]|\\(?s:.)|"(?!""))*+"{0,5}'
    r"|'''(?:[^']|'(?!''))*+'{0,5}"
    r'|"(?:[^"\\\n]|\\.)*+"?'
    r"|'[^'\n]*+'?"
    r"|[\[\]{}=,\n]"
    r"|(?:[0-9]{4}-[0-9]{2}-[0-9]{2} (?=[0-9]{2}:))?[^\s\[\]{}=,#\"']++"
)
_BARE_KEY: Final = re.compile(r"[\w.-]+")
_PLACE: Final = re.compile(r" \(at (?:line ([0-9]+), column ([0-9]+)|end of document)\)$")
_STRAY: Final = re.compile("[\u00a0\u2018\u201c\u201e]|```")
_TOO_DEEP: Final = f"the document is nested too deeply (limit {limits.NESTING} levels)"

_Path = tuple[str | int, ...]


class InvalidError(Exception):
    """The text is not valid TOML. The message quotes no name or value."""

    def __init__(self, message: str, line: int, column: int = 1) -> None:
        super().__init__(message)
        self.message, self.line, self.column = message, line, column


def parse(file: str, text: str) -> settings_keys.Node:
    """Return the content of a file. Raises `InvalidError`."""
    locator = _Locator(text)
    locator.check_size()
    try:
        value = tomllib.loads(text)
    except ValueError as error:
        place = _PLACE.search(reason := redaction.reason(error))
        line, column = (int(place[1]), int(place[2])) if place and place[1] else (text.rstrip().count("\n") + 1, 1)
        cause = _PLACE.sub("", reason)
        if _STRAY.match(text.split("\n")[line - 1], column - 1):
            cause = "this is a no-break space, a typographic quote or a Markdown code fence"
        raise InvalidError(f"syntax: invalid TOML: {cause[:1].lower()}{cause[1:]}", line, column) from None
    locator.read_document()
    return _to_node(file, value, (), locator.marks)


def _to_node(file: str, value: Any, path: _Path, marks: dict[_Path, positions.PositionNode]) -> settings_keys.Node:  # noqa: ANN401 parsed data
    mark, written = marks[path], ""
    if isinstance(value, dict | list) and len(path) >= limits.NESTING:
        raise InvalidError(_TOO_DEEP, mark.line, mark.column)
    if isinstance(value, dict):
        value = {name: _to_node(file, one, (*path, name), marks) for name, one in value.items()}
    elif isinstance(value, list):
        value = [_to_node(file, one, (*path, index), marks) for index, one in enumerate(value)]
    elif isinstance(value, dt.date | dt.time):
        value = mark.written
    elif isinstance(value, float):  # like the other readers, this one gives a number without a value as 0.0
        value, written = value if math.isfinite(value) else 0.0, mark.written.replace("_", "").removeprefix("+")
    elif isinstance(value, int):
        written = str(value).lower()
    place = positions.PositionNode(mark.line, mark.column, mark.key_line, mark.key_column, None, written)
    return settings_keys.Node(value, file, place)


class _Locator:
    """Finds the position and the spelling of each value in a text that `tomllib` has accepted."""

    def __init__(self, text: str) -> None:
        self._tokens = [(one[0], one.start()) for one in TOKEN.finditer(text) if one[0][0] != "#"]
        self._lines = [0, *(match.end() for match in re.finditer("\n", text))]
        self._index = 0
        self._lengths: dict[_Path, int] = {}
        """The number of tables in each array of tables so far."""
        self.marks: dict[_Path, positions.PositionNode] = {(): positions.PositionNode(1, 1)}

    def check_size(self) -> None:
        """Reject what would cost `tomllib` quadratic time or its whole stack. The text need not be valid."""
        depth = dots = 0
        for word, offset in self._tokens:
            if word in "[]{}=,\n":
                depth, dots = depth + (word in "[{") - (word in "]}"), 0
            elif word[0] not in "\"'":
                dots += word.count(".")
                if len(word) > limits.STORE_KEY_BYTES:
                    raise InvalidError("syntax: invalid TOML: a name or a number is too long", *self._position(offset))
            if max(depth, dots) > limits.NESTING:
                raise InvalidError(_TOO_DEEP, *self._position(offset))

    def read_document(self) -> None:
        self._tokens = [one for one in self._tokens if one[0] != "\n"]
        table: _Path = ()
        while self._index < len(self._tokens):
            if self._accept("["):
                table = self._header()
            else:
                self._entry(table)

    def _header(self) -> _Path:
        is_array, place = self._accept("["), self._here()
        path = self._key((), "]")
        if not is_array:
            return path
        self._accept("]")
        self._lengths[path] = self._lengths.get(path, 0) + 1
        path = (*path, self._lengths[path] - 1)
        self.marks[path] = positions.PositionNode(*place)
        return path

    def _key(self, path: _Path, end: str) -> _Path:
        """Read a dotted key, which refers to the last table of each array that it passes through."""
        place, spelling = self._here(), ""
        while not self._accept(end):
            spelling += self._take()
        for name in _split_key(spelling):
            path = (*path, self._lengths[path] - 1, name) if path in self._lengths else (*path, name)
            self.marks.setdefault(path, positions.PositionNode(*place, *place))
        return path

    def _entry(self, table: _Path) -> None:
        place = self._here()
        self._value(self._key(table, "="), place)

    def _value(self, path: _Path, key: tuple[int, int]) -> None:
        place, word = self._here(), self._take()
        self.marks[path] = positions.PositionNode(*place, *key, None, word)
        count = 0
        while word in {"[", "{"} and not self._accept("]" if word == "[" else "}"):
            if word == "[":
                self._value((*path, count), (0, 0))
            else:
                self._entry(path)
            count += 1
            self._accept(",")

    def _take(self) -> str:
        self._index += 1
        return self._tokens[self._index - 1][0]

    def _accept(self, punctuation: str) -> bool:
        is_next = self._tokens[self._index][0] == punctuation
        self._index += is_next
        return is_next

    def _here(self) -> tuple[int, int]:
        return self._position(self._tokens[self._index][1])

    def _position(self, offset: int) -> tuple[int, int]:
        line = bisect.bisect_right(self._lines, offset)
        return line, offset - self._lines[line - 1] + 1


def _split_key(spelling: str) -> list[str]:
    if _BARE_KEY.fullmatch(spelling):
        return spelling.split(".")
    names, table = [], tomllib.loads(f"{spelling} = {{}}")
    while table:
        ((name, table),) = table.items()
        names.append(name)
    return names
