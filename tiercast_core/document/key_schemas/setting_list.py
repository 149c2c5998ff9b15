"""Turns the schema of a folder into the list of settings that the web UI shows. The module is pure."""

from collections.abc import Iterator, Mapping

import msgspec

from tiercast.api import browsing
from tiercast.common import key_shapes

_WORDS: Mapping[str, tuple[object, ...]] = {"boolean": (True, False), "null": (None,)}


def find(
    shape: key_shapes.Shape,
    folder: str,
    stored: Mapping[str, bytes],
    defaults: object = None,
    *,
    is_needed: bool = True,
) -> Iterator[browsing.Setting]:
    """Yield each setting that the schema names. `stored` has the folder's keys, by their absolute names. The
    `defaults` of an enclosing object apply only while no key lies within that object. An object that is
    not `is_needed` requires nothing until then.
    """
    has_keys = any(key.startswith(folder) for key in stored)
    if not isinstance(defaults, Mapping) or has_keys:
        defaults = {}
    for name in shape.names:
        child, key = shape.child(name), folder + name
        default = defaults.get(
            name, next((part["default"] for part in child.parts if "default" in part), msgspec.UNSET)
        )
        must_be_set = (is_needed or has_keys) and name in shape.required and default is msgspec.UNSET
        if child.names and stored.get(key, b"{}") == b"{}":
            yield from find(child, f"{key}/", stored, default, is_needed=must_be_set or key in stored)
            continue
        types = child.types | {"string"} if child.choices else child.types
        choices = () if child.holds_secret else _choices(child)
        value = _text(child.decode(stored[key].decode(errors="replace"))) if choices and key in stored else None
        yield browsing.Setting(
            key=key,
            type=" or ".join(sorted(types, key=lambda kind: (kind == "null", kind))) or "any",
            description=next((str(part["description"]) for part in child.parts if "description" in part), ""),
            default=None if default is msgspec.UNSET or child.holds_secret else _text(default),
            is_required=name in shape.required,
            is_missing=must_be_set and not (child.holds_secret or _is_set(key, stored)),
            is_secret=child.is_secret,
            choices=choices,
            choice=value if value in choices else None,
        )


def _is_set(key: str, stored: Mapping[str, bytes]) -> bool:
    return key in stored or any(one.startswith(f"{key}/") for one in stored)


def is_number(setting: browsing.Setting, value: bytes) -> bool:
    """Return whether a value can be shown without a request. Any text may be a password, even one of digits."""
    is_plain = {"integer", "number", "boolean", "null"} >= set(setting.type.split(" or "))
    return is_plain and value.isascii() and len(value) <= browsing.SHORT_VALUE_BYTES


def _choices(shape: key_shapes.Shape) -> tuple[str, ...]:
    """Return all values that a place allows, or nothing if the schema does not list them."""
    values: list[object] = []
    for part in shape.parts:
        if "const" in part or "enum" in part:
            values += [part["const"]] if "const" in part else part["enum"]
        elif names := part.get("type"):
            names = [names] if isinstance(names, str) else names
            if not _WORDS.keys() >= set(names):
                return ()
            values += (value for name in names for value in _WORDS[name])
    return tuple(dict.fromkeys(map(_text, values)))


def _text(value: object) -> str:
    return value if isinstance(value, str) else msgspec.json.encode(value).decode()
