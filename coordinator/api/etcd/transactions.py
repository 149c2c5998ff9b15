"""Implements etcd's transactions: conditions on keys and ranges, success and failure branches, and nested
transactions.

If the store can execute a transaction directly, the transaction is passed to the store. The store does not support
conditions on ranges, nested transactions, puts that keep a value or a lease, or reads of older revisions. This
module evaluates such a transaction against a snapshot of one revision. The resulting writes are committed only if
the keys that the conditions read have not changed since the snapshot.

All permissions and limits are checked before anything is written.
"""

from collections.abc import Iterator, Sequence
from typing import Any, Final, cast

import msgspec
from aetcd.rpc import rpc_pb2

from coordinator.api.etcd import forms, ranges, refusals, service, snapshot, spans, steps
from coordinator.keys import operations as kv_operations
from coordinator.keyspace import transactions
from coordinator.state import keys
from coordinator.store import commands, mvcc, port
from tiercast import errors
from tiercast.common import key_names, limits

TRIES: Final = 8  # for leases that expire while the transaction is evaluated


class SelectedBranch(msgspec.Struct, frozen=True):
    """The branch of a transaction that its conditions have selected. `parts` holds the branch's operations and
    nested transactions.
    """

    succeeded: bool
    parts: Sequence[forms.Operation | SelectedBranch]

    def operations(self) -> tuple[commands.Operation, ...]:
        found: list[commands.Operation] = []
        for part in self.parts:
            found += part.operations() if isinstance(part, SelectedBranch) else steps.to_commands(part)
        return tuple(found)


async def txn(call: service.Call) -> Any:
    """Handle etcd's `Txn` request. Raises `EtcdError` if the transaction is invalid, and another `TiercastError` if
    it is denied or cannot be committed.
    """
    answer = await execute(call, call.request)
    await service.fill_header(call.ctx, answer.header, answer.header.revision)
    return answer


async def execute_single(call: service.Call, operation: Any) -> Any:
    """Execute a single put or delete as a transaction with one operation, and return the operation's own response.
    Raises the same errors as `txn`.
    """
    answer = await execute(call, rpc_pb2.TxnRequest(success=[operation]))
    (response,) = answer.responses
    operation_response = getattr(response, response.WhichOneof("response"))
    await service.fill_header(call.ctx, operation_response.header, answer.header.revision)
    return operation_response


async def execute(call: service.Call, request: Any) -> Any:
    """Validate, authorize and execute an etcd transaction, and return its response. Only the revision is set in the
    response's header, so the caller must fill in the other header fields. Raises the same errors as `txn`.
    """
    parsed = forms.parse(request)
    access = kv_operations.Access(call.ctx, call.caller)
    forms.check_permissions(access.rights, parsed)
    if not forms.has_writes(request):
        return await _execute_read_only(access, parsed)
    one_branch = not parsed.compare and not parsed.failure
    if forms.can_store_execute(parsed) and (one_branch or await _all_leases_exist(access, parsed)):
        return await _execute_in_store(access, parsed)
    return await _execute_on_snapshot(access, parsed)


# --- executed by the store --------------------------------------------------------------------------------------------


async def _execute_in_store(access: kv_operations.Access, request: forms.Transaction) -> Any:
    success, failure = (
        SelectedBranch(succeeded, cast("list[forms.Operation]", parts))  # nothing is nested
        for succeeded, parts in ((True, request.success), (False, request.failure))
    )
    compare = tuple(condition.compare for condition in request.compare)
    store_txn = transactions.Branches(compare, success.operations(), failure.operations(), author=access.author)
    await _check_limits(access, store_txn)
    success, failure = await _count_hidden_keys(access, success), await _count_hidden_keys(access, failure)
    result = await access.space.commit(store_txn)
    return _build_response(success if result.succeeded else failure, result)


# --- evaluated here ---------------------------------------------------------------------------------------------------


async def _execute_read_only(access: kv_operations.Access, request: forms.Transaction) -> Any:
    """Execute a read-only transaction against a snapshot, so that nothing has to be committed to the store."""
    view = await snapshot.Snapshot.take(access)
    branch = await _choose_branch(view, request)
    size, responses = 0, []
    for operation in branch.operations():
        assert isinstance(operation, commands.Range), "the transaction only reads"
        items = await view.read(spans.Span(operation.key, operation.end))
        size += sum(len(item.key) + len(item.value) for item in items)
        if size > limits.KV_QUOTA_BYTES:  # one range can be read in pages, however large it is
            ranges.check_response_size(size)
        responses.append(port.Ranged(tuple(items)))
    return _build_response(branch, port.TxnResult(branch.succeeded, view.revision, tuple(responses)))


