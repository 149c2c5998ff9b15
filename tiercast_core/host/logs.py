"""Structured logging on top of the standard library: one JSON object per line, or plain text on a terminal.

Each line has a constant message (`phrase`) and variable fields (`facts`), so that lines can be counted and
searched. The usual fields are `site`, `server`, `node`, `role`, `revision` and `rollout`.

Invariants:

- No secret is written. A field whose name suggests a secret is hidden, and bytes are shown only as their length. An
  exception is shown as its stack, without any text that may contain input (see `redaction`).
- Text from unknown peers can neither fill the disk (see `RepetitionFilter`) nor send control sequences to a terminal.
"""

import logging
import os
import re
import sys
import time
import types
from collections.abc import Mapping
from typing import TextIO

import msgspec

from tiercast.common import redaction

ROOT = "tiercast"
VALUE_CHARACTERS = 1_000
FLOOD_LINES = 100  # lines of one phrase in a window; 1,000 children may cause more, and a person reads no more
FLOOD_WINDOW_S = 10.0
_SECRET_WORDS = re.compile("secret|token|password|private|authorization")
_FACTS = "facts"
_PRIORITIES = {logging.DEBUG: 7, logging.INFO: 6, logging.WARNING: 4, logging.ERROR: 3}

Fact = object
"""The value of a log field. Numbers, booleans and None are logged unchanged; any other value needs a readable
`str`.
"""


class Log:
    """A named logger, with fields that are added to every line."""

    def __init__(self, name: str, facts: Mapping[str, Fact] | None = None) -> None:
        self._logger = logging.getLogger(f"{ROOT}.{name}")
        self._facts = dict(facts or {})

    def bind(self, **facts: Fact) -> Log:
        """Return a copy of this logger that also adds the given fields to every line."""
        bound = Log.__new__(Log)
        bound._logger = self._logger  # noqa: SLF001 the class's own field
        bound._facts = self._facts | facts  # noqa: SLF001 the class's own field
        return bound

    def debug(self, phrase: str, **facts: Fact) -> None:
        self._write(logging.DEBUG, phrase, facts)

    def info(self, phrase: str, **facts: Fact) -> None:
        self._write(logging.INFO, phrase, facts)

    def warning(self, phrase: str, **facts: Fact) -> None:
        self._write(logging.WARNING, phrase, facts)

    def error(self, phrase: str, **facts: Fact) -> None:
        self._write(logging.ERROR, phrase, facts)

    def crashed(self, phrase: str, **facts: Fact) -> None:
        """Log an error together with the stack of the exception that is currently being handled."""
        self._write(logging.ERROR, phrase, facts, sys.exception())

    def failed(self, phrase: str, error: BaseException, **facts: Fact) -> None:
        """Log an error together with the stack of an exception that was caught elsewhere."""
        self._write(logging.ERROR, phrase, facts, error)

    def _write(self, level: int, phrase: str, facts: dict[str, Fact], error: BaseException | None = None) -> None:
        if self._logger.isEnabledFor(level):
            logger = self._logger
            failure = None if error is None else (type(error), error, error.__traceback__)
            extra = {_FACTS: self._facts | facts}
            # `Logger.log` would also search the stack for the caller, which no line shows.
            logger.handle(logger.makeRecord(logger.name, level, "", 0, "%s", (phrase,), failure, extra=extra))


class RepetitionFilter(logging.Filter):
    """A log filter that limits how often each message is written per time window. If repetitions of a message were
    dropped, the next line with that message reports their number.
    """

    def __init__(self) -> None:
        super().__init__()
        self._windows: dict[tuple[str, str], tuple[float, int]] = {}

    def filter(self, record: logging.LogRecord) -> bool:
        """Return whether to write a log record. Only Tiercast's own loggers are rate-limited, because they use a
        small set of constant messages.
        """
        if not record.name.startswith(ROOT):
            return True
        key = (record.name, record.getMessage())
        began, count = self._windows.get(key, (record.created, 0))
        if not 0 <= record.created - began < FLOOD_WINDOW_S:
            dropped = max(0, count - FLOOD_LINES)
            began, count = record.created, 0
            if dropped:
                setattr(record, _FACTS, {**_extra_fields(record), "unsaid": dropped})
        self._windows[key] = (began, count + 1)
        return count < FLOOD_LINES


