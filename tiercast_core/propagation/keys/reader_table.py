"""Keeps the last report of each program that follows a folder of settings. The active coordinator has a table for its
own clients, and each server agent has one for the programs that read its copy of the keys. The module is pure.

Invariants:

- A program is `current` only if it has accepted the keys that its folder has now, or later ones, and the
  current secrets if it reports any.
- A program that keeps reporting is either in the table or covered by `has_overflow`.
- The reports of one account never replace or displace those of another.
"""

import collections
import heapq
import math
import weakref
from collections.abc import Iterable, Iterator, Mapping
from typing import Annotated, NamedTuple, Protocol

import msgspec

from tiercast.api import readers
from tiercast.common import backoff, key_names, limits
from tiercast_core.propagation.keys import program_hosts, replica_reports

SILENT_S = 2 * readers.REPORT_S + readers.ATTEMPT_S  # one report may be lost
FORGET_S = 600.0
LASTING_S = 60.0  # a rejection that is corrected sooner needs no attention
REPORT_DELAY_S = readers.ATTEMPT_S  # by which the report of a failure can be late
RESTART_FACTOR = 2.5  # supervisors double the pause between the starts of a failing program
RESTART_S = 330.0  # Kubernetes waits up to five minutes before it starts a failing program again
PER_ACCOUNT = limits.KV_WATCHES  # each program has a watch

Key = program_hosts.Key


class Query(msgspec.Struct, frozen=True):
    """Asks a server agent for the programs that read a folder, a part of it or a folder above it."""

    prefix: str
    revision: int
    """The revision of the site's keys with which the programs are to be compared."""
    wait_s: float = 0.0
    """How long the agent may wait for that revision, and for the programs' answers."""
    canary_s: float = 0.0
    """If a staged change of the folder is running, for how long the first replica of a role must be ready with it."""


class Departure(msgspec.Struct, frozen=True):
    """The end of a process that has left its program without a process on that host."""

    program: readers.Reader
    """Only the fields that identify the program are set, and `age_s` is the time since the end."""
    end: str
    """The field of `readers.Ack`."""


class ServerReaders(msgspec.Struct, frozen=True, omit_defaults=True):
    """An agent's response to a `Query`."""

    generation: int
    revision: int
    """The revision of the server's copy."""
    counts: dict[str, Annotated[int, msgspec.Meta(ge=0, le=2**31)]] = {}
    """The number of programs in each state, even if `listed` has only some of them."""
    listed: tuple[readers.Reader, ...] = ()
    collecting_s: Annotated[float, msgspec.Meta(ge=0, le=SILENT_S)] = 0.0
    overflow: bool = False
    ended: tuple[readers.Reader, ...] = ()
    """The programs that have failed, and have no process at the moment."""
    is_stopping: bool = False
    """Whether the server is about to shut down."""
    rescue: Annotated[str, msgspec.Meta(max_length=limits.NAME_CHARACTERS)] = ""
    """Why the server has given up a trial of the folder, if it has; see `trials`."""
    departures: tuple[Departure, ...] = ()
    """The latest ones."""
    has_settled: bool = False
    """Whether the agent has run for so long that the programs of its machine have had time to start."""


class _Item(Protocol):
    @property
    def key(self) -> bytes: ...
    @property
    def mod_revision(self) -> int: ...
    @property
    def lease(self) -> int: ...


class FolderSummary(NamedTuple):
    """The keys of a folder at one store revision. If no key is newer than an earlier read, and that read has found as
    many keys, it has found the same ones. No record of deletions is therefore needed.
    """

    revision: int
    last_put: int
    keys: int
    secrets: Mapping[str, str] = {}
    """The current state of each folder of secrets that the programs report. An agent knows none."""


def summarize(items: Iterable[_Item], revision: int) -> FolderSummary:
    """Describe the keys that programs take as settings."""
    revisions = [
        item.mod_revision
        for item in items
        if not (item.lease and key_names.is_named_after_lease(item.key.decode(errors="replace"), item.lease))
        if not key_names.is_type_marker(item.key)
    ]
    return FolderSummary(revision, max(revisions, default=0), len(revisions))


