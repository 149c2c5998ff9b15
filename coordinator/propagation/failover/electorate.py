"""Derives the settings of a failover set from the document, and chooses the set's voters. This module runs on the
coordinator and does no I/O.

The servers of a site vote if all of these conditions hold:

- All instances of the set are on that site.
- The lease has a finite duration.
- The servers have shown that they can reach each other.

If the number of voting servers is even, the coordinator votes too. If any condition does not hold, the coordinator
decides alone.
"""

from collections.abc import Mapping, Sequence

import msgspec

from coordinator import names
from coordinator.config import standby
from coordinator.propagation.failover import records, succession, voting
from coordinator.propagation.protocol import activity
from coordinator.support import wording

SERVERS = 5
"""The maximum number of voting servers. More voters would add traffic without protecting against any likely
failure.
"""


class Fleet(msgspec.Struct, frozen=True):
    """The information about servers that the coordinator needs in order to choose failover voters."""

    contacts: Mapping[names.ServerName, records.Contact]
    """The servers that are members of the system. A server that was revoked is missing."""
    by_site: Mapping[names.SiteName, Sequence[names.ServerName]]
    can_vote: Mapping[names.ServerName, bool]
    """For each server that has responded, whether its Tiercast release supports voting."""


def candidates(
    contest: standby.Contest, record: records.Record, fleet: Fleet
) -> tuple[names.ServerName, ...]:
    """Return the possible voters of a failover set: first the servers that run its instances, and then other
    servers of the same site.
    """
    servers = dict.fromkeys(instance.server for instance in contest.instances)
    if contest.site is not None and contest.lease_s:
        on_site = fleet.by_site.get(contest.site, ())
        known = [contact.server for contact in record.settings.contacts if contact.server in on_site]
        for server in (*known, *on_site):
            if len(servers) >= SERVERS:
                break
            if server in fleet.contacts and fleet.can_vote.get(server, True):
                servers[server] = None
    return tuple(servers)


def settings(
    contest: standby.Contest | None, coordinator: voting.Participant, fleet: Fleet, now: float
) -> records.Settings:
    """Return the settings that a failover set should have, given its definition in the document (`contest`). If the
    set is being dissolved, `contest` is None or has only one instance.
    """
    record = coordinator.record
    old = record.settings
    if contest is None or len(contest.instances) == 1:
        members = old.members if contest is None else _members(contest)
        servers = tuple(member.instance.server for member in members)
        alone = records.Settings(members, _contacts(servers, record, fleet))
        return records.Settings((), old.contacts) if _is_over(contest, coordinator, fleet, now) else alone
    servers = candidates(contest, record, fleet)
    contacts = _contacts(servers, record, fleet)
    voters = _voters(contest, servers, coordinator, fleet, now)
    return records.Settings(_members(contest), contacts, voters, contest.lease_s or records.INDEFINITE)


def tick(coordinator: voting.Participant, intent: succession.Intent, fleet: Fleet, now: float) -> None:
    """Take the coordinator's next step in the vote of one failover set. If the remaining voters can no longer form
    a majority, the coordinator makes itself the only voter.
    """
    if _is_majority_gone(coordinator, fleet, now):
        coordinator.override(coordinator.record, records.COORDINATOR, now)
    coordinator.tick(now, intent)


def limitation(contest: standby.Contest, record: records.Record, fleet: Fleet) -> str:
    """Return why a failover set depends on the coordinator, or an empty string if it does not.

    In a dependent set, the active instance stops if the coordinator becomes unreachable. A set is independent if
    the site's servers vote, or if its lease never expires.
    """
    if record.is_site_run or not contest.lease_s:
        return ""
    older = sorted(
        {instance.server for instance in contest.instances if not fleet.can_vote.get(instance.server, True)}
    )
    if older:
        return f"an older release of Tiercast runs on {wording.listing(older)}"
    if contest.site is None:
        return "its instances are on several sites"
    return "its servers have not yet reached each other"


def _members(contest: standby.Contest) -> tuple[records.Member, ...]:
    members = []
    for instance in contest.instances:
        home = contest.homes.get(instance.role, instance.server)
        moves_to = None if home == instance.server else standby.Instance(home, instance.role)
        members.append(records.Member(instance, contest.addresses[instance], moves_to))
    return tuple(members)


def _contacts(
    servers: tuple[names.ServerName, ...], record: records.Record, fleet: Fleet
) -> tuple[records.Contact, ...]:
    """Return the servers that exchange failover reports for a set. The current voters and the server of the active
    instance stay in the list until they have been replaced.
    """
    old = {contact.server: contact for contact in record.settings.contacts}
    holder = () if record.holder is None else (record.holder.server,)
    contacts = []
    for server in sorted({*servers, *record.settings.voters, *holder}):
        contact = fleet.contacts.get(server)
        if contact is not None and fleet.can_vote.get(server, server in old):
            contacts.append(contact if contact.address else old.get(server, contact))
    return tuple(contacts)


def _voters(
    contest: standby.Contest,
    servers: tuple[names.ServerName, ...],
    coordinator: voting.Participant,
    fleet: Fleet,
    now: float,
) -> tuple[names.ServerName, ...]:
    """Choose the voters of a failover set.

    A server is added as a voter only if its failover reports reach the server of the active instance. A change of
    voters therefore never makes the active instance lose its lease.
    """
    record, instance_servers = coordinator.record, {instance.server for instance in contest.instances}
    old = record.settings.voters
    holder_report = None if record.holder is None else coordinator.heard(record.holder.server, now)
    if holder_report is None:
        return old
    if (
        contest.site is None
        or not contest.lease_s
        or not all(fleet.can_vote.get(server, True) for server in instance_servers)
    ):
        return (records.COORDINATOR,)
    usable = [
        server
        for server in servers
        if server in fleet.contacts and (server in old or server in holder_report.hears)
    ]
    if not record.is_site_run and not instance_servers <= set(usable):
        return old
    chosen = sorted(usable[:SERVERS])
    voters = tuple(chosen) if len(chosen) % 2 else (records.COORDINATOR, *chosen)
    return voters if 2 * sum(voter in holder_report.hears for voter in voters) > len(voters) else old


def _is_over(
    contest: standby.Contest | None, coordinator: voting.Participant, fleet: Fleet, now: float
) -> bool:
    """Return whether the coordinator can now remove a failover set that is no longer in the document.

    The set's lease holder must either be gone or have a lease that never expires. If the document still lists the
    holder's role, the holder must also be active.
    """
    record, view = coordinator.record, coordinator.view(now)
    if record.holder is None:
        return True
    seen = view.seen.get(record.holder)
    if seen is None:
        return contest is None and (view.lapsed or record.holder.server not in fleet.contacts)
    if not seen.current or seen.lease_left_s != records.INDEFINITE:
        return False
    return contest is None or (record.holder in contest.instances and seen.told.mode == activity.ACTIVE)


def _is_majority_gone(coordinator: voting.Participant, fleet: Fleet, now: float) -> bool:
    """Return whether so many failover voters were revoked or downgraded that the remaining voters cannot form a
    majority.

    The result is False while any remaining voter is unreachable.
    """
    voters = coordinator.record.settings.voters
    left = [
        voter
        for voter in voters
        if voter == records.COORDINATOR or (voter in fleet.contacts and fleet.can_vote.get(voter, True))
    ]
    return 2 * len(left) <= len(voters) and set(left) <= set(coordinator.reachable(now))