class JsonFormatter(logging.Formatter):
    """Formats each record as one JSON object: the standard keys in a fixed order, and then the fields."""

    def __init__(self, facts: Mapping[str, Fact]) -> None:
        super().__init__()
        self._facts = {key: _redact(key, value) for key, value in facts.items()}

    def format(self, record: logging.LogRecord) -> str:
        line: dict[str, Fact] = {
            "time": _time(record, "%Y-%m-%dT%H:%M:%S") + "Z",
            "level": record.levelname.lower(),
            "log": record.name.removeprefix(f"{ROOT}."),
            "event": _record_message(record),
        }
        line |= self._facts | {key: _redact(key, value) for key, value in _extra_fields(record).items()}
        if record.exc_info:
            line["exception"] = _stack(record)
        return msgspec.json.encode(line).decode()


class TextFormatter(logging.Formatter):
    """Formats each record as text for a terminal, without the fields that are common to the whole process."""

    def format(self, record: logging.LogRecord) -> str:
        return f"{_time(record, '%H:%M:%S')} {record.levelname.lower():7} {_text(record)}"


class JournalFormatter(logging.Formatter):
    """Begins each line with the priority, which systemd's journal reads and removes: sd-daemon(3)."""

    def __init__(self, json: JsonFormatter | None) -> None:
        """Create the formatter. Without `json`, it writes text, and leaves the time and the level to the journal."""
        super().__init__()
        self._json = json

    def format(self, record: logging.LogRecord) -> str:
        text = _text(record) if self._json is None else self._json.format(record)
        priority = _PRIORITIES.get(record.levelno, _PRIORITIES[logging.ERROR])
        return "\n".join(f"<{priority}>{line}" for line in text.split("\n"))


def is_journal(file: int | str) -> bool:
    """Return whether a file descriptor or a path is the stream that systemd has connected to its journal."""
    try:
        status = os.stat(file)  # noqa: PTH116 also takes a descriptor
    except OSError:
        return False
    return os.environ.get("JOURNAL_STREAM") == f"{status.st_dev}:{status.st_ino}"


def configure(
    stream: TextIO | None = None,
    *,
    form: str = "auto",
    level: str = "info",
    facts: Mapping[str, Fact] | None = None,
    journal: bool = False,
) -> None:
    """Send all logs to `stream` (default: stderr), replacing any earlier configuration.

    `form` is `json`, `text` or `auto`. `facts` are added to every JSON line. `journal` says that the stream
    leads to systemd's journal.
    """
    stream = sys.stderr if stream is None else stream
    text = form == "text" or (form == "auto" and stream.isatty())
    handler = logging.StreamHandler(stream)
    handler.addFilter(RepetitionFilter())
    json = None if text else JsonFormatter(dict(facts or {}))
    handler.setFormatter(JournalFormatter(json) if journal else json or TextFormatter())
    sys.excepthook = _log_uncaught
    root = logging.getLogger()
    for old in list(root.handlers):
        root.removeHandler(old)
    root.addHandler(handler)
    root.setLevel(logging.WARNING)  # for libraries
    logging.getLogger(ROOT).setLevel(level.upper())


def _text(record: logging.LogRecord) -> str:
    facts = "".join(f" {key}={_escape_controls(_redact(key, value))}" for key, value in _extra_fields(record).items())
    if record.exc_info:
        return f"{_record_message(record)}{facts}\n{_stack(record)}"
    return f"{_record_message(record)}{facts}"


def _record_message(record: logging.LogRecord) -> str:
    """Return the message of a log record. If the record has an exception, return only the first line of the
    message, because libraries append the exception's text to it.
    """
    text = record.getMessage()
    return text.partition("\n")[0] if record.exc_info else text


def _stack(record: logging.LogRecord) -> str:
    error = record.exc_info[1] if record.exc_info else None
    return "" if error is None else redaction.format_safe_traceback(error)


def _log_uncaught(kind: type[BaseException], error: BaseException, trace: types.TracebackType | None) -> None:
    """Log the exception that ends the process."""
    if issubclass(kind, KeyboardInterrupt):
        sys.__excepthook__(kind, error, trace)
        return
    sys.stderr.write(f"{redaction.format_safe_traceback(error)}\n")


def _extra_fields(record: logging.LogRecord) -> Mapping[str, Fact]:
    facts: Mapping[str, Fact] = getattr(record, _FACTS, {})
    return facts


def _redact(key: str, value: Fact) -> Fact:
    if _SECRET_WORDS.search(key.lower()):
        return "[hidden]"
    if value is None or isinstance(value, bool | int | float):
        return value
    if isinstance(value, bytes | bytearray | memoryview):
        return f"[{len(value)} bytes]"
    return redaction.redact_tokens(str(value))[:VALUE_CHARACTERS]


def _escape_controls(value: Fact) -> str:
    """Return the text as one line, without control characters."""
    text = str(value)
    return text if text.isprintable() else text.encode("unicode_escape").decode()


def _time(record: logging.LogRecord, form: str) -> str:
    return f"{time.strftime(form, time.gmtime(record.created))}.{int(record.msecs):03d}"
