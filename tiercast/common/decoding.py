"""Decodes bytes into text: users' files, piped input and secrets.

The standard library recognises UTF-8, UTF-16 and UTF-32, so the result does not depend on the editor or system that
saved the text. The module does no I/O and imports nothing heavy.
"""

import io
import json
import unicodedata

import msgspec

from tiercast import errors


def open_enum(*known: str) -> msgspec.Meta:
    """Return the type annotation for a string field that works like an open enum in an API response. The JSON
    Schema lists the `known` values, but a client also accepts other values from a newer server.
    """
    return msgspec.Meta(extra_json_schema={"enum": sorted(known)})


class NotTextError(errors.UsageError):
    """The input is not valid text. The message and hint never quote the input, so they are safe to show for a
    secret.
    """

    def __init__(self, wanted: str, line: int, column: int, byte: int) -> None:
        super().__init__(f"not {wanted} (line {line}, column {column})", hint="save the file as UTF-8")
        self.expected_encoding = wanted
        """The expected encoding: `UTF-8`, `UTF-16`, or `text` if the data contains NUL bytes."""
        self.line = line
        self.column = column
        self.byte = byte
        """The first invalid byte. It may be shown for a document, but never for a secret."""


def document(data: bytes) -> str:
    """Decode a file, remove its byte-order mark and convert its line endings to line feeds. Raises `NotTextError`
    if the bytes are not valid text.
    """
    is_plain = data.isascii() and b"\0" not in data  # which spares most commands the import of `json`
    encoding = "utf-8" if is_plain else json.detect_encoding(data)
    try:
        text = io.TextIOWrapper(io.BytesIO(data), encoding).read()
    except UnicodeDecodeError as error:
        wanted, byte = encoding[:6].rstrip("-").upper(), error.object[error.start]
        before = io.TextIOWrapper(io.BytesIO(error.object[: error.start]), encoding).read()
    else:
        if "\0" not in text:
            return text
        wanted, before, byte = "text", text.partition("\0")[0], 0
    # outside of the handler: the codec's exception contains all of the bytes
    lines = before.split("\n")
    raise NotTextError(wanted, len(lines), len(lines[-1]) + 1, byte)


def secret(data: bytes) -> str:
    """Decode a password, passphrase or token, remove the line ending and normalise it to NFC. Raises
    `NotTextError` if the bytes are not valid text.
    """
    return normalize_nfc(document(data).rstrip("\n"))


def normalize_nfc(text: str) -> str:
    """Return the text in composed form (NFC), in which `é` is one character however it was entered."""
    return unicodedata.normalize("NFC", text)
