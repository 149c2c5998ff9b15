"""Formats exceptions without the input that their texts quote.

A library that cannot parse something quotes it, and that may be a password, a token or a key: `Invalid header value
b'Bearer ...'`. Messages, logs and answers therefore take exception texts from here. Pure. Law: no function here
returns a value of an input; type, place in the code and position in the input are always included.
"""

import re
import traceback
import types
from collections.abc import Iterator

import msgspec

TEXT_CHARACTERS = 300
CHAIN = 10  # causes of one exception, and exceptions of one group, that are shown
_OWN = ("coordinator", "nodeagent", "bench")
_WITHOUT_INPUT = (
    ArithmeticError, AttributeError, EOFError, ImportError, IndexError, MemoryError, NameError, OSError, RecursionError,
    msgspec.MsgspecError,
)  # fmt: skip
"""Exceptions whose texts name only types, fields, modules and the system's own reasons."""
_SECRETS = re.compile(r"(tca_[0-9a-f]{12}_)[0-9a-f]{64}|(tc1\.[0-9a-f]{64}\.[0-9a-f]{12}\.)[0-9a-f]{64}")
_QUOTED = re.compile(r" '(?!\\.')[^'<>]{2,}'")
r"""Quotations of the input by the YAML reader, such as an alias or a tag; a single character like `'\t'` is allowed."""


_HIDDEN_NAMES = "PASSWORD|PASSWD|SECRET|TOKEN|API_?KEY|ACCESS_KEY|PRIVATE_KEY"
_SECRET_NAME = re.compile(rf"(?:^|_)(?:{_HIDDEN_NAMES})$", re.IGNORECASE | re.MULTILINE)
_SECRET_SETTING = re.compile(
    rf"""(\b(?:\w+_)?(?:{_HIDDEN_NAMES})["']?\s*[:=]\s*)("[^"]*"?|'[^']*'?|[^\s,}}\]]+)""", re.IGNORECASE
)


def names_secret(name: str) -> bool:
    """Whether a variable of this name usually holds a secret: `DB_PASSWORD`, and not `PASSWORD_FILE`; or one of
    several, each in a line.
    """
    return _SECRET_NAME.search(name) is not None


def masked(line: str) -> str:
    """A line of a document with stars for the values of such names; every other character keeps its place."""
    return _SECRET_SETTING.sub(lambda found: found[1] + "*" * len(found[2]), line)


def without_secrets(text: str) -> str:
    """Replace tokens and join lines by their public id."""
    return _SECRETS.sub(r"\1\2[hidden]", text)


def reason(wrong: BaseException) -> str:
    """The reason of an error, for use after a colon; system messages begin in lower case."""
    if isinstance(wrong, UnicodeDecodeError):
        return f"not {wrong.encoding.upper()} (byte {wrong.start})"
    if isinstance(wrong, UnicodeEncodeError):
        return f"no character of {wrong.encoding.upper()} (character {wrong.start})"
    text = _text(wrong) or type(wrong).__name__
    return text.lower() if isinstance(wrong, OSError) and wrong.strerror else text


def summary(wrong: BaseException) -> str:
    """One line about an unexpected exception: type, text where it contains no input, place in the code."""
    if isinstance(wrong, BaseExceptionGroup):
        return summary(wrong.exceptions[0])
    place = _place(wrong.__traceback__)
    return _headline(wrong) + (f" (at {place})" if place else "")


def stack(wrong: BaseException) -> str:
    """As Python prints an exception with its causes, without texts that may contain input."""
    return "\n".join(_stack(wrong, CHAIN))


def _stack(wrong: BaseException, left: int) -> Iterator[str]:
    cause = wrong.__cause__ or (None if wrong.__suppress_context__ else wrong.__context__)
    if cause is not None and left:
        yield from _stack(cause, left - 1)
        yield "\nled to\n"
    if wrong.__traceback__ is not None:
        yield "Traceback (most recent call last):"
        yield "".join(traceback.format_tb(wrong.__traceback__)).rstrip("\n")
    yield _headline(wrong)
    if isinstance(wrong, BaseExceptionGroup) and left:
        for exception in wrong.exceptions[:CHAIN]:
            yield from (f"  | {line}" for part in _stack(exception, left - 1) for line in part.split("\n"))


def _headline(wrong: BaseException) -> str:
    text = _text(wrong)
    return f"{type(wrong).__name__}: {text}" if text else type(wrong).__name__


def _text(wrong: BaseException) -> str:
    """The exception's text; empty where it may contain input. Our own exceptions follow the same rule."""
    if type(wrong).__module__.partition(".")[0] in _OWN:
        return str(wrong)
    if isinstance(wrong, OSError) and wrong.strerror:
        return str(wrong.strerror)
    if isinstance(wrong, _WITHOUT_INPUT) and not isinstance(wrong, UnicodeError):
        return str(wrong)[:TEXT_CHARACTERS]
    problem, mark = getattr(wrong, "problem", None), getattr(wrong, "problem_mark", None)
    if (
        isinstance(problem, str) and mark is not None
    ):  # an error of the YAML reader, which is not imported for this check
        return f"line {mark.line + 1}, column {mark.column + 1}: {_QUOTED.sub('', problem)}"
    return ""


def _place(trace: types.TracebackType | None) -> str:
    """`module:line`, the innermost one of this project where there is one."""
    place = ""
    for frame, line in traceback.walk_tb(trace):
        module = str(frame.f_globals.get("__name__", ""))
        if not place or module.partition(".")[0] in _OWN or not place.startswith(_OWN):
            place = f"{module}:{line}"
    return place