async def _execute_on_snapshot(access: kv_operations.Access, request: forms.Transaction) -> Any:
    async with access.space.exclusive() as commit:
        for _ in range(TRIES):
            view = await snapshot.Snapshot.take(access)
            branch = await _choose_branch(view, request)
            operations = branch.operations()
            if not any(isinstance(operation, commands.Put | commands.Delete) for operation in operations):
                return await _execute_read_only(access, request)
            store_txn = transactions.Branches(view.conditions, operations, author=access.author)
            await _check_limits(access, store_txn)
            branch = await _count_hidden_keys(access, branch)
            result = await commit(store_txn)
            if result.succeeded:
                return _build_response(branch, result)
    raise errors.ConflictError(
        "cannot commit the transaction, because other clients keep changing the keys in its conditions",
        hint="nothing was written; try again",
    )


async def _choose_branch(view: snapshot.Snapshot, request: forms.Transaction) -> SelectedBranch:
    """Evaluate a transaction's conditions, and return the branch that they select. All conditions, including those
    of nested transactions, see the keys as they were before the transaction's first operation.
    """
    holds = True
    for condition in request.compare:
        result = await view.read_tracked(condition.span)
        holds = holds and all(mvcc.evaluate_compare(item, condition.compare) for item in (result or (None,)))
    parts = [
        await _choose_branch(view, entry) if isinstance(entry, forms.Transaction) else await steps.resolve(entry, view)
        for entry in (request.success if holds else request.failure)
    ]
    return SelectedBranch(holds, parts)


# --- bounds and answers -----------------------------------------------------------------------------------------------


async def _all_leases_exist(access: kv_operations.Access, request: forms.Transaction) -> bool:
    """Return whether all leases in a transaction's success and failure branches exist.

    A missing lease is an error only in the branch that runs. If a lease is missing, the caller must therefore find
    out which branch runs before it commits the transaction.
    """
    lease_ids = {item.command.lease for item in request.success + request.failure if isinstance(item, forms.Put)}
    return all([await access.space.store.get(keys.kv_lease(lease)) is not None for lease in lease_ids - {0}])


async def _check_limits(access: kv_operations.Access, store_txn: transactions.Branches) -> None:
    """Check the success and failure branches of a transaction against the limits, before anything is written.
    Raises `TiercastError` if a branch has too many operations or its response would be too large.
    """
    commands.check(commands.Txn(store_txn.compare, store_txn.success, store_txn.failure))
    await kv_operations.check_leases_and_deletes(access, store_txn)
    for branch in (store_txn.success, store_txn.failure):
        size = 0
        for entry in branch:
            if isinstance(entry, commands.Range) and entry.end:
                wanted = spans.Span(entry.key, entry.end)
                items = () if spans.is_empty(wanted) else (await snapshot.scan(access, wanted)).items
                size += sum(len(item.key) + len(item.value) for item in items)
        ranges.check_response_size(size)


async def _count_hidden_keys(access: kv_operations.Access, branch: SelectedBranch) -> SelectedBranch:
    """Note the hidden keys in each range that is deleted, because the store's response has only the sum of all keys."""
    parts = list(branch.parts)
    for index, part in enumerate(parts):
        if isinstance(part, SelectedBranch):
            parts[index] = await _count_hidden_keys(access, part)
        elif isinstance(part, forms.Delete) and part.span.end and not (part.prev_kv or spans.is_empty(part.span)):
            items = (await access.space.store.scan(keys.KV, between=part.span.bounds)).items
            hidden = sum(not item.value and key_names.is_type_marker(item.key) for item in items)
            parts[index] = msgspec.structs.replace(part, hidden=hidden)
    return SelectedBranch(branch.succeeded, parts)


def _build_response(branch: SelectedBranch, result: port.TxnResult) -> Any:
    """Build the response to an etcd transaction from the store's result. Raises `UnknownOutcomeError` if the
    transaction was committed, but the results of its operations are lost or too large to send.
    """
    if result.repeated:
        raise errors.UnknownOutcomeError("the transaction was committed, but its results were lost")
    changed = any(_is_mutation(response) for response in result.responses)
    answer = rpc_pb2.TxnResponse()
    try:
        _fill_response(answer, branch, iter(result.responses), result.revision - changed, result.revision)
        ranges.check_response_size(answer.ByteSize())
    except refusals.EtcdError as problem:
        if not changed:
            raise
        raise errors.UnknownOutcomeError(
            "the transaction was committed, but its response cannot be sent: "
            + problem.message.removeprefix("tiercast: ")
        ) from problem  # the keys have grown
    answer.header.revision = result.revision
    return answer


def _fill_response(
    answer: Any, taken: SelectedBranch, responses: Iterator[port.Response], current: int, final: int
) -> int:
    """Fill in an empty `TxnResponse` by matching the store's responses, in order, to a branch's operations. As in etcd,
    each operation's header has only the revision, which rises from `current` to `final` with the first change. Return
    the revision after the branch.
    """
    answer.header.SetInParent()
    answer.succeeded, add = taken.succeeded, answer.responses.add
    for part in taken.parts:
        if isinstance(part, SelectedBranch):
            current = _fill_response(add().response_txn, part, responses, current, final)
        else:
            header, has_changed = steps.fill_response(add(), part, responses)
            header.revision = current = final if has_changed else current
    return current


def _is_mutation(response: port.Response) -> bool:
    return isinstance(response, port.PutDone) or (isinstance(response, port.Deleted) and response.count > 0)
