"""Finds the places where a model's default stands in for a secret. This module does no I/O.

It compares instances instead of reading a schema, which shows neither default factories nor the class's own sources.
"""

import contextlib
import dataclasses
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from tiercast import errors

_DEPTH = 32  # an instance may refer to itself
_STAND_IN = "1" * 16  # for a secret whose value is unknown; it suits texts, numbers and base64


def replaced(
    settings: object,
    texts: Mapping[str, str],
    removed: Mapping[str, str],
    convert: Callable[[Mapping[str, str]], object],
) -> list[str]:
    """Return the names of the removed secrets that have left a default in `settings`, the result of `texts`. The other
    secrets have left null, an empty text or nothing, which is how an administrator revokes access.
    """
    names = []
    for name in sorted(removed):
        for restored in ({name: removed[name]}, removed):  # a validator may demand several secrets together
            with contextlib.suppress(errors.TiercastError):
                is_revoked = _has_lost_value(before := convert({**texts, **restored}), settings, _DEPTH)
                if not is_revoked and (removed[name] or before != settings):  # the secret may have been empty too
                    names.append(name)
                break
    return names


def find_removed(
    settings: object, texts: Mapping[str, str], names: Sequence[str], convert: Callable[[Mapping[str, str]], object]
) -> list[str]:
    """Like `replaced`, for secrets whose values are unknown."""
    by_attribute = {name for name in names if _has_value(settings, name.split("/"))}
    return sorted(by_attribute.union(replaced(settings, texts, dict.fromkeys(names, _STAND_IN), convert)))


def _has_value(value: object, path: Sequence[str]) -> bool:
    for name in path:
        value = _children(value).get(name)
    return not (value is None or value is msgspec.UNSET or _is_empty_text(value) or value in ((), [], {}))


def _has_lost_value(old: object, new: object, depth: int) -> bool:
    if new is None or new is msgspec.UNSET:
        return old is not new
    if _is_empty_text(new):
        return not _is_empty_text(old)
    before, after = _children(old), _children(new)
    if after.keys() < before.keys():
        return True
    return depth > 0 and any(
        _has_lost_value(before[one], after[one], depth - 1) for one in before.keys() & after.keys()
    )


def _is_empty_text(value: Any) -> bool:  # noqa: ANN401 a text, or a secret type such as `SecretStr`
    text = value.get_secret_value() if hasattr(type(value), "get_secret_value") else value
    return isinstance(text, str | bytes | bytearray) and not text


def find(value: object, path: tuple[str, ...] = (), *, is_default: bool = False) -> Iterator[str]:
    """Yield the attributes of a secret type, such as `SecretStr`, that have a default which is not empty."""
    if is_default and hasattr(value, "get_secret_value"):
        yield from () if _is_empty_text(value) else ("/".join(path),)
    elif len(path) < _DEPTH:
        defaults = _fields_with_default(value)
        for name, child in _children(value).items():
            yield from find(child, (*path, str(name)), is_default=is_default or name in defaults)


def _fields_with_default(value: Any) -> set[str]:  # noqa: ANN401 an instance of any of the three libraries
    if hasattr(type(value), "model_fields_set"):
        return set(_children(value).keys() - value.model_fields_set)
    return {one.name for one in _fields(value) if getattr(value, one.name, None) is one.default}


def _children(value: Any) -> Mapping[Any, object]:  # noqa: ANN401 as above
    if isinstance(value, Mapping):
        return value
    if isinstance(value, list | tuple):
        return dict(enumerate(value))
    if isinstance(value, set | frozenset):
        return dict.fromkeys(value)
    if hasattr(type(value), "model_fields_set"):
        return dict(vars(value)) | (value.model_extra or {})
    return {one.name: getattr(value, one.name, None) for one in _fields(value)}


def _fields(value: object) -> tuple[Any, ...]:
    if isinstance(value, msgspec.Struct):
        return msgspec.structs.fields(value)
    return dataclasses.fields(kind) if dataclasses.is_dataclass(kind := type(value)) else ()
