"""Implements etcd's transactions: conditions on keys and ranges, success and failure branches, and nested
transactions.

If the store can execute a transaction directly, the transaction is passed to the store. The store does not support
conditions on ranges, nested transactions, puts that keep a value or a lease, or reads of older revisions. This
module evaluates such a transaction against a snapshot of one revision. The resulting writes are committed only if
the keys that the conditions read have not changed since the snapshot.

All permissions and limits are checked before anything is written.
"""

from collections.abc import Iterator
from typing import Any, Final

import msgspec
from aetcd.rpc import rpc_pb2

from coordinator.api.etcd import forms, ranges, refusals, service, snapshot, spans, steps
from coordinator.keys import operations as kv_operations
from coordinator.keyspace import transactions
from coordinator.state import keys
from coordinator.store import commands, mvcc, port
from tiercast import errors
from tiercast.common import limits

TRIES: Final = 8  # for leases that expire while the transaction is evaluated


class SelectedBranch(msgspec.Struct, frozen=True):
    """The branch of a transaction that its conditions have selected. `parts` holds the branch's operations and
    nested transactions.
    """

    succeeded: bool
    parts: tuple["steps.TranslatedOperation | SelectedBranch", ...]

    def steps(self) -> Iterator[steps.TranslatedOperation]:
        for part in self.parts:
            if isinstance(part, SelectedBranch):
                yield from part.steps()
            else:
                yield part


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
    forms.validate_transaction(request)
    access = kv_operations.Access(call.ctx, call.caller)
    forms.check_permissions(access.rights, request)
    if not forms.has_writes(request):
        return await _execute_read_only(access, request)
    one_branch = not request.compare and not request.failure
    if forms.can_store_execute(request) and (one_branch or await _all_leases_exist(access, request)):
        return await _execute_in_store(access, request)
    return await _execute_on_snapshot(access, request)


# --- executed by the store --------------------------------------------------------------------------------------------


async def _execute_in_store(access: kv_operations.Access, request: Any) -> Any:
    branches = [
        SelectedBranch(succeeded, tuple([await steps.from_operation(item, None) for item in operations]))
        for succeeded, operations in ((True, request.success), (False, request.failure))
    ]
    success, failure = (_operations(branch) for branch in branches)
    store_txn = transactions.Branches(
        tuple(map(_to_store_compare, request.compare)), success, failure, author=access.author
    )
    await _check_limits(access, store_txn)
    result = await access.space.commit(store_txn)
    return _build_response(branches[0 if result.succeeded else 1], result)


def _to_store_compare(item: Any) -> commands.Compare:
    target, field = forms.TARGETS[item.target]
    key = spans.from_request_range(item.key, b"").start
    return commands.Compare(key, target, forms.RELATIONS[item.result], getattr(item, field))


# --- evaluated here ---------------------------------------------------------------------------------------------------


async def _execute_read_only(access: kv_operations.Access, request: Any) -> Any:
    """Execute a read-only transaction against a snapshot, so that nothing has to be committed to the store."""
    view = await snapshot.Snapshot.take(access)
    branch = await _choose_branch(view, request)
    size, responses = 0, []
    for operation in _operations(branch):
        assert isinstance(operation, commands.Range), "the transaction only reads"
        items = await view.read(spans.Span(operation.key, operation.end))
        size += sum(len(item.key) + len(item.value) for item in items)
        if size > limits.KV_QUOTA_BYTES:  # one range can be read in pages, however large it is
            ranges.check_response_size(size)
        responses.append(port.Ranged(tuple(items)))
    return _build_response(branch, port.TxnResult(branch.succeeded, view.revision, tuple(responses)))