class Connection(msgspec.Struct, gc=False):
    """A direct connection that has carried a report."""

    has_ended: bool = False
    was_closed_by_client: bool = False
    keys: set[Key] = set()
    """The readers whose last report it has carried."""


class Entry(msgspec.Struct, gc=False):
    """A program's last report. The times are monotonic."""

    ack: readers.Ack
    reported_at: float
    silent_at: float
    rejecting_since: float
    connection: Connection | None = None
    using_since: float = 0.0
    """When the program first reported its present revision."""
    required_s: float = 0.0
    """If a start has failed after confirming its keys, how long the next start must last to count as a success."""
    proven_at: float = math.inf
    """When the start that followed such a failure will have lasted that long."""
    first_reported_at: float = math.inf
    first_revision: int = 0
    """The first revision that the process has confirmed."""
    is_first_failure: bool = False
    """Whether `kv exec` has failed once in its first start, which may have nothing to do with the values."""
    host: program_hosts.Host | None = None
    replicas: replica_reports.ReplicaSet | None = None
    token: str = ""
    """For a client of the coordinator, the ID of its token."""

    @property
    def secrets(self) -> readers.SecretsInUse | None:
        """The secrets that the program has reported, as opposed to those that it is only suspected of using."""
        used = self.ack.secrets
        return used if used is not None and (used.state or used.versions is not None) else None

    def has_old_secrets(self, folder: FolderSummary) -> bool:
        if self.ack.secrets is None or (used := self.secrets) is None:
            return False
        return folder.secrets.get(used.prefix, used.state) != used.state

    def state(self, folder: FolderSummary, now: float) -> str:
        """Return the program's state without regard to other programs, or an empty string if the program has left."""
        ack, read = self.ack, self.ack.rejected or self.ack.revision
        has_keys = read > 0 and (read >= folder.revision or (read >= folder.last_put and ack.keys == folder.keys))
        has_keys = has_keys and not self.has_old_secrets(folder)
        if ack.closed:  # the program has failed with these keys, which remains true although it no longer reports
            state = readers.REJECTED if has_keys and not self.is_first_failure else readers.FAILED
            return state if self.proven_at == math.inf or (has_keys and now < self.proven_at) else ""
        if now >= self.silent_at:
            has_left = self.connection and self.connection.was_closed_by_client and now >= self.reported_at + SILENT_S
            return "" if has_left else readers.SILENT
        if not has_keys:
            return readers.WAITING
        if ack.rejected or ack.callback_error:
            return readers.REJECTED if ack.rejected else readers.CALLBACK_FAILED
        return readers.SILENT if self.connection and self.connection.was_closed_by_client else readers.CURRENT


class Found(NamedTuple):
    """A program with its state."""

    state: str
    key: Key
    entry: Entry
    expires_s: float = 0.0
    has_old_secrets: bool = False

    def describe(self, now: float) -> readers.Reader:
        ack, host, carrier = self.entry.ack, self.entry.host, self.entry.connection
        failures = host.list_failures(now) if host else ()
        # The first report after the grant of a turn can still say why the replica has waited for it.
        is_granted = ack.turn is not None and ack.turn.phase == "holding" and ack.turn.ready_s is not None
        # Whoever may list the readers of a folder need not have the right to know the names of their secrets.
        overridden = tuple(one for one in ack.overridden.items() if one[1] != readers.OVERRIDDEN_SECRET)
        return readers.Reader(
            prefix=ack.prefix, host=ack.host, program=ack.program, pid=ack.pid, state=self.state, revision=ack.revision,
            rejected=ack.rejected, reason=ack.reason, age_s=round(now - self.entry.reported_at, 1), role=ack.role,
            callback_error=ack.callback_error, postponed="" if is_granted else ack.postponed, expires_s=self.expires_s,
            has_old_secrets=self.has_old_secrets, account=self.key[0], restarts=ack.restarts,
            running_s=max(0.0, now - self.entry.first_reported_at), is_unobserved=carrier is None or carrier.has_ended,
            failed_ago_s=_ages((one.at for one in failures), now), failure_causes=tuple(one.cause for one in failures),
            replaced_ago_s=_ages(host.replacements, now) if host else (),
            awaits_turn=ack.awaits_turn, ready_timeout_s=ack.ready_timeout_s,
            uses=ack.uses or msgspec.UNSET, needs_site=ack.needs_site,
            overridden=overridden or msgspec.UNSET, metrics=ack.metrics or msgspec.UNSET,
            ignores_types=ack.ignores_types or msgspec.UNSET,
        )  # fmt: skip


