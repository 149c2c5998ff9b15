"""Rejects a settings file with far too many values or documents, from its tokens and before a parser builds them."""

import contextlib
import itertools
import re
from collections.abc import Iterator
from typing import Final

import yaml

from tiercast import errors
from tiercast.common import limits
from tiercast_cli.keys.settings import toml_text
from tiercast_core.formats import json_text

VALUES: Final = 200_000  # in one file, with the items of lists; twice the keys that a site can have
MERGED_VALUES: Final = 20_000  # in a file with three or more documents; twice the keys of the largest checked folder
DOCUMENTS: Final = 256  # in one file; Spring's files have one for each profile
_SEPARATOR: Final = re.compile(r"\n---(?!\S)")
_PROPERTIES_SEPARATOR: Final = re.compile(r"\n(?:---(?!\S)|[#!]---[^\S\n]*+$)", re.MULTILINE)
_ENTRY: Final = re.compile(r"^[ \t]*+[^\s#!]", re.MULTILINE)
_JSON_COMMA: Final = re.compile(r"""(?:[^",/#]++|"(?:[^"\\\n]++|\\.)*+"?|(?://|#).*+|/\*(?s:.*?)(?:\*/|\Z)|/)*+,?""")


def check(file: str, text: str, form: str) -> None:
    """Raise `TooLargeError` if a text has too much. `form` is the format that the file's name announces."""
    separators = (_PROPERTIES_SEPARATOR if form == ".properties" else _SEPARATOR).finditer(text)
    if (count := len(list(itertools.islice(separators, DOCUMENTS)))) == DOCUMENTS:
        raise errors.TooLargeError(
            f"{file} has too many documents (limit {DOCUMENTS})", hint="join the documents that have the same condition"
        )
    limit = MERGED_VALUES if count > 1 else VALUES  # the first separator may follow a comment
    if text.count("\n") + text.count(",") < limit:
        return
    values: Iterator[object]
    if form in {".env", ".properties"}:
        values = _ENTRY.finditer(text)
    elif form == "TOML":
        values = _scan_toml(text)
    elif json_text.start(text) >= 0 or text.lstrip().startswith("/"):
        values = (match for match in _JSON_COMMA.finditer(text) if match[0])
    else:
        values = _scan_yaml(text)
    if any(itertools.islice(values, limit, None)):
        raise errors.TooLargeError(
            f"{file} has too many values (limit {limit})",
            hint="apply one subfolder at a time, or load bulk data with `tiercast kv import`",
        )


def _scan_yaml(text: str) -> Iterator[bool]:
    """Yield once for each value that is not a mapping or a list with content, up to the first syntax error."""
    next_event = yaml.CSafeLoader(text).get_event
    outer, is_mapping, is_name, previous = list[bool](), False, False, None
    with contextlib.suppress(yaml.YAMLError):
        while (kind := type(next_event())) is not yaml.StreamEndEvent and len(outer) <= limits.NESTING:
            if kind is yaml.ScalarEvent or kind is yaml.AliasEvent:
                if not is_name:
                    yield True
                is_name = is_mapping and not is_name
            elif kind is yaml.MappingStartEvent or kind is yaml.SequenceStartEvent:
                outer.append(is_mapping)
                is_mapping = is_name = kind is yaml.MappingStartEvent
            elif kind is yaml.MappingEndEvent or kind is yaml.SequenceEndEvent:
                if previous in {yaml.MappingStartEvent, yaml.SequenceStartEvent}:
                    yield True
                is_mapping = is_name = outer.pop()
            previous = kind


def _scan_toml(text: str) -> Iterator[bool]:
    """Yield once for each entry, and for each further item of a list."""
    brackets: list[str] = []
    for match in toml_text.TOKEN.finditer(text):
        if (word := match[0]) == "=" or (word == "," and brackets[-1:] == ["["]):
            yield True
        elif word in {"[", "{"}:
            brackets.append(word)
        elif word in {"]", "}"}:
            del brackets[-1:]
