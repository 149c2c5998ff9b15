"""The fast path for YAML: parses a text without recording positions, which is enough if the text has no errors.

It returns None for anything unusual. `yaml_text` then parses the text again with positions, which takes about 50%
longer. Any value that the fast path returns is the value that `yaml_text` would return, without errors or
warnings.
"""

from typing import Any

import yaml

from tiercast.common import limits
from tiercast_core.formats import scalars

_Event = Any  # one of PyYAML's, whose stubs have no common base with anchor, tag and style
_BREAKS = ("\x85", "\u2028", "\u2029")  # libyaml treats them as line ends


class _UnsupportedError(Exception):
    """The fast path cannot handle the text, so `yaml_text` must parse it."""


def parse(text: str) -> dict[str, Any] | None:
    """Parse a YAML map quickly, without recording positions. Return None if the text has an error or anything
    unusual, in which case `yaml_text` must parse it.
    """
    if not text.isascii() and any(char in text for char in _BREAKS):
        return None
    try:
        return _Values(text).document()
    except _UnsupportedError, scalars.NumberRangeError, yaml.YAMLError:
        return None


class _Values:
    """Builds values from the parser events of one text by recursive descent."""

    def __init__(self, text: str) -> None:
        self._next = yaml.CSafeLoader(text).get_event
        self._names: dict[str, str] = {}
        """The interned unquoted keys. A large document repeats the same few keys many times."""

    def document(self) -> dict[str, Any]:
        self._next()  # the stream starts
        self._next()  # the document does, if there is one
        event: _Event = self._next()
        if type(event) is not yaml.MappingStartEvent:
            raise _UnsupportedError
        value: dict[str, Any] = self._below(event, 0)
        self._next()  # the document ends
        if type(self._next()) is not yaml.StreamEndEvent:
            raise _UnsupportedError
        return value

    def _below(self, event: _Event, depth: int) -> Any:  # noqa: ANN401 a map or a list
        if event.anchor is not None or event.tag is not None or depth >= limits.NESTING:
            raise _UnsupportedError
        return self._map(depth + 1) if type(event) is yaml.MappingStartEvent else self._list(depth + 1)

    def _map(self, depth: int) -> dict[str, Any]:
        values: dict[str, Any] = {}
        next_event, known = self._next, self._names
        event: _Event
        while type(event := next_event()) is not yaml.MappingEndEvent:
            if type(event) is not yaml.ScalarEvent or event.anchor is not None or event.tag is not None:
                raise _UnsupportedError
            key = known.get(event.value) or self._name(event)
            if key in values:
                raise _UnsupportedError
            event = next_event()
            if type(event) is yaml.ScalarEvent and event.anchor is None and event.tag is None:
                values[key] = event.value if event.style else scalars.resolve(event.value)
            else:
                values[key] = self._below(event, depth)
        return values

    def _name(self, event: _Event) -> str:
        """Return the text of a key that has not been seen before. Raises `_UnsupportedError` if the key is not a string
        or is the merge key `<<`.
        """
        if event.style:
            return str(event.value)
        name = scalars.resolve(event.value)
        if not isinstance(name, str) or name == "<<":
            raise _UnsupportedError
        return self._names.setdefault(name, name)

    def _list(self, depth: int) -> list[Any]:
        values: list[Any] = []
        next_event = self._next
        event: _Event
        while type(event := next_event()) is not yaml.SequenceEndEvent:
            if type(event) is yaml.ScalarEvent and event.anchor is None and event.tag is None:
                values.append(event.value if event.style else scalars.resolve(event.value))
            else:
                values.append(self._below(event, depth))
        return values
