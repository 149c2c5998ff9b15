"""Checks many keys against their schemas, and lets other requests run in between."""

from collections.abc import Iterable, Sequence

import anyio.lowlevel

from coordinator.config.key_schemas import checking
from tiercast import errors
from tiercast.common import wording


async def find(schemas: checking.Schemas, items: Iterable[tuple[bytes, bytes, int]]) -> list[checking.Problem]:
    """Return the problems of the items, each of which is a key with its value and its lease."""
    problems, spent = [], 0
    for key, value, lease in items:
        if key.startswith(schemas.prefixes):
            if spent > checking.TURN_COST:
                spent = 0
                await anyio.lowlevel.checkpoint()
            folder = schemas.folder(key)
            spent += folder.cost(key, value)
            if problem := folder.problem(key, value, lease):
                problems.append(problem)
                spent += checking.TURN_COST  # wording a problem costs more than finding it
    return problems


def error(problems: Sequence[checking.Problem]) -> errors.UsageError:
    """Return the error for a rejected write. The message has everything, because etcd's clients get no hint."""
    return errors.UsageError(
        f"the schema rejects {wording.listing(map(str, problems), separator='; ')}",
        hint="the request has written nothing; the schema is under `keys.schemas` in the document",
    )
