"""Encodes the store's transactions for etcd and decodes the responses. This module does no I/O.

Each transaction adds internal checks to the caller's compares. The internal checks verify that the guard key, which
points to the store's current data, is unchanged, that the request has not been executed before, and that its premise
holds, if it has one (see `premises`).

If any compare fails, a nested transaction repeats only the internal checks. If they pass, the caller's failure
branch runs. If they fail, then the guard key or the premise has changed, the session is unknown, or the request was
already executed. For an already executed request, the recorded result is returned.

etcd limits the compares along a path of nested transactions, so many compares are split into groups. One group
selects the branch. The success branch asserts each other group in a nested transaction, which reads a future revision
if the group is false. etcd then rejects the whole request, and the caller repeats it with the next group selecting.

Invariants:

- A request's effects and the record of its result are written in one revision.
- A failed compare does not raise the revision.
- The first put of every branch is in the outermost transaction, because etcd's quota check ignores nested
  transactions.
"""

import itertools
from collections.abc import Sequence
from typing import Final

import msgspec

from coordinator.store import commands, port
from coordinator.store.backends.etcd import keys, large_values, messages, premises
from tiercast import errors

MAX_OPERATIONS: Final = 128  # etcd's default for --max-txn-ops; per branch, minus our own operations
WIDTH: Final = 60  # of the outermost branch; the rest of etcd's limit is for nested operations
GROUP: Final = WIDTH - 3  # the caller's compares that fit beside the internal ones
COMPARES: Final = 8 * GROUP
DONE, NOT_DONE = b"1", b"0"
_INT64: Final = 2**63 - 1
_FIELDS: Final = {
    commands.Target.CREATE: "create_revision",
    commands.Target.MOD: "mod_revision",
    commands.Target.VERSION: "version",
    commands.Target.VALUE: "value",
    commands.Target.LEASE: "lease",
}


class GuardChangedError(errors.RefusedError):
    """The request was not executed, because etcd's guard key has changed since the store was opened. The guard key
    points to the store's current data.
    """


class DataLocation(msgspec.Struct, frozen=True):
    """The location of the store's current data in etcd: the cluster's key prefix, and the root under that prefix.

    `guard_revision` is the etcd revision of the guard key, which points to the root. Every transaction checks that
    this revision is unchanged, so that nothing is written to a store that has been replaced.
    """

    prefix: str
    root: str
    guard_revision: int
    revision_offset: int = 0

    @property
    def keys(self) -> keys.KeyLayout:
        return keys.KeyLayout(self.prefix, self.root, self.revision_offset)


# --- requests ---------------------------------------------------------------------------------------------------------


def encode(
    parted: large_values.ChunkedTxn,
    location: DataLocation,
    attempt: int = 0,
    assumptions: Sequence[messages.Message] = (),
    premise: premises.Premise | None = None,
) -> messages.Message:
    """Encode a transaction as an etcd request. `attempt` chooses the group of compares that selects the branch. Both
    branches assert the `assumptions`. Raises `TooLargeError` if the transaction exceeds etcd's limits.
    """
    txn, root = parted.txn, location.keys
    if len(txn.compare) > COMPARES:
        raise errors.TooLargeError(
            f"the transaction has too many conditions for etcd: {len(txn.compare)} (limit {COMPARES})",
            hint="split the transaction into several smaller ones",
        )
    guard = keys.guard_key(location.prefix)
    internal_compares = [unchanged(guard, location.guard_revision)]
    if premise is not None:
        internal_compares.append(encode_compare(root, premise.condition))
    check_reads = [range_request(guard)]
    before: list[messages.Message] = []
    records: list[list[messages.Message]] = [[], []]
    request = txn.request
    if request is not None:
        session, record = root.session_key(request.session), root.request_key(request.session, request.number)
        internal_compares.append(compare_clause(record, commands.Target.CREATE, commands.Relation.EQUAL, 0))
        internal_compares.append(
            compare_clause(
                session,
                commands.Target.VALUE,
                commands.Relation.LESS,
                encode_request_number(request.number + 1),
            )
        )
        check_reads += [range_request(session), range_request(record)]
        before = [_delete_obsolete_results_op(root, request)] if request.settled else []
        records = [[put_request(record, DONE)], [put_request(record, NOT_DONE)]]
    clauses = [encode_compare(root, item) for item in txn.compare]
    groups = _group_compares(clauses) or [[]]
    assumed = [_assert_groups(_group_compares(assumptions), guard, internal_compares)] if assumptions else []
    compare = [*internal_compares, *groups.pop(attempt % len(groups))]
    nested_limit = MAX_OPERATIONS - (WIDTH + 2 + len(assumed))
    success = [
        *before,
        *fit_into_outer_txn(_encode_branch(txn.success, parted, root, records[0]), nested_limit),
    ]
    failure = [
        *before,
        *fit_by_nesting(_encode_branch(txn.failure, parted, root, records[1]), nested_limit - 2),
    ]
    return {
        "compare": compare,
        "success": [*success, *assumed, *([_assert_groups(groups, guard)] if groups else ())],
        "failure": [*check_reads, *assumed, {"request_txn": {"compare": internal_compares, "success": failure}}],
    }


