"""Checks puts against the types that a settings file has given their keys.

Invariant: no message quotes a value.
"""

import collections
from collections.abc import Container, Mapping
from typing import Final

from coordinator.keys import operations
from coordinator.keyspace import schema_problems, type_markers
from coordinator.state import keys
from tiercast import errors
from tiercast.common import key_names, key_secrets, key_types, limits, wording

_EXAMPLES: Final = {
    key_types.BOOLEAN: "true or false",
    key_types.NUMBER: "a number such as 8080 or 0.5",
    key_types.ARRAY: 'a JSON list such as \'["a", "b"]\'',
    key_types.OBJECT: "a JSON object such as '{\"a\": 1}'",
}


async def check(
    access: operations.Access,
    writes: Mapping[bytes, bytes | None],
    *,
    conditional: Container[bytes] = (),
    is_strict: bool = True,
) -> list[str]:
    """Raise `UsageError` if a program would get a value as text although it is meant as something else, and
    `RefusedError` if the folder has the entry as a secret. The markers among the writes count, and None is a deletion.

    A `conditional` put may restore a value that its key has had before. Such a value, like any value without
    `is_strict`, only causes one of the returned warnings.
    """
    space, warnings = access.space, list[str]()
    puts, retyped = collections.defaultdict[bytes, dict[bytes, bytes]](dict), type_markers.Index(writes).folders
    for key, value in writes.items():
        if value is not None and not key_names.is_type_marker(key):
            puts[type_markers.folder_of(key)][key] = value
    for name, values in puts.items():
        if len(puts) > 1 and name not in space.usage.markers.folders and name not in retyped:
            continue  # an import can have hundreds of folders in each request
        stored = (await space.store.scan(name + key_names.TYPE_MARKER.encode(), limit=limits.KV_PAGE_KEYS)).items
        markers = {*(one.key for one in stored), *retyped.get(name, type_markers.NONE).markers}
        folder = type_markers.Folder(frozenset(one for one in markers if writes.get(one, b"") is not None))
        suspect = {key: value for key, value in values.items() if folder.needs_check(key, value)}
        for key, value in suspect.items():
            _reject_secret(folder, key)
            if is_strict and not (key in conditional and _has_had(access, key, value)):
                await _reject_misfit(access, folder, key, value)
        texts = {_to_name(key): value.decode(errors="replace") for key, value in suspect.items()}
        warnings += key_types.Types(map(_to_name, folder.markers)).describe_misfits(texts) if texts else ()
    return warnings


def _to_name(key: bytes) -> str:
    return key.removeprefix(keys.KV).decode(errors="replace")


def _reject_secret(folder: type_markers.Folder, key: bytes) -> None:
    if key.decode(errors="replace") in folder.secrets:
        raise errors.RefusedError(
            f"nothing was written, because {wording.escape_line_breaks(_to_name(key))} is a secret of its folder",
            hint=f"run `tiercast secret put {key_secrets.to_secret_name(_to_name(key))}`",
        )


def _has_had(access: operations.Access, key: bytes, value: bytes) -> bool:
    return any(slot.entry.value == value for slot in access.space.history.index.slots.get(key, ()))


async def _reject_misfit(access: operations.Access, folder: type_markers.Folder, key: bytes, value: bytes) -> None:
    """A key may keep its value, and one that is null takes any."""
    name, text, shown = key.decode(errors="replace"), value.decode(errors="replace"), _to_name(key)
    if await _is_typed_by_schema(access, key):
        return
    if stored := await access.space.store.get(key):
        current = stored.value.decode(errors="replace")
        if current == text or folder.types.type_of(name, current) == key_types.NULL:
            return
    shown, codes = wording.escape_line_breaks(shown), folder.types.codes(name, text)
    if codes == key_types.STRING:
        raise errors.UsageError(
            f'{shown} is a text in its file, so programs would get the text "null" instead of null',
            hint='delete the key, or write null or "null" into the file and run `tiercast kv apply`',
        )
    code = codes.removeprefix(key_types.NULL)[0]
    raise errors.UsageError(
        f"the value does not fit {shown}, which has the type {key_types.NAMES[code]} in its file",
        hint=f"write {_EXAMPLES[code]}; to change the type, edit the file and run `tiercast kv apply`",
    )


async def _is_typed_by_schema(access: operations.Access, key: bytes) -> bool:
    """A schema's type takes precedence, and the write is checked against it."""
    await access.space.load_schemas()
    checkers = await schema_problems.covering(access.space.schemas, access.space.owned, [key])
    shapes = (one.shape.at(key.removeprefix(one.prefix).decode(errors="replace").split("/")) for one in checkers)
    return any(not shape.is_untyped for shape in shapes)
