"""The key-value state machine, with etcd's semantics, to which every member applies the log.

It is deterministic and uses no clock, randomness or I/O. A `State` is immutable, so keeping a reference to one is
a snapshot.

Invariants:

- `apply` depends only on the state and the command. It returns `Applied` or `Rejected` and never raises.
- A rejected command changes nothing.
- The revision increases by one for each command that changes a key, and not otherwise.
- Applying the tail of the log to a snapshot gives the same state as applying the whole log.
"""

import bisect
import operator
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

import msgspec

from coordinator.store import commands, deletions, port, tree
from tiercast.common import limits


class Lease(msgspec.Struct, frozen=True, array_like=True):
    ttl_s: float
    keepalives: int = 0


class Outcome(msgspec.Struct, frozen=True, array_like=True):
    """The result of a transaction, which the store remembers so that a retry with the same request id gets the same
    result.
    """

    number: int
    succeeded: bool
    revision: int


class Session(msgspec.Struct, frozen=True, array_like=True):
    """A client session, which remembers the outcomes of the client's recent requests. `used` is a counter value
    that shows which sessions were used most recently.
    """

    used: int
    settled: int = 0
    outcomes: tuple[Outcome, ...] = ()


class State(msgspec.Struct, frozen=True):
    """The immutable content of the store (keys, leases and sessions) that results from the log entries applied so
    far.
    """

    revision: int = 0
    compacted: int = 0
    level: int = 1
    sealed: tuple[str, ...] = ()
    counter: int = 0
    """An increasing counter that provides lease and session ids, and the order in which sessions were used."""
    size_bytes: int = 0
    keys: tree.Tree[port.KeyValue] = tree.Tree()
    leases: tree.Tree[Lease] = tree.Tree()
    attached: tree.Tree[bytes] = tree.Tree()
    """An index of the keys that have a lease. Each entry maps the concatenation of lease id and key to that key."""
    sessions: tree.Tree[Session] = tree.Tree()
    attached_bytes: tree.Tree[int] = tree.Tree()
    """The size of each lease's keys and values, so that the end of a lease does not have to read them."""


class Applied(msgspec.Struct, frozen=True):
    """The result of a command that was applied. For a `Txn`, `answer` is a `TxnResult`. For other commands,
    `answer` is the id that the command created, or 0.
    """

    answer: port.TxnResult | int = 0
    events: Sequence[port.Event] = ()


class Rejected(msgspec.Struct, frozen=True):
    """The command changed nothing. `code` is a stable identifier, and `detail` is the message for users."""

    code: str
    detail: str = ""


Result = Applied | Rejected

_NUMBER: Final = operator.attrgetter("number")
_VALUE: Final = operator.attrgetter("value")
_ID_MASK: Final = 2**63 - 1
_PUT_DONE: Final = port.PutDone()
_NONE_DELETED: Final = port.Deleted(0)
_ONE_DELETED: Final = port.Deleted(1)
MALFORMED: Final = Rejected("malformed", "the store's log contains an entry that is not a valid command")


def apply(state: State, command: commands.Command | None) -> tuple[State, Result]:
    """Apply a command to the state, and return the new state and the command's result. `command` is None for a log
    entry that could not be decoded.
    """
    if command is None:
        return state, MALFORMED
    if state.sealed:
        return state, Rejected(
            "sealed",
            "the store was handed over to new members, and the old Raft group accepts no more writes",
        )
    return _STEPS[type(command)](state, command)


def next_id(state: State) -> int:
    """Return the id of the lease that a grant creates in this state."""
    return state.counter + 1


def id_key(number: int) -> bytes:
    """Encode a lease or session id as a key. Every integer is accepted, so that no command can make `apply` fail."""
    return (number & _ID_MASK).to_bytes(8, "big")


def select(
    keys: tree.Tree[port.KeyValue], start: bytes, end: bytes, limit: int
) -> tuple[tuple[port.KeyValue, ...], bool]:
    """Return the items with keys in [start, end), and whether more items were left out because of `limit`. If `end`
    is empty, look up only the key `start`.
    """
    if not end or end == start + b"\0":
        item = keys.get(start)
        return ((item,) if item is not None else (), False)
    if not limit:
        return tuple(keys.between(start, end)[1]), False
    result: list[port.KeyValue] = []
    for _key, item in keys.pairs(start, end):
        if len(result) == limit:
            return tuple(result), True
        result.append(item)
    return tuple(result), False


