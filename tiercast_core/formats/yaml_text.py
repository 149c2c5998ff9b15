"""A strict YAML reader that records positions and checks each value before it builds the value.

Anchors, aliases, tags, merge keys, duplicate keys and keys that are not text are errors. A text therefore cannot
grow while it is read: memory and time are linear in its size, and the depth is limited. Only a settings file may
have anchors and merge keys, whose expansion is limited, and the tags `!reset` and `!override`.
"""

import re
from typing import Any

import msgspec
import yaml

from tiercast.common import limits
from tiercast_core.formats import document_stream, positions, scalars, syntax_errors

_Event = Any  # one of PyYAML's, whose stubs have no common base with anchor, tag and style

_TEMPLATES = "put shared settings in `templates`, and refer to a template with `like: NAME`"

ALIAS_VALUES = (
    100_000  # that all aliases of a settings file stand for; ten times the keys of the largest checked folder
)
ALIAS_CHARACTERS = 4 * 1024 * 1024  # as above; several times the largest transaction

_TAB = "\U0010f900"
_BREAKS = {"\x85": "\U0010f901", "\u2028": "\U0010f902", "\u2029": "\U0010f903"}
"""The characters that libyaml treats as line breaks, as YAML 1.1 did. They are replaced with private-use
characters during parsing.
"""
_HIDDEN = str.maketrans(_BREAKS)
_SHOWN = str.maketrans({_TAB: "\t"} | {hidden: char for char, hidden in _BREAKS.items()})
_TAB_FIRST = re.compile(r"([|>][-+0-9]*[ ]*(?:#[^\n]*)?\n(?:[ ]*\n)*[ ]+)\t")
"""Matches a tab directly after the indentation of a block scalar's first line. YAML allows such a tab, but
libyaml rejects it.
"""
_TAG_LAST = re.compile(rf"{positions.RESET}(?=[]}}])")
"""Matches a tag directly before a closing bracket. YAML allows that, but libyaml needs `_PADDING` in between."""
_PADDING = " \U0010f904"
_TAB_PROBLEM = "a tab character where an indentation space is expected"
_BLANK_TABS = 20  # the most lines to repair in one text; each repair parses the whole text again
_FOLDED_AWAY = re.compile(f"{_TAB}[ \t]*")


Text = document_stream.Text


def parse(source: Text) -> tuple[Any, positions.PositionNode] | None:
    """Parse a YAML text, and return its value together with the source positions. Return None if the text cannot be
    parsed.
    """
    text = source.text
    may_hide = text.isascii() or not any(chr(char) in text for char in _SHOWN)
    if may_hide and any(char in text for char in _BREAKS):
        text = text.translate(_HIDDEN)
    if may_hide and source.is_settings and _PADDING not in text:
        text = _TAG_LAST.sub(rf"\g<0>{_PADDING}", text)
    hidden = text != source.text
    try:
        return _compose(text, source, hidden=hidden)
    except yaml.YAMLError as first:
        text, error = _without_blank_tabs(text, first)
        if error is None:
            return _compose(text, source, hidden=hidden)
        with_tabs = _TAB_FIRST.sub(rf"\1{_TAB}", text) if may_hide and _TAB_PROBLEM in str(error) else text
        if with_tabs == text:
            _report_syntax_error(error, text, source)
            return None
    try:
        return _compose(with_tabs, source, hidden=True)
    except yaml.YAMLError as error:
        _report_syntax_error(error, with_tabs, source)
        return None


def _without_blank_tabs(text: str, error: yaml.YAMLError) -> tuple[str, yaml.YAMLError | None]:
    """Remove the tabs on empty lines and before comments, because libyaml rejects them although YAML allows them.
    Return the new text, and the parser's error for that text if there still is one.
    """
    remaining_error: yaml.YAMLError | None = error
    for _ in range(_BLANK_TABS):
        mark: Any = getattr(remaining_error, "problem_mark", None)
        lines = text.split("\n") if mark is not None and "\t" in text else []
        line = lines[mark.line] if lines and mark.line < len(lines) else ""
        if "\t" not in line[: len(line) - len(line.lstrip())] or line.strip()[:1] not in {"", "#"}:
            break
        lines[mark.line] = ""
        text = "\n".join(lines)
        remaining_error = _first_parse_error(text)
    return text, remaining_error


