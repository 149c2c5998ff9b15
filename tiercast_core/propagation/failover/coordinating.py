"""Lets the coordinator take part in the vote of every failover set. A failover set is a group of program instances
of which only one may be active. This module tracks which sets exist and which messages are exchanged with each
server, and it does no I/O.

The caller must store `Coordinator.votes` durably before it sends a message that `Coordinator.message` has returned.
"""

from collections.abc import Container, Mapping, Sequence

import msgspec

from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import standby
from tiercast_core.propagation.failover import electorate, records, succession, voting

STEADY_S = limits.HEARTBEAT_S + 0.5
"""A set can be steady only while all of its servers have responded within this time."""


class IdlePeriod(msgspec.Struct, frozen=True):
    """The state of a steady set between two reports. The set's vote takes no step, because nothing can come of it."""

    contest: standby.StandbyGroup | None
    until: float
    """When a report is overdue."""
    servers: set[names.ServerName]


class Coordinator:
    """The coordinator's state machine for all failover sets."""

    def __init__(self, run: int, votes: Mapping[str, records.Vote], now: float) -> None:
        """Create the coordinator's failover state machine from the stored Paxos state of each set (`votes`). `run`
        is a counter that must increase with every new leader.
        """
        self._run = run
        self.participants = {
            name: voting.Participant(records.COORDINATOR, run, vote, now) for name, vote in votes.items()
        }
        self.responded: set[names.ServerName] = set()
        self.sets_of: dict[names.ServerName, list[str]] = {}
        """The servers to poll, each with the failover sets that it takes part in."""
        self.resting: dict[str, IdlePeriod] = {}
        """The steady sets, for which nothing has changed since their last step."""
        self._fleet: electorate.Fleet | None = None
        self._informed: set[tuple[names.ServerName, str, records.Version]] = set()

    @property
    def votes(self) -> dict[str, records.Vote]:
        return {name: participant.vote for name, participant in self.participants.items()}

    def tick(
        self,
        contests: Mapping[str, standby.StandbyGroup],
        fleet: electorate.Fleet,
        requests: Mapping[str, succession.Request],
        retries: Container[str],
        now: float,
    ) -> None:
        """Advance the vote of every failover set. `contests` describes the sets that the document defines, and also
        former sets of which only one instance remains.
        """
        for name in contests.keys() - self.participants.keys():
            vote = records.Vote(records.Record(name))
            self.participants[name] = voting.Participant(records.COORDINATOR, self._run, vote, now)
        owners = {instance: name for name, owner in self.participants.items() for instance in owner.record.instances}
        resting = self.resting if fleet == self._fleet else {}
        self._fleet = msgspec.structs.replace(fleet, responded=set(fleet.responded))
        self.sets_of, self.resting = {}, {}
        for name, participant in self.participants.items():
            standby_group, rest = contests.get(name), resting.get(name)
            is_requested = name in requests or name in retries
            if rest is None or is_requested or now >= rest.until or standby_group != rest.contest:
                intent = succession.Intent(request=requests.get(name), retry=name in retries)
                _advance_vote(participant, standby_group, intent, fleet, owners, now)
                rest = _idle_period(
                    participant, standby_group, self._servers(participant.record, standby_group, fleet), now
                )
            if now < rest.until and not is_requested:
                self.resting[name] = rest
            for server in rest.servers:
                self.sets_of.setdefault(server, []).append(name)

    def reports_for(self, server: names.ServerName, now: float) -> tuple[records.Report, ...]:
        """Return the coordinator's report on each of a server's failover sets."""
        return tuple(self.participants[name].report(now) for name in self.sets_of.get(server, ()))

    def receive(
        self, server: names.ServerName, sent: Sequence[records.Report], reports: Sequence[records.Report], now: float
    ) -> None:
        """Handle the `reports` with which a server has responded to the coordinator's reports `sent`."""
        for name in self.sets_of.get(server, ()):
            if self.resting.pop(name, None) is not None:
                self.participants[name].view(now)  # the standbys count as synced until the new report
        self.responded.add(server)
        sent_records = {sent_report.vote.record.name: sent_report.vote.record for sent_report in sent}
        for name in sent_records.keys() - {report.vote.record.name for report in reports}:
            if any(instance.server == server for instance in sent_records[name].instances):
                self.participants[name].declined_at[server] = now
        for report in reports:
            participant = self.participants.get(report.vote.record.name)
            # An offline site may have formed a set that the coordinator has dissolved in the meantime.
            if participant and (participant.record.name in sent_records or not participant.record.instances):
                participant.receive(server, report, now)
        self._informed |= {
            (server, name, record.version) for name, record in sent_records.items() if not record.instances
        }

    def _servers(
        self, record: records.Record, standby_group: standby.StandbyGroup | None, fleet: electorate.Fleet
    ) -> set[names.ServerName]:
        contacts = {contact.server for contact in record.settings.contacts}
        if not record.instances:  # the servers of a dissolved set are notified once
            return {server for server in contacts if (server, record.name, record.version) not in self._informed}
        candidates = () if standby_group is None else electorate.voter_candidates(standby_group, record, fleet)
        return {*contacts, *candidates, *(instance.server for instance in record.instances)}


def _advance_vote(
    participant: voting.Participant,
    standby_group: standby.StandbyGroup | None,
    requested: succession.Intent,
    fleet: electorate.Fleet,
    owners: Mapping[standby.Instance, str],
    now: float,
) -> None:
    """Advance the vote of one set. `requested` holds what users have requested."""
    record = participant.record
    if standby_group is None and not record.instances:
        return
    servers = (*record.settings.voters, *(instance.server for instance in record.instances))
    participant.identities = {
        server: fleet.contacts[server].server_id for server in servers if server in fleet.contacts
    }
    settings = _unshared(electorate.settings(standby_group, participant, fleet, now), record, owners)
    dead = frozenset(instance.server for instance in record.instances if instance.server not in fleet.contacts)
    incumbents = () if standby_group is None else standby_group.incumbents
    intent = succession.Intent(settings, requested.request, dead, requested.retry, incumbents)
    electorate.tick(participant, intent, fleet, now)


def _idle_period(
    participant: voting.Participant,
    standby_group: standby.StandbyGroup | None,
    servers: set[names.ServerName],
    now: float,
) -> IdlePeriod:
    """Return the rest after a step, which ends immediately unless the set is steady."""
    silent_s = STEADY_S
    if participant.is_steady(now, STEADY_S):
        contacts = participant.record.settings.contacts
        silent_s = max((participant.silent_s(one.server, now) for one in contacts), default=STEADY_S)
    return IdlePeriod(standby_group, now + (STEADY_S - silent_s), servers)


def _unshared(
    settings: records.Settings, record: records.Record, owners: Mapping[standby.Instance, str]
) -> records.Settings | None:
    """Return a failover set's settings without the instances that still belong to another failover set. Return None
    if the settings cannot be applied yet.

    An instance joins a set only after its former set has released it, so that two sets never control the same
    instance.
    """
    free = tuple(member for member in settings.members if owners.get(member.instance, record.name) == record.name)
    if len(free) == len(settings.members):
        return settings
    return msgspec.structs.replace(settings, members=free) if free and record.holder is not None else None