def _group_compares(clauses: Sequence[messages.Message]) -> list[list[messages.Message]]:
    return list(map(list, itertools.batched(clauses, GROUP, strict=False)))


def _assert_groups(
    groups: list[list[messages.Message]], key: bytes, when: Sequence[messages.Message] = ()
) -> messages.Message:
    """Return an operation that makes etcd reject the whole request unless all compares in `groups` are true. The
    operation does nothing if a compare in `when` is false, as for a request that was already executed.
    """
    abort = {"request_range": {"key": key, "revision": _INT64}}
    assertions = [{"request_txn": {"compare": group, "failure": [abort]}} for group in groups]
    return {"request_txn": {"compare": when, "success": assertions}}


def fit_into_outer_txn(operations: list[messages.Message], room: int) -> list[messages.Message]:
    """Arrange operations so that they fit into the outermost etcd transaction, in their original order.

    If there are more than `WIDTH` operations, all but the first are grouped into nested transactions. `room` is the
    number of operations that etcd allows in each nested transaction.
    """
    if len(operations) <= WIDTH:
        return operations
    return [operations[0], *_split_into_groups(operations[1:], WIDTH - 1, room)]


def fit_by_nesting(operations: list[messages.Message], room: int) -> list[messages.Message]:
    """Fit a list of operations into an etcd transaction that may have at most `room` operations. If there are more,
    group them into nested transactions, in their original order.

    etcd reduces the limit of a nested transaction by the number of operations in the enclosing transactions. Raises
    `TooLargeError` if the operations do not fit.
    """
    if len(operations) <= room:
        return operations
    return _split_into_groups(operations, room // 2, room - room // 2)


def _split_into_groups(operations: list[messages.Message], groups: int, limit: int) -> list[messages.Message]:
    if groups < 2:
        raise errors.TooLargeError(
            "the transaction has too many operations for etcd",
            hint="split the transaction into several smaller ones",
        )
    size = -(-len(operations) // groups)
    return [
        {"request_txn": {"success": fit_by_nesting(operations[position : position + size], limit)}}
        for position in range(0, len(operations), size)
    ]


def put_request(key: bytes, value: bytes, lease: int = 0) -> messages.Message:
    return {"request_put": {"key": key, "value": value, "lease": lease}}


def range_request(key: bytes) -> messages.Message:
    return {"request_range": {"key": key}}


def delete_request(key: bytes, end: bytes = b"") -> messages.Message:
    return {"request_delete_range": {"key": key, "range_end": end}}


def compare_clause(
    key: bytes, target: commands.Target, relation: commands.Relation, operand: int | bytes
) -> messages.Message:
    """Return a condition. The store's targets and relations have the names of etcd's."""
    return {"key": key, "target": target.name, "result": relation.name, _FIELDS[target]: operand}


def unchanged(key: bytes, revision: int) -> messages.Message:
    """Return the condition that an etcd key was last changed at an etcd revision, or is missing if that is 0."""
    return compare_clause(key, commands.Target.MOD, commands.Relation.EQUAL, revision)


def encode_request_number(number: int) -> bytes:
    """Encode a request number as bytes that sort in the same order as the numbers."""
    return b"%016x" % number


def _encode_branch(
    operations: Sequence[commands.Operation],
    parted: large_values.ChunkedTxn,
    root: keys.KeyLayout,
    record: list[messages.Message],
) -> list[messages.Message]:
    """Return the etcd operations for the success or failure branch of a transaction. The operations record the
    request's result, run the caller's operations, and detach the chunks of large values from their lease.
    """
    requests = [*record, *(_operation(root, operation) for operation in operations)]
    if not parted.pieces or not any(isinstance(operation, commands.Put) for operation in operations):
        return requests
    detach_chunks = [
        {"request_put": {"key": root.chunk_key(parted.group, number), "ignore_value": True, "lease": 0}}
        for number in range(len(parted.pieces))
    ]
    names = msgspec.msgpack.encode(parted.holders)
    return [*requests, *detach_chunks, put_request(root.chunk_users_key(parted.group), names)]


def _operation(root: keys.KeyLayout, operation: commands.Operation) -> messages.Message:
    match operation:
        case commands.Put(key, value, lease):
            return put_request(root.to_etcd_key(key), value, lease)
        case commands.Delete(key, end):
            return delete_request(root.to_etcd_key(key), root.range_end(end) if end else b"")
        case commands.Range(key, end, limit):
            result = {
                "key": root.to_etcd_key(key),
                "range_end": root.range_end(end) if end else b"",
                "limit": limit,
            }
            return {"request_range": result}


def encode_compare(root: keys.KeyLayout, compare: commands.Compare) -> messages.Message:
    key, operand = root.to_etcd_key(compare.key), compare.operand
    # A compare with a value of the wrong type is always false.
    if isinstance(operand, bytes) != (compare.target is commands.Target.VALUE):
        return compare_clause(key, commands.Target.CREATE, commands.Relation.LESS, 0)
    if isinstance(operand, bytes):
        return compare_clause(key, compare.target, compare.relation, large_values.encode_value(operand))
    if compare.target in {commands.Target.CREATE, commands.Target.MOD} and operand > 0:
        # No client can write at etcd's revision 1, so that revision lies between a missing key and every existing key.
        operand = max(operand - root.revision_offset, 1)
    return compare_clause(key, compare.target, compare.relation, max(-_INT64, min(operand, _INT64)))


def _delete_obsolete_results_op(root: keys.KeyLayout, request: commands.RequestId) -> messages.Message:
    """Return the etcd operation that deletes a session's obsolete request results. A result is kept in case the
    client retries the request. It becomes obsolete once the client has received the response.
    """
    session = root.session_key(request.session)
    lower = compare_clause(
        session, commands.Target.VALUE, commands.Relation.LESS, encode_request_number(request.settled)
    )
    start = root.requests_prefix(request.session)
    delete_results = delete_request(start, root.request_key(request.session, request.settled))
    return {
        "request_txn": {
            "compare": [lower],
            "success": [put_request(session, encode_request_number(request.settled)), delete_results],
        }
    }


# --- answers ----------------------------------------------------------------------------------------------------------


def decode_outcome(
    answer: messages.Txn, txn: commands.Txn, location: DataLocation
) -> tuple[bool, tuple[messages.OperationResponse, ...]] | port.TxnResult:
    """Decode etcd's response to a transaction.

    Return whether the caller's compares succeeded, together with each operation's result. If an earlier attempt of
    the transaction was executed, return the recorded result of that attempt instead. Raises `RefusedError` if the
    store has been replaced since it was opened, and `UnknownOutcomeError` if the store no longer remembers the
    request.
    """
    if answer.succeeded:
        return True, _caller_operation_results(answer, txn, len(txn.success))
    inner = answer.responses[-1].response_txn
    assert inner is not None, "the last response must belong to the caller's failure branch"
    if inner.succeeded:
        return False, _caller_operation_results(inner, txn, len(txn.failure))
    return handle_skipped_txn(answer, location, txn.request)


def handle_skipped_txn(
    answer: messages.Txn, location: DataLocation, request: commands.RequestId | None = None
) -> port.TxnResult:
    """Handle a transaction that etcd has skipped. There are four possible causes:

    - An earlier attempt was already executed. The recorded result of that attempt is returned.
    - The store has been replaced. `RefusedError` is raised.
    - The store no longer remembers the request. `UnknownOutcomeError` is raised.
    - The premise is false, so no attempt can be executed any more. `premises.ChangedError` is raised.
    """
    result = [done.response_range.kvs for done in answer.responses if done.response_range is not None]
    check_guard(result[0], location)
    if request is None:
        raise premises.ChangedError
    session, record = result[1], result[2]
    if record:
        return recorded_result(record[0], location.keys)
    if not session:
        raise errors.UnknownOutcomeError(
            "the outcome of the request is unknown, because the store has discarded the client's session"
        )
    if session[0].value <= encode_request_number(request.number):
        raise premises.ChangedError
    raise errors.UnknownOutcomeError("the store no longer remembers the outcome of this request")


def recorded_result(record: messages.Item, root: keys.KeyLayout) -> port.TxnResult:
    return port.TxnResult(record.value == DONE, root.store_revision(record.mod_revision), repeated=True)


def check_guard(guard: Sequence[messages.Item], location: DataLocation) -> None:
    """Raise `RefusedError` if etcd's guard key has changed since the store was opened. The guard key points to the
    store's current data.
    """
    if not guard or guard[0].mod_revision != location.guard_revision:
        raise GuardChangedError(
            f"the store under the etcd prefix {location.prefix} has been replaced since this coordinator opened it",
            hint="the store was recovered or recreated from another server; restart this coordinator to "
            "use the new store",
        )


def _caller_operation_results(
    answer: messages.Txn, txn: commands.Txn, count: int
) -> tuple[messages.OperationResponse, ...]:
    """Return the results of the caller's operations, without the bookkeeping operations before and after them."""
    own = answer.responses[1:] if txn.request is not None and txn.request.settled else answer.responses
    first = 0 if txn.request is None else 1
    return tuple(_flatten(own)[first : first + count])


def _flatten(responses: Sequence[messages.OperationResponse]) -> list[messages.OperationResponse]:
    result: list[messages.OperationResponse] = []
    for response in responses:
        result += [response] if response.response_txn is None else _flatten(response.response_txn.responses)
    return result


def to_key_value(root: keys.KeyLayout, item: messages.Item, value: bytes) -> port.KeyValue:
    created, modified = root.store_revision(item.create_revision), root.store_revision(item.mod_revision)
    return port.KeyValue(root.to_store_key(item.key), value, created, modified, item.version, item.lease)
