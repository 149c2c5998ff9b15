"""Checks whether some order of all operations explains what the clients of a store observed (linearizability).

Pure. Two independent checkers: `LinearizabilityChecker` searches an order for one key from values and times alone;
`contradictions` compares the revisions in the answers with times and values. Law: an operation without an end may have
taken effect at any time after its start, or never; no other deviation is allowed.
"""

import enum
import itertools
from collections.abc import Iterable, Iterator, Sequence

import msgspec

NEVER = float("inf")
CONFIGURATIONS = 200_000  # limit per key at any moment; a history that needs more is undecided


class Kind(enum.Enum):
    PUT = "put"
    GET = "get"
    SWAP = "swap"
    """Put `value` if the key holds `expected`, else read it."""


class Operation(msgspec.Struct, frozen=True):
    """One operation on one key; a transaction over several keys has one for each."""

    kind: Kind
    key: bytes
    start: float
    end: float = NEVER
    value: bytes | None = None
    """The written value; for a GET the observed one (None: no such key)."""
    expected: bytes | None = None
    succeeded: bool | None = None
    """The result of a SWAP; None: unknown."""
    revision: int = 0
    """The store's revision after a write, or that of the value that a GET observed; 0 where it is unknown."""


class UndecidedError(Exception):
    """Too many concurrent operations to search all their orders."""


class LinearizabilityChecker:
    """Searches an order of the operations on one key, return by return (just-in-time linearization).

    A configuration is a possible value of the key, with the pending operations that have taken effect by then.
    """

    def __init__(self) -> None:
        self._open: dict[int, Operation] = {}
        self._held: set[tuple[bytes | None, frozenset[int]]] = {(None, frozenset())}

    def find_violation(self, operations: Sequence[Operation]) -> Operation | None:
        """The first operation whose answer no order explains; None where there is none. Raises `UndecidedError`."""
        starts = [(one.start, 0, at) for at, one in enumerate(operations)]
        ends = [(one.end, 1, at) for at, one in enumerate(operations) if one.end < NEVER]
        # At equal times a start comes before an end, which allows more orders.
        for _time, ending, at in sorted([*starts, *ends]):
            if not ending:
                self._open[at] = operations[at]
                continue
            self._held = self._after(at)
            del self._open[at]
            if not self._held:
                return operations[at]
        return None

    def _after(self, ended: int) -> set[tuple[bytes | None, frozenset[int]]]:
        """The possible configurations after this operation has taken effect."""
        kept: set[tuple[bytes | None, frozenset[int]]] = set()
        seen = set(self._held)
        work = list(self._held)
        while work:
            value, done = work.pop()
            if ended in done:
                kept.add((value, done - {ended}))
                continue
            for at, operation in self._open.items():
                if at in done:
                    continue
                for following in _effects(value, operation):
                    next_one = (following, done | {at})
                    if next_one not in seen:
                        seen.add(next_one)
                        work.append(next_one)
            if len(seen) > CONFIGURATIONS:
                raise UndecidedError(f"{len(self._open)} operations at once")
        return kept


def _effects(value: bytes | None, operation: Operation) -> Iterator[bytes | None]:
    """The possible values after the operation; none where its answer contradicts the value."""
    match operation.kind:
        case Kind.PUT:
            yield operation.value
        case Kind.GET:
            if operation.value == value:
                yield value
        case Kind.SWAP:
            fits = value == operation.expected
            if fits and operation.succeeded is not False:
                yield operation.value
            if not fits and operation.succeeded is not True:
                yield value


def unexplained(operations: Iterable[Operation]) -> list[str]:
    """A sentence for every key whose history has no order. Raises `UndecidedError`."""
    found = []
    for key, of_key in sorted(_by_key(operations).items()):
        wrong = LinearizabilityChecker().find_violation(of_key)
        if wrong is not None:
            found.append(f"{key.decode()}: no order explains {wrong}")
    return found


def contradictions(operations: Iterable[Operation]) -> list[str]:
    """A sentence for every answer whose revision contradicts another one, a value or a time."""
    return [sentence for _key, of_key in sorted(_by_key(operations).items()) for sentence in _contradictions(of_key)]


def _contradictions(operations: Sequence[Operation]) -> Iterator[str]:
    # The revision of a SWAP that changed nothing is the store's, not this key's.
    reported = [one for one in operations if one.end < NEVER and one.revision and one.succeeded is not False]
    writes = [one for one in reported if one.kind is not Kind.GET]
    values: dict[int, bytes | None] = {}
    for one in writes:
        if one.revision in values:
            yield f"two writes at revision {one.revision}: {one}"
        values[one.revision] = one.value
    for one in reported:
        if one.kind is Kind.GET and values.setdefault(one.revision, one.value) != one.value:
            yield f"another value at that revision: {one}"
    ends = sorted(reported, key=lambda one: one.end)
    confirmed, at = 0, 0
    for one in sorted(reported, key=lambda one: one.start):
        while at < len(ends) and ends[at].end < one.start:
            confirmed = max(confirmed, ends[at].revision)
            at += 1
        if one.revision < confirmed + (one.kind is not Kind.GET):
            yield f"revision {confirmed} had been confirmed before {one}"


def _by_key(operations: Iterable[Operation]) -> dict[bytes, list[Operation]]:
    ordered = sorted(operations, key=lambda one: one.key)
    return {key: list(group) for key, group in itertools.groupby(ordered, key=lambda one: one.key)}
