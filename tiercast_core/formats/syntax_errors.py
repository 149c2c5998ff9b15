"""Turns libyaml's errors into messages that say where the mistake is and how to correct it."""

import re
from collections.abc import Sequence
from typing import Any

import msgspec
import yaml

from tiercast.common import redaction

_FORBIDDEN = re.compile("[^\t\n\r\x20-\x7e\x85\xa0-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")
_ESCAPES = "in double quotes, a backslash starts an escape sequence; write \\\\, or put the text in single quotes"
_INDENTATION = "indent the keys of one map, or the items of one list, by the same number of spaces"
_TABS = "indent with spaces"
_SHOWN = 60  # characters of a value that a hint repeats
_INDICATORS = "@`%*&!|>[]{}"
_NOT_HERE = "mapping values are not allowed in this context"
_INVALID = "the text is not valid YAML at this point"
_PROBLEMS = {
    "found unknown escape character": "the escape sequence is not valid",
    "did not find expected hexdecimal number": "the escape sequence is not valid",
    "found invalid Unicode character escape code": "the escape sequence does not stand for a valid Unicode character",
    _NOT_HERE: "a colon is not allowed here",
    "found unexpected ':'": "a colon is not allowed here",
    "did not find expected key": "a key is expected here",
    "did not find expected '-' indicator": "a list item is expected here",
    "did not find expected node content": "a value is expected here",
    "block sequence entries are not allowed in this context": "a list item cannot start here",
    "did not find expected ',' or '}'": "a comma or } is expected here",
    "did not find expected ',' or ']'": "a comma or ] is expected here",
    "did not find expected <document start>": "there is more text after the end of the document",
    "could not find expected ':'": "a key has no colon",
    "found character that cannot start any token": "a value cannot start with this character",
}
"""Maps each problem that libyaml reports to the message that Tiercast shows for it."""
_HINTS = {
    "found unknown escape character": _ESCAPES,
    "did not find expected hexdecimal number": _ESCAPES,
    "found invalid Unicode character escape code": _ESCAPES,
    _NOT_HERE: "if the text contains ': ', put it in quotes; otherwise check the indentation",
    "found unexpected ':'": "put text that contains a colon, such as an IPv6 address, in quotes",
    "did not find expected key": _INDENTATION,
    "did not find expected '-' indicator": _INDENTATION,
    "block sequence entries are not allowed in this context": "start the list on a new line below its key",
    "did not find expected ',' or '}'": "add a comma before this point, or add the closing }",
    "did not find expected ',' or ']'": "add a comma before this point, or add the closing ]",
    "did not find expected <document start>": "start a second document with a line that contains only ---",
    "could not find expected ':'": "write a key with a colon after it, and put text that spans several lines in quotes",
}


class ParseError(msgspec.Struct, frozen=True):
    """An error message with its hint and its position in the text. Lines and columns start at 1."""

    position: tuple[int, int]
    message: str
    hint: str = ""


_NO_COLON = re.compile(r"(?P<indent>[ ]*)(?:- )?(?P<key>[\w-]+)(?::|=|[ ]+)(?P<value>[^\s:#][^:#]*)")
_ODD_BLANK = re.compile("[\xa0\u1680\u2000-\u200b\u202f\u205f\u2060\u3000\ufeff]")
_OTHER_LANGUAGE = re.compile(r"\s*(?:(?P<fence>```|~~~)|(?P<comment>//|/\*))")


