"""Exchanges failover reports with other servers, so that the servers can vote on which instance of a program is
active.

A *failover set* consists of the active instance of a program and its standbys.

- A server that runs an instance connects to every server that the set lists as a contact, in order to reach the
  other voters.
- If a server's programs refer to a set on the same site, the server polls the servers of that set. The server
  therefore learns of a failover even while the coordinator is unreachable.
- While the coordinator is unreachable, the servers of a set that the running revision defines find each other in the
  same way.
"""

import math
from collections.abc import Container, Iterable, Sequence

import anyio
import anyio.abc
import anyio.to_thread
import msgspec

from nodeagent.servershell import core
from nodeagent.servershell.standbys import active_roles, votes
from nodeagent.supervision import active_state
from tiercast import errors
from tiercast.api import group_states
from tiercast.common import redaction, settings
from tiercast_core import names
from tiercast_core.document import active_references, expansion, standby
from tiercast_core.hop import driver, streams, voter_links
from tiercast_core.host import logs, ticks
from tiercast_core.propagation.failover import naming, protection, records, site
from tiercast_core.propagation.parent import seniority
from tiercast_core.propagation.protocol import activity, messages

EVERY_S = 1.0
CHANGING_S = 0.25
STEADY_S = 1.5 * EVERY_S
"""While all servers of a set have reported within this time and all is well, this server omits redundant work."""
KEEP_OPEN_S = streams.VOTES.silent_s / 3
FOLLOW_RETRY_S = 20.0
"""The delay between attempts to poll a server that has never responded."""
LEAVE_S = 14.0
"""How long a stopping server waits for its active instances to hand over, and for its vote to be withdrawn. This is
a little longer than the checks of a switchover may take.
"""
_LOG = logs.Log("servershell.failover")


class Request(msgspec.Struct, frozen=True, array_like=True):
    """A message with which one server sends its failover reports to another, and asks for the recipient's reports.
    `sets` names the failover sets (programs with standbys) that the reports are about.
    """

    sets: tuple[str, ...]
    reports: bytes
    claim: messages.Claim | None = None