async def _execute_on_snapshot(access: kv_operations.Access, request: Any) -> Any:
    async with access.space.exclusive() as commit:
        for _ in range(TRIES):
            view = await snapshot.Snapshot.take(access)
            branch = await _choose_branch(view, request)
            operations = _operations(branch)
            if not any(isinstance(operation, commands.Put | commands.Delete) for operation in operations):
                return await _execute_read_only(access, request)
            store_txn = transactions.Branches(view.conditions, operations, author=access.author)
            await _check_limits(access, store_txn)
            result = await commit(store_txn)
            if result.succeeded:
                return _build_response(branch, result)
    raise errors.ConflictError(
        "cannot commit the transaction, because other clients keep changing the keys in its conditions",
        hint="nothing was written; try again",
    )


async def _choose_branch(view: snapshot.Snapshot, request: Any) -> SelectedBranch:
    """Evaluate a transaction's conditions, and return the branch that they select. All conditions, including those
    of nested transactions, see the keys as they were before the transaction's first operation.
    """
    holds = True
    for entry in request.compare:
        target, field = forms.TARGETS[entry.target]
        wanted, relation = spans.from_request_range(entry.key, entry.range_end), forms.RELATIONS[entry.result]
        compare = commands.Compare(wanted.start, target, relation, getattr(entry, field))
        result = await view.read_tracked(wanted)
        holds = holds and all(mvcc.evaluate_compare(item, compare) for item in (result or (None,)))
    parts: list[steps.TranslatedOperation | SelectedBranch] = []
    for entry in request.success if holds else request.failure:
        is_nested = entry.WhichOneof("request") == "request_txn"
        parts.append(
            await (_choose_branch(view, entry.request_txn) if is_nested else steps.from_operation(entry, view))
        )
    return SelectedBranch(holds, tuple(parts))


# --- bounds and answers -----------------------------------------------------------------------------------------------


def _operations(branch: SelectedBranch) -> tuple[commands.Operation, ...]:
    return tuple(operation for step in branch.steps() for operation in step.operations)


async def _all_leases_exist(access: kv_operations.Access, request: Any) -> bool:
    """Return whether all leases in a transaction's success and failure branches exist.

    A missing lease is an error only in the branch that runs. If a lease is missing, the caller must therefore find
    out which branch runs before it commits the transaction.
    """
    operations = (*request.success, *request.failure)
    lease_ids = {
        operation.request_put.lease for operation in operations if operation.WhichOneof("request") == "request_put"
    }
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


def _build_response(branch: SelectedBranch, result: port.TxnResult) -> Any:
    """Build the response to an etcd transaction from the store's result. Raises `UnknownOutcomeError` if the
    transaction was committed, but the results of its operations are lost or too large to send.
    """
    if result.repeated:
        raise errors.UnknownOutcomeError("the transaction was committed, but its results were lost")
    changed = any(_is_mutation(response) for response in result.responses)
    builder = _ResponseBuilder(iter(result.responses), result.revision - changed)
    try:
        answer = builder.build(branch)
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


class _ResponseBuilder:
    """Builds etcd's response to a transaction by matching the store's responses, in order, to the transaction's
    operations.
    """

    def __init__(self, responses: Iterator[port.Response], revision: int) -> None:
        self._responses = responses
        self._revision = revision
        self._changed = False

    def build(self, taken: SelectedBranch) -> Any:
        parts = [self._part(part) for part in taken.parts]
        header = rpc_pb2.ResponseHeader()
        return rpc_pb2.TxnResponse(header=header, succeeded=taken.succeeded, responses=parts)

    def _part(self, part: steps.TranslatedOperation | SelectedBranch) -> Any:
        if isinstance(part, SelectedBranch):
            return rpc_pb2.ResponseOp(response_txn=self.build(part))
        responses = [next(self._responses) for _ in part.operations]
        self._changed = self._changed or any(map(_is_mutation, responses))
        return part.reply(steps.StepResult(responses, self._revision + self._changed))


def _is_mutation(response: port.Response) -> bool:
    return isinstance(response, port.PutDone) or (isinstance(response, port.Deleted) and response.count > 0)
