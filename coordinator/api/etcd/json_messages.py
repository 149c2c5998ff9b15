"""Converts etcd's messages to and from JSON in the same way as etcd's gateway: bytes are base64, 64-bit numbers are
strings, and unset fields are omitted.

The protobuf library does the conversion, but silently skips invalid base64 characters and unknown enumeration
values. A request could then read or write the wrong data, so this module rejects such input first.
"""

import base64
import contextlib
import json
from collections.abc import Iterable, Iterator
from typing import Any, Final

from google.protobuf import descriptor, json_format

from tiercast import errors

STREAMED_BYTES: Final = 16 * 1024  # of one request of a stream: two keys as base64, and numbers
ERROR_CHARACTERS: Final = 300  # the last ones: the field that is wrong
_BLANK: Final = " \t\r\n"
_Field = descriptor.FieldDescriptor


class UnreadableError(errors.UsageError):
    """The body is not valid JSON, or does not match the request's type."""


def parse_request_body(body: bytes, make: Any) -> Any:
    """Parse a complete JSON request body into a protobuf message of the class `make`. An empty body gives an empty
    message. Raises `UnreadableError` if the body is not a valid message.
    """
    try:
        data = json.loads(body) if body.strip() else {}
    except ValueError, RecursionError:
        raise UnreadableError("the request body is not JSON, or has further text after its JSON object") from None
    return to_message(data, make)


def to_message(data: object, make: Any) -> Any:
    """Convert decoded JSON to a protobuf message of the class `make`. Field names may be in snake case or camel
    case, and unknown fields are ignored. Raises `UnreadableError` if the JSON does not match the message class.
    """
    if not isinstance(data, dict):
        raise UnreadableError("the request body is not a JSON object")
    empty_message = make()
    try:
        return json_format.ParseDict(_normalize_message(data, empty_message.DESCRIPTOR), empty_message)
    except (json_format.ParseError, TypeError, ValueError) as error:
        raise UnreadableError(str(error)[-ERROR_CHARACTERS:]) from None
    except RecursionError:
        raise UnreadableError("the request body is nested too deeply") from None


def encode(answer: Any) -> bytes:
    """Encode a message as one line of JSON, without a line ending."""
    data = json_format.MessageToDict(answer, preserving_proto_field_name=True)
    return json.dumps(data, separators=(",", ":"), ensure_ascii=False).encode()


class RequestParser:
    """Splits a stream of consecutive JSON objects into messages as the data arrives."""

    def __init__(self, make: Any) -> None:
        self._make = make
        self._rest = ""
        self._undecoded = b""

    def feed(self, data: bytes, *, end: bool = False) -> Iterator[Any]:
        """Add received bytes, and yield every message that is now complete. `end` marks the end of the stream.
        Raises `UnreadableError` if a message is invalid or the stream ends in the middle of a message.
        """
        self._decode_chunk(data)
        while self._rest:
            try:
                result, position = json.JSONDecoder().raw_decode(self._rest)
            except ValueError, RecursionError:
                if end or len(self._rest) > STREAMED_BYTES:
                    raise UnreadableError("the request body is not a sequence of JSON objects") from None
                return
            self._rest = self._rest[position:].lstrip(_BLANK)
            yield to_message(result, self._make)

    def _decode_chunk(self, data: bytes) -> None:
        """Decode received bytes. A character may be split between two chunks, so an incomplete character at the
        end is kept for later.
        """
        data = self._undecoded + data
        try:
            text, self._undecoded = data.decode(), b""
        except UnicodeDecodeError as error:
            if len(data) - error.start > 3:
                raise UnreadableError("the request body is not UTF-8") from None
            text, self._undecoded = data[: error.start].decode(), data[error.start :]
        self._rest = (self._rest + text).lstrip(_BLANK)


def _normalize_message(data: dict[str, object], kind: Any) -> dict[str, object]:
    """Return the known fields of a message, spelled as the protobuf library expects. Raises `UnreadableError` at the
    first field that contains invalid base64 or an unknown enumeration name.
    """
    fields = {name: field for field in kind.fields for name in (field.name, field.json_name)}
    known: dict[str, object] = {}
    for name, value in data.items():
        if (field := fields.get(name)) is None:
            continue
        if isinstance(value, list) and field.type != _Field.TYPE_BYTES:
            known[name] = [_normalize_value(name, item, field) for item in value]
        else:
            known[name] = _normalize_value(name, value, field)
    return known


def _normalize_value(name: str, value: object, field: Any) -> object:
    if field.type == _Field.TYPE_BYTES and value is not None:
        return _normalize_bytes(name, value)
    if field.type in {_Field.TYPE_INT64, _Field.TYPE_UINT64} and isinstance(value, str):
        return None if value == "null" else value.strip(_BLANK)
    if field.message_type is not None and isinstance(value, dict):
        return _normalize_message(value, field.message_type)
    if field.enum_type is not None:
        _check_enum_name(name, value, field.enum_type.values_by_name)
    return value


def _normalize_bytes(name: str, value: object) -> str:
    """Return a value as URL-safe base64, which is what the protobuf library decodes.

    etcd also accepts an array of bytes, and the line breaks that many encoders insert. The padding is required,
    because a key that was never encoded, such as `app/leader`, would often pass without it.
    """
    with contextlib.suppress(TypeError, ValueError):
        if isinstance(value, list):
            return base64.urlsafe_b64encode(bytes(value)).decode()
        if isinstance(value, str):
            base64.b64decode(text := value.replace("\n", "").replace("\r", ""), validate=True)
            return text.replace("+", "-").replace("/", "_")
    raise UnreadableError(f"the field {name} is not base64 with padding")


def _check_enum_name(name: str, value: object, known: Iterable[str]) -> None:
    """Reject an unknown name for an enumeration value. Numeric values are checked by protobuf."""
    if isinstance(value, str) and value not in known:
        raise UnreadableError(f"{name} must be one of {', '.join(known)}, not {value[:40]!r}")