class _Draft:
    """Collects the changes that one command makes to the state. All changed keys get the same new revision."""

    __slots__ = ("_growth", "attached", "earlier_events", "events", "keys", "revision", "size_bytes", "state")

    def __init__(self, state: State) -> None:
        self.state = state
        self.revision = state.revision + 1
        self.keys = state.keys
        self.attached = state.attached
        self._growth: dict[int, int] = {}
        """The change in the size of each lease's keys."""
        self.size_bytes = state.size_bytes
        self.events: list[port.Event] = []
        self.earlier_events: tuple[Sequence[port.Event], ...] = ()
        """The events up to the last large deletion, which precede `events`."""

    def perform(self, operation: commands.Operation) -> port.Response:
        key = operation.key
        if isinstance(operation, commands.Put):
            self._put(key, operation.value, operation.lease)
            return _PUT_DONE
        if isinstance(operation, commands.Range):
            return port.Ranged(*select(self.keys, key, operation.end, operation.limit))
        if operation.end:
            return self._delete_all(select(self.keys, key, operation.end, 0)[0])
        if (item := self.keys.get(key)) is None:
            return _NONE_DELETED
        self.keys = self.keys.remove_existing(key)
        self._forget(item)
        self.events.append(deletions.event(key, self.revision))
        return _ONE_DELETED

    def _put(self, key: bytes, value: bytes, lease: int) -> None:
        if (old := self.keys.get(key)) is None:
            item = port.KeyValue(key, value, self.revision, self.revision, 1, lease)
            self.keys = self.keys.insert(key, item)
        else:
            item = port.KeyValue(key, value, old.create_revision, self.revision, old.version + 1, lease)
            self.keys = self.keys.replace(key, item)
            self._forget(old)
        size_bytes = len(key) + len(value)
        self.size_bytes += size_bytes
        if lease:
            self.attached = self.attached.insert(id_key(lease) + key, key)
            self._growth[lease] = self._growth.get(lease, 0) + size_bytes
        self.events.append(port.Event(item))

    def _forget(self, item: port.KeyValue) -> None:
        """Remove an item from the sizes and from its lease."""
        size_bytes = len(item.key) + len(item.value)
        self.size_bytes -= size_bytes
        if lease := item.lease:
            self.attached = self.attached.remove_existing(id_key(lease) + item.key)
            self._growth[lease] = self._growth.get(lease, 0) - size_bytes

    def _delete_all(self, items: Sequence[port.KeyValue]) -> port.Deleted:
        """Delete existing items, which must be sorted by key."""
        keys = [item.key for item in items]
        self.keys = self.keys.remove_all(keys)
        self.size_bytes -= sum(map(len, keys)) + sum(map(len, map(_VALUE, items)))
        if len(keys) < deletions.MANY_KEYS:
            self.events += deletions.events(keys, self.revision)
        else:
            self.earlier_events += self.events, deletions.events(keys, self.revision)
            self.events = []
        leased = [item for item in items if item.lease]
        self.attached = self.attached.remove_all(sorted([id_key(item.lease) + item.key for item in leased]))
        for item in leased:
            self._growth[item.lease] = self._growth.get(item.lease, 0) - _size(item)
        return port.Deleted(len(items))

    def finish(self) -> State:
        if not self.events and not self.earlier_events:
            return self.state
        sizes = self.state.attached_bytes
        for lease, growth in self._growth.items():
            if growth:  # an idempotency record that replaces another changes nothing
                key = id_key(lease)
                total = (sizes.get(key) or 0) + growth
                sizes = sizes.put(key, total) if total else sizes.remove(key)
        return msgspec.structs.replace(
            self.state,
            revision=self.revision,
            keys=self.keys,
            attached=self.attached,
            attached_bytes=sizes,
            size_bytes=self.size_bytes,
        )


def _size(item: port.KeyValue) -> int:
    return len(item.key) + len(item.value)


def _txn(state: State, txn: commands.Txn) -> tuple[State, Result]:
    if txn.request is not None and (known := _recorded_result(state, txn.request)) is not None:
        return state, known
    succeeded = not _any_condition_fails(state, txn.compare)
    operations = txn.success if succeeded else txn.failure
    refusal = _check_operations(state, operations)
    if refusal is not None:
        return state, refusal
    draft = _Draft(state)
    responses = tuple(map(draft.perform, operations))
    after = draft.finish()
    result = port.TxnResult(succeeded, after.revision, responses)
    after = after if txn.request is None else _remember(after, txn.request, result)
    events = deletions.join((*draft.earlier_events, draft.events)) if draft.earlier_events else tuple(draft.events)
    return after, Applied(result, events)


