"""Lets this server vote on which instance of each program with standbys is active. The module stores the server's
votes, and tells the local instances the result.

A *failover set* is an active instance and its standbys. The server has one `Participant` for each set in which it
takes part. A *grant* is the file that tells an instance which mode to run in.

Invariants:

- A report is sent and a grant is written only after the votes on which they are based are stored durably.
- A server that cannot write its votes or grants sends no reports until its disk accepts a write again. The other
  voters treat the server as offline, so they renew no lease that its instance cannot use.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence

import anyio
import anyio.to_thread
import msgspec

from nodeagent.servershell.standbys import active_roles
from nodeagent.supervision import active_state
from tiercast.common import atomic_file, redaction, settings
from tiercast_core import names
from tiercast_core.document import expansion, standby
from tiercast_core.host import logs
from tiercast_core.propagation.failover import (
    comparison,
    copies,
    departures,
    placements,
    records,
    site,
    succession,
    voting,
)
from tiercast_core.propagation.protocol import activity
from tiercast_core.support import disk_thread

FILE = "votes"
_LOG = logs.Log("servershell.failover")


class StoredVotes(msgspec.Struct, frozen=True):
    """The content of the file in which the server stores its votes."""

    server: str = ""
    votes: tuple[records.Vote, ...] = ()
    suspended: frozenset[str] = frozenset()
    """The failover sets whose votes release 0.2.0 has overruled. They count again after the coordinator's report."""
    server_id: str = ""
    run: int = 0
    outdated: frozenset[str] = frozenset()
    """This field and the one before it are reserved."""


class Revision(msgspec.Struct, frozen=True):
    """The revision that this server runs."""

    server: names.ServerName
    number: int
    expanded: expansion.Expanded
    own_site: site.Site
    numbers: Mapping[names.RoleName, int] = {}
    """The revision of each role's application, by the role's identity, if the server has applications."""


