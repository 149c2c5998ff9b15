"""Checks the put of one key against the type that a settings file has given that key.

Invariant: no message quotes a value.
"""

from typing import Final

from coordinator.keys import operations
from coordinator.keyspace import schema_problems
from coordinator.state import keys
from tiercast import errors
from tiercast.common import key_names, key_secrets, key_types, limits, wording

_EXAMPLES: Final = {
    key_types.BOOLEAN: "true or false",
    key_types.NUMBER: "a number such as 8080 or 0.5",
    key_types.ARRAY: 'a JSON list such as \'["a", "b"]\'',
    key_types.OBJECT: "a JSON object such as '{\"a\": 1}'",
}


async def check(access: operations.Access, key: bytes, value: bytes, *, is_strict: bool) -> list[str]:
    """Raise `UsageError` if a program would get the value as text although it is meant as something else. Without
    `is_strict`, as for a value that comes back from the history or an export, return a warning instead. Raises
    `RefusedError` if the folder has the entry as a secret.
    """
    prefix = key[: key.rfind(b"/") + 1] + key_names.TYPE_MARKER.encode()
    markers = (await access.space.store.scan(prefix, limit=limits.KV_PAGE_KEYS)).items
    if not markers:
        return []
    name, *names = (one.removeprefix(keys.KV).decode(errors="replace") for one in (key, *(one.key for one in markers)))
    shown = wording.escape_line_breaks(name)
    if name in key_secrets.list_secrets(names):
        raise errors.RefusedError(
            f"nothing was written, because {shown} is a secret of its folder",
            hint=f"run `tiercast secret put {key_secrets.to_secret_name(name)}`",
        )
    types, text = key_types.Types(names), value.decode(errors="replace")
    warnings, codes = types.describe_misfits({name: text}), types.codes(name, text)
    is_false_null = text == "null" and codes == key_types.STRING
    if not (is_strict and (warnings or is_false_null)) or await _is_typed_by_schema(access, key):
        return warnings
    stored = await access.space.store.get(key)
    current = stored.value.decode(errors="replace") if stored else None
    if current is not None and (current == text or types.type_of(name, current) == key_types.NULL):
        return warnings
    if is_false_null:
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
