"""Formats plain data as YAML in block style, with short lists on one line. The module is pure.

PyYAML's writer is not used, because it escapes emoji and tabs, and leaves the strings `1e3` and `0o17` unquoted, which
YAML 1.2 reads as numbers. For 2,000 roles, it also takes over three times as long with libyaml, and over ten times as
long without it. Any YAML parser reads this module's output back as the same data.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import msgspec

_PLAIN = re.compile(r"[A-Za-z/][A-Za-z0-9_./@+-]*", re.ASCII)
_MEANS_MORE = frozenset({"null", "true", "false", "yes", "no", "on", "off", "y", "n"})
_UNSEEN = (
    "\x00-\x08\x0b-\x1f\x7f-\xa0\xad\u200b\u200e\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff0-\uffff"
    "\U0010f900-\U0010f90f"
)
"""The characters that are written as escapes, because they are invisible or a YAML parser treats them as
line breaks.
"""
_ESCAPED = re.compile(f'["\\\\\t\n{_UNSEEN}]')
_NOT_IN_BLOCK = re.compile(f"[{_UNSEEN}]")
_SHORT = {'"': '\\"', "\\": "\\\\", "\t": "\\t", "\n": "\\n", "\r": "\\r"}
_INLINE_CHARACTERS = 100
_KEY_CHARACTERS = 900  # readers do not find the colon after a longer key
_STEP = "  "


def dump(value: Mapping[str, Any]) -> str:
    """Format a map, with its keys in their own order. A `msgspec.Raw` value is written as it is."""
    return "\n".join((*_map(value, ""), ""))


def _map(value: Mapping[str, Any], margin: str) -> Iterator[str]:
    """Yield the YAML lines of a mapping, each indented by `margin`."""
    for key, item in value.items():
        written = _format_string(key)
        head = f"{margin}{written}:" if len(written) <= _KEY_CHARACTERS else f"{margin}? {written}\n{margin}:"
        yield from _value_lines(head, item, margin)


def _list(value: Sequence[Any], margin: str) -> Iterator[str]:
    for item in value:
        if isinstance(item, dict) and item:
            first, *others = _map(item, margin + _STEP)
            yield f"{margin}- {first[len(margin) + len(_STEP) :]}"
            yield from others
        else:
            yield from _value_lines(f"{margin}-", item, margin)


def _value_lines(head: str, value: Any, margin: str) -> Iterator[str]:  # noqa: ANN401 plain data of any shape
    """Yield the YAML lines of a value. `head` is the text that introduces the value, which is either a key with its
    colon or the dash of a list item.
    """
    if isinstance(value, dict) and value:
        yield head
        yield from _map(value, margin + _STEP)
    elif isinstance(value, list | tuple) and not _fits_a_line(value):
        yield head
        yield from _list(value, margin + _STEP)
    elif isinstance(value, str) and "\n" in value and value.strip("\n") and not _NOT_IN_BLOCK.search(value):
        yield f"{head} {_literal_block(value, margin + _STEP)}"
    else:
        yield f"{head} {_flow(value)}"


def _fits_a_line(values: Sequence[Any]) -> bool:
    short = sum(len(str(item)) + 2 for item in values) <= _INLINE_CHARACTERS
    return short and not any(isinstance(item, dict | list) for item in values)


def _literal_block(text: str, margin: str) -> str:
    """Format a multi-line string as a YAML literal block (`|`). The block's header gets the indicators that
    preserve leading spaces and trailing line breaks.
    """
    indentation = str(len(_STEP)) if text.lstrip("\n")[0] in " \t" else ""
    ending = "" if not text.endswith("\n") else "\n"
    chomping = "+" if text.endswith("\n\n") else "" if ending else "-"
    lines = (margin + line if line else "" for line in text.removesuffix(ending).split("\n"))
    return "\n".join((f"|{indentation}{chomping}", *lines))


def _flow(value: Any) -> str:  # noqa: ANN401 a scalar, or a list or map that fits a line
    if isinstance(value, str):
        return _format_string(value)
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(_flow, value))}]"
    if isinstance(value, float):
        written = repr(value)
        return written if "." in written else written.replace("e", ".0e", 1)  # YAML 1.1 requires the dot
    return msgspec.json.encode(value).decode()


def _format_string(text: str) -> str:
    """Format a string as a YAML scalar. Quote it unless every YAML parser would read it as a string without
    quotes.
    """
    if _PLAIN.fullmatch(text) and text.lower() not in _MEANS_MORE:
        return text
    return f'"{_ESCAPED.sub(_escape_character, text)}"'


def _escape_character(match: re.Match[str]) -> str:
    character = match[0]
    code = ord(character)
    return _SHORT.get(character) or (
        f"\\x{code:02x}" if code < 0x100 else f"\\u{code:04x}" if code < 0x10000 else f"\\U{code:08x}"
    )
