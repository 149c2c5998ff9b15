"""Decodes bytes into text: users' files, piped input and secrets.

The encoding is detected as the YAML and JSON specifications prescribe:

- If the file has a byte-order mark, the mark determines the encoding.
- If every second byte at the start of the file is zero, the file is UTF-16.
- Otherwise, the file is UTF-8.

The result therefore does not depend on the editor or system that saved the text. The module does no I/O and imports
nothing heavy.
"""

import codecs
import unicodedata

import msgspec

from tiercast import errors

_MARKS = (  # the longer first: UTF-32 begins like UTF-16
    (codecs.BOM_UTF32_LE, "utf-32-le"),
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)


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
    size, encoding = _detect_bom_and_codec(data)
    wanted = encoding[:6].rstrip("-").upper()
    try:
        text = data[size:].decode(encoding)
    except UnicodeDecodeError as error:
        before, byte = error.object[: error.start].decode(encoding, "replace"), error.object[error.start]
    else:
        if "\0" not in text:
            return _normalize_line_ends(text)
        wanted, before, byte = "text", text.partition("\0")[0], 0
    # outside of the handler: the codec's exception contains all of the bytes
    lines = _normalize_line_ends(before).split("\n")
    raise NotTextError(wanted, len(lines), len(lines[-1]) + 1, byte)


def secret(data: bytes) -> str:
    """Decode a password, passphrase or token, remove the line ending and normalise it to NFC. Raises
    `NotTextError` if the bytes are not valid text.
    """
    return normalize_nfc(document(data).rstrip("\n"))


def normalize_nfc(text: str) -> str:
    """Return the text in composed form (NFC), in which `é` is one character however it was entered."""
    return unicodedata.normalize("NFC", text)


def _detect_bom_and_codec(data: bytes) -> tuple[int, str]:
    """Return the length of the byte-order mark and the codec of the bytes that follow."""
    for mark, encoding in _MARKS:
        if data.startswith(mark):
            return len(mark), encoding
    start = data[:4]
    if len(start) >= 2 and len(data) % 2 == 0 and start.count(0) == len(start) // 2:
        if not any(start[1::2]):
            return 0, "utf-16-le"
        if not any(start[::2]):
            return 0, "utf-16-be"
    return 0, "utf-8"


def _normalize_line_ends(text: str) -> str:
    return text.replace("\r\n", "\n").replace("\r", "\n") if "\r" in text else text
