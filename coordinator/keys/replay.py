"""Rebuilds the results of a transaction that had already run when its request arrived again.

The idempotency record is written together with the transaction, so the transaction has a revision of its own. The
store's history therefore shows the keys exactly as they were before and after it.
"""

from collections.abc import Sequence

from coordinator.store import commands, port
from tiercast import errors


async def responses(
    store: port.Store, operations: Sequence[commands.Operation], revision: int
) -> tuple[port.Response, ...]:
    """Return the original responses to the operations of the transaction at `revision`. Return no responses if the
    history has been compacted, or if an operation saw keys that the transaction had changed only in part.
    """
    result: list[port.Response] = []
    for index, operation in enumerate(operations):
        if isinstance(operation, commands.Put):
            result.append(port.PutDone())
            continue
        follows_write = _is_written(operation, operations[:index])
        if follows_write and (isinstance(operation, commands.Delete) or _is_written(operation, operations[index:])):
            return ()
        try:
            result.append(await _read(store, operation, revision if follows_write else revision - 1))
        except errors.ConflictError:
            return ()
    return tuple(result)


async def _read(store: port.Store, operation: commands.Range | commands.Delete, revision: int) -> port.Response:
    limit = operation.limit if isinstance(operation, commands.Range) else 0
    page = await store.scan(operation.key, limit=limit, revision=revision, between=_bounds(operation))
    return (
        port.Ranged(page.items, page.more) if isinstance(operation, commands.Range) else port.Deleted(len(page.items))
    )


def _is_written(operation: commands.Operation, others: Sequence[commands.Operation]) -> bool:
    start, end = _bounds(operation)
    written = (_bounds(other) for other in others if not isinstance(other, commands.Range))
    return any(other_start < end and start < other_end for other_start, other_end in written)


def _bounds(operation: commands.Operation) -> port.KeyRange:
    end = b"" if isinstance(operation, commands.Put) else operation.end
    return operation.key, end or operation.key + b"\0"
