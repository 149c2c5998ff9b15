"""Reads passwords and passphrases from the first line of a file or of standard input, never from a command-line
argument.

A secret decodes to the same text regardless of the encoding in which it was saved or typed. Release 0.1.0, however,
decoded some bytes differently, and data from that release can only be unlocked with the old decoding. For an
existing secret, the functions therefore return every possible decoding (called a *reading*).
"""

import contextlib
import io
import os
import pathlib
import unicodedata
from collections.abc import Callable
from typing import BinaryIO

from tiercast import errors
from tiercast.common import decoding, redaction

LINE_BYTES = 64 * 1024
PIPED = "standard input"


def read_file(path: pathlib.Path, *, new: bool) -> tuple[str, ...]:
    """Read a secret from the first line of a file, and return its possible decodings. If `new` is set, the user is
    choosing a new secret, which has only one decoding. Raises `UsageError`, whose message never reveals the secret.
    """
    try:
        with path.open("rb") as opened:
            data = _line(opened)
    except OSError as error:
        raise errors.UsageError(f"cannot read {path}: {redaction.reason(error)}") from error
    return possible_decodings(data, f"the first line of {path}", new=new)


def read_stdin(stdin: BinaryIO, *, new: bool) -> tuple[str, ...]:
    """Read a secret from the first line of standard input, and return its possible decodings. If `new` is set, the
    user is choosing a new secret, which has only one decoding.
    """
    return possible_decodings(_line(stdin), PIPED, new=new)


def first_line(stream: BinaryIO, *, waits: Callable[[bytes], bool]) -> tuple[bytes, bool]:
    """Read the first line of a stream, and return it together with whether more text follows. A pipe may stay open,
    so the function waits for its next line only if `waits` returns true for the first.
    """
    line = _line(stream)
    if _is_two_byte_encoding(line):
        with contextlib.suppress(decoding.NotTextError):
            return line, bool(decoding.document(line).partition("\n")[2].strip())
        return line, False
    if stream.seekable() or (waits(line) and not stream.isatty()):
        rest = stream.read(LINE_BYTES)
    else:
        was_blocking = os.get_blocking(stream.fileno())
        os.set_blocking(stream.fileno(), False)
        try:
            rest = stream.read(LINE_BYTES) or b""
        finally:
            os.set_blocking(stream.fileno(), was_blocking)
    return line, bool((line.partition(b"\r")[2] + rest).strip())


def next_line(stdin: BinaryIO) -> tuple[bytes, BinaryIO]:
    """Read one line of standard input. Return the line and the stream from which to read the next line. Raises
    `UsageError` if the input is not text.
    """
    line = _line(stdin)
    if not _is_two_byte_encoding(line):
        return line, stdin
    try:
        rest = io.BytesIO(decoding.document(line).encode())
    except decoding.NotTextError as error:
        raise _decoding_error(PIPED, error) from None
    return rest.readline(), rest


def possible_decodings(data: bytes, source: str, *, new: bool) -> tuple[str, ...]:
    """Return the possible decodings of the first line of `data`, with the standard one first. Raises `UsageError`
    if the line is not printable text.
    """
    former = io.TextIOWrapper(io.BytesIO(data), "utf-8", "surrogateescape").readline().rstrip("\r\n")
    try:
        text = decoding.secret(data).partition("\n")[0]
    except decoding.NotTextError as error:
        if new:
            raise _decoding_error(source, error) from None
        return (former,)
    if not new:
        return tuple(dict.fromkeys((text, former)))
    control_column = next(
        (column for column, character in enumerate(text, 1) if unicodedata.category(character) == "Cc"), 0
    )
    if control_column:
        raise errors.UsageError(
            f"{source} contains a control character (column {control_column})",
            hint="remove the control character",
        )
    return (text,)


def whitespace_warning(secret: str) -> str:
    """Return a warning about whitespace that is easy to miss when typing the secret, or an empty string."""
    if secret != secret.strip() or any(item.isspace() and item != " " for item in secret):
        return (
            "the text begins or ends with whitespace, or contains whitespace other than spaces; you will have to type "
            "that whitespace too"
        )
    return ""


def _decoding_error(source: str, error: decoding.NotTextError) -> errors.UsageError:
    return errors.UsageError(f"{source} is {error.message}", hint=error.hint)


def _line(stream: BinaryIO) -> bytes:
    """Read the first line of a stream. If the input appears to use two bytes per character, read beyond the first
    line feed byte. In such an encoding, that byte does not mark the end of a line.
    """
    line = stream.readline(LINE_BYTES)
    return line + stream.read(LINE_BYTES) if _is_two_byte_encoding(line) else line


def _is_two_byte_encoding(line: bytes) -> bool:
    return line[:1] in {b"\xff", b"\xfe"} or b"\0" in line
