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

from coordinator import limits
from coordinator.store import commands, deletions, port, tree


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
_ID_MASK: Final = 2**63 - 1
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
    result: list[port.KeyValue] = []
    for _key, item in keys.pairs(start, end):
        if limit and len(result) == limit:
            return tuple(result), True
        result.append(item)
    return tuple(result), False


class _Draft:
    """Collects the changes that one command makes to the state. All changed keys get the same new revision."""

    def __init__(self, state: State) -> None:
        self.state = state
        self.revision = state.revision + 1
        self.keys = state.keys
        self.attached = state.attached
        self._growth: dict[int, int] = {}
        """The change in the size of each lease's keys."""
        self.size_bytes = state.size_bytes
        self.events: list[port.Event] = []

    def put(self, key: bytes, value: bytes, lease: int) -> None:
        old = self.keys.get(key)
        create, version = (self.revision, 1) if old is None else (old.create_revision, old.version + 1)
        item = port.KeyValue(key, value, create, self.revision, version, lease)
        self.keys = self.keys.put(key, item)
        if lease or (old is not None and old.lease):
            self._attach(item, old)
        self.size_bytes += len(value) + len(key) if old is None else len(value) - len(old.value)
        self.events.append(port.Event(item))

    def delete(self, items: Sequence[port.KeyValue]) -> None:
        """Delete existing items, which must be sorted by key."""
        self.keys = self.keys.remove_all([item.key for item in items])
        self.size_bytes -= sum(map(_size, items))
        self.events += [deletions.event(item.key, self.revision) for item in items]
        if leased := [item for item in items if item.lease]:
            self.attached = self.attached.remove_all(
                sorted([id_key(item.lease) + item.key for item in leased])
            )
            for item in leased:
                self._add_attached_bytes(item.lease, -_size(item))

    def perform(self, operation: commands.Operation) -> port.Response:
        match operation:
            case commands.Put():
                self.put(operation.key, operation.value, operation.lease)
                return port.PutDone()
            case commands.Delete(key, end):
                items, _more = select(self.keys, key, end, 0)
                self.delete(items)
                return port.Deleted(len(items))
            case commands.Range(key, end, limit):
                return port.Ranged(*select(self.keys, key, end, limit))

    def finish(self) -> State:
        sizes = self.state.attached_bytes
        for lease, growth in self._growth.items():
            if growth:  # an idempotency record that replaces another changes nothing
                key = id_key(lease)
                total = (sizes.get(key) or 0) + growth
                sizes = sizes.put(key, total) if total else sizes.remove(key)
        return msgspec.structs.replace(
            self.state,
            revision=self.revision if self.events else self.state.revision,
            keys=self.keys,
            attached=self.attached,
            attached_bytes=sizes,
            size_bytes=self.size_bytes,
        )

    def _attach(self, item: port.KeyValue, old: port.KeyValue | None) -> None:
        if old is not None and old.lease:
            self._add_attached_bytes(old.lease, -_size(old))
            if old.lease != item.lease:
                self.attached = self.attached.remove(id_key(old.lease) + item.key)
        if item.lease:
            self._add_attached_bytes(item.lease, _size(item))
            if old is None or old.lease != item.lease:
                self.attached = self.attached.put(id_key(item.lease) + item.key, item.key)

    def _add_attached_bytes(self, lease: int, size_bytes: int) -> None:
        self._growth[lease] = self._growth.get(lease, 0) + size_bytes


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
    return after, Applied(result, tuple(draft.events))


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


_RELATIONS: Final[dict[commands.Relation, Callable[[int], bool]]] = {
    commands.Relation.EQUAL: lambda sign: sign == 0,
    commands.Relation.NOT_EQUAL: lambda sign: sign != 0,
    commands.Relation.LESS: lambda sign: sign < 0,
    commands.Relation.GREATER: lambda sign: sign > 0,
}


def evaluate_compare(item: port.KeyValue | None, compare: commands.Compare) -> bool:
    """Return whether the condition is true for a key. `item` is None if the key does not exist."""
    operand = compare.operand
    if compare.target is commands.Target.VALUE:
        if item is None or not isinstance(operand, bytes):
            return False
        sign = (item.value > operand) - (item.value < operand)
    elif isinstance(operand, bytes):
        return False
    else:
        actual = 0 if item is None else _compared_field(item, compare.target)
        sign = (actual > operand) - (actual < operand)
    return _RELATIONS[compare.relation](sign)


def _compared_field(item: port.KeyValue, target: commands.Target) -> int:
    match target:
        case commands.Target.CREATE:
            return item.create_revision
        case commands.Target.MOD:
            return item.mod_revision
        case commands.Target.VERSION:
            return item.version
        case commands.Target.LEASE | commands.Target.VALUE:
            return item.lease


def _check_operations(state: State, operations: Iterable[commands.Operation]) -> Rejected | None:
    """Return a rejection if a transaction's operations are invalid, and None otherwise. As in etcd, a transaction
    must not change a key twice, and must not attach a key to a lease that does not exist.
    """
    puts: set[bytes] = set()
    deletes: list[commands.Delete] = []
    for operation in operations:
        if isinstance(operation, commands.Put):
            if operation.key in puts:
                return Rejected("duplicate_key", "the transaction changes the same key more than once")
            puts.add(operation.key)
            if operation.lease and state.leases.get(id_key(operation.lease)) is None:
                return Rejected("lease_gone", "the lease does not exist or has expired")
        elif isinstance(operation, commands.Delete):
            deletes.append(operation)
    for delete in deletes:
        if not delete.end and delete.key in puts:
            return Rejected("duplicate_key", "the transaction changes the same key more than once")
        if delete.end and any(delete.key <= key < delete.end for key in puts):
            return Rejected("duplicate_key", "the transaction changes the same key more than once")
    return None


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
    number = state.counter + 1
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
