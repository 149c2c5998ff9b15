"""Implements one participant in the vote of a failover set. The participants agree on the set's next state (its
record), and grant the lease that allows one instance to be active. This module does no I/O.

The voters listed in one record decide the next record by Paxos. The participants exchange only reports of their
complete state, so messages may be lost, repeated or reordered.

The owner of a `Participant` must store the attribute `vote` durably before it sends a report or passes an `Order`
to a local instance.

Two rules ensure that two instances are never active at the same time:

- The holder needs a lease from a majority of the voters.
- A voter grants a lease to a new holder only after its lease to the earlier holder has certainly ended.
"""

import math
from collections.abc import Container, Iterator, Mapping

import msgspec
from msgspec.structs import replace

from tiercast_core import names
from tiercast_core.document import standby
from tiercast_core.propagation.failover import comparison, copies, evidence, holders, placements, records, succession
from tiercast_core.propagation.protocol import activity

FRESH_S = 5.0
"""A participant counts as reachable for this long after its last report."""
ROUND_S = 4.0
"""How long a round of Paxos may take before another round is started."""
VOUCH_S = 2.0
"""A participant tells the others that a standby is in sync only for this long after the standby's last successful
check. The others count from the time at which they are notified. """
SETTLE_S = 4.0
"""After a majority of the voters can reach each other again, the lease holder has this long to reconnect before it
is replaced.
"""


class Order(msgspec.Struct, frozen=True):
    """An instruction that tells one local program instance to be active, to be a standby or to stop."""

    role: names.RoleName
    mode: str
    follows: str = ""
    """For a standby, the address of the lease holder."""
    until_s: float = 0.0
    """For the lease holder, the time at which its lease expires."""
    fence: int = 0
    handover: bool = False
    """Whether the instance takes part in a planned handover."""
    spare: bool = False
    """For the lease holder, whether a standby could take over after a crash."""
    marker: standby.Marker | None = None
    """For the lease holder, the marker that its data must have."""
    lease_s: float = 0.0
    """For the lease holder, the length of a finite lease."""
    excuse: str = ""
    """For a standby, why it cannot be expected to be synced."""
    cleared: bool | None = None
    """For the lease holder, whether its files, which have gone back in time, have been compared."""


class Orders(msgspec.Struct, frozen=True):
    """The instructions that one failover record implies for the local program instances. An instance without an
    instruction stays in its current mode.
    """

    version: records.Version
    items: tuple[Order, ...]


class _ReceivedReport(msgspec.Struct, frozen=True):
    report: records.Report
    at: float


def lease_end(granted: float, lease_s: float) -> float:
    """Return the time by which a lease has certainly expired. `granted` is the time at which the lease was granted.
    The result includes a margin for clocks that run at slightly different rates.
    """
    return granted + lease_s * 1.01 + 1.0


