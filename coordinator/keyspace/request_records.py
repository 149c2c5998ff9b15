"""Tracks the idempotency records of users' transactions. This module does no I/O.

A record is written in the same store transaction as the change, and expires with a lease. If the idempotency key has
the form `session:ID:NUMBER`, that transaction also deletes the record of the session's previous request. All records
have the same format in every release, so a request can be repeated at a coordinator of another version.

Invariants:

- Whether a request is accepted depends only on the records of its own account.
- A record is not deleted while a copy of its request is being executed, and a copy that arrives later is rejected.
"""

import hashlib
import re
from collections import Counter, deque
from typing import Final

from coordinator.state import keys
from coordinator.store import commands, port
from tiercast import errors
from tiercast.common import limits

TTL_S: Final = 900.0  # a request may be repeated for two thirds of this time
LEASE_USED_S: Final = 300.0
LEASE_RECORDS: Final = 2_000  # they expire together, which takes a few milliseconds
_SESSION: Final = re.compile(r"(session:[0-9a-f]{32}):([1-9][0-9]{0,17})")


class _Group:
    """The records that expire with one lease."""

    def __init__(self, lease: int, created_at: float) -> None:
        self.lease = lease
        self.created_at = created_at
        self.size = 0
        self.by_account: Counter[str] = Counter()
        self.sessions: set[str] = set()


class Session:
    """A session's highest request number, its last record, and the number of its requests in progress."""

    __slots__ = ("group", "key", "name", "number", "running")

    def __init__(self, name: str, key: bytes) -> None:
        self.name = name
        self.key = key
        self.number = self.running = 0
        self.group: _Group | None = None
        """The group that counts the record `key`, or None if this coordinator has not written that record."""


class Record:
    """The idempotency record of one request."""

    __slots__ = ("account", "digest", "group", "key", "replaced", "session")

    def __init__(self, account: str, key: bytes, digest: bytes, group: _Group) -> None:
        self.account = account
        self.key = key
        self.digest = digest
        """The digest of the whole request, which detects a key that is reused for a different request."""
        self.group = group
        self.session: Session | None = None
        self.replaced = b""
        """The key of the record that this one replaces, if any."""

    def operations(self, *, succeeded: bool) -> tuple[commands.Operation, ...]:
        """Return the operations that store the record."""
        put = commands.Put(self.key, (b"1" if succeeded else b"0") + self.digest, self.group.lease)
        return (put, commands.Delete(self.replaced)) if self.replaced else (put,)

    def result(self, item: port.KeyValue) -> port.TxnResult:
        """Rebuild the result of a request's first execution from its stored record. Raises `ReusedKeyError` if the
        stored record belongs to a different request with the same idempotency key.
        """
        if item.value[1:] != self.digest:
            raise errors.ReusedKeyError(
                "this idempotency key was already used for a different change",
                hint="use a new Idempotency-Key for each distinct request",
            )
        return port.TxnResult(item.value[:1] == b"1", item.mod_revision, repeated=True)


class Records:
    """Counts the records that this coordinator has written, by account."""

    def __init__(self) -> None:
        self._groups: deque[_Group] = deque()
        self._sessions: dict[str, Session] = {}
        self._by_account: Counter[str] = Counter()

    def needs_lease(self, now: float) -> bool:
        """Return whether `add_lease` must be called before the next record."""
        if not self._groups:
            return True
        return now - self._groups[-1].created_at > LEASE_USED_S or self._groups[-1].size >= LEASE_RECORDS

    def add_lease(self, lease: int, now: float) -> None:
        """Attach the following records to a new lease, whose time to live is `TTL_S`."""
        self._groups.append(_Group(lease, now))

    def by_account(self, now: float) -> Counter[str]:
        """Return the number of records of each account."""
        while self._groups and now - self._groups[0].created_at > TTL_S:
            expired = self._groups.popleft()
            self._by_account -= expired.by_account
            expired.by_account.clear()
            for name in expired.sessions:
                del self._sessions[name]
        return self._by_account

    def begin(self, request: str, digest: bytes, now: float) -> Record:
        """Return the record for a request, after which the caller must call `end`. `request` consists of the account,
        a NUL character and the idempotency key.

        Raises `ReusedKeyError` if the request's session has already sent a later request.
        """
        self.by_account(now)
        account, _, key = request.partition("\0")
        record = Record(account, store_key(request), digest, self._groups[-1])
        if match := _SESSION.fullmatch(key):
            self._join_session(record, f"{account}\0{match[1]}", int(match[2]))
        self._count(record.group, account, 1)
        return record

    def continue_session(self, request: str, now: float) -> tuple[Session, bytes, int] | None:
        """Begin a request whose record only replaces its session's last one under the same lease, so that no count
        changes. Return the session, and the key and the lease of the new record. Return None for any other request.

        The caller must decrement the session's `running` afterwards, and set its `key` if the record has been stored.
        """
        name, _, number = request.rpartition(":")
        session = self._sessions.get(name)
        if session is None or session.running or number != str(session.number + 1):
            return None
        group = self._groups[-1]
        if session.group is not group or now - group.created_at > LEASE_USED_S:
            return None
        session.number += 1
        session.running = 1
        return session, store_key(request), group.lease

    def is_over_limit(self, record: Record) -> bool:
        """Return whether storing the record would take its account beyond the limit."""
        replaces_own = record.replaced and record.session is not None and record.session.group is not None
        return not replaces_own and self._by_account[record.account] > limits.KV_REPEATABLE

    def end(self, record: Record, *, stored: bool) -> None:
        """End a request. `stored` says whether the request has, or may have, written its record."""
        if not stored:
            self._count(record.group, record.account, -1)
        if (session := record.session) is None:
            return
        session.running -= 1
        if self._sessions.get(session.name) is not session:
            return
        if stored and record.group.by_account:
            if session.group is not None:
                session.group.sessions.discard(session.name)
                if record.replaced == session.key:
                    self._count(session.group, record.account, -1)
            session.key, session.group = record.key, record.group
            record.group.sessions.add(session.name)
        elif session.group is None and not session.running:
            del self._sessions[session.name]

    def _join_session(self, record: Record, name: str, number: int) -> None:
        if (session := self._sessions.get(name)) is None:
            previous = store_key(f"{name}:{number - 1}") if number > 1 else b""
            session = self._sessions[name] = Session(name, previous)
        if number < session.number:
            raise errors.ReusedKeyError(
                f"request {number} of this session has been superseded by request {session.number}",
                hint="send the requests of a session one at a time, with increasing numbers",
            )
        if not session.running and session.key != record.key:
            record.replaced = session.key
        session.number, record.session = number, session
        session.running += 1

    def _count(self, group: _Group, account: str, change: int) -> None:
        if change > 0 or group.by_account[account]:  # an expired group counts nothing
            group.size += change
            group.by_account[account] += change
            self._by_account[account] += change


def limit_error(account: str) -> errors.BusyError:
    return errors.BusyError(
        f"the account {account} has sent too many requests with an Idempotency-Key "
        f"(limit {limits.KV_REPEATABLE} in {TTL_S / 60:.0f} minutes)",
        hint="use the Python client, or keys of the form session:ID:NUMBER",
    )


def store_key(request: str) -> bytes:
    return keys.kv_request(hashlib.sha256(request.encode()).hexdigest())