def most_urgent(found: Iterable[readers.Reader], limit: int) -> list[readers.Reader]:
    return heapq.nsmallest(limit, found, key=lambda one: (readers.STATES.index(one.state), one.host, one.pid))


class Table:
    """The reports that one leader or agent has received. Their prefixes must be absolute."""

    def __init__(self, per_account: int = PER_ACCOUNT) -> None:
        self._per_account = per_account
        self._by_account: dict[str, collections.OrderedDict[Key, Entry]] = {}
        """In the order of their arrival. A closed reader stays here, so that a delayed report cannot revive it."""
        self.by_folder: dict[str, dict[Key, Entry]] = {}
        self.connections: dict[str, Connection] = {}
        """The open connections that have carried a report."""
        self._rejecting: dict[Key, Entry] = {}
        self._hosts = weakref.WeakValueDictionary[Key, program_hosts.Host]()
        self._replica_sets = weakref.WeakValueDictionary[Key, replica_reports.ReplicaSet]()
        """A host or a set is known for as long as one of its entries is."""
        self._dropped: dict[str, tuple[str, float]] = {}
        """For an account at its limit, the common prefix of its dropped reports, and the time of the last one."""
        self.arrivals = 0
        """Counts the reports that list a process, or that change which keys a process uses."""
        self.failures = 0
        """Counts the reports that tell of a new rejection, or come from the successor of a process that has failed."""

    def report(self, account: str, ack: readers.Ack, now: float, connection: str = "", session: int = 0) -> Key:
        """Record a report, and return the key of its reader. Only an agent knows the `session` of the process."""
        own = self._by_account.setdefault(account, collections.OrderedDict())
        key, starts = (account, ack.prefix, ack.id), (account, ack.prefix, ack.host, ack.role, ack.program)
        old = own.get(key)
        if old is not None and old.ack.number > ack.number:
            return key
        self.arrivals += key not in self.by_folder.get(ack.prefix, ()) or old is None or old.ack.uses != ack.uses
        replicas = self._find_replicas(account, ack)
        expected_until = self._count_start(starts, ack, old, replicas, now)
        since = old.rejecting_since if old is not None and old.ack.rejected else now
        carrier = self.connections.setdefault(connection, Connection()) if connection else None
        using_since = old.using_since if old is not None and old.ack.revision == ack.revision else now
        entry = Entry(ack, now, now if ack.closed else now + SILENT_S, since, carrier, using_since, replicas=replicas)
        entry.first_reported_at = now if old is None else old.first_reported_at
        entry.first_revision = (old is not None and old.first_revision) or ack.revision
        entry.host = host = (old and old.host) or self._hosts.setdefault(starts, program_hosts.Host(ack))
        if self._put(key, entry, is_listed=not ack.closed):
            if session and old is None:
                host.on_session(session)
            host.on_report(key, ack, None if old is None else old.ack, now, entry.silent_at)
            if ack.closed:
                host.on_end(key, ack, entry.first_reported_at, now, has_waited=old is not None and old.ack.awaits_turn)
            if replicas is not None:
                replicas.report(key, ack, now, expected_until)
            fault = _find_fault(ack)
            self.failures += bool(fault or host.failures) if old is None else fault not in {(), _find_fault(old.ack)}
        return key

    def _count_start(
        self, starts: Key, ack: readers.Ack, old: Entry | None, replicas: replica_reports.ReplicaSet | None, now: float
    ) -> float:
        """Update the entry that all failed starts of a program share. After a failure, return when the next is due."""
        last = self._by_account[starts[0]].get(starts)
        if ack.closed and ack.rejected:
            self._put(starts, failed := _failed_start(ack, old, last, now), is_listed=True)
            return failed.silent_at
        if ack.closed and ack.restarts and not ack.reason:  # a run under `kv exec` has ended cleanly
            self.remove(starts)
        elif ack.revision and not ack.closed and (old is None or not old.ack.revision) and last is not None:
            if replicas is not None:
                replicas.forget_failures(ack.host)
            if last.required_s:
                last.proven_at = now + last.required_s
            else:
                self.remove(starts)
        return -math.inf

    def _find_replicas(self, account: str, ack: readers.Ack) -> replica_reports.ReplicaSet | None:
        """The replicas of a role are on several servers, and so in no single table."""
        if ack.turn is None or ack.role:
            return None
        return self._replica_sets.setdefault((account, ack.prefix, ack.turn.name), replica_reports.ReplicaSet(SILENT_S))

    def get(self, key: Key) -> Entry | None:
        """Return the last report of a process, even if it has ended."""
        return self._by_account[key[0]].get(key) if key[0] in self._by_account else None

    def note_token(self, key: Key, token: str) -> None:
        """Record the token with which a client has sent its last report."""
        if (entry := self.get(key)) is not None:
            entry.token = token

    def end(self, key: Key, now: float) -> None:
        """Record that a process has ended without a last report."""
        if (entry := self.get(key)) is not None:
            self._unlist(key)
            entry.silent_at = entry.reported_at
            _end_process(key, entry, now)

    def disconnect(self, connection: str, *, by_client: bool, now: float = 0.0) -> None:
        """Record the end of a connection. Some servers end their workers without a last report, so a program that has
        closed its connection and does not report again has left, whereas one that has timed out is silent.
        """
        if (ended := self.connections.pop(connection, None)) is not None:
            ended.has_ended, ended.was_closed_by_client = True, by_client
            for key in ended.keys if by_client else ():
                _end_process(key, self._by_account[key[0]][key], now)

    def find(self, folders: Mapping[str, FolderSummary], now: float) -> Iterator[Found]:
        """Yield the programs of these folders.

        A process that could not start may have been replaced by one with another name, or may be waiting for its next
        attempt. Its rejection ends once that attempt is overdue, if the same program runs with the same keys.
        """
        for name, folder in folders.items():
            states = [(entry.state(folder, now), key, entry) for key, entry in self.by_folder.get(name, {}).items()]
            current = (_program(key, entry) for state, key, entry in states if state == readers.CURRENT)
            running = set(current) if self._rejecting else ()
            for state, key, entry in states:
                if state == readers.REJECTED and entry.ack.closed and _program(key, entry) in running:
                    left_s = max(0.0, (entry.silent_at if entry.proven_at == math.inf else entry.proven_at) - now)
                    yield Found(state if left_s else readers.FAILED, key, entry, left_s)
                elif state:
                    yield Found(state, key, entry, has_old_secrets=entry.has_old_secrets(folder))

    def find_ended(self, prefix: str, now: float) -> Iterator[readers.Reader]:
        """Yield the programs that have failed on a host, and have no process there at the moment."""
        for (account, folder, *_), host in self._hosts.items():
            if host.failures and not host.has_process and overlap(folder, prefix):
                entry = Entry(host.last_ack, host.failures[-1].at, now, now, host=host)
                yield Found(readers.FAILED, (account,), entry).describe(now)

    def find_departures(self, prefix: str, now: float) -> Iterator[Departure]:
        """Yield the latest end of each kind, for each host on which a program has no process."""
        for (account, folder, name, role, program), host in self._hosts.items():
            if not host.has_process and overlap(folder, prefix):
                one = readers.Reader(prefix=folder, host=name, program=program, pid=0, state=readers.DOWN, role=role)
                for kind, at in dict(sorted((end.kind, end.failure.at) for end in host.ends)).items():
                    yield Departure(msgspec.structs.replace(one, account=account, age_s=now - at), kind)

    def find_worker_crashes(self, prefix: str) -> Iterator[tuple[str, program_hosts.Failure]]:
        """Yield the crashes that the main process of a role has survived, each with the name of its role."""
        for (_, folder, _, role, _), host in self._hosts.items():
            if role and overlap(folder, prefix):
                crashes = (one for one in host.failures if one.cause not in program_hosts.ORDINARY_ENDS)
                yield from ((role, one) for one in crashes if one.is_within_session)

    def expect(self, waiting: Iterable[Entry], now: float) -> None:
        """Give each awaited program whose connection has ended the time for one report, since it may be alive."""
        for entry in waiting:
            if entry.connection is not None and entry.connection.has_ended:
                entry.silent_at = min(entry.silent_at, now + readers.ATTEMPT_S)

    def _put(self, key: Key, entry: Entry, *, is_listed: bool) -> bool:
        """Return False if the entry is dropped, because its account is at the limit."""
        account, prefix, now = key[0], entry.ack.prefix, entry.reported_at
        own = self._by_account[account]
        self.remove(key)
        if len(own) >= self._per_account:
            oldest = next(iter(own))
            if own[oldest].silent_at > now:
                common = self._dropped.get(account, (prefix, now))[0]
                while not prefix.startswith(common):
                    common = common[:-1]
                self._dropped[account] = common, now
                return False
            self.remove(oldest)
        own[key] = entry
        if entry.connection is not None:
            entry.connection.keys.add(key)
        if is_listed:
            self.by_folder.setdefault(prefix, {})[key] = entry
            if entry.ack.rejected and not entry.is_first_failure:
                self._rejecting[key] = entry
        return True

    def remove(self, key: Key) -> None:
        if (entry := self._by_account[key[0]].pop(key, None)) is not None:
            self._unlist(key)
            if entry.connection is not None:
                entry.connection.keys.discard(key)
            if entry.host is not None:
                entry.host.forget(key)

    def _unlist(self, key: Key) -> None:
        self._rejecting.pop(key, None)
        if (same := self.by_folder.get(key[1], {})).pop(key, None) is not None and not same:
            del self.by_folder[key[1]]

    def expire(self, now: float) -> None:
        """Forget the programs that have been silent for long."""
        for account, own in list(self._by_account.items()):
            while own and next(iter(own.values())).reported_at + FORGET_S <= now:
                self.remove(next(iter(own)))
            if not own:
                del self._by_account[account]
        self._dropped = {account: one for account, one in self._dropped.items() if now < one[1] + SILENT_S}

    def folders(self, prefix: str) -> list[str]:
        """Return the folders at, above and below a prefix that have programs."""
        return [folder for folder in self.by_folder if overlap(folder, prefix)]

    def has_overflow(self, prefix: str) -> bool:
        return any(overlap(common, prefix) for common, _ in self._dropped.values())

    def rejections(self, now: float) -> Iterable[tuple[Entry, bool]]:
        """Yield each program that rejects its settings, and whether it has done so for `LASTING_S`. A single failed
        start never lasts that long, because it falls silent first.
        """
        for entry in self._rejecting.values():
            if now < min(entry.silent_at, entry.proven_at):
                yield entry, (entry.reported_at if entry.ack.closed else now) - entry.rejecting_since >= LASTING_S


