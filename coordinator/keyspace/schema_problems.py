"""Checks many keys against their schemas, and lets other requests run in between. A key can have two schemas, one of
the document and one of its owned folder, and must then satisfy both.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

import anyio.lowlevel

from coordinator.keyspace import owned_folders
from coordinator.store import port
from tiercast import errors
from tiercast.common import wording
from tiercast_core.document import upward_keys
from tiercast_core.document.key_schemas import checking

Item = tuple[bytes, bytes, int]
"""A key with its value and its lease."""


async def covering(
    document: checking.Schemas, owned: owned_folders.OwnedFolders, keys: Collection[bytes], without: bytes = b""
) -> list[checking.Checker]:
    """Return the schemas that apply to any of the keys or prefixes, apart from that of the owned folder `without`."""
    written = {document.folder(key): None for key in keys if key.startswith(document.prefixes)}
    own = {schema: None for key in keys if (schema := owned.covering(key)) and schema.prefix != without}
    return [*written, *[await schema.prepare() for schema in own]]


async def find(folders: Sequence[checking.Checker], items: Iterable[Item]) -> list[checking.Problem]:
    problems, spent = [], 0
    for key, value, lease in items:
        for folder in (one for one in folders if key.startswith(one.prefix)):
            if spent > checking.TURN_COST:
                spent = 0
                await anyio.lowlevel.checkpoint()
            spent += folder.cost(key, value)
            if problem := folder.problem(key, value, lease):
                problems.append(problem)
                spent += checking.TURN_COST  # wording a problem costs more than finding it
                break
    return problems


def of_folder(
    folders: Sequence[checking.Checker], prefix: bytes, values: Mapping[bytes, bytes], *, is_complete: bool = True
) -> list[checking.Problem]:
    """Return the problems of a folder's keys and, if they have none, of the complete folder. Call it in a thread."""
    contents = [(one, {key: value for key, value in values.items() if key.startswith(one.prefix)}) for one in folders]
    problems = [found for one, inside in contents for key in inside if (found := one.problem(key, inside[key]))]
    for folder, inside in contents if is_complete and not problems else ():
        problems += folder.problems_across_keys(max(folder.prefix, prefix, key=len), inside)
    return list(dict.fromkeys(problems))


def stored_secrets(folder: checking.Checker, stored: Iterable[port.KeyValue]) -> Iterator[checking.Problem]:
    """Yield the keys that a new schema marks `writeOnly`. Deleting them with the change would copy their values into
    the history. Call it in a thread.
    """
    for item in stored:
        if item.key.startswith(folder.prefix) and folder.holds_secret(item.key, item.value):
            yield checking.Problem(
                upward_keys.format_key(item.key),
                "this stored key holds a `writeOnly` field; put its value into a secret or the program's environment, "
                "and remove the key with `tiercast kv del KEY --purge` first",
            )


def error(problems: Sequence[checking.Problem], folders: Sequence[checking.Checker]) -> errors.UsageError:
    """Return the error for a rejected write. The message has everything, because etcd's clients get no hint."""
    places = {
        "the folder's own schema is set with `tiercast kv apply --schema`"
        if folder.owned
        else "the administrator's schema is under `keys.schemas` in the document": None
        for folder in folders
    }
    return errors.UsageError(
        f"the schema rejects {wording.listing(map(str, problems), separator='; ')}",
        hint=f"the request has written nothing; {', and '.join(places)}",
    )
