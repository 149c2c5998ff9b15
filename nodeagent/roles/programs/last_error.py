"""Finds the message of a program's last error at the end of its output. The module is pure.

Invariant: the quote ends with the last line that is neither a stack frame nor a runtime's trailer, so an earlier error
that the program has survived never hides its last words.
"""

import re
from collections.abc import Sequence

from tiercast.common import redaction

SEARCHED_BYTES = 32 * 1024  # the stack trace of a Java framework can have hundreds of lines
SEARCHED_HEADINGS = 10  # lines without indentation; an earlier error has probably not ended the program
HEAD_CHARACTERS, TAIL_CHARACTERS = 200, 80  # with its introduction, a quote must fit into a report
_NOISE = re.compile(
    r"\s+(at |from \S+:\d|\.\.\. \d+ |For further information visit )"  # frames of Java, Node.js, .NET and Ruby
    r"|\W*$"
    r"|Node\.js v\d|\(Use `node |npm (ERR!|error) |note: run with `RUST_BACKTRACE"
)
_ERRORS = (  # a wrapper's general remark about an error often follows the exception, so exceptions come first
    re.compile(r"(Error|Exception)( \[\w+\])?: |^panic: | panicked at |^Description:$"),
    re.compile(r"\b(error|exception|fatal|emerg)\b", re.IGNORECASE),
)
_SHORTENED_URL = re.compile(r"(://[^\s/:]{0,256}+:)[^\s@]{0,64}\.\.\.[^\s'@]*")  # pydantic may cut out the @


def quote(lines: Sequence[str]) -> str:
    """Return the last error and what follows it as one short line without passwords, or else the last message."""
    kept = [line for line in lines if not _NOISE.match(line)] or lines[-1:]
    tracebacks = [index for index, line in enumerate(kept) if line.startswith("Traceback (most recent call last)")]
    searched = range(max(tracebacks, default=0), len(kept))  # Python prints the causes of an exception before it
    headings = [index for index in searched if not kept[index][:1].isspace()][-SEARCHED_HEADINGS:]
    errors = (index for pattern in _ERRORS for index in reversed(headings) if pattern.search(kept[index]))
    start = next(errors, headings[-1] if headings else -1)
    text = " ".join(redaction.mask_line(redaction.redact_tokens(line.strip())) for line in kept[start:])
    text = _SHORTENED_URL.sub(r"\1...", text)
    is_long = len(text) > HEAD_CHARACTERS + TAIL_CHARACTERS
    return f"{text[:HEAD_CHARACTERS]} ... {text[-TAIL_CHARACTERS:]}" if is_long else text
