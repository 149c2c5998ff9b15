"""Rejects a put or a schema that would leave a union in an owned folder without its tag.

A delete alone always passes this check, so that the optional keys of a union can be deleted in any order.
The check reads the union's other keys, and only a guarded transaction keeps them from changing meanwhile.
"""

from collections.abc import Sequence

import anyio.to_thread

from coordinator.keyspace import folder_keys, owned_folders, schema_problems
from coordinator.state import keys
from coordinator.store import commands, port
from tiercast_core.document.key_schemas import checking, discriminators

_Write = commands.Put | commands.Delete


def is_harmless(checker: checking.Checker, put: commands.Put) -> bool:
    """Return whether a small, valid put needs no `check`."""
    return not (checker.has_tags and discriminators.missing(checker, {put.key: put.value}))


async def check(store: port.Store, owned: owned_folders.OwnedFolders, branch: Sequence[commands.Operation]) -> None:
    """Raise `UsageError` if a branch, each of whose puts is valid, introduces the fault."""
    writes = [one for one in branch if isinstance(one, commands.Put | commands.Delete)]
    schemas = {schema.prefix: schema for one in writes if (schema := owned.covering(one.key))}
    for one in (one for one in writes if one.key.startswith(keys.KV_SCHEMAS)):
        prefix = keys.folder_of_record(one.key)
        schemas[prefix] = owned_folders.Schema(prefix, one.value if isinstance(one, commands.Put) else b"")
    for schema in (one for one in schemas.values() if checking.DISCRIMINATOR in one.text):
        checker, old = await schema.prepare(), owned.schemas.get(schema.prefix)
        places = await anyio.to_thread.run_sync(_suspects, checker, writes) if old is schema else [schema.prefix]
        if places:
            stored = [item for place in places for item in await _read(store, place)]
            before = await old.prepare() if old else None
            if problems := await anyio.to_thread.run_sync(_introduced, before, checker, stored, writes):
                raise schema_problems.error(problems, [checker])


def _suspects(checker: checking.Checker, writes: Sequence[_Write]) -> set[bytes]:
    """Return the prefixes of the unions in which the writes put a key, but not the tag."""
    puts = {one.key: one.value for one in writes if isinstance(one, commands.Put)}
    return set(discriminators.missing(checker, puts).values())


async def _read(store: port.Store, place: bytes) -> list[port.KeyValue]:
    """A folder without keys may be stored as the key `{}`."""
    own = (await store.scan(key := place.removesuffix(b"/"), limit=1)).items
    return [*(one for one in own if one.key == key), *await folder_keys.read(store, key + b"/", lambda _item: True)]


def _introduced(
    old: checking.Checker | None, new: checking.Checker, stored: Sequence[port.KeyValue], writes: Sequence[_Write]
) -> list[checking.Problem]:
    result = folder_keys.after(new.prefix, map(folder_keys.to_entry, stored), writes)
    before, after = {one.key: one.value for one in stored}, {one.key: one.value for one in result}
    return discriminators.compare(old, before, new, after)[0]