def explain(error: yaml.YAMLError, text: str, lines_before: int) -> ParseError:
    """Convert a YAML parser error to a message with a position and a hint. `lines_before` is the number of lines in
    the file that precede `text`.
    """
    forbidden = _FORBIDDEN.search(text)
    if isinstance(error, yaml.reader.ReaderError) and forbidden:
        line = text.count("\n", 0, forbidden.start())
        column = forbidden.start() - text.rfind("\n", 0, forbidden.start())
        return ParseError(
            (line + 1, column),
            f"the control character U+{ord(forbidden[0]):04X} is not allowed in a document",
        )
    problem = getattr(error, "problem", None) or str(error)
    mark, start = getattr(error, "problem_mark", None), getattr(error, "context_mark", None)
    if mark is None:
        return ParseError((1, 1), f"syntax: {_INVALID}")
    if problem == "found unexpected end of stream" and start is not None:
        return ParseError(
            _place(start),
            "syntax: the quote that opens here is not closed",
            "add the closing quote; inside single quotes, write '' for a quote character",
        )
    foreign = _OTHER_LANGUAGE.match(text)
    if foreign is not None:
        return _foreign_syntax_error(foreign)
    quoted = _unclosed_quote_position(text, mark.line)
    if quoted is not None:
        message = f"syntax: the quote that opens here is not closed until line {mark.line + 1 + lines_before}"
        return ParseError(_place(quoted), message, "add the closing quote at the end of the text")
    where = (
        ""
        if start is None or start.line == mark.line
        else f" (in the entry that starts on line {start.line + 1 + lines_before})"
    )
    message = f"syntax: {_PROBLEMS.get(problem, _INVALID)}{where}"
    lines = text.split("\n", mark.line + 1)[: mark.line + 1]
    if start is not None and "alias" in (getattr(error, "context", None) or ""):
        hint = 'put text that starts with * in quotes, as in "*/5 * * * *"'
        return ParseError(_place(start), "syntax: a value cannot start with *", hint)
    odd = _ODD_BLANK.search("\n".join(lines[-2:]))
    if odd is not None:
        return ParseError(
            _place(mark),
            message,
            f"the line contains the character U+{ord(odd[0]):04X}, which looks like a space; replace "
            "it with a normal space",
        )
    joined = _missing_colon_error(lines, mark.line) if problem == _NOT_HERE else None
    if joined is not None:
        return joined
    hint = _HINTS.get(problem) or _hint_for_character(lines, mark, problem)
    if hint == _TABS:
        message = "syntax: YAML does not allow a tab here"
    return ParseError(_place(mark), message, hint)


def _missing_colon_error(lines: Sequence[str], line: int) -> ParseError | None:
    """Return an error if the previous line is `key:value` or `key value` instead of `key: value`. YAML would join
    such a line and the next key into one string.
    """
    above = next((number for number in range(line - 1, -1, -1) if lines[number].strip()), None)
    match = None if above is None else _NO_COLON.fullmatch(lines[above].rstrip())
    below = lines[line]
    if above is None or match is None or len(below) - len(below.lstrip(" ")) != len(match["indent"]):
        return None
    hint = redaction.mask_line(f"write {match['key']}: {match['value'][:_SHOWN]}")
    return ParseError(
        (above + 1, len(match["indent"]) + 1), "syntax: a key must be followed by a colon and a space", hint
    )


def _foreign_syntax_error(match: re.Match[str]) -> ParseError:
    """Return the error for a text that starts with a Markdown code fence or with another language's comment
    syntax.
    """
    line = match.string.count("\n", 0, match.end()) + 1
    if match["fence"]:
        return ParseError(
            (line, 1),
            "syntax: this line is a Markdown code fence",
            "remove this line and the closing code fence at the end of the block",
        )
    return ParseError((line, 1), "syntax: YAML does not allow this kind of comment", "start the comment with #")


def _place(mark: Any) -> tuple[int, int]:  # noqa: ANN401 PyYAML's, which counts from 0
    return mark.line + 1, mark.column + 1


def _unclosed_quote_position(text: str, line: int) -> Any:  # noqa: ANN401 a mark of PyYAML's
    """Return the position of an opening quote whose closing quote was probably forgotten, or None if there is none.

    Only the last quoted string before the syntax error is examined. That string is suspicious if it spans several
    lines and ends on `line`.
    """
    last: Any = None
    try:
        for event in yaml.parse(text, Loader=yaml.CSafeLoader):
            if isinstance(event, yaml.ScalarEvent) and event.style in {"'", '"'}:
                last = event
    except yaml.YAMLError:
        pass
    return last.start_mark if last is not None and last.start_mark.line < last.end_mark.line == line else None


def _hint_for_character(lines: Sequence[str], mark: Any, problem: str) -> str:  # noqa: ANN401 as above
    character = lines[mark.line][mark.column : mark.column + 1] if mark.line < len(lines) else ""
    if character == "\t" or "tab character" in problem:
        return _TABS
    if character in {":", ","}:
        return "put text that starts with a colon or comma, such as an IPv6 address, in quotes"
    return f"put text that starts with {character} in quotes" if character and character in _INDICATORS else ""
