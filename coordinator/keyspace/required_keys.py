"""Rejects a delete, or a put with a lease, after which a folder would lack a key that its schema requires.

A key with a lease counts as absent, because nothing can reject its expiry. A fault that a folder has already is
ignored, and so is the removal of a whole folder.
"""

from collections.abc import Iterable, Sequence
from typing import Final

import anyio.to_thread

from coordinator.keyspace import folder_keys, owned_folders
from coordinator.state import keys
from coordinator.store import commands, port
from tiercast import errors
from tiercast.common import key_names, key_shapes, limits, wording
from tiercast_core.document.key_schemas import checking, library

_Write = commands.Put | commands.Delete
_COUNTING: Final = frozenset({"dependentRequired", "dependentSchemas", "minProperties"})
_RECORDS: Final = (keys.KV_SCHEMAS, keys.KV_SECTIONS, keys.KV_STAGED)


def is_harmless(checker: checking.Checker, put: commands.Put) -> bool:
    """Return whether a put needs no `check`."""
    return not (_removes(put) and _list_demands(checker, put.key))


async def check(
    store: port.Store,
    document: checking.Schemas,
    owned: owned_folders.OwnedFolders,
    branch: Sequence[commands.Operation],
    *,
    is_guarded: bool,
) -> None:
    """Raise `UsageError` if a branch removes a required key. A change of a schema or of sections, a staged change, and
    a guarded change of a folder with sections have been checked as a whole.
    """
    writes = [one for one in branch if isinstance(one, _Write)]
    removals = [one for one in writes if _removes(one) and one.key.startswith(keys.KV)]
    if not removals or any(one.key.startswith(_RECORDS) for one in writes):
        return
    checkers = [document.folder(one) for one in document.prefixes if _is_touched(one, removals)]
    own = [one for one in owned.prefixes if _is_touched(one, removals) and not (is_guarded and one in owned.sections)]
    checkers += [await owned.schemas[one].prepare() for one in own]
    for checker in checkers:
        for folder in await _find_folders_at_risk(store, checker, removals):
            stored = await folder_keys.read(store, folder, lambda _item: True)
            may_empty = folder != checker.prefix or is_guarded or (len(removals) > 1 and not _has_lease(removals))
            if len(stored) <= limits.KV_CHECKED_KEYS and (
                problems := await anyio.to_thread.run_sync(_introduced, checker, folder, stored, writes, may_empty)
            ):
                raise _error(problems, expires=_has_lease(removals))


def _removes(write: _Write) -> bool:
    if isinstance(write, commands.Delete):
        return not key_names.is_type_marker(write.key)
    return bool(write.lease) and not key_names.is_named_after_lease(write.key.decode(errors="replace"), write.lease)


def _has_lease(removals: Iterable[_Write]) -> bool:
    return any(isinstance(one, commands.Put) for one in removals)


def _is_touched(folder: bytes, removals: Iterable[_Write]) -> bool:
    return any(
        one.key.startswith(folder) or (isinstance(one, commands.Delete) and one.key < folder < one.end)
        for one in removals
    )


def _list_demands(checker: checking.Checker, key: bytes) -> list[tuple[bytes, bytes]]:
    """Return each folder above a key that may require the key or its subfolder, with the latter, outermost first."""
    found, shape, folder = [], checker.shape, checker.prefix
    for part in key[len(folder) :].removesuffix(b"/").split(b"/"):
        if _may_require(shape, name := part.decode(errors="replace")):
            found.append((folder, folder + part + b"/"))
        if not (shape := shape.child(name)).parts:
            break
        folder += part + b"/"
    return found


def _may_require(shape: key_shapes.Shape, name: str) -> bool:
    return any(name in part.get("required", ()) or not _COUNTING.isdisjoint(part) for part in shape.parts)


async def _find_folders_at_risk(store: port.Store, checker: checking.Checker, removals: Sequence[_Write]) -> set[bytes]:
    """Return the folders that must be read. A subfolder with more keys than are removed does not vanish."""
    found, whole = set[bytes](), commands.delete_prefix(checker.prefix)
    has_range = any(isinstance(one, commands.Delete) and one.end for one in removals)
    for one in removals:
        end = one.end if isinstance(one, commands.Delete) else b""
        if end and not (one.key.endswith(b"/") and end == commands.delete_prefix(one.key).end):
            if one.key < whole.end and whole.key < end and not (one.key <= whole.key and whole.end <= end):
                found.add(checker.prefix)
        elif one.key.startswith(checker.prefix) and one.key != checker.prefix:
            for folder, inner in _list_demands(checker, one.key):
                if folder in found or has_range or await _has_at_most(store, inner, len(removals)):
                    found.add(folder)
                    break
    return found


async def _has_at_most(store: port.Store, folder: bytes, count: int) -> bool:
    """Return whether a folder may have no more than `count` keys. A marker of types can precede each of them."""
    items = (await store.scan(folder, limit=2 * count + 2)).items
    return sum(not key_names.is_type_marker(item.key) for item in items) <= count


def _introduced(
    checker: checking.Checker, folder: bytes, stored: Sequence[port.KeyValue], writes: Sequence[_Write], may_empty: bool
) -> list[checking.Problem]:
    def find_problems(values: dict[bytes, bytes]) -> list[checking.Problem]:
        named = {key: value for key, value in values.items() if key.decode(errors="replace").encode() == key}
        return list(checker.problems_across_keys(folder, named))

    lasting = [folder_keys.to_entry(one) for one in stored if not one.lease]
    after = {one.key: one.value for one in folder_keys.after(folder, lasting, writes) if not one.lease}
    if may_empty and all(key.endswith(b"/") for key in after):  # such a key only stands for a folder
        return []
    puts = [one for one in writes if isinstance(one, commands.Put)]
    known = find_problems({one.key: one.value for one in folder_keys.after(folder, lasting, puts)})
    return [one for one in find_problems(after) if one not in known and (not known or library.MISSING in one.message)]


def _error(problems: Sequence[checking.Problem], *, expires: bool) -> errors.UsageError:
    listed = wording.listing(map(str, problems), separator="; ")
    if expires:
        hint = "write the key without a TTL or a lease, and return to the earlier value with `tiercast kv revert`"
        return errors.UsageError(f"the schema rejects what the expiry would leave: {listed}", hint=hint)
    return errors.UsageError(
        f"the schema rejects what the deletion would leave: {listed}",
        hint="give the key another value, or make it optional in the schema; `tiercast kv del FOLDER --prefix` "
        "deletes a whole folder",
    )