def _recorded_result(state: State, request: commands.RequestId) -> Result | None:
    """Return the recorded result of a request that was already applied, or a rejection if the store no longer
    remembers the outcome. Return None for a new request.
    """
    session = state.sessions.get(id_key(request.session))
    if session is None:
        return Rejected(
            "session_unknown",
            "the outcome of the request is unknown, because the store has discarded the client's session",
        )
    position = _outcome_index(session.outcomes, request.number)
    if position < len(session.outcomes) and session.outcomes[position].number == request.number:
        outcome = session.outcomes[position]
        return Applied(port.TxnResult(outcome.succeeded, outcome.revision, repeated=True))
    if request.number < max(session.settled, request.settled) or _is_evicted(session, request.number):
        return Rejected("request_forgotten", "the store no longer remembers the outcome of this request")
    return None


def _outcome_index(outcomes: tuple[Outcome, ...], number: int) -> int:
    """Return the index of request `number` in a session's sorted outcomes. If the request has no outcome yet,
    return the index at which to insert one.
    """
    return bisect.bisect_left(outcomes, number, key=_NUMBER)


def _is_evicted(session: Session, number: int) -> bool:
    return len(session.outcomes) >= limits.STORE_REQUESTS and number < session.outcomes[0].number


def _remember(state: State, request: commands.RequestId, result: port.TxnResult) -> State:
    key = id_key(request.session)
    session = state.sessions.get(key)
    assert session is not None, "the session must have been checked before the command was applied"
    settled = max(session.settled, request.settled)
    outcomes = session.outcomes[_outcome_index(session.outcomes, settled) :]
    position = _outcome_index(outcomes, request.number)
    outcome = Outcome(request.number, result.succeeded, result.revision)
    outcomes = (*outcomes[:position], outcome, *outcomes[position:])
    if len(outcomes) > limits.STORE_REQUESTS:
        settled = max(settled, outcomes[-limits.STORE_REQUESTS].number)
    counter = state.counter + 1
    updated = Session(counter, settled, outcomes[-limits.STORE_REQUESTS :])
    return msgspec.structs.replace(state, counter=counter, sessions=state.sessions.put(key, updated))


_RELATIONS: Final[dict[commands.Relation, Callable[[Any, Any], bool]]] = {
    commands.Relation.EQUAL: operator.eq,
    commands.Relation.NOT_EQUAL: operator.ne,
    commands.Relation.LESS: operator.lt,
    commands.Relation.GREATER: operator.gt,
}
_FIELDS: Final = {
    commands.Target.CREATE: "create_revision",
    commands.Target.MOD: "mod_revision",
    commands.Target.VERSION: "version",
    commands.Target.VALUE: "value",
    commands.Target.LEASE: "lease",
}


def evaluate_compare(item: port.KeyValue | None, compare: commands.Compare) -> bool:
    """Return whether the condition is true for a key. `item` is None if the key does not exist."""
    field = _FIELDS[compare.target]
    if isinstance(compare.operand, bytes):
        return field == "value" and item is not None and _RELATIONS[compare.relation](item.value, compare.operand)
    return field != "value" and _RELATIONS[compare.relation](getattr(item, field, 0), compare.operand)


def _check_operations(state: State, operations: Iterable[commands.Operation]) -> Rejected | None:
    """Return a rejection if a transaction's operations are invalid, and None otherwise. As in etcd, a transaction
    must not change a key twice, and must not attach a key to a lease that does not exist.
    """
    puts: set[bytes] = set()
    deletes: list[commands.Delete] = []
    for operation in operations:
        if isinstance(operation, commands.Put):
            if operation.key in puts:
                return _DUPLICATE_KEY
            puts.add(operation.key)
            if operation.lease and state.leases.get(id_key(operation.lease)) is None:
                return Rejected("lease_gone", "the lease does not exist or has expired")
        elif isinstance(operation, commands.Delete):
            deletes.append(operation)
    for delete in deletes:
        if _covers_any(delete, puts) if delete.end else delete.key in puts:
            return _DUPLICATE_KEY
    return None


def _covers_any(delete: commands.Delete, keys: Iterable[bytes]) -> bool:
    return any(delete.key <= key < delete.end for key in keys)