class Failover:
    """Exchanges failover reports with other servers and with the coordinator. The reports carry the votes on which
    instance of a program is active.
    """

    def __init__(
        self, layout: settings.ServerDirectoryLayout, machine: core.Shell, env: driver.DriverEnv, run: int
    ) -> None:
        self.votes = votes.Votes(layout, machine.me.server_id, run, self._worker_summaries)
        machine.revisions.records = self.votes.agreed_records
        machine.groups = self._groups
        self._layout, self._machine, self._env = layout, machine, env
        self._shared: dict[records.Contact, list[str]] = {}
        """The servers that this server connects to. The value for each server lists the failover sets about which
        the two servers exchange reports.
        """
        self._followed: dict[records.Contact, list[str]] = {}
        self._followed_for: expansion.Expanded | None = None
        self._names = naming.Names()
        self._named_for: expansion.Expanded | None = None
        self._known: dict[str, activity.ActiveInstanceNotice] = {}
        self._connected: set[records.Contact] = set()
        self._seniority = seniority.IdentityArbiter()
        self._senders: dict[names.ServerId, tuple[messages.Claim | None, float]] = {}
        """The machine that has last sent reports as each server, and when."""
        self._wake, self._advanced = anyio.Event(), anyio.Event()
        self._following = anyio.Lock()
        self._advanced_at = -math.inf

    def notify(self) -> None:
        """Wake the failover task immediately, because the document or a vote has changed or a promotion was
        requested.
        """
        self._wake.set()

    async def run(self) -> None:
        """Exchange failover reports until cancelled. On a server without standbys, the task stays idle."""
        async with anyio.create_task_group() as tasks:
            while True:
                self._wake = anyio.Event()
                await self._advance()
                self._withdraw_grants()
                self._connect(tasks)
                await self._record_active_instances(self._own_records(), self._followed_sets)
                self._advanced, advanced = anyio.Event(), self._advanced
                advanced.set()
                live = [
                    participant
                    for participant in self.votes.participants.values()
                    if participant.record.settings.members
                ]
                is_urgent = self.votes.is_leaving or any(participant.is_decision_in_progress for participant in live)
                pause_s = CHANGING_S if is_urgent else ticks.delay_s(EVERY_S)
                await (ticks.wait(self._wake, pause_s) if live or self._followed else self._wake.wait())

    async def leave(self) -> None:
        """Keep voting after the worker processes have stopped, until the failover sets can do without this server."""
        self.votes.is_leaving = True
        self.notify()
        with anyio.move_on_after(LEAVE_S):
            while not all(site.may_exit(one, active_state.now_s()) for one in self.votes.participants.values()):
                await self._advanced.wait()

    async def _advance(self) -> None:
        machine, revision = self._machine, self.votes.revision
        own, expanded = machine.admission, machine.expanded
        if own is None or expanded is None:
            self.votes.revision = None
        else:
            is_known = revision is not None and revision.expanded is expanded and revision.server == own.name
            known = revision.own_site if revision is not None and is_known else _site(expanded, own.name)
            own_site = msgspec.structs.replace(known, revoked=machine.verifier.keyring.revoked)
            number = machine.running.content.version.revision
            owners, revisions = machine.revisions.documents.owners, machine.revisions
            numbers = {role: revisions.tracker_for(name).content.version.revision for role, name in owners.items()}
            self.votes.revision = votes.Revision(
                own.name, number, expanded, own_site if machine.is_placed else site.Site(), numbers
            )
        self.votes.is_leaving = self.votes.is_leaving or machine.workers.is_stopping
        self.votes.departures = machine.revisions.departures
        await self.votes.advance()
        self._advanced_at = active_state.now_s()
        for one in self.votes.participants.values():
            if one.local_instances() and not one.is_steady(self._advanced_at, STEADY_S):
                one.view(self._advanced_at)  # notes since when instances lag, even without a majority
        if expanded and self.votes.participants and expanded is not self._named_for:
            self._names, self._named_for = naming.Names.from_revision(expanded, self._names), expanded

    def _groups(self) -> tuple[group_states.Group, ...]:
        current, now = self._names, active_state.now_s()
        return tuple(
            protection.describe(current.record(one.record), current.view(one.view(now)), self.votes.own_site.name)
            for _name, one in sorted(self.votes.participants.items())
            if one.local_instances()
        )

    async def respond_to_coordinator(self, decisions: activity.Decisions) -> activity.Answer:
        """Handle the coordinator's message about which instances are active, and return this server's response. The
        caller must already have verified the message's signature.
        """
        own = self._machine.admission
        if decisions.reports is None or own is None:
            answer = activity.Answer(0.0, ())
        else:
            reports = records.decode(decisions.reports)
            before = [participant.vote for participant in self.votes.participants.values()]
            self.votes.on_coordinator_reports(own.name, reports)
            is_unchanged = before == [participant.vote for participant in self.votes.participants.values()]
            if not (is_unchanged and self._is_steady(self.votes.participants)):
                await self._advance()  # in a steady set, the next regular step is soon enough
            if before != [participant.vote for participant in self.votes.participants.values()]:
                self.notify()
            data = await self.votes.reports(
                (*(report.vote.record.name for report in reports), *self.votes.sets_with_local_holder)
            )
            answer = activity.Answer(0.0, (), reports=data)  # the reports have their own timestamps
        if decisions.followed is None:
            return answer
        self._known.clear()
        self._followed_for = None
        self.notify()
        return msgspec.structs.replace(answer, follows=await self._record_active(decisions.followed, complete=True))

    async def respond_to_server(self, sender: names.ServerId, data: bytes) -> bytes:
        """Process the failover reports that an authenticated server has sent, and return this server's reports.
        Raises `ProtocolError` if the request cannot be read, and `IdentityError` if the sender has been revoked
        or is a copy.
        """
        self._check(sender)
        try:
            request = msgspec.msgpack.decode(data, type=Request)
        except msgspec.DecodeError as error:
            raise errors.ProtocolError("cannot read the failover request that another server sent") from error
        self._check_not_duplicate_machine(sender, request.claim)
        is_invited = self.votes.join_sets(request.sets)
        if self.votes.on_server_reports(sender, records.decode(request.reports)) or is_invited:
            self.notify()
        return await self.votes.reports(request.sets)

    def _is_steady(self, sets: Iterable[str]) -> bool:
        now, participants = active_state.now_s(), self.votes.participants
        return now - self._advanced_at < STEADY_S and all(
            name in participants and participants[name].is_steady(now, STEADY_S) for name in sets
        )

    def _check(self, server: names.ServerId) -> None:
        if server in self._machine.verifier.keyring.revoked:
            raise errors.IdentityError("cannot exchange failover reports with a server whose identity has been revoked")

    def _check_not_duplicate_machine(self, server: names.ServerId, claim: messages.Claim | None) -> None:
        """Raise `IdentityError` for a copy of a server whose original is sending reports. A copy must not even read
        this server's reports, because it would take the original's lease for its own.
        """
        now = active_state.now_s()
        held, last_contact = self._senders.get(server, (None, now))
        is_connected = now - last_contact < streams.VOTES.silent_s
        if is_connected and not self._seniority.new_machine_wins(server, held, claim):
            raise errors.IdentityError(seniority.REJECTED)
        self._senders[server] = claim, now

    def _worker_summaries(self) -> tuple[active_roles.WorkerSummary, ...]:
        return active_roles.summarize_workers(self._machine.nodes.values())

    def _own_roles(self) -> tuple[expansion.PlacedRole, ...]:
        own, expanded = self._machine.admission, self._machine.expanded
        return () if own is None or expanded is None else expanded.by_server.get(own.name, ())

    def _withdraw_grants(self) -> None:
        for placed in self._own_roles() if self.votes.released else ():
            if placed.identity in self.votes.released and not placed.lease:
                self.votes.released.discard(placed.identity)
                active_roles.withdraw_grant(self._layout, self._worker_summaries(), placed.identity)

    # --- connections to other servers -------------------------------------------------------------------------------

    def _connect(self, tasks: anyio.abc.TaskGroup) -> None:
        self._update_servers_to_poll()
        self._shared = {
            contact: polled
            for contact, sets in self._followed.items()
            if (polled := [name for name in sets if not self._shares_votes_with(contact.server, name)])
        }
        for name, participant in self.votes.participants.items():
            for contact in participant.record.settings.contacts if participant.local_instances() else ():
                if contact.server != participant.me and contact.address:
                    self._shared.setdefault(contact, []).append(name)
            for contact in site.unidentified_contacts(participant, self.votes.own_site, active_state.now_s()):
                self._shared.setdefault(contact, []).append(name)
        for contact in self._shared.keys() - self._connected:
            self._connected.add(contact)
            tasks.start_soon(self._keep_connected, contact)

    def _shares_votes_with(self, server: names.ServerName, name: str) -> bool:
        """Return whether this server learns what `server` knows about a set from their exchange of votes."""
        participant = self.votes.participants.get(name)
        if participant is None or not participant.local_instances():
            return False
        return server == participant.me or (
            any(server == contact.server for contact in participant.record.settings.contacts)
            and participant.recent_report(server, active_state.now_s()) is not None
        )

    @property
    def _followed_sets(self) -> set[str]:
        return {name for sets in self._followed.values() for name in sets}

    def _own_records(self) -> list[records.Record]:
        return [one.record for one in self.votes.participants.values() if one.local_instances()]

    def _update_servers_to_poll(self) -> None:
        """Find the servers to poll for failovers. A role on this server may refer to a program with standbys, and
        this server then polls the servers that run the program's instances.

        The document contains the addresses of those servers but not their ids, so a response is accepted from any
        server of this system.
        """
        expanded = self._machine.expanded
        if expanded is None or expanded is self._followed_for:
            return
        self._followed_for, self._followed = expanded, {}
        roles = self._own_roles()
        if not any(placed.references for placed in roles) and not self._known:
            return
        subjects = {name for placed in roles for name in active_references.referenced_identities(expanded, placed)}
        on_site = expanded.document.structure.get(roles[0].site, {}) if roles and roles[0].site else {}
        servers = {
            name: [one.server for one in standby_group.instances]
            for name, standby_group in standby.groups_by_identity(expanded).items()
            if name in subjects and standby_group.lease_s and standby_group.site == roles[0].site
        }
        # The servers of a set may run another revision, and a program may have fallen back to other references.
        for name, holder in active_state.read_followed(self._layout.root).items():
            if isinstance(holder, active_references.ActiveInstance) and holder.server in on_site:
                members = (
                    one.server for each in on_site for one in expanded.by_server[each] if one.identity in holder.roles
                )
                servers.setdefault(name, [holder.server, *filter(None, members)])
        for name, polled in servers.items():
            for server in dict.fromkeys(polled):
                address = expansion.control_address(expanded.document.servers[server])
                self._followed.setdefault(records.Contact(server, names.ServerId(""), address), []).append(name)

    async def _keep_connected(self, contact: records.Contact) -> None:
        assert self._env.own is not None
        has_responded, is_reported = bool(contact.server_id) or contact not in self._followed, False
        while contact in self._shared:
            try:
                connection = await voter_links.connect(contact, self._env.own, self._env.local_address)
                has_responded, is_reported = True, False
                try:
                    await self._exchange_reports(contact, connection)
                finally:
                    connection.abort()
            except voter_links.PROBLEMS as problem:
                if not is_reported:
                    _LOG.info("another voter is unreachable", peer=contact.server, reason=redaction.reason(problem))
                is_reported = True
                is_copy = self._machine.subscriber.turned_away == seniority.REJECTED
                await anyio.sleep(EVERY_S if has_responded and not is_copy else FOLLOW_RETRY_S)
        self._connected.discard(contact)

    async def _exchange_reports(self, contact: records.Contact, connection: streams.Stream) -> None:
        sent_at = -math.inf
        while (sets := self._shared.get(contact)) is not None:
            advanced = self._advanced
            if active_state.now_s() < sent_at + KEEP_OPEN_S and self._is_polled_by(contact, sets):
                await advanced.wait()
                continue
            sent_at = active_state.now_s()
            own = await self.votes.reports(sets if contact.server_id else ())
            request = Request(tuple(sets), own, self._machine.me.claim())
            reports = records.decode(await voter_links.exchange(connection, msgspec.msgpack.encode(request)))
            self._check(connection.peer.server_id)
            if not contact.server_id:
                await self._record_active_instances(
                    (one.vote.record for one in reports), self._followed.get(contact, ())
                )
                identified = msgspec.structs.replace(contact, server_id=connection.peer.server_id)
                if self.votes.on_contact_reports(identified, reports):
                    self.notify()
            elif self.votes.on_server_reports(contact.server_id, reports):
                self.notify()
            await advanced.wait()

    def _is_polled_by(self, contact: records.Contact, sets: Sequence[str]) -> bool:
        """Return whether the lease holder's own requests, which carry reports both ways, make a request to it
        redundant.
        """
        known = self.votes.participants
        holders = (known[name].record.holder if name in known else None for name in sets)
        is_holder = all(holder is not None and holder.server == contact.server for holder in holders)
        return bool(contact.server_id) and is_holder and self._is_steady(sets)

    async def _record_active_instances(self, known: Iterable[records.Record], sets: Container[str]) -> None:
        for record in known:
            active = record.announced_holder() if record.name in sets and record.started else None
            has_changed = active is not None and active != self._known.get(record.name)
            if active is not None and has_changed and await self._record_active((active,), complete=False):
                self._known[record.name] = active

    async def _record_active(self, active: tuple[activity.ActiveInstanceNotice, ...], *, complete: bool) -> bool:
        async with self._following:
            return await anyio.to_thread.run_sync(
                lambda: active_roles.record_active(self._layout, active, complete=complete)
            )


def _site(expanded: expansion.Expanded, server: names.ServerName) -> site.Site:
    """Describe a server's own site. Only the roles of that site are inspected, unless it has a failover set."""
    document = expanded.document
    for name, servers in document.structure.items():
        if server in servers and any(one.lease for other in servers for one in expanded.by_server[other]):
            addresses = {other: expansion.control_address(document.servers[other]) for other in servers}
            standby_groups = {
                title: one for title, one in standby.groups_by_identity(expanded).items() if one.site == name
            }
            return site.Site(name, addresses, standby_groups)
    return site.Site()