class Votes:
    """Casts and stores this server's votes on which instance is active, for each failover set (a program with
    standbys) in which the server takes part.
    """

    def __init__(
        self,
        layout: settings.ServerDirectoryLayout,
        server_id: names.ServerId,
        run: int,
        homes: Callable[[], Sequence[active_roles.WorkerSummary]],
    ) -> None:
        self.intents: dict[str, succession.Intent] = {}
        self.released: set[names.RoleName] = set()
        """The roles of this server that no longer belong to a failover set, but whose last grant is still on
        disk.
        """
        self.revision: Revision | None = None
        """The running revision, or None while the server has no document."""
        self.departures: Mapping[str, departures.RevisionPrerequisite] = {}
        """What the server needs from each set before it starts the next revision."""
        self.is_leaving = False
        """Whether the server is stopping."""
        self._layout, self._run, self._worker_summaries = layout, run, homes
        self._stored = _load(layout)
        if self._stored.server_id != server_id:  # the machine has joined again, possibly another system
            self._stored = StoredVotes(server_id=server_id)
        self._server, self._suspended = self._stored.server, set(self._stored.suspended)
        me, now = names.ServerName(self._server), active_state.now_s()
        self.participants = {vote.record.name: voting.Participant(me, run, vote, now) for vote in self._stored.votes}
        self._roles: set[names.RoleName] = set()
        self._unwritable: set[str] = set()
        self._markings: dict[tuple[str, names.RoleName], copies.MarkerScheduler] = {}
        self._lock = anyio.Lock(fast_acquire=True)
        self._disk: disk_thread.Worker | None = None
        """Writes the grants every second, which costs much less in a thread of its own than in the shared pool."""

    async def close(self) -> None:
        """Wait until no grant is being written, and stop the thread that writes the grants."""
        disk, self._disk = self._disk, None
        if disk is not None:
            await disk.close()

    def _grant_thread(self) -> disk_thread.Worker:
        self._disk = self._disk or disk_thread.Worker("grants")
        return self._disk

    @property
    def own_site(self) -> site.Site:
        return site.Site() if self.revision is None else self.revision.own_site

    def agreed_records(self) -> list[records.Record]:
        """Return the record of each set whose active instance is chosen by a vote."""
        return [one.record for name, one in self.participants.items() if name not in self._suspended]

    def on_coordinator_reports(self, me: names.ServerName, reports: Iterable[records.Report]) -> None:
        """Process the coordinator's failover reports. If a report names a new failover set (a program with
        standbys) that includes this server, the server starts to vote in that set.
        """
        now = active_state.now_s()
        if me != self._server:
            self._server, self.participants = me, {}
        for report in reports:
            record = report.vote.record
            servers = [
                *(one.server for one in record.instances),
                *(one.server for one in record.settings.contacts),
            ]
            if record.name not in self.participants and record.settings.members and me in servers:
                self._add_participant(record, now)
            if (participant := self.participants.get(record.name)) is not None:
                self._suspended.discard(record.name)
                if self.intents.get(record.name, succession.NO_INTENT).settings is not None:
                    del self.intents[record.name]
                participant.receive(records.COORDINATOR, report, now)

    def join_sets(self, sets: Iterable[str]) -> bool:
        """Start to take part in those of `sets` that the running revision defines on this site, and that the
        coordinator has not announced. Return whether there was such a set.
        """
        revision, is_new = self.revision, False
        for name in sets if revision is not None else ():
            standby_group, known = self.own_site.contests.get(name), self.participants.get(name)
            if revision is None or standby_group is None or (known is not None and known.record.instances):
                continue
            roles = [one.role for one in standby_group.instances if one.server == revision.server]
            if any(active_roles.has_grant(self._layout, self._worker_summaries(), role) for role in roles):
                continue  # another set still controls the instance
            if revision.server != self._server:
                self._server, self.participants, known = revision.server, {}, None
            self._add_participant(
                site.provisional_record(standby_group, None if known is None else known.record),
                active_state.now_s(),
            )
            is_new = True
        return is_new

    def _add_participant(self, record: records.Record, now: float) -> None:
        me = names.ServerName(self._server)
        self.participants[record.name] = voting.Participant(me, self._run, records.Vote(record), now)

    def on_contact_reports(self, contact: records.Contact, reports: Iterable[records.Report]) -> bool:
        """Process the reports of a server that has responded at the address that the document gives for
        `contact.server`. Return whether this server has changed a vote as a result.
        """
        changed, now = False, active_state.now_s()
        for report in reports:
            participant = self.participants.get(report.vote.record.name)
            if participant is None or contact.server_id == self._stored.server_id:
                continue
            if any(one.server == contact.server for one in site.unidentified_contacts(participant, self.own_site, now)):
                before = participant.vote
                participant.identities = {**participant.identities, contact.server: contact.server_id}
                participant.receive(contact.server, report, now)
                changed = changed or participant.vote is not before
        return changed

    def on_server_reports(self, sender: names.ServerId, reports: Iterable[records.Report]) -> bool:
        """Process the failover reports from the server `sender`. Return whether this server has changed a vote as a
        result.

        Each report is about one program with standbys. The report is ignored unless the sender is among that
        program's contacts.
        """
        changed = False
        for report in reports:
            participant = self.participants.get(report.vote.record.name)
            for contact in () if participant is None else participant.record.settings.contacts:
                if participant is not None and contact.server_id == sender:
                    before = participant.vote
                    participant.receive(contact.server, report, active_state.now_s())
                    changed = changed or participant.vote is not before
        return changed

    async def advance(self) -> None:
        """For each program with standbys, take the next step in electing the active instance. Then tell the local
        instances which mode to run in, and read the states that they report.
        """
        async with self._lock:
            self._follow_revision()
            now, work = active_state.now_s(), {}
            for name, participant in self.participants.items():
                own_id = names.ServerId(self._stored.server_id)
                participant.identities = {**participant.identities, participant.me: own_id}
                participant.is_leaving = self.is_leaving
                if name not in self._suspended:
                    site.tick(participant, self.own_site, self.intents.get(name, succession.NO_INTENT), now)
                    work[name] = (participant, participant.orders(now), participant.record)
            local = {
                local_instance.role
                for voter in self.participants.values()
                for local_instance in voter.local_instances()
            }
            self.released, self._roles = (self.released | self._roles) - local, local
            if not await self._store():
                return
            workers = self._worker_summaries()
            known = {name: one[0].states(now) for name, one in work.items()}

            def write() -> dict[str, tuple[activity.InstanceReport, ...]]:
                # A holder whose lease has expired has no grant to write, but must not ask for a lease again.
                blocked = (
                    self._unwritable if self._unwritable and not active_roles.can_write_grants(self._layout) else ()
                )
                return {
                    name: tuple(
                        self._read_instance_state(workers, record, one, known[name])
                        for one in record.instances
                        if one.server == participant.me
                    )
                    for name, (participant, orders, record) in work.items()
                    if all(active_roles.write_grant(self._layout, workers, order) for order in orders.items)
                    and name not in blocked
                }

            states = await self._grant_thread().run(write) if local else dict.fromkeys(work, ())
            self._unwritable = work.keys() - states.keys()
            for name, instances in states.items():
                work[name][0].observe(work[name][1], instances, now)

    def _follow_revision(self) -> None:
        """Join the sets in which the running revision gives this server an instance, and forget the sets that were
        never formed and that the revision no longer defines.
        """
        if self.revision is None:
            return
        me, standby_groups = self.revision.server, self.own_site.contests
        self.join_sets(name for name, one in standby_groups.items() if any(me == each.server for each in one.instances))
        for name, participant in list(self.participants.items()):
            record = participant.record
            last_report = participant.recent_report(records.COORDINATOR, active_state.now_s())
            is_unformed = record.holder is None and record.instances and not record.settings.contacts
            if is_unformed and name not in standby_groups and last_report is None:
                del self.participants[name]

    def _read_instance_state(
        self,
        workers: Sequence[active_roles.WorkerSummary],
        record: records.Record,
        instance: standby.Instance,
        known: Mapping[standby.Instance, activity.InstanceReport],
    ) -> activity.InstanceReport:
        """Read the state of a local instance, and mark its data if that is due. This method blocks."""
        revision = self.revision
        placed = None if revision is None else standby.role_of(revision.expanded, instance)
        marking = self._markings.setdefault((record.name, instance.role), copies.MarkerScheduler())

        def described(instance_report: activity.InstanceReport) -> activity.InstanceReport:
            if revision is not None:
                number = revision.numbers.get(instance.role, revision.number)
                instance_report = placements.with_revision(instance_report, record.name, placed, number)
            return placements.with_departure(instance_report, self.departures.get(record.name))

        def due(instance_report: activity.InstanceReport) -> standby.Marker | None:
            return marking.due(record, instance, described(instance_report), active_state.now_s())

        storage = active_roles.data_settings(
            placed,
            expects_files=comparison.other_instance_has_files(record, instance, known),
        )
        return described(active_roles.instance_state(self._layout, workers, instance.role, storage, due))

    @property
    def sets_with_local_holder(self) -> list[str]:
        """Return the sets whose lease holder runs on this server."""
        holders = ((name, one.record.holder, one.me) for name, one in self.participants.items())
        return [name for name, holder, me in holders if holder is not None and holder.server == me]

    async def reports(self, sets: Iterable[str]) -> bytes:
        """Return this server's encoded reports for the failover sets in `sets`. Sets in which this server does
        not take part are omitted.
        """
        now, known = active_state.now_s(), self.participants.keys() - self._unwritable
        reports = tuple(self.participants[name].report(now) for name in dict.fromkeys(sets) if name in known)
        if self._content() != self._stored:
            async with self._lock:
                if not await self._store():
                    reports = ()
        return records.encode(reports)

    def _content(self) -> StoredVotes:
        votes = tuple(participant.vote for participant in self.participants.values())
        return StoredVotes(self._server, votes, frozenset(self._suspended), self._stored.server_id)

    async def _store(self) -> bool:
        content = self._content()
        if content == self._stored:
            return True
        data = msgspec.msgpack.encode(content)
        try:
            await anyio.to_thread.run_sync(lambda: atomic_file.replace(self._layout.root, FILE, data, durable=True))
        except OSError as error:
            _LOG.warning("cannot store the votes about standbys", reason=redaction.reason(error))
            return False
        self._stored = content
        return True


def _load(layout: settings.ServerDirectoryLayout) -> StoredVotes:
    try:
        return msgspec.msgpack.decode((layout.root / FILE).read_bytes(), type=StoredVotes)
    except FileNotFoundError:
        return StoredVotes()
    except (OSError, msgspec.DecodeError) as error:
        _LOG.error(
            "cannot read the votes about standbys; waiting for the coordinator",
            reason=redaction.reason(error),
        )
        return StoredVotes()
