"""Lets the servers of a site form and configure a failover set while they cannot reach the coordinator, for example
after the import of a bundle. This module runs on every server and does no I/O.

The servers follow the signed revision that they run, with the same rules as the coordinator. They add members but
never remove one, because their revision may be older than the one from which the record was derived.

Example, from `test_the_role_that_has_run_is_the_first_holder_whatever_its_order`. The role r2 runs alone on n2, and a
bundle gives it the standby r1 on n1. The site also has a server n3. The record changes in these steps:

    Input                                              Holder     Voters
    n1 and n2 start the revision of the bundle         none       the coordinator
    it is silent for 10 s, and n1 knows of no holder   r2 on n2   n2
    n2 learns the ids of n1 and n3 by polling them     r2 on n2   n1, n2, n3
"""

from collections.abc import Container, Iterator, Mapping, Sequence

import msgspec
from msgspec.structs import replace

from tiercast_core import names
from tiercast_core.document import standby
from tiercast_core.propagation.failover import electorate, holders, records, succession, voting
from tiercast_core.propagation.protocol import activity

SILENT_S = 10.0
"""How long the coordinator must have been silent before the servers act in its place."""


class Site(msgspec.Struct, frozen=True):
    """A server's own site, according to the revision that the server runs."""

    name: names.SiteName = names.SiteName("")
    addresses: Mapping[names.ServerName, str] = {}
    """The address of each server of the site."""
    contests: Mapping[str, standby.StandbyGroup] = {}
    """The failover sets whose instances are all on this site."""
    revoked: Container[str] = ()


def provisional_record(standby_group: standby.StandbyGroup, former: records.Record | None) -> records.Record:
    """Return the record with which a server takes part in a set that the coordinator has not announced. The record
    names no holder, and any record that the voters have agreed on replaces it.
    """
    settings = records.Settings(electorate.members(standby_group), lease_s=standby_group.lease_s or records.INDEFINITE)
    return replace(former or records.Record(standby_group.name), settings=settings)


def tick(participant: voting.Participant, site: Site, intent: succession.Intent, now: float) -> None:
    """Take a server's next step in the vote of one failover set."""
    record, listed = participant.record, _servers_with_valid_id(participant.record, site) - {participant.me}
    # An id that was found at an address is superseded by the record, which follows the replacement of a machine.
    participant.identities = {name: one for name, one in participant.identities.items() if name not in listed}
    is_alone = participant.silent_s(records.COORDINATOR, now) >= SILENT_S
    if record.holder is None:
        if is_alone and record.name in site.contests:
            _bootstrap(participant, now)
    elif record.holder.server == participant.me and record.is_voted_by_site_servers and intent.settings is None:
        has_departed = any(server in record.settings.voters for server in participant.departing_servers)
        if is_alone or has_departed:
            intent = replace(intent, settings=_settings(participant, site, now))
    elif is_alone and _may_become_only_voter(participant, site, now):
        participant.bootstrap(record, now)
    participant.tick(now, intent)


def unidentified_contacts(participant: voting.Participant, site: Site, now: float) -> Iterator[records.Contact]:
    """Yield the servers that this server must poll at their addresses, because the record lacks their ids."""
    record = participant.record
    standby_group = site.contests.get(record.name)
    is_led = record.holder is not None and participant.silent_s(records.COORDINATOR, now) < SILENT_S
    if standby_group is None or is_led:
        return
    servers: Sequence[names.ServerName] = [instance.server for instance in standby_group.instances]
    if record.holder is not None and record.holder.server == participant.me:
        everyone = {name: records.Contact(name, names.ServerId(""), "") for name in site.addresses}
        fleet = electorate.Fleet(everyone, {site.name: sorted(everyone)}, frozenset())
        servers = electorate.voter_candidates(standby_group, record, fleet)
    known = _servers_with_valid_id(record, site)
    for server in dict.fromkeys(servers):
        if server not in known and server != participant.me and server in site.addresses:
            yield records.Contact(server, names.ServerId(""), site.addresses[server])


def may_exit(participant: voting.Participant, now: float) -> bool:
    """Return whether a stopping server has done what it can for a failover set: its active instance has handed
    over, and the set no longer needs its vote.
    """
    record = participant.record
    if record.holder is None or not participant.has_majority(now):
        return True
    may_hand_over = record.settings.lease_s != records.INDEFINITE and bool(record.synced or record.successor)
    if record.holder.server == participant.me:
        return not may_hand_over
    holder = participant.recent_report(record.holder.server, now)
    if holder is None or participant.me not in record.settings.voters:
        return True
    return record.holder.server in holder.departed and not may_hand_over


def _servers_with_valid_id(record: records.Record, site: Site) -> set[names.ServerName]:
    """Return the servers for which the record has a valid id."""
    return {one.server for one in record.settings.contacts if one.server_id not in site.revoked}


def _bootstrap(participant: voting.Participant, now: float) -> None:
    """Make a local instance the first holder, with this server as the only voter. The servers of all instances must
    have reported that they know of no holder.
    """
    record, view = participant.record, participant.view(now)
    if not all(instance in view.seen for instance in record.instances):
        return
    first = holders.with_first_holder(record, view, is_cautious=True)
    if first.holder is not None and first.holder.server == participant.me:
        participant.bootstrap(first, now)


def _may_become_only_voter(participant: voting.Participant, site: Site, now: float) -> bool:
    """Return whether this server may replace the coordinator as the only voter. The coordinator keeps that vote
    while the lease holder runs a revision without standbys, and the site may start the new revision offline.

    The holder's lease never expires, so the coordinator can replace the holder only by telling another instance. The
    servers of all instances must therefore have the same record, and must have lost the coordinator too.
    """
    record, standby_group = participant.record, site.contests.get(participant.record.name)
    if record.is_voted_by_site_servers or record.settings.lease_s != records.INDEFINITE or standby_group is None:
        return False
    holder, instances = record.holder, set(record.instances)
    if holder is None or holder.server != participant.me or record.successor is not None:
        return False
    reports = [participant.recent_report(one.server, now) for one in instances if one.server != participant.me]
    return (
        bool(standby_group.lease_s and reports and record.started)
        and instances <= set(standby_group.instances)
        and participant.view(now).mode(holder) == activity.ACTIVE
        and all(
            one is not None and one.vote.record.version == record.version and records.COORDINATOR not in one.hears
            for one in reports
        )
    )


def _settings(participant: voting.Participant, site: Site, now: float) -> records.Settings:
    record = participant.record
    old, standby_group = record.settings, site.contests.get(record.name)
    contacts = {one.server: one for one in old.contacts if one.address and one.server_id not in site.revoked}
    for server, server_id in participant.identities.items():
        if server in site.addresses and server_id not in site.revoked:
            contacts.setdefault(server, records.Contact(server, server_id, site.addresses[server]))
    fleet = electorate.Fleet(contacts, {site.name: sorted(contacts)}, frozenset(contacts))
    added = [] if standby_group is None else electorate.members(standby_group)
    members = (*old.members, *(one for one in added if record.member(one.instance) is None))
    current = standby.StandbyGroup(record.name, (), {}, old.lease_s, site=site.name)
    wanted = electorate.settings_for_members(standby_group or current, members, participant, fleet, now)
    # The coordinator cannot take over the vote while it is unreachable.
    return replace(wanted, voters=old.voters) if wanted.voters == (records.COORDINATOR,) else wanted
