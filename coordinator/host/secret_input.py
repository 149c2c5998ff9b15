"""Reads passwords and passphrases from the first line of a file or of standard input, or from a prompt; never from an
argument.

Law: a secret gives the same text, however it was saved or typed. An existing secret may have more readings: version
0.1.0 made other texts of the same bytes, and only these open what it encrypted or stored.
"""

import io
import pathlib
import unicodedata
from typing import BinaryIO

from coordinator import errors
from coordinator.support import decoding, redaction

LINE_BYTES = 64 * 1024
PIPED = "what came by standard input"


def file(path: pathlib.Path, *, new: bool) -> tuple[str, ...]:
    """Readings of a file's first line; a new secret has one. Raises `UsageError`, which shows nothing of it."""
    try:
        with path.open("rb") as opened:
            data = _line(opened)
    except OSError as wrong:
        raise errors.UsageError(f"cannot read {path}: {redaction.reason(wrong)}") from wrong
    return readings(data, f"the first line of {path}", new=new)


def piped(stdin: BinaryIO, *, new: bool) -> tuple[str, ...]:
    """As `file`, for standard input."""
    return readings(_line(stdin), PIPED, new=new)


def next_line(stdin: BinaryIO) -> tuple[bytes, BinaryIO]:
    """One line, and the stream with the next one. Raises `UsageError`."""
    line = _line(stdin)
    if not _is_wide(line):
        return line, stdin
    try:
        rest = io.BytesIO(decoding.document(line).encode())
    except decoding.NotTextError as wrong:
        raise _unread(PIPED, wrong) from None
    return rest.readline(), rest


def readings(data: bytes, source: str, *, new: bool) -> tuple[str, ...]:
    """Readings of the first line of some bytes, the standard one first. Raises `UsageError`."""
    former = io.TextIOWrapper(io.BytesIO(data), "utf-8", "surrogateescape").readline().rstrip("\r\n")
    try:
        text = decoding.secret(data).partition("\n")[0]
    except decoding.NotTextError as wrong:
        if new:
            raise _unread(source, wrong) from None
        return (former,)
    if not new:
        return tuple(dict.fromkeys((text, former)))
    control = next((place for place, item in enumerate(text, 1) if unicodedata.category(item) == "Cc"), 0)
    if control:
        raise errors.UsageError(
            f"{source} holds a control character (column {control})", hint="write plain text"
        )
    return (text,)


def oddity(secret: str) -> str:
    """A warning for people who will type the secret; empty where there is none."""
    if secret != secret.strip() or any(item.isspace() and item != " " for item in secret):
        return "it begins or ends with a blank, or holds an unusual one: that has to be typed too"
    return ""


def _unread(source: str, wrong: decoding.NotTextError) -> errors.UsageError:
    return errors.UsageError(f"{source} is {wrong.message}", hint=wrong.hint)


def _line(stream: BinaryIO) -> bytes:
    """Reads one line at most; in an encoding with two bytes per character it reads everything, because lines do not
    end at a line feed byte.
    """
    line = stream.readline(LINE_BYTES)
    return line + stream.read(LINE_BYTES) if _is_wide(line) else line


def _is_wide(line: bytes) -> bool:
    return line[:1] in {b"\xff", b"\xfe"} or b"\0" in line
