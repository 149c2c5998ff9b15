"""Receives the acknowledgements of the programs that read this server's copy of the published keys, and lists those
programs when the coordinator asks.

Invariants:

- A report causes no traffic beyond the server, except for one empty request after a new failure, and for the ack of a
  role that begins or ceases to reject its settings.
- A program reports only for a folder that its user may read, and only for a role that runs as that user.
"""

import collections
import heapq
import itertools
import pathlib
from collections.abc import Awaitable, Callable, Iterator
from typing import NamedTuple, Protocol

import anyio
import msgspec

from nodeagent.servershell.local import known_readers, local_keys, role_evidence, trial_guard
from tiercast import errors
from tiercast.api import readers
from tiercast.common import key_names, limits
from tiercast_core import names, role
from tiercast_core.document import expansion, published_keys
from tiercast_core.hop.keys import replica
from tiercast_core.host import procfs
from tiercast_core.propagation.keys import program_hosts, reader_table
from tiercast_core.propagation.protocol import messages, objects

COLLECTING_S = readers.REPORT_S + readers.ATTEMPT_S  # after a restart, until every program has reported again
RECONNECT_S = 3.0  # for the clients of an agent that kept no record, which report as soon as the socket returns
RECOUNT_S = 0.25  # how soon a waiting request notices that a process has ended
WAIT_S = 5.0  # a waiting request occupies one of the few places on the site's connection
LISTED = 200  # programs in one response
ENDED = 8  # further programs in one response, which have failed and have no process
ANNOUNCE_S = 0.25  # between two announcements of failures
NOTICE_S = 2.0  # for a program to read new keys, and to withdraw the problem of a rejection


class Sender(NamedTuple):
    """The process that has sent a report, according to the kernel."""

    pid: int
    uid: int
    is_owner: bool
    """Whether the user is root or the agent's own user."""


class Server(Protocol):
    """What the agent's state machine knows about the server's roles."""

    @property
    def admission(self) -> objects.Admission | None: ...
    @property
    def expanded(self) -> expansion.Expanded | None: ...
    @property
    def role_acks(self) -> list[messages.RoleAck]: ...
    @property
    def ready_periods(self) -> dict[str, object]:
        """For each ready role, an object that stays the same for as long as the role stays ready."""
        ...


class _Expected(NamedTuple):
    """A folder for which a role has reported."""

    reported_at: float
    awaited_until: float = 0.0
    """If the process has vanished without a last report, the time by which its successor should have reported."""


