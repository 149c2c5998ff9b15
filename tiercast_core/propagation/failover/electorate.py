"""Derives the settings of a failover set from the document, and chooses the set's voters. This module runs on the
coordinator and does no I/O.

The servers of a site vote if all of these conditions hold:

- All instances of the set are on that site.
- The lease has a finite duration.
- The servers have shown that they can reach each other.

If the number of voting servers is even, the coordinator votes too. If any condition does not hold, the coordinator
decides alone.

The members, their addresses and the lease follow the revisions that the servers report, which can differ from the
active document.
"""

from collections.abc import Collection, Container, Iterator, Mapping, Sequence

import msgspec

from tiercast_core import names
from tiercast_core.document import standby
from tiercast_core.propagation.failover import records, succession, voting
from tiercast_core.propagation.protocol import activity

SERVERS = 5
"""The maximum number of voting servers. More voters would add traffic without protecting against any likely
failure.
"""
ABSENT_S = 30.0
"""A server with which no participant has had contact for this long is no longer a voter. The server votes again when it
returns."""


class Fleet(msgspec.Struct, frozen=True):
    """The information about servers that the coordinator needs in order to choose failover voters."""

    contacts: Mapping[names.ServerName, records.Contact]
    """The servers that are members of the system. A server that was revoked is missing."""
    by_site: Mapping[names.SiteName, Sequence[names.ServerName]]
    responded: Collection[names.ServerName]
    """The servers that have responded to a failover report."""
    maintenance: Container[names.ServerName] = ()
    """The servers that are in maintenance."""


def voter_candidates(
    standby_group: standby.StandbyGroup, record: records.Record, fleet: Fleet
) -> tuple[names.ServerName, ...]:
    """Return the possible voters of a failover set: first the servers that run its instances, and then other
    servers of the same site.
    """
    servers = dict.fromkeys(instance.server for instance in standby_group.instances)
    if standby_group.site is not None and standby_group.lease_s:
        on_site = fleet.by_site.get(standby_group.site, ())
        known = [contact.server for contact in record.settings.contacts if contact.server in on_site]
        for server in (*known, *on_site):
            if len(servers) >= SERVERS:
                break
            if server in fleet.contacts and standby_group.may_vote(server):
                servers[server] = None
    return tuple(servers)


def settings(
    standby_group: standby.StandbyGroup | None, coordinator: voting.Participant, fleet: Fleet, now: float
) -> records.Settings:
    """Return the settings that a failover set should have, given its definition in the document (`standby_group`). If
    the set is being dissolved, `standby_group` is None or has only one instance.
    """
    record = coordinator.record
    old = record.settings
    listed = () if standby_group is None else members(standby_group)
    # A server cannot see that a holder on another site stays, so it would wait for a handover for as long as its
    # own instance is a member.
    released = (
        standby_group.independent
        if standby_group and not record.is_voted_by_site_servers and record.holder in standby_group.instances
        else ()
    )
    lingering = (
        one for one in _removed_but_running_members(listed, coordinator, fleet, now) if one.instance not in released
    )
    wanted = (*listed, *lingering)
    if len(wanted) < 2:
        remaining = old.members if standby_group is None else listed
        servers = tuple(member.instance.server for member in remaining)
        alone = records.Settings(remaining, _contacts(servers, record, fleet))
        return records.Settings((), old.contacts) if _can_remove_set(standby_group, coordinator, fleet, now) else alone
    if standby_group is None or len(listed) < 2:
        sites = (site for site, servers in fleet.by_site.items() if wanted[0].instance.server in servers)
        site = next(sites, None) if record.is_voted_by_site_servers else None
        voters = tuple(voter for voter in old.voters if voter != records.COORDINATOR)
        standby_group = standby.StandbyGroup(record.name, (), {}, old.lease_s, site=site, only_voters=voters)
    return settings_for_members(standby_group, wanted, coordinator, fleet, now)


def settings_for_members(
    standby_group: standby.StandbyGroup,
    wanted: tuple[records.Member, ...],
    participant: voting.Participant,
    fleet: Fleet,
    now: float,
) -> records.Settings:
    """Return the settings of a failover set with the members `wanted`. `standby_group` supplies the site, the choice of
    voters, and the lease of the instances whose servers do not report one.
    """
    record, seen = participant.record, participant.view(now).seen
    lease_s = _lease_s(standby_group, record, seen)
    wanted = tuple(_at_running_address(member, record, seen.get(member.instance)) for member in wanted)
    instances = tuple(member.instance for member in wanted)
    standby_group = msgspec.structs.replace(standby_group, instances=instances, lease_s=lease_s)
    servers = voter_candidates(standby_group, record, fleet)
    voters = _voters(standby_group, servers, participant, fleet, now)
    return records.Settings(wanted, _contacts(servers, record, fleet), voters, lease_s or records.INDEFINITE)


def tick(coordinator: voting.Participant, intent: succession.Intent, fleet: Fleet, now: float) -> None:
    """Take the coordinator's next step in the vote of one failover set. If the remaining voters can no longer form
    a majority, the coordinator makes itself the only voter.
    """
    if _is_majority_gone(coordinator, fleet, now):
        coordinator.force_record(coordinator.record, records.COORDINATOR, now)
    coordinator.tick(now, intent)