def _first_parse_error(text: str) -> yaml.YAMLError | None:
    try:
        for _event in yaml.parse(text, Loader=yaml.CSafeLoader):
            pass
    except yaml.YAMLError as error:
        return error
    return None


def _compose(text: str, source: Text, *, hidden: bool) -> tuple[Any, positions.PositionNode] | None:
    try:
        return _Composer(text, source, hidden=hidden).document()
    except _StopError:
        return None


def _report_syntax_error(error: yaml.YAMLError, text: str, source: Text) -> None:
    content = syntax_errors.explain(error, text, source.lines_before)
    source.report_error(content.position, content.message, content.hint)


def _restore_hidden_characters(text: str, style: str) -> str:
    """Restore the characters of a scalar that were hidden from libyaml.

    libyaml mishandles some tabs and Unicode line breaks, so they are replaced with private-use characters before
    parsing. A hidden tab is not restored if YAML's line folding would have removed it.
    """
    text = text.replace(positions.RESET + _PADDING, positions.RESET)
    return (text if style in {"|", ">"} else _FOLDED_AWAY.sub("", text)).translate(_SHOWN)


class _StopError(Exception):
    """Stops the parser after the error has been recorded."""


class _Composer:
    """Builds values from the parser events of one text by recursive descent, up to a maximum depth."""

    def __init__(self, text: str, source: Text, *, hidden: bool) -> None:
        self._source = source
        self._next = yaml.CSafeLoader(text).get_event
        self._hidden = hidden
        self._anchors: dict[str, tuple[Any, positions.PositionNode]] = {}
        self._alias_values, self._alias_characters = source.earlier_expansion
        self._names: dict[str, str] = {}
        """The interned unquoted keys. A large document repeats the same few keys many times."""
        self._path: list[str | int] = []

    def document(self) -> tuple[Any, positions.PositionNode] | None:
        result = None
        while (event := self._next()) is not None and not isinstance(event, yaml.StreamEndEvent):
            if not isinstance(event, yaml.DocumentStartEvent):
                continue
            if result is not None:
                hint = "put a line with --- before the second document, or remove the line with ... above it"
                self._report(event, "a second document starts here", hint)
                break
            result = self._value(self._next(), 0, 0)
        if result is None:
            hint = "" if self._source.is_schema else "create a first document with `tiercast example small`"
            self._source.report_error((1, 1), "the document is empty", hint)
        return result

    def _value(self, event: _Event, key_line: int, key_column: int) -> tuple[Any, positions.PositionNode]:
        """Build the value that starts with this event, and return it with its position. `_path` holds the value's
        path.
        """
        start, kind = event.start_mark, type(event)
        line, column = start.line + 1, start.column + 1
        if event.anchor is not None and self._source.is_settings:
            return self._alias_or_anchor(event, key_line, key_column)
        if event.anchor is not None:
            feature = "aliases" if kind is yaml.AliasEvent else "anchors"
            self._report(event, f"YAML {feature} are not supported", "" if self._source.is_schema else _TEMPLATES)
            if kind is yaml.AliasEvent:
                self._source.lost.stand_ins.append(tuple(self._path))
                return None, positions.PositionNode(line, column, key_line, key_column)
        if event.tag in {positions.RESET, positions.OVERRIDE} and self._source.is_settings:
            return self._tagged_value(event, key_line, key_column)
        if event.tag is not None:
            others = "; settings can have only !reset and !override" if self._source.is_settings else ""
            self._report(event, "YAML tags are not supported", f"remove the tag{others}")
        if kind is yaml.ScalarEvent:
            return self._scalar(event, key_line, key_column)
        if len(self._path) >= limits.NESTING:
            message = f"the document is nested too deeply (limit {limits.NESTING} levels)"
            self._source.report_error((line, column), message, path=tuple(self._path[:4]))
            raise _StopError
        value: Any
        below: Any
        value, below = self._mapping() if kind is yaml.MappingStartEvent else self._sequence()
        return value, positions.PositionNode(line, column, key_line, key_column, below)

    def _tagged_value(self, event: _Event, key_line: int, key_column: int) -> tuple[Any, positions.PositionNode]:
        tag, event.tag = event.tag, None
        is_in_list = any(isinstance(part, int) for part in self._path) and "<<" not in self._path
        if is_in_list or not key_line:
            hint = "a list is always replaced as a whole" if is_in_list else f"write it as `name: {tag}`"
            self._report(event, f"the tag {tag} must follow the name of a setting, outside any list", hint)
        value, mark = self._value(event, key_line, key_column)
        return value, msgspec.structs.replace(mark, tag=tag)

    def _alias_or_anchor(self, event: _Event, key_line: int, key_column: int) -> tuple[Any, positions.PositionNode]:
        name = event.anchor
        if type(event) is not yaml.AliasEvent:
            event.anchor = None
            self._anchors.pop(name, None)  # an alias within the value would be a cycle
            found = self._anchors[name] = self._value(event, key_line, key_column)
            return found
        if name not in self._anchors:
            hint = "put text that starts with * in quotes; an anchor must end before its alias, in the same file"
            self._report(event, "this alias has no anchor", hint)
            raise _StopError
        value, mark = self._anchors[name]
        try:
            self._count_expansion(event, value, mark, len(self._path))
        finally:
            self._source.expansion.values = self._alias_values
            self._source.expansion.characters = self._alias_characters
        return value, msgspec.structs.replace(mark, key_line=key_line, key_column=key_column)

    def _count_expansion(self, alias: _Event, value: Any, mark: positions.PositionNode, depth: int) -> None:  # noqa: ANN401 parsed data
        self._alias_values += 1
        self._alias_characters += len(value if isinstance(value, str) else mark.written)
        self._alias_characters += sum(map(len, value)) if isinstance(value, dict) else 0
        if self._alias_values > ALIAS_VALUES or self._alias_characters > ALIAS_CHARACTERS or depth > limits.NESTING:
            limit = f"{ALIAS_VALUES} values, {ALIAS_CHARACTERS} characters, {limits.NESTING} levels"
            self._report(alias, f"the aliases expand to too much (limit {limit})", "repeat fewer values")
            raise _StopError
        for name, below in mark.below.items() if isinstance(mark.below, dict) else enumerate(mark.below or ()):
            self._count_expansion(alias, value[name], below, depth + 1)

    def _scalar(self, event: _Event, key_line: int, key_column: int) -> tuple[scalars.Scalar, positions.PositionNode]:
        start, text, value = event.start_mark, event.value, event.value
        if self._hidden:
            text = value = _restore_hidden_characters(text, event.style)
        if not event.style and text[:1] in scalars.STARTS:
            value = self._resolve(event, text)
        written = "" if value is text and (event.style or not self._source.is_settings) else text
        return value, positions.PositionNode(start.line + 1, start.column + 1, key_line, key_column, None, written)

    def _resolve(self, event: _Event, text: str) -> scalars.Scalar:
        try:
            return scalars.resolve(text)
        except scalars.NumberRangeError as error:
            if self._source.is_settings:
                return 0.0
            self._report(event, str(error), f'write it in quotes: "{text[:60]}"')
            self._source.lost.stand_ins.append(tuple(self._path))
            return text

    def _mapping(self) -> tuple[dict[str, Any], dict[str, positions.PositionNode]]:
        values: dict[str, Any] = {}
        below: dict[str, positions.PositionNode] = {}
        next_event, path, known = self._next, self._path, self._names
        merged: list[tuple[Any, Any]] = []
        path.append("?")
        event: _Event
        while (kind := type(event := next_event())) is not yaml.MappingEndEvent:
            start, key, is_text = event.start_mark, None, True
            if self._source.is_settings and kind is yaml.ScalarEvent and not event.style and event.value == "<<":
                if merged:
                    self._report(event, "the merge key appears a second time", "write one list: `<<: [*A, *B]`")
                merged += self._merged_mappings(event)
                continue
            if kind is yaml.ScalarEvent and event.anchor is None and event.tag is None:
                key = known.get(event.value)
            if key is None:
                key = self._key(event)
                is_text = kind is not yaml.ScalarEvent or bool(event.style) or key in known  # only texts are interned
            path[-1] = "?" if key is None else key
            event = next_event()
            plain = type(event) is yaml.ScalarEvent and event.anchor is None and event.tag is None
            value, mark = (self._scalar if plain else self._value)(event, start.line + 1, start.column + 1)
            if key is not None and key not in values:
                values[key], below[key] = value, mark if is_text else msgspec.structs.replace(mark, has_text_key=False)
            elif key is not None:
                self._report_duplicate_key(key, start, below[key])
        path.pop()
        for more, marks in merged:  # the mapping's own names win, and then those of the first merged mapping
            for name in [name for name in more if name not in values]:
                values[name], below[name] = more[name], marks[name]
        return values, below

    def _merged_mappings(self, key: _Event) -> list[tuple[Any, Any]]:
        """Read the value of a merge key, and return the values and the positions of each of its mappings."""
        self._path[-1] = "<<"
        value, mark = self._value(self._next(), 0, 0)
        parts = list(zip(value, mark.below, strict=True)) if isinstance(mark.below, list) else [(value, mark)]
        if all(isinstance(one, dict) for one, _ in parts):
            return [(one, place.below) for one, place in parts]
        self._report(key, "a merge key needs a mapping or a list of mappings", "write it as `<<: *NAME`")
        return []

    def _report_duplicate_key(self, key: str, start: Any, first: positions.PositionNode) -> None:  # noqa: ANN401 a mark of PyYAML's
        where = self._source.line(first.key_line)
        message = f"the key {key!r} appears a second time (first in {where})"
        place, path = (start.line + 1, start.column + 1), tuple(self._path)
        self._source.report_error(place, message, "remove or rename one of the two keys", path=path)
        self._source.lost.parts.append(path)

    def _key(self, event: _Event) -> str | None:
        """Return the text of a key, or None if the key is invalid. The value of an invalid key is read and
        dropped.
        """
        self._path[-1] = "?"
        value, _ = self._value(event, 0, 0)
        self._path.pop()
        scalar = type(event) is yaml.ScalarEvent
        if scalar and not event.style and event.value == "<<":
            self._report(event, "YAML merge keys are not supported", "" if self._source.is_schema else _TEMPLATES)
        elif scalar and self._source.is_settings and not isinstance(value, str):
            self._path.append(event.value)
            return str(event.value)
        elif not isinstance(value, str):
            hint = f'write it in quotes: "{event.value[:60]}"' if scalar else ""
            self._report(event, "a key must be text, but YAML reads this key as another type", hint)
        else:
            self._path.append(value)
            return value if not scalar or event.style else self._names.setdefault(value, value)
        self._source.lost.parts.append(tuple(self._path))
        self._path.append("?")
        return None

    def _sequence(self) -> tuple[list[Any], list[positions.PositionNode]]:
        values: list[Any] = []
        below: list[positions.PositionNode] = []
        next_event, path = self._next, self._path
        path.append(0)
        event: _Event
        while (kind := type(event := next_event())) is not yaml.SequenceEndEvent:
            path[-1] = len(values)
            plain = kind is yaml.ScalarEvent and event.anchor is None and event.tag is None
            value, mark = (self._scalar if plain else self._value)(event, 0, 0)
            values.append(value)
            below.append(mark)
        path.pop()
        return values, below

    def _report(self, event: _Event, message: str, hint: str) -> None:
        """Report an error at the source position of a parser event, for the path that is currently being parsed."""
        start = event.start_mark
        self._source.report_error((start.line + 1, start.column + 1), message, hint, path=tuple(self._path))
