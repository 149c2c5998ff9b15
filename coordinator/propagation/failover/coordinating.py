"""Runs the coordinator's participant in every failover set. It tracks which sets exist and what is exchanged with
each server, and does no I/O.

The owner must store `votes` durably before it sends the result of `message`.
"""

from collections.abc import Container, Mapping

import msgspec

from coordinator import names
from coordinator.config import standby
from coordinator.propagation.failover import electorate, older, records, succession, voting
from coordinator.propagation.protocol import activity


class Message(msgspec.Struct, frozen=True):
    """The message for one server: the coordinator's reports, and equivalent decisions in case the server runs
    release 0.2.0.
    """

    reports: tuple[records.Report, ...]
    decisions: tuple[tuple[activity.Decision, ...], ...]
    """For each report, the equivalent decisions in the format of release 0.2.0."""
    heard_s: float


class Coordinator:
    """The coordinator's state machine for all failover sets."""

    def __init__(self, run: int, votes: Mapping[str, records.Vote], now: float) -> None:
        """Create the state machine from the stored `votes`. `run` is a counter that must increase with every new
        leader.
        """
        self._run = run
        self.participants = {
            name: voting.Participant(records.COORDINATOR, run, vote, now) for name, vote in votes.items()
        }
        self.can_vote: dict[names.ServerName, bool] = {}
        self.sets_of: dict[names.ServerName, list[str]] = {}
        """The servers to poll, each with the failover sets that it takes part in."""
        self._older: dict[names.ServerName, tuple[records.Stamp, dict[names.RoleName, str]]] = {}
        self._informed: set[tuple[names.ServerName, str, records.Version]] = set()

    @property
    def votes(self) -> dict[str, records.Vote]:
        return {name: participant.vote for name, participant in self.participants.items()}

    def tick(
        self,
        contests: Mapping[str, standby.Contest],
        fleet: electorate.Fleet,
        requests: Mapping[str, succession.Request],
        retries: Container[str],
        now: float,
    ) -> None:
        """Advance every failover set. `contests` also includes former sets of which only one instance remains."""
        for name in contests.keys() - self.participants.keys():
            vote = records.Vote(records.Record(name))
            self.participants[name] = voting.Participant(records.COORDINATOR, self._run, vote, now)
        owners = {one: name for name, each in self.participants.items() for one in each.record.instances}
        self.sets_of = {}
        for name, participant in self.participants.items():
            contest = contests.get(name)
            if contest is not None or participant.record.instances:
                record = participant.record
                settings = _unshared(electorate.settings(contest, participant, fleet, now), record, owners)
                dead = frozenset(one.server for one in record.instances if one.server not in fleet.contacts)
                intent = succession.Intent(settings, requests.get(name), dead, name in retries)
                electorate.tick(participant, intent, fleet, now)
            for server in self._servers(participant.record, contest, fleet):
                self.sets_of.setdefault(server, []).append(name)

    def message(self, server: names.ServerName, boot: int, now: float) -> Message:
        """Return the next message for a server whose agent has this boot counter."""
        reports = tuple(self.participants[name].report(now) for name in self.sets_of.get(server, ()))
        heard, states = self._older.get(server, (None, {}))
        if heard is not None and heard[0] != boot:
            heard, states = None, {}  # its clock may have restarted
        decisions = tuple(older.decisions(report, server, states, heard) for report in reports)
        return Message(reports, decisions, 0.0 if heard is None else heard[1])

    def receive(
        self, server: names.ServerName, boot: int, sent: Message, answer: activity.Answer, now: float
    ) -> None:
        """Handle a server's response to `sent`."""
        self.can_vote[server] = answer.reports is not None
        if answer.reports is not None:
            self._older.pop(server, None)
            reports = records.decode(answer.reports)
        else:
            self._older[server] = ((boot, answer.at_s), {told.role: told.mode for told in answer.roles})
            reports = tuple(
                older.report(own.vote.record, server, boot, decisions, answer)
                for own, decisions in zip(sent.reports, sent.decisions, strict=True)
            )
        asked = {own.vote.record.name: own.vote.record for own in sent.reports}
        for report in reports:
            if report.vote.record.name in asked:
                self.participants[report.vote.record.name].receive(server, report, now)
        self._informed |= {(server, name, one.version) for name, one in asked.items() if not one.instances}

    def _servers(
        self, record: records.Record, contest: standby.Contest | None, fleet: electorate.Fleet
    ) -> set[names.ServerName]:
        contacts = {contact.server for contact in record.settings.contacts}
        if not record.instances:  # the servers of a dissolved set are told so once
            return {
                server for server in contacts if (server, record.name, record.version) not in self._informed
            }
        candidates = () if contest is None else electorate.candidates(contest, record, fleet)
        return {*contacts, *candidates, *(instance.server for instance in record.instances)}


def _unshared(
    settings: records.Settings, record: records.Record, owners: Mapping[standby.Instance, str]
) -> records.Settings | None:
    """Return a failover set's settings without the instances that still belong to another failover set. Return
    None if the settings cannot be applied yet.

    An instance joins a set only after its former set has released it, so that it never gets orders from two sets.
    """
    free = tuple(one for one in settings.members if owners.get(one.instance, record.name) == record.name)
    if len(free) == len(settings.members):
        return settings
    return msgspec.structs.replace(settings, members=free) if free and record.holder is not None else None