def coordinator_dependency_reason(standby_group: standby.StandbyGroup, record: records.Record) -> str:
    """Return why a failover set depends on the coordinator, or an empty string if it does not.

    In a dependent set, the active instance stops if the coordinator becomes unreachable. A set is independent if
    the site's servers vote, or if its lease never expires.
    """
    if record.is_voted_by_site_servers or not standby_group.lease_s:
        return ""
    if standby_group.site is None:
        return "its instances are on several sites"
    if record.holder is None or record.former_lease_s == records.INDEFINITE:
        return ""  # no instance holds a lease that could expire yet
    return "its servers have not yet reached each other"


def members(standby_group: standby.StandbyGroup) -> tuple[records.Member, ...]:
    """Return the members of a failover set according to one revision."""
    result = []
    for instance in standby_group.instances:
        placed_server = standby_group.homes.get(instance.role, instance.server)
        moves_to = None if placed_server == instance.server else standby.Instance(placed_server, instance.role)
        result.append(records.Member(instance, standby_group.addresses[instance], moves_to))
    return tuple(result)


def _at_running_address(member: records.Member, record: records.Record, seen: succession.Seen | None) -> records.Member:
    """Return a member with the address that it has in its server's revision, as far as that is known."""
    address = (record.member(member.instance) or member).address if seen is None else seen.told.address
    return msgspec.structs.replace(member, address=address or member.address)


def _removed_but_running_members(
    listed: tuple[records.Member, ...], coordinator: voting.Participant, fleet: Fleet, now: float
) -> Iterator[records.Member]:
    """Yield the members that the document no longer lists, but whose servers may still run them as members."""
    record, instances = coordinator.record, {member.instance for member in listed}
    for member in record.settings.members if record.holder is not None else ():
        if member.instance in instances:
            continue
        server, seen = member.instance.server, coordinator.view(now).seen.get(member.instance)
        is_expected = server in fleet.contacts and coordinator.absent_s(server, now) < ABSENT_S
        if is_expected if seen is None else seen.told.placement == activity.MEMBER:
            yield member


def _lease_s(
    standby_group: standby.StandbyGroup,
    record: records.Record,
    seen: Mapping[standby.Instance, succession.Seen],
) -> float:
    """Return the longest finite lease that the running revision of any instance specifies, or 0 for an indefinite
    lease. Each instance then has enough time to stop before its lease expires.
    """
    default_s, current_s = (
        0.0 if one == records.INDEFINITE else one for one in (standby_group.lease_s, record.settings.lease_s)
    )
    if record.holder is None:
        return default_s
    if record.holder not in seen:
        return current_s
    if seen[record.holder].told.placement == activity.PLAIN:
        return 0.0  # the program would not stop if its lease expired
    leases_s = [current_s for instance in record.synced if instance not in seen]
    leases_s += [
        one.told.lease_s if one.told.placement else default_s
        for one in seen.values()
        if one.told.placement != activity.ABSENT
    ]
    return max(leases_s, default=current_s)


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
        if contact is not None and (server in fleet.responded or server in old):
            contacts.append(contact if contact.address else old.get(server, contact))
    return tuple(contacts)


def _voters(
    standby_group: standby.StandbyGroup,
    servers: tuple[names.ServerName, ...],
    coordinator: voting.Participant,
    fleet: Fleet,
    now: float,
) -> tuple[names.ServerName, ...]:
    """Choose the voters of a failover set.

    A server is added as a voter only if its failover reports reach the server of the active instance. A change of
    voters therefore never makes the active instance lose its lease. A server is removed if it is stopping or has been
    absent for `ABSENT_S`, or if it is in maintenance and runs no instance.
    """
    record, instance_servers = coordinator.record, {instance.server for instance in standby_group.instances}
    old = record.settings.voters
    if record.holder is None:
        return old
    is_local = record.holder.server == coordinator.me
    holder_report = coordinator.report(now) if is_local else coordinator.recent_report(record.holder.server, now)
    if holder_report is None or record.holder.server in holder_report.departed:
        return old
    if standby_group.site is None or not standby_group.lease_s:
        return (records.COORDINATOR,)
    usable = [
        server
        for server in servers
        if server in fleet.contacts
        and (server in old or server in holder_report.hears)
        and server not in holder_report.departed
        and coordinator.absent_s(server, now) < ABSENT_S
        and (server in instance_servers or server not in fleet.maintenance)
    ]
    if not record.is_voted_by_site_servers and not instance_servers <= set(usable):
        return old
    chosen = sorted(usable[:SERVERS])
    voters = tuple(chosen) if len(chosen) % 2 else (records.COORDINATOR, *chosen)
    return voters if 2 * sum(voter in holder_report.hears for voter in voters) > len(voters) else old


def _can_remove_set(
    standby_group: standby.StandbyGroup | None, coordinator: voting.Participant, fleet: Fleet, now: float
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
        return standby_group is None and (view.lapsed or record.holder.server not in fleet.contacts)
    if standby_group is None and not seen.has_data:  # such a holder gets no lease
        return seen.told.placement == activity.ABSENT and seen.told.mode == activity.STOPPED
    if not seen.current or seen.lease_left_s != records.INDEFINITE:
        return False
    return standby_group is None or (record.holder in standby_group.instances and seen.told.mode == activity.ACTIVE)


def _is_majority_gone(coordinator: voting.Participant, fleet: Fleet, now: float) -> bool:
    """Return whether so many failover voters were revoked or replaced that the remaining voters cannot form
    a majority.

    The result is False while any remaining voter is unreachable.
    """
    voters = coordinator.record.settings.voters
    left = [
        voter
        for voter in voters
        if voter == records.COORDINATOR or (voter in fleet.contacts and not coordinator.is_replaced_machine(voter))
    ]
    return 2 * len(left) <= len(voters) and set(left) <= set(coordinator.reachable(now))
