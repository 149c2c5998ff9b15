"""Formats the output of `tiercast kv export` and `tiercast backup export`."""

import base64

import msgspec


def format_line(key: bytes, value: bytes) -> str:
    """Return the line for a key. It has a value even if that is empty, because an import warns of a missing value."""
    try:
        fields = {"key": key.decode(), "value": value.decode()}
    except UnicodeDecodeError:
        fields = {
            "key": base64.b64encode(key).decode(),
            "value": base64.b64encode(value).decode(),
            "encoding": "base64",
        }
    return msgspec.json.encode(fields).decode() + "\n"