_DUPLICATE_KEY: Final = Rejected("duplicate_key", "the transaction changes the same key more than once")
OVERRULED: Final = Rejected(
    "overruled", "the lease request was rejected, because one of its preconditions is no longer true"
)


def _any_condition_fails(state: State, guard: Iterable[commands.Compare]) -> bool:
    for compare in guard:  # noqa: SIM110 a generator would cost as much as the condition itself
        if not evaluate_compare(state.keys.get(compare.key), compare):
            return True
    return False


def _grant(state: State, command: commands.LeaseGrant) -> tuple[State, Result]:
    if _any_condition_fails(state, command.guard):
        return state, OVERRULED
    if not 0 < command.ttl_s < float("inf"):
        return state, Rejected("malformed", "the time to live of a lease must be positive and finite")
    number = next_id(state)
    leases = state.leases.put(id_key(number), Lease(command.ttl_s))
    return msgspec.structs.replace(state, counter=number, leases=leases), Applied(number)


def _keep_alive(state: State, command: commands.LeaseKeepalive) -> tuple[State, Result]:
    if _any_condition_fails(state, command.guard):
        return state, OVERRULED
    key = id_key(command.lease)
    lease = state.leases.get(key)
    if lease is None:
        return state, Rejected("lease_gone", "the lease does not exist or has expired")
    leases = state.leases.put(key, Lease(lease.ttl_s, lease.keepalives + 1))
    return msgspec.structs.replace(state, leases=leases), Applied()


def _revoke(state: State, command: commands.LeaseRevoke) -> tuple[State, Result]:
    if _any_condition_fails(state, command.guard):
        return state, OVERRULED
    return _end_lease(state, command)


def _end_lease(state: State, command: commands.LeaseExpire | commands.LeaseRevoke) -> tuple[State, Result]:
    key = id_key(command.lease)
    lease = state.leases.get(key)
    if lease is None:
        return state, Rejected("lease_gone", "the lease does not exist or has expired")
    if isinstance(command, commands.LeaseExpire) and command.keepalives != lease.keepalives:
        return state, Rejected("lease_alive", "cannot expire the lease, because it has just been renewed")
    entries, keys = state.attached.between(key, commands.prefix_end(key))
    after = msgspec.structs.replace(
        state,
        revision=state.revision + bool(keys),
        size_bytes=state.size_bytes - (state.attached_bytes.get(key) or 0),
        keys=state.keys.remove_all(keys),
        leases=state.leases.remove(key),
        attached=state.attached.remove_all(entries),
        attached_bytes=state.attached_bytes.remove(key),
    )
    return after, Applied(events=deletions.events(keys, after.revision))


def _compact(state: State, command: commands.Compact) -> tuple[State, Result]:
    if not state.compacted < command.revision <= state.revision:
        return state, Rejected(
            "compacted",
            f"cannot compact the store at revision {command.revision}: the revision must be above "
            f"{state.compacted} and at most {state.revision}",
        )
    return msgspec.structs.replace(state, compacted=command.revision), Applied()


def _open_session(state: State, _command: commands.SessionOpen) -> tuple[State, Result]:
    number = state.counter + 1
    sessions = state.sessions
    if len(sessions) >= limits.STORE_SESSIONS:
        oldest, _session = min(sessions.pairs(), key=lambda pair: pair[1].used)
        sessions = sessions.remove(oldest)
    sessions = sessions.put(id_key(number), Session(number))
    return msgspec.structs.replace(state, counter=number, sessions=sessions), Applied(number)


def _raise_level(state: State, command: commands.RaiseLevel) -> tuple[State, Result]:
    if command.level <= state.level:
        return state, Rejected("level", f"the store's feature level is already {state.level}")
    return msgspec.structs.replace(state, level=command.level), Applied()


def _seal(state: State, command: commands.Seal) -> tuple[State, Result]:
    if not command.members:
        return state, Rejected("malformed", "cannot hand the store over to an empty list of members")
    return msgspec.structs.replace(state, sealed=command.members), Applied(state.revision)


_STEPS: Final[Mapping[type[commands.Command], Callable[[State, Any], tuple[State, Result]]]] = {
    commands.Txn: _txn,
    commands.LeaseGrant: _grant,
    commands.LeaseKeepalive: _keep_alive,
    commands.LeaseExpire: _end_lease,
    commands.LeaseRevoke: _revoke,
    commands.Compact: _compact,
    commands.SessionOpen: _open_session,
    commands.RaiseLevel: _raise_level,
    commands.Seal: _seal,
}
