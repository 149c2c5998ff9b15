"""Reads passwords and passphrases from the first line of a file or of standard input, never from an argument.

An existing secret may have several possible decodings, called *readings*. Version 0.1.0 decoded some bytes
differently, so data that 0.1.0 encrypted or stored matches only that version's decoding.

Invariant: a secret decodes to the same text however it was saved or typed.
"""

import io
import pathlib
import unicodedata
from typing import BinaryIO

from coordinator import errors
from coordinator.support import decoding, redaction

LINE_BYTES = 64 * 1024
PIPED = "standard input"


def file(path: pathlib.Path, *, new: bool) -> tuple[str, ...]:
    """Return the possible decodings of a file's first line. A new secret has only one decoding. Raises
    `UsageError`, which never reveals the secret.
    """
    try:
        with path.open("rb") as opened:
            data = _line(opened)
    except OSError as wrong:
        raise errors.UsageError(f"cannot read {path}: {redaction.reason(wrong)}") from wrong
    return readings(data, f"the first line of {path}", new=new)


def piped(stdin: BinaryIO, *, new: bool) -> tuple[str, ...]:
    """Return the possible decodings of the first line of standard input; see `file`."""
    return readings(_line(stdin), PIPED, new=new)


def next_line(stdin: BinaryIO) -> tuple[bytes, BinaryIO]:
    """Read one line, and return it with the stream from which to read the next one. Raises `UsageError` if the
    input cannot be read.
    """
    line = _line(stdin)
    if not _is_wide(line):
        return line, stdin
    try:
        rest = io.BytesIO(decoding.document(line).encode())
    except decoding.NotTextError as wrong:
        raise _unread(PIPED, wrong) from None
    return rest.readline(), rest


def readings(data: bytes, source: str, *, new: bool) -> tuple[str, ...]:
    """Return the possible decodings of the first line of `data`, with the standard one first. Raises `UsageError`
    if the line is not printable text.
    """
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
            f"{source} contains a control character (column {control})", hint="remove the control character"
        )
    return (text,)


def oddity(secret: str) -> str:
    """Return a warning about whitespace that is easy to miss when typing the secret, or an empty string."""
    if secret != secret.strip() or any(item.isspace() and item != " " for item in secret):
        return "the text begins or ends with whitespace, or contains whitespace other than spaces; you will have to type that whitespace too"
    return ""


def _unread(source: str, wrong: decoding.NotTextError) -> errors.UsageError:
    return errors.UsageError(f"{source} is {wrong.message}", hint=wrong.hint)


def _line(stream: BinaryIO) -> bytes:
    """Read at most one line. If the encoding has two bytes per character, read the remaining input too, because a
    line feed byte does not mark the end of a line there.
    """
    line = stream.readline(LINE_BYTES)
    return line + stream.read(LINE_BYTES) if _is_wide(line) else line


def _is_wide(line: bytes) -> bool:
    return line[:1] in {b"\xff", b"\xfe"} or b"\0" in line
