"""Reads passwords and passphrases from the first line of a file or of standard input, never from a command-line
argument. A secret decodes to the same text regardless of the encoding in which it was saved or typed.
"""

import contextlib
import io
import json
import os
import pathlib
import unicodedata
from collections.abc import Callable
from typing import BinaryIO

from tiercast import errors
from tiercast.common import decoding, redaction

LINE_BYTES = 64 * 1024
PIPED = "standard input"


def read_file(path: pathlib.Path) -> str:
    """Read a secret from the first line of a file. Raises `UsageError`, whose message never reveals the secret."""
    try:
        with path.open("rb") as opened:
            data = _line(opened)
    except OSError as error:
        raise errors.UsageError(f"cannot read {path}: {redaction.reason(error)}") from error
    return decode(data, f"the first line of {path}", new=True)


def read_stdin(stdin: BinaryIO) -> str:
    """Read a secret from the first line of standard input."""
    return decode(_line(stdin), PIPED, new=True)


def first_line(stream: BinaryIO, *, waits: Callable[[bytes], bool]) -> tuple[bytes, bool]:
    """Read the first line of a stream, and return it together with whether more text follows. A pipe may stay open,
    so the function waits for its next line only if `waits` returns true for the first.
    """
    line = _line(stream)
    if stream.seekable() or (waits(line) and not stream.isatty()):
        rest = stream.read(LINE_BYTES)
    else:
        was_blocking = os.get_blocking(stream.fileno())
        os.set_blocking(stream.fileno(), False)
        try:
            rest = stream.read(LINE_BYTES) or b""
        finally:
            os.set_blocking(stream.fileno(), was_blocking)
    with contextlib.suppress(decoding.NotTextError):
        rest += decoding.document(line).partition("\n")[2].encode()
    return line, bool(rest.strip())


def next_line(stdin: BinaryIO) -> tuple[str, BinaryIO]:
    """Read a secret from one line of standard input. Return the secret and the stream from which to read the next
    line. Raises `UsageError` if the input is not text.
    """
    data = _line(stdin)
    text = decode(data, PIPED, new=True)
    rest = decoding.document(data).partition("\n")[2]
    return text, io.BytesIO(rest.encode()) if rest else stdin


def decode(data: bytes, source: str, *, new: bool) -> str:
    """Return the secret in the first line of `data`. Raises `UsageError` if the data is not text, or if a `new` secret
    contains a control character.
    """
    try:
        text = decoding.secret(data).partition("\n")[0]
    except decoding.NotTextError as error:
        raise errors.UsageError(f"{source} is {error.message}", hint=error.hint) from None
    control_column = next(
        (column for column, character in enumerate(text, 1) if unicodedata.category(character) == "Cc"), 0
    )
    if new and control_column:
        raise errors.UsageError(
            f"{source} contains a control character (column {control_column})",
            hint="remove the control character",
        )
    return text


def whitespace_warning(secret: str) -> str:
    """Return a warning about whitespace that is easy to miss when typing the secret, or an empty string."""
    if secret != secret.strip() or any(item.isspace() and item != " " for item in secret):
        return (
            "the text begins or ends with whitespace, or contains whitespace other than spaces; you will have to type "
            "that whitespace too"
        )
    return ""


def _line(stream: BinaryIO) -> bytes:
    """Read the first line of a stream. In UTF-16 and UTF-32, the byte of a line feed may be part of any character,
    so the function reads such a stream to its end.
    """
    line = stream.readline(LINE_BYTES)
    return line if json.detect_encoding(line).startswith("utf-8") else line + stream.read(LINE_BYTES)
