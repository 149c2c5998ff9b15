"""Formats exceptions without the input that their messages quote.

A library that fails to parse something often quotes it, and the input may be a password, a token or a key, as in
`Invalid header value b'Bearer ...'`. All messages, logs and responses therefore take exception texts from this
module. The result never contains an input value, but keeps the exception type, the location in the code and the
position in the input.
"""

import re
import traceback
import types
from collections.abc import Iterator

import msgspec

TEXT_CHARACTERS = 300
CHAIN = 10  # causes of one exception, and exceptions of one group, that are shown
_OWN = ("tiercast", "tiercast_cli", "tiercast_core", "coordinator", "nodeagent", "bench")
_WITHOUT_INPUT = (
    ArithmeticError, AttributeError, EOFError, ImportError, IndexError, MemoryError, NameError, OSError, RecursionError,
    msgspec.MsgspecError,
)  # fmt: skip
"""The exception types whose messages never quote input. These messages contain only system error texts and the
names of types, fields and modules.
"""
_SECRETS = re.compile(r"(tca_[0-9a-f]{12}_)[0-9a-f]+|(tc1\.[0-9a-f]{64}\.[0-9a-f]{12}\.)[0-9a-f]{64}")
_TOKEN_PART = re.compile(r"(?<=tca_[0-9a-f]{12}_)[0-9a-f]+")
_QUOTED = re.compile(r" '(?!\\.')[^'<>]{2,}'")
"""Matches the pieces of input that YAML error messages quote, such as an alias or a tag. A single quoted character,
such as an escaped tab, is not matched.
"""
_TOML_QUOTED = re.compile(r"""(?<=declare) \(.*\)(?= twice)|(?<=namespace) \(.*\)(?= \(at)|(?<=key) ['"].*['"]""")
"""Matches the names that TOML error messages quote. Apart from names, they quote at most one character."""


_HIDDEN_NAMES = "PASSWORD|PASSWD|SECRET|TOKEN|API_?KEY|ACCESS_KEY|PRIVATE_KEY"
_SECRET_NAME = re.compile(rf"(?:^|_)(?:{_HIDDEN_NAMES})$", re.IGNORECASE | re.MULTILINE)
_SECRET_SETTING = re.compile(
    rf"""(\b(?:\w+_)?(?:{_HIDDEN_NAMES})["']?\s*[:=]\s*)("[^"]*"?|'[^']*'?|[^\s,}}\]]+)""", re.IGNORECASE
)
_SECRET_LINE = re.compile(rf"""^([ \t-]*+(?:\w+_)?(?:{_HIDDEN_NAMES})\s*[:=]\s*+)([^"'{{\[].*)""", re.IGNORECASE)
"""A setting that begins its line. Its unquoted value may contain spaces and commas."""
_URL_PASSWORD = re.compile(r"(://[^\s/:]{0,256}+:)(?![0-9]+/)((?:(?!://)\S){1,1024})(?=@)")


def is_secret_name(name: str) -> bool:
    """Return whether a variable with this name usually holds a secret, such as `DB_PASSWORD` but not
    `PASSWORD_FILE`. Several names may be given, one per line.
    """
    return _SECRET_NAME.search(name) is not None


def mask_line(line: str) -> str:
    """Hide the secrets in one line of a document. If a setting has a name such as `DB_PASSWORD`, its value is
    replaced with asterisks, and so are the secret part of a token and the password of a URL. All other characters keep
    their positions.
    """
    line = _TOKEN_PART.sub(lambda match: "*" * len(match[0]), mask_urls(line))
    for pattern in (_SECRET_LINE, _SECRET_SETTING):
        line = pattern.sub(lambda match: match[1] + "*" * len(match[2]), line)
    return line


def mask_urls(text: str) -> str:
    """Replace the password of each URL with as many asterisks."""
    return _URL_PASSWORD.sub(lambda match: match[1] + "*" * len(match[2]), text)


def redact_tokens(text: str) -> str:
    """Replace API tokens and join tokens with their public ids."""
    return _SECRETS.sub(r"\1\2[hidden]", text)


def reason(wrong: BaseException) -> str:
    """Return a short description of an exception for the end of a message such as `cannot read FILE: ...`. If
    the exception's message could reveal a secret, the name of its class is returned instead. A system error text is
    converted to lower case.
    """
    if isinstance(wrong, UnicodeDecodeError):
        return f"not {wrong.encoding.upper()} (byte {wrong.start})"
    if isinstance(wrong, UnicodeEncodeError):
        return f"character {wrong.start} cannot be encoded as {wrong.encoding.upper()}"
    text = _safe_message(wrong) or type(wrong).__name__
    return text.lower() if isinstance(wrong, OSError) and wrong.strerror else text


def summary(wrong: BaseException) -> str:
    """Summarise an unexpected exception in one line: its type, its message if that quotes no input, and its
    location in the code.
    """
    if isinstance(wrong, BaseExceptionGroup):
        return summary(wrong.exceptions[0])
    place = _code_location(wrong.__traceback__)
    return _headline(wrong) + (f" (at {place})" if place else "")


def format_safe_traceback(wrong: BaseException) -> str:
    """Format a traceback as Python does, but without messages that may quote input."""
    return "\n".join(_stack(wrong, CHAIN))


def _stack(error: BaseException, left: int) -> Iterator[str]:
    cause = error.__cause__ or (None if error.__suppress_context__ else error.__context__)
    if cause is not None and left:
        yield from _stack(cause, left - 1)
        yield "\nled to\n"
    if error.__traceback__ is not None:
        yield "Traceback (most recent call last):"
        yield "".join(traceback.format_tb(error.__traceback__)).rstrip("\n")
    yield _headline(error)
    if isinstance(error, BaseExceptionGroup) and left:
        for exception in error.exceptions[:CHAIN]:
            yield from (f"  | {line}" for part in _stack(exception, left - 1) for line in part.split("\n"))


def _headline(error: BaseException) -> str:
    text = _safe_message(error)
    return f"{type(error).__name__}: {text}" if text else type(error).__name__


def _safe_message(error: BaseException) -> str:
    """Return the exception's message, or an empty string if the message may quote input and could therefore reveal
    a secret. Tiercast's own exceptions never quote secrets.
    """
    if type(error).__module__.partition(".")[0] in _OWN:
        return str(error)
    if isinstance(error, OSError) and error.strerror:
        return str(error.strerror)
    if isinstance(error, _WITHOUT_INPUT) and not isinstance(error, UnicodeError):
        return str(error)[:TEXT_CHARACTERS]
    if type(error).__module__.partition(".")[0] == "tomllib":  # not imported for this check either
        return _TOML_QUOTED.sub("", str(error))
    problem, mark = getattr(error, "problem", None), getattr(error, "problem_mark", None)
    if (
        isinstance(problem, str) and mark is not None
    ):  # an error of the YAML reader, which is not imported for this check
        return f"line {mark.line + 1}, column {mark.column + 1}: {_QUOTED.sub('', problem)}"
    return ""


def _code_location(trace: types.TracebackType | None) -> str:
    """Return the innermost `module:line` of a traceback, preferring frames in this project."""
    place = ""
    for frame, line in traceback.walk_tb(trace):
        module = str(frame.f_globals.get("__name__", ""))
        if not place or module.partition(".")[0] in _OWN or not place.startswith(_OWN):
            place = f"{module}:{line}"
    return place