class Participant:
    """The state machine with which the coordinator or one server takes part in a failover set."""

    def __init__(self, me: names.ServerName, run: int, vote: records.Vote, now: float) -> None:
        """Create a participant in a failover vote from its stored Paxos state, `vote`. `run` is a counter that must
        increase with every start of the process.
        """
        self.me = me
        self.vote = vote
        self.identities: Mapping[names.ServerName, names.ServerId] = {}
        """The current ids of servers, as far as they are known. A machine that has replaced a voter does not know
        the promises of its predecessor, so it votes only once the record lists its id.
        """
        self.is_leaving = False
        """Whether this server is stopping."""
        self.declined_at: dict[names.ServerName, float] = {}
        """When each server last responded without a report."""
        self._run = run
        self._began = now
        self._present_at: dict[names.ServerName, float] = {}
        """The time of each server's last contact with this participant or with another one."""
        self._until_s = 0.0
        """When the lease expires, if the holder runs on this server."""
        self._held_lease_s = records.INDEFINITE
        """The length of the lease that ends at `_until_s`. A longer lease counts only once the voters have
        granted it.
        """
        self._passed_on_s = 0.0
        self._received: dict[names.ServerName, _ReceivedReport] = {}
        self._instances: tuple[activity.InstanceReport, ...] = ()
        self._observed: records.Version | None = None
        self._ballot = records.NO_BALLOT
        """The Paxos round that this participant is leading."""
        self._round_at = now
        self._backs: records.Stamp | None = None
        self._bound_s = self._earlier_s = self._latest_lease_end(now)
        """When the leases that this participant has granted expire: `_bound_s` for the current holder, and
        `_earlier_s` for earlier holders. These times are not stored, so after a restart both are set to the latest
        possible expiry.
        """
        self._majority_since = math.inf
        self._active_since = math.inf
        self._active_at = now
        self._synced_at: dict[standby.Instance, float] = {}
        self._troubled_at: dict[standby.Instance, float] = {}
        """For each instance that has been seen, the last time at which it was unreachable or had no connection to
        the lease holder's server.
        """
        self._handover_at = now
        self._stopped_at = math.inf
        self._regression_since = math.inf
        self._is_cleared = False

    @property
    def record(self) -> records.Record:
        return self.vote.record

    @property
    def is_decision_in_progress(self) -> bool:
        """Return whether a failover decision is in progress. If so, the participants should exchange their reports
        without delay.
        """
        record = self.record
        is_starting = bool(record.settings.members) and not record.started
        return self.vote.promised != records.NO_BALLOT or record.successor is not None or is_starting

    def is_steady(self, now: float, within_s: float) -> bool:
        """Return whether the site's servers run the vote, the holder is active and all its standbys are synced,
        and every server of the set has reported within `within_s`.
        """
        record = self.record
        if self.is_decision_in_progress or self.is_leaving or not record.is_voted_by_site_servers:
            return False
        for contact in record.settings.contacts:
            received = self._received.get(contact.server)
            if contact.server != self.me and (
                received is None
                or now - received.at >= within_s
                or received.report.vote != self.vote
                or received.report.cut_off
                or received.report.departed
            ):
                return False
        states = self.states(now)
        return all(
            (instance_state := states.get(one)) is not None
            and (
                instance_state.mode == activity.ACTIVE and not instance_state.starting
                if one == record.holder
                else instance_state.is_synced
            )
            for one in record.instances
        )

    @property
    def departing_servers(self) -> tuple[names.ServerName, ...]:
        """Return the servers whose latest report says that they are stopping."""
        others = (server for server, received in self._received.items() if server in received.report.departed)
        return (self.me, *others) if self.is_leaving else tuple(others)

    # --- inputs -----------------------------------------------------------------------------------------------------

    def receive(self, sender: names.ServerName, report: records.Report, now: float) -> None:
        """Handle the failover report of another participant, which may advance the vote or extend a lease."""
        previous = self._received.get(sender)
        if previous is not None and report.stamp < previous.report.stamp and now - previous.at < FRESH_S:
            return
        self._received[sender] = _ReceivedReport(report, now)
        self._present_at |= dict.fromkeys((sender, *report.hears), now)
        peer_vote = report.vote
        if peer_vote.record.version > self.record.version:
            self._learn(peer_vote.record, now)
        if peer_vote.record.version == self.record.version:
            self._merge(peer_vote, now)
        if peer_vote.record.lease_validity_key == self.record.lease_validity_key:
            for instance in report.in_sync:
                self._synced_at[instance] = now
            self._grant_lease(sender, report.stamp, now)
        self._learn_if_accepted(now)

    def observe(self, orders: Orders, instances: tuple[activity.InstanceReport, ...], now: float = 0.0) -> None:
        """Record the state of the local program instances. The caller must first pass `orders` to the instances,
        and only then read their state.
        """
        self._observed, self._instances = orders.version, instances
        self._instances = tuple(self._compare_data(instance_state, now) for instance_state in instances)
        self._passed_on_s = max((order.until_s for order in orders.items), default=0.0)

    def tick(self, now: float, intent: succession.Intent = succession.NO_INTENT) -> None:
        """Renew the lease. If the failover record should change, also start or continue a Paxos round."""
        reachable = self.reachable(now)
        has_majority = self._is_majority(reachable)
        self._majority_since = min(self._majority_since, now) if has_majority else math.inf
        request, record = intent.request, self.record
        if has_majority and self._may_lead():
            self._run_proposer_step(now, intent)
        elif request is not None and request.force and request.applies_to(record):
            server = request.to.server
            if server in reachable:
                can_vote = server == self.me or any(one.server == server for one in record.settings.contacts)
                self.force_record(
                    holders.force_holder(record, request.to), server if can_vote else records.COORDINATOR, now
                )
        self._grant_lease(self.me, (self._run, now), now)
        self._extend_lease()

    def force_record(self, record: records.Record, voter: names.ServerName, now: float) -> None:
        """Force a new failover record without a majority, and increment `Record.era` so that the new record
        replaces all earlier records. `voter` becomes the only voter until the coordinator adds others.
        """
        settings = self._with_only_voter(record.settings, voter)
        self._learn(replace(record, era=(record.era[0] + 1, self.me), settings=settings, terms=record.terms + 1), now)

    def bootstrap(self, record: records.Record, now: float) -> None:
        """Adopt the first record of a set that the coordinator has not fully formed, with this server as the only
        voter. The record outranks the coordinator's record for the same set, but not a forced one.
        """
        era = (record.era[0] + bool(record.era[1]), self.me)
        settings = self._with_only_voter(record.settings, self.me)
        self._learn(replace(record, era=era, settings=settings, terms=record.terms + 1), now)

    def _with_only_voter(self, settings: records.Settings, voter: names.ServerName) -> records.Settings:
        contacts = {contact.server: contact for contact in settings.contacts}
        if self.is_replaced_machine(voter):
            address = contacts[voter].address if voter in contacts else ""
            contacts[voter] = records.Contact(voter, self.identities[voter], address)
        return replace(settings, contacts=tuple(contacts.values()), voters=(voter,))

    # --- outputs ----------------------------------------------------------------------------------------------------

    def report(self, now: float) -> records.Report:
        """Return this participant's complete failover state, for sending to the other participants."""
        in_sync = tuple(
            standby.Instance(server, status.role)
            for server, report in self._recent_reports(now)
            if report.vote.record.lease_validity_key == self.record.lease_validity_key and not report.cut_off
            for status in report.instances
            if succession.is_synced(status) and status.synced_ago_s < VOUCH_S
        )
        return records.Report(
            self.vote, (self._run, now), self._instances, self._observed == self.record.version,
            self.reachable(now), in_sync, self._is_cut_off(now), now < self._bound_s, self._backs,
            max(0.0, self._passed_on_s - now), self.departing_servers,
        )  # fmt: skip

    def orders(self, now: float) -> Orders:
        """Return instructions that tell each local program instance to be active, to be a standby or to stop."""
        record, states = self.record, {status.role: status for status in self._instances}
        followed, orders = record.member(record.holder), []
        for instance in self.local_instances():
            instance_state = states.get(instance.role)
            mode = succession.mode(record, instance, "" if instance_state is None else instance_state.mode)
            handover = record.verify and instance in {record.holder, record.successor}
            if instance != record.holder:
                follows = followed.address if followed is not None and mode == activity.STANDBY else ""
                excuse, holder = self._excuse(instance_state, now), self._holder_state()
                # In a handover, an instance reports its position.
                handover |= holder is not None and 0 < holder.setback_s < math.inf
                orders += [Order(instance.role, mode, follows, handover=handover, excuse=excuse)] if mode else []
                continue
            mode = activity.STOPPED if self._holder_lacks_data() else mode
            if mode == activity.STOPPED or (self._until_s > now and self._may_start(instance_state, now)):
                copy, lease_s = record.recorded_data_of(instance), self._held_lease_s
                order = Order(
                    instance.role, mode, "", self._until_s, record.fence, handover, self._has_spare(now),
                    None if copy is None else copy.marker, 0.0 if lease_s == records.INDEFINITE else lease_s,
                    cleared=self._is_cleared,
                )  # fmt: skip
                orders.append(order)
        return Orders(record.version, tuple(orders))

    def local_instances(self) -> tuple[standby.Instance, ...]:
        """Return the instances of the failover set that run on this server."""
        return tuple(one for one in self.record.instances if one.server == self.me)

    def reachable(self, now: float) -> tuple[names.ServerName, ...]:
        """Return the names of this participant and of all participants from which it has recently received a
        report.
        """
        return (
            self.me,
            *(server for server, received in self._received.items() if now - received.at < FRESH_S),
        )

    def states(self, now: float) -> dict[standby.Instance, activity.InstanceReport]:
        """Return the states of the local instances, and of those that have been reported recently."""
        remote = ((server, report.instances) for server, report in self._recent_reports(now))
        return {
            standby.Instance(server, instance_state.role): instance_state
            for server, instances in ((self.me, self._instances), *remote)
            for instance_state in instances
        }

    def has_majority(self, now: float) -> bool:
        """Return whether this participant reaches a majority of the voters."""
        return self._is_majority(self.reachable(now))

    def recent_report(self, server: names.ServerName, now: float) -> records.Report | None:
        """Return the last failover report from `server`, or None if no report has arrived within `FRESH_S`."""
        received = self._received.get(server)
        return received.report if received is not None and now - received.at < FRESH_S else None

    def silent_s(self, server: names.ServerName, now: float) -> float:
        """Return for how long this participant has received no report from `server`."""
        received = self._received.get(server)
        return now - (self._began if received is None else received.at)

    def absent_s(self, server: names.ServerName, now: float) -> float:
        """Return for how long no participant has had contact with `server`. Only the time during which this participant
        has reached a majority counts.
        """
        since = max(self._present_at.get(server, self._began), self._majority_since)
        return 0.0 if server == self.me else max(0.0, now - since)

    def view(self, now: float) -> succession.View:
        """Return what this participant currently knows about the instances of the failover set. `succession.decide`
        uses the result to decide which instance should be active next.
        """
        record, seen, expired = self.record, {}, []
        for server, report in ((self.me, self.report(now)), *self._recent_reports(now)):
            peer_record = report.vote.record
            if not report.bound and peer_record.lease_validity_key == record.lease_validity_key:
                expired.append(server)
            current = report.current and peer_record.version == record.version
            for status in report.instances:
                instance, server_id = standby.Instance(server, status.role), self._identity(server)
                seen[instance] = succession.Seen(
                    status, current, self._is_majority(report.hears), report.cut_off, report.lease_left_s,
                    server_id, copies.has_data(record, instance, status, server_id),
                    record.holder is not None and record.holder.server in report.departed,
                )  # fmt: skip
        lapsed = self._is_majority(expired) and now - self._majority_since >= SETTLE_S
        behind, departed = self._lagging_standbys(seen, now), frozenset(self.departing_servers)
        if record.successor is None:
            unsteady = self._flapping_instances(seen, now)
            unwritable = frozenset(server for server, at in self.declined_at.items() if now - at < FRESH_S)
            return succession.View(seen, lapsed, behind, unsteady=unsteady, departed=departed, unwritable=unwritable)
        holder = None if record.holder is None else seen.get(record.holder)
        has_stopped = holder is not None and holder.current and holder.told.mode == activity.STOPPED
        self._stopped_at = min(self._stopped_at, now) if has_stopped else math.inf
        return succession.View(
            seen, lapsed, behind, now - self._handover_at, max(0.0, now - self._stopped_at), departed=departed
        )

    # --- agreeing on the next record --------------------------------------------------------------------------------

    def _merge(self, peer_vote: records.Vote, now: float) -> None:
        """Act as the Paxos acceptor: adopt any higher ballot that another participant has promised or accepted.

        The protocol has no separate prepare and accept messages. Instead, every failover report contains the
        highest ballots that its sender has promised and accepted.
        """
        vote = self.vote
        if peer_vote.accepted > vote.accepted and peer_vote.accepted >= vote.promised:
            vote = records.Vote(vote.record, peer_vote.accepted, peer_vote.accepted, peer_vote.proposal)
        if peer_vote.promised > vote.promised:
            vote = replace(vote, promised=peer_vote.promised)
        if vote is not self.vote:
            self.vote, self._round_at = vote, now

    def _run_proposer_step(self, now: float, intent: succession.Intent) -> None:
        """Act as the Paxos proposer. A round that has begun is always completed, so that a leftover proposal cannot
        take effect unexpectedly later.
        """
        view, vote = self.view(now), self.vote
        if vote.promised == records.NO_BALLOT:
            should_start = succession.decide(vote.record, view, intent) is not vote.record
        else:
            should_start = now - self._round_at >= ROUND_S + self._round_delay_s()
        if should_start:
            self._ballot, self._round_at = (vote.promised[0] + 1, self.me), now
            vote = self.vote = replace(vote, promised=self._ballot)
        if self._ballot == records.NO_BALLOT or self._ballot != vote.promised or self._ballot == vote.accepted:
            return
        promises = {server: peer_vote for server, peer_vote in self._votes() if peer_vote.promised == self._ballot}
        if self._is_majority(promises):
            proposal = max(promises.values(), key=lambda peer_vote: peer_vote.accepted).proposal
            if proposal is None:
                proposal = replace(succession.decide(vote.record, view, intent), serial=vote.record.serial + 1)
            self.vote = records.Vote(vote.record, self._ballot, self._ballot, proposal)
            self._learn_if_accepted(now)

    def _may_lead(self) -> bool:
        """Return whether this participant may start a Paxos round.

        The coordinator may always start a round. A server may start a round only if it runs an instance of the
        failover set and the coordinator is not the only voter.
        """
        return self.me == records.COORDINATOR or (self.record.is_voted_by_site_servers and bool(self.local_instances()))

    def _round_delay_s(self) -> float:
        """Return how long this participant waits before it starts a Paxos round. The delay differs between
        participants, so that they do not keep interrupting each other's rounds.
        """
        servers = [contact.server for contact in self.record.settings.contacts]
        return 1.0 + servers.index(self.me) if self.me in servers else 0.0

    def _learn_if_accepted(self, now: float) -> None:
        """Act as the Paxos learner: adopt a proposal when a majority has accepted it."""
        vote = self.vote
        if vote.proposal is not None:
            accepting = [server for server, peer_vote in self._votes() if peer_vote.accepted == vote.accepted]
            if self._is_majority(accepting):
                self._learn(vote.proposal, now)

    def _votes(self) -> Iterator[tuple[names.ServerName, records.Vote]]:
        yield self.me, self.vote
        for server, received in self._received.items():
            if received.report.vote.record.version == self.record.version:
                yield server, received.report.vote

    def _learn(self, new: records.Record, now: float) -> None:
        old, self.vote, self._ballot = self.record, records.Vote(new), records.NO_BALLOT
        if (new.successor, new.fence) != (old.successor, old.fence):
            self._handover_at, self._stopped_at = now, math.inf
        if new.synced != old.synced:
            self._synced_at |= {one: now for one in new.synced if one not in old.synced}
        if new.lease_validity_key == old.lease_validity_key:
            return
        self._backs = None
        if new.fence != old.fence:
            self._earlier_s, self._active_since = max(self._earlier_s, self._bound_s), math.inf
        if (new.holder, new.fence) != (old.holder, old.fence):
            self._until_s, self._regression_since, self._is_cleared = 0.0, math.inf, False
        self._until_s = min(self._until_s, now + new.settings.lease_s)
        self._held_lease_s = min(self._held_lease_s, new.settings.lease_s)
        self._bound_s = self._latest_lease_end(now)
        # Other voters may have granted leases. After an override, only those that are reachable can be considered.
        if new.era != old.era:
            if any(one.bound and one.vote.record.era != new.era for _server, one in self._recent_reports(now)):
                self._earlier_s = self._bound_s
        elif new.terms != old.terms:
            self._earlier_s = self._bound_s
        self._earlier_s = min(self._earlier_s, self._bound_s)

    # --- the lease --------------------------------------------------------------------------------------------------

    def _grant_lease(self, server: names.ServerName, stamp: records.Stamp, now: float) -> None:
        """Grant or renew the lease if the lease holder runs on `server`. The lease starts at `stamp`, which is a
        time on that server's clock.
        """
        vote, record = self.vote, self.record
        if record.holder is None or record.holder.server != server or self._holder_lacks_data():
            return
        if not record.alone and now < self._earlier_s:
            self._bound_s = self._latest_lease_end(now)  # the holder is alive, so it is not to be replaced
            return
        if vote.proposal is not None and vote.proposal.lease_validity_key != record.lease_validity_key:
            return
        if vote.promised != records.NO_BALLOT and now >= self._bound_s:
            return  # the open round may be about to replace the holder
        self._backs, self._bound_s = stamp, self._latest_lease_end(now)

    def _extend_lease(self) -> None:
        """If the lease holder runs on this server, extend its lease as far as a majority of the voters allow.

        Each voter reports the start time of the latest lease that it has granted. With three voters, for example,
        the lease runs from the second-latest of the three start times.
        """
        record = self.record
        if record.holder is None or record.holder.server != self.me:
            return
        start_times = []
        for voter in record.settings.voters:
            received, backs = self._received.get(voter), self._backs if voter == self.me else None
            if received is not None and received.report.vote.record.lease_validity_key == record.lease_validity_key:
                backs = received.report.backs
            if backs is not None and backs[0] == self._run:
                start_times.append(backs[1])
        needed = len(record.settings.voters) // 2 + 1
        if len(start_times) >= needed:
            self._until_s = max(self._until_s, sorted(start_times)[-needed] + record.settings.lease_s)
            self._held_lease_s = record.settings.lease_s

    def _latest_lease_end(self, now: float) -> float:
        return lease_end(now, max(self.record.settings.lease_s, self.record.former_lease_s))

    # --- what is known about the others -----------------------------------------------------------------------------

    def _is_majority(self, servers: Container[names.ServerName]) -> bool:
        voters = self.record.settings.voters
        return 2 * sum(voter in servers and not self.is_replaced_machine(voter) for voter in voters) > len(voters)

    def is_replaced_machine(self, server: names.ServerName) -> bool:
        """Return whether another machine than the one in the record now has the name `server`."""
        current = self.identities.get(server)
        return current is not None and current != self._recorded_identity(server)

    def _recorded_identity(self, server: names.ServerName) -> names.ServerId:
        for contact in self.record.settings.contacts:
            if contact.server == server:
                return contact.server_id
        return names.ServerId("")

    def _identity(self, server: names.ServerName) -> names.ServerId:
        return self.identities.get(server) or self._recorded_identity(server)

    def _holder_state(self) -> activity.InstanceReport | None:
        """Return the lease holder's latest known state, however old it is."""
        holder = self.record.holder
        if holder is None:
            return None
        received = self._received.get(holder.server)
        states = self._instances if holder.server == self.me else () if received is None else received.report.instances
        return next((instance_state for instance_state in states if instance_state.role == holder.role), None)

    def _holder_lacks_data(self) -> bool:
        """Return whether the lease holder must not start, because it does not have its data. A program that is
        still running is left alone, since it may have the only copy in its memory.
        """
        holder, instance_state = self.record.holder, self._holder_state()
        if holder is None or instance_state is None or instance_state.mode == activity.ACTIVE:
            return False
        return not copies.has_data(self.record, holder, instance_state, self._identity(holder.server))

    def _compare_data(self, instance_state: activity.InstanceReport, now: float) -> activity.InstanceReport:
        """Return the state of a local instance after comparing its data with that of the other instances."""
        record, instance = self.record, standby.Instance(self.me, instance_state.role)
        if instance != record.holder:
            return comparison.with_verified_sync_state(instance_state)
        if not instance_state.setback_s:
            self._regression_since, self._is_cleared = math.inf, False
            return instance_state
        self._regression_since = min(self._regression_since, now)
        silent_s = min(
            (self.silent_s(one.server, now) for one in record.instances if one.server != self.me), default=0.0
        )
        verdict = comparison.evaluate_regressed_holder(
            record, instance_state, self.states(now), max(now - self._regression_since, silent_s)
        )
        self._is_cleared = verdict is not comparison.Verdict.PENDING  # an outdated holder is ordered to stop
        return comparison.mark_outdated(instance_state) if verdict is comparison.Verdict.OUTDATED else instance_state

    def _may_start(self, instance_state: activity.InstanceReport | None, now: float) -> bool:
        """Return whether the local lease holder may be given its lease. Its data must have been inspected first. A
        server that is the only voter also listens for a moment after its start, in case it has been overridden.
        """
        settings = self.record.settings
        if instance_state is None or instance_state.mode == activity.ACTIVE or settings.voters != (self.me,):
            return instance_state is not None
        return now >= self._began + SETTLE_S or len(self.reachable(now)) >= len(settings.contacts)

    def _excuse(self, own: activity.InstanceReport | None, now: float) -> str:
        holder, instance_state = self.record.holder, self._holder_state()
        if own is None or holder is None or instance_state is None or self.recent_report(holder.server, now) is None:
            return ""
        if placements.awaits_secret(own, instance_state):
            return standby.NEW_SECRET
        is_starting = instance_state.mode != activity.ACTIVE or instance_state.starting
        return standby.STARTING if is_starting and not instance_state.failing and not self._holder_lacks_data() else ""

    def _recent_reports(self, now: float) -> Iterator[tuple[names.ServerName, records.Report]]:
        return ((server, received.report) for server, received in self._received.items() if now - received.at < FRESH_S)

    def _lagging_standbys(
        self, seen: dict[standby.Instance, succession.Seen], now: float
    ) -> frozenset[standby.Instance]:
        """Return the standbys that have been out of sync for longer than `evidence.BEHIND_S`.

        The time starts again from zero whenever the lease holder is not known to be active, because a standby
        cannot sync with a holder that is down. For the same reason, the time stands still while the holder starts.
        """
        holder = self.record.holder
        if holder is None or holder not in seen or seen[holder].told.mode != activity.ACTIVE:
            self._active_since = math.inf
            return frozenset()
        active_at = now if holder.server == self.me else self._received[holder.server].at
        paused_s = max(0.0, active_at - self._active_at) if seen[holder].told.starting else 0.0
        self._active_since, self._active_at = min(self._active_since + paused_s, active_at), active_at
        self._synced_at = {one: min(at + paused_s, now) for one, at in self._synced_at.items()}
        for instance, one in seen.items():
            if succession.is_synced(one.told) and not one.cut_off:
                self._synced_at[instance] = max(self._synced_at.get(instance, 0.0), now - one.told.synced_ago_s)
        return frozenset(
            one
            for one in self.record.synced
            if active_at - max(self._active_since, self._synced_at.get(one, 0.0)) > evidence.BEHIND_S
        )

    def _flapping_instances(
        self, seen: dict[standby.Instance, succession.Seen], now: float
    ) -> frozenset[standby.Instance]:
        for instance in self.record.instances:
            one = seen.get(instance)
            if one is not None and not one.cut_off:
                self._troubled_at.setdefault(instance, -math.inf)
            elif one is not None or instance in self._troubled_at:
                self._troubled_at[instance] = now
        return frozenset(one for one, at in self._troubled_at.items() if now - at < evidence.STEADY_S)

    def _is_cut_off(self, now: float) -> bool:
        """Return whether this participant has lost its connection to the lease holder's server.

        During a switchover, the connection counts as working only if that server has sent a report since the holder
        stopped.
        """
        record = self.record
        received = None if record.holder is None else self._received.get(record.holder.server)
        if received is None or record.holder is None:
            return False
        contacts = {contact.server for contact in record.settings.contacts}
        if self.me in contacts and record.holder.server not in contacts and not record.is_voted_by_site_servers:
            return False  # the holder's server was downgraded, and reports only to the coordinator
        if record.successor is None:
            return now - received.at >= FRESH_S
        report = received.report
        states = {status.role: status.mode for status in report.instances}
        is_current = report.current and report.vote.record.version == record.version
        return not is_current or states.get(record.holder.role) != activity.STOPPED

    def _has_spare(self, now: float) -> bool:
        for instance in self.record.synced:
            report = self.recent_report(instance.server, now)
            statuses = () if report is None else report.instances
            if not any(one.role == instance.role and one.synced_ago_s < 0 for one in statuses):
                return True
        return False