def _failed_start(ack: readers.Ack, old: Entry | None, last: Entry | None, now: float) -> Entry:
    """`old` is the process's previous report, and `last` the program's previous failure."""
    is_repeated = last is not None and now < last.proven_at
    if last is None or not is_repeated:
        last = Entry(ack, now, now, now)
    silent_s = min(max(RESTART_FACTOR * (now - last.reported_at), SILENT_S), RESTART_S)
    entry = Entry(ack, now, now + silent_s, last.rejecting_since)
    is_first_start = old is None or (old.first_revision in {0, ack.rejected} and not old.ack.reason)
    entry.is_first_failure = ack.restarts and is_first_start and not is_repeated
    if old is not None and old.ack.revision == ack.rejected:
        entry.required_s = backoff.proof_s(now - old.using_since, REPORT_DELAY_S)
    return entry


def _find_fault(ack: readers.Ack) -> tuple[object, ...]:
    fault = ack.rejected, ack.callback_error, ack.closed and ack.reason
    return fault if any(fault) else ()


def _end_process(key: Key, entry: Entry, now: float) -> None:
    if entry.host is not None:
        ended_at = max(now, entry.reported_at)
        entry.host.on_end(key, entry.ack, entry.first_reported_at, ended_at, has_waited=entry.ack.awaits_turn)


def _ages(times: Iterable[float], now: float) -> tuple[float, ...]:
    return tuple(now - one for one in times)


def _program(key: Key, entry: Entry) -> tuple[str, str, str]:
    return key[0], entry.ack.role, entry.ack.program


def overlap(first: str, second: str) -> bool:
    return first.startswith(second) or second.startswith(first)