class LocalReaders:
    """The reports that this agent has received since it started."""

    def __init__(
        self,
        copy: replica.Replica,
        server: Server,
        directory: pathlib.Path,
        files: role_evidence.RoleFiles,
    ) -> None:
        self._copy, self._server, self._clock, self._files = copy, server, copy.clock, files
        self._table = reader_table.Table(limits.LOCAL_WATCHERS)
        self._known = known_readers.KnownReaders(directory)
        self._expected: collections.OrderedDict[tuple[str, str], _Expected] = collections.OrderedDict()
        self._ready_since: dict[object, float] = {}
        """When a listing has first found each of the current `ready_periods`."""
        self._identities: dict[str, str] = {}
        """The identity of the last role that a listing has found under each name."""
        self._listed_copy = (0, 0.0)
        """The revision of the copy, and when a listing has first found it."""
        self._reported = anyio.Event()
        self._began_at = self._clock.monotonic()
        self.on_query: Callable[[reader_table.Query], None] = lambda _query: None
        self.trials = trial_guard.TrialGuard(copy)

    def record(self, ack: readers.Ack, sender: Sender, allowed: tuple[bytes, ...]) -> None:
        """Record a report. `allowed` has the prefixes that the sender may read. Raises `UsageError` if the report
        names no folder, and `NotAllowedError` if the folder or the role is not the sender's.
        """
        prefix, now = key_names.absolute(ack.prefix), self._clock.monotonic()
        if not (prefix.startswith(key_names.ROOT) and prefix.endswith("/")) or len(prefix) > limits.STORE_KEY_BYTES:
            raise errors.UsageError("the prefix of a report must be a folder", hint="name a folder such as shop/")
        if not prefix.encode().startswith(allowed):
            hint = "add the prefix to the `keys` parameter of the program's role"
            raise errors.NotAllowedError("this program's user may not read the whole folder", hint=hint)
        placed = next((one for one in self._roles() if one.name == ack.role), None)
        is_own = placed is not None and local_keys.runs_as(placed) == sender.uid
        if ack.role and not (sender.is_owner or is_own):
            raise errors.NotAllowedError(f"the role in the report does not run as uid {sender.uid} on this server")
        checked = msgspec.structs.replace(ack, prefix=prefix, host="", pid=sender.pid, role=ack.role if placed else "")
        entries = self._table.by_folder.get(prefix, {})
        if (str(sender.uid), prefix, ack.id) not in entries:  # the table must know whether the process replaces another
            self._forget_ended_processes([key for key, one in entries.items() if one.ack.program == ack.program])
        # A script may send its line through a short-lived command, whose end says nothing about the script.
        process = procfs.stat(sender.pid) if ack.pid == sender.pid else None
        key = self._table.report(str(sender.uid), checked, now, session=process.session if process else 0)
        if ack.closed:
            self._known.remove(key)
        else:
            self._known.add(key, process)
        if len(self._known.processes) > 2 * limits.LOCAL_WATCHERS:
            self._forget_ended_processes()
        if placed:
            self._expect(placed.name, prefix, _Expected(now))
        if placed and placed.type == "process":
            self._files.record_rejection(placed, self._find_rejection(placed, now))
        self._reported.set()
        self._reported = anyio.Event()

    def _find_rejection(self, placed: expansion.PlacedRole, now: float) -> readers.Ack | None:
        """A role reports on the folder of its parameter `settings` itself."""
        acks = (entry.ack for entry, _ in self._table.rejections(now) if entry.ack.role == placed.name)
        return next((one for one in acks if not one.closed and one.prefix != _taken_folder(placed)), None)

    async def announce_failures(self, announce: Callable[[], Awaitable[object]]) -> None:
        """Call `announce` after new failures, so that a staged change can go back at once. A lost announcement costs
        only time, because the coordinator also asks at intervals.
        """
        announced = 0
        while True:
            while self._table.failures == announced:
                await self._reported.wait()
            announced = self._table.failures
            await announce()
            await anyio.sleep(ANNOUNCE_S)

    def _expect(self, name: str, prefix: str, expected: _Expected) -> None:
        self._expected[name, prefix] = expected
        self._expected.move_to_end((name, prefix))
        if len(self._expected) > limits.LOCAL_WATCHERS:
            self._expected.popitem(last=False)

    def _roles(self) -> Iterator[expansion.PlacedRole]:
        own, expanded = self._server.admission, self._server.expanded
        return iter(() if own is None or expanded is None else expanded.by_server.get(own.name, ()))

    def _forget_ended_processes(self, keys: list[reader_table.Key] | None = None) -> None:
        """Check the readers with these keys, or else all."""
        known = self._known.processes
        for key, process in [(key, known[key]) for key in (known if keys is None else keys) if key in known]:
            entry, found = self._table.by_folder.get(key[1], {}).get(key), procfs.stat(process.pid)
            if entry is None:
                self._known.remove(key)
            elif found is None or not found.is_running or found.start_ticks != process.start_ticks:
                self._known.remove(key)
                if entry.ack.role:
                    self._expect(entry.ack.role, key[1], _Expected(entry.reported_at, entry.silent_at))
                self._table.end(key, self._clock.monotonic())

    async def respond(self, query: reader_table.Query) -> reader_table.ServerReaders:
        """List the programs as soon as the copy has the revision and no program is waiting, or after `wait_s`."""
        self.on_query(query)
        await self._copy.loaded.wait()
        deadline = self._clock.monotonic() + min(query.wait_s, WAIT_S)
        while True:
            changed, response = self._copy.change_event, self._list(query)
            is_behind, left_s = response.revision < query.revision, deadline - self._clock.monotonic()
            if left_s <= 0 or not (is_behind or response.collecting_s or readers.WAITING in response.counts):
                return self.trials.complete(query, response)
            with anyio.move_on_after(min(left_s, RECOUNT_S)):
                await (changed if is_behind else self._reported).wait()

    def _list(self, query: reader_table.Query) -> reader_table.ServerReaders:
        now, current = self._clock.monotonic(), self._copy.current
        generation, revision = (0, 0) if current is None else current.stored
        self._table.expire(now)
        self._forget_ended_processes()
        folders = {name: self._summarize(name, query.revision, revision) for name in self._table.folders(query.prefix)}
        placed = {"", *(one.name for one in self._roles() if one.enabled)}
        found = [
            msgspec.structs.replace(one.describe(now), is_unobserved=one.key not in self._known.processes)
            for one in self._table.find(folders, now)
            if one.entry.ack.role in placed or not one.entry.ack.closed  # a removed role will not start again
        ]
        found += self._find_unreported_rejections(query, {(one.role, one.prefix) for one in found}, revision, now)
        found += self._roles_without_reports(query.prefix, {one.role for one in found}, now)
        found = list(self._with_health(found, query.prefix, now))
        departures = self._table.find_departures(query.prefix, now)
        return reader_table.ServerReaders(
            generation,
            revision,
            dict(collections.Counter(one.state for one in found)),
            tuple(_fit(reader_table.most_urgent(found, LISTED))),
            self._collecting_s(now),
            self._table.has_overflow(query.prefix),
            tuple(itertools.islice((one for one in self._table.find_ended(query.prefix, now) if not one.role), ENDED)),
            departures=tuple(heapq.nsmallest(ENDED, departures, key=lambda one: one.program.age_s)),
            has_settled=now - self._began_at >= program_hosts.SUCCESSOR_S,
        )

    def _find_unreported_rejections(
        self, query: reader_table.Query, reporting: set[tuple[str, str]], stored: int, now: float
    ) -> Iterator[readers.Reader]:
        """Yield the roles whose program rejects the folder with a client that sends no reports. The rejection of an
        earlier revision holds if no key is newer, and the program has had time to notice a deletion.
        """
        self._listed_copy = self._listed_copy if self._listed_copy[0] == stored else (stored, now)
        for placed in (one for one in self._roles() if one.type == "process" and one.enabled):
            for program, rejected, prefix in self._files.find_rejections(placed):
                if reader_table.overlap(prefix, query.prefix) and (placed.name, prefix) not in reporting:
                    folder = self._summarize(prefix, query.revision, stored)
                    is_settled = now >= self._listed_copy[1] + NOTICE_S
                    holds = rejected >= (folder.last_put if is_settled else folder.revision)
                    yield readers.Reader(
                        prefix=prefix, host="", program=program, pid=0, role=placed.name, rejected=rejected,
                        state=readers.REJECTED if holds else readers.WAITING, reason="see the role's log",
                    )  # fmt: skip

    def _with_health(self, found: list[readers.Reader], prefix: str, now: float) -> Iterator[readers.Reader]:
        """Add the state and the failures of each program's `process` role."""
        periods, health = self._server.ready_periods, {one.role: one.health for one in self._server.role_acks}
        self._ready_since = {one: self._ready_since.get(one, now) for one in periods.values()}
        failures = self._find_failures({one.role for one in found}, prefix, now)
        for one in found:
            if one.role not in failures:
                yield one
                continue
            state = role.Health.HEALTHY if one.role in periods else health.get(names.RoleName(one.role))
            # Only `kv exec` knows the failures after which it has started the program again itself.
            reported = list(zip(one.failed_ago_s, one.failure_causes, strict=True)) if one.restarts else []
            own = max(failures[one.role], reported, key=len)
            yield msgspec.structs.replace(
                one,
                role_health=str(state or role.Health.PROGRESSING),
                ready_s=now - self._ready_since[periods[one.role]] if one.role in periods else None,
                failed_ago_s=tuple(age_s for age_s, _ in own),
                failure_causes=tuple(cause for _, cause in own),
                replaced_ago_s=(),
            )

    def _find_failures(self, listed: set[str], prefix: str, now: float) -> dict[str, list[tuple[float, str]]]:
        """Return the failures of the listed `process` roles, also those under their former names, oldest first."""
        processes, wall = [one for one in self._roles() if one.type == "process"], self._clock.wall()
        self._identities |= {one.name: one.identity for one in processes}
        current = {str(one.identity): str(one.name) for one in processes if one.name in listed}
        owners = {name: current[identity] for name, identity in self._identities.items() if identity in current}
        found = collections.defaultdict[str, list[program_hosts.Failure]](list)
        for name, owner in owners.items():
            found[owner] += (
                program_hosts.Failure(now - age_s, why) for age_s, why in self._files.find_failures(name, wall)
            )
        for name, crash in self._table.find_worker_crashes(prefix):
            if name in owners:
                found[owners[name]].append(crash)
        return {
            name: [(now - one.at, one.cause) for one in program_hosts.keep_latest(sorted(own, key=lambda one: one.at))]
            for name, own in found.items()
        }

    def _collecting_s(self, now: float) -> float:
        is_awaiting = now < self._began_at + COLLECTING_S and self._known.has_missing_reports()
        return max(0.0, self._began_at + (COLLECTING_S if is_awaiting else RECONNECT_S) - now)

    def _summarize(self, folder: str, wanted: int, stored: int) -> reader_table.FolderSummary:
        if stored < wanted:  # no program can have the keys yet
            return reader_table.FolderSummary(wanted, wanted, 0)
        bounds = local_keys.Selection(folder.encode(), prefix=True, allowed=tuple).bounds
        return reader_table.summarize(self._copy.entries(self._copy.index_range(*bounds)), wanted)

    def _roles_without_reports(self, prefix: str, reporting: set[str], now: float) -> Iterator[readers.Reader]:
        """Yield the roles that take the folder, have reported for it, or may read it."""
        acks = {one.role: one for one in self._server.role_acks}
        expected = {name: (at, one) for (name, at), one in self._expected.items() if reader_table.overlap(at, prefix)}
        for placed in self._roles():
            ack = acks.get(placed.name)
            is_idle = ack is not None and ack.program is not None and (ack.program.is_done or ack.program.is_standby)
            if placed.type != "process" or not placed.enabled or placed.name in reporting or is_idle:
                continue
            is_ready = ack is not None and (ack.health == role.Health.HEALTHY or ack.serves)
            taken = _taken_folder(placed)
            folder, last = expected.get(placed.name, (prefix, None))
            if taken.startswith(key_names.ROOT) and reader_table.overlap(taken, prefix):
                folder, is_awaited = taken, True
            elif last is not None and not (is_ready and now >= last.reported_at + reader_table.FORGET_S):
                is_awaited = now < last.awaited_until
            elif prefix.encode().startswith(tuple(map(published_keys.absolute_key, placed.params.get("keys", ())))):
                folder, is_awaited = prefix, False
            else:
                continue
            state = readers.DOWN if ack and not is_ready else readers.WAITING if ack and is_awaited else readers.UNKNOWN
            yield readers.Reader(
                prefix=folder, host="", program="", pid=0, state=state, role=placed.name,
                is_presumed=last is None and not is_awaited,
            )  # fmt: skip


def _taken_folder(placed: expansion.PlacedRole) -> str:
    return key_names.absolute(placed.params.get("settings") or "/").removesuffix("/") + "/"


def _fit(listed: list[readers.Reader]) -> Iterator[readers.Reader]:
    """Yield as many programs as fit into one frame, however long their texts are."""
    size_bytes = 0
    if len(msgspec.msgpack.encode(listed)) > limits.LISTED_BYTES:  # the programs then count as using every key
        listed = [msgspec.structs.replace(one, uses=msgspec.UNSET) for one in listed]
    for one in listed:
        if (size_bytes := size_bytes + len(msgspec.msgpack.encode(one))) <= limits.LISTED_BYTES:
            yield one
