"""Describes an instance according to the revision that its server runs. Because of stages, maintenance windows and
bundles, that revision can differ from the active one, and from that of the other instances. This module does no
I/O.
"""

import zlib

import msgspec
from msgspec.structs import replace

from tiercast_core.document import expansion, leases, standby
from tiercast_core.propagation.failover import departures
from tiercast_core.propagation.protocol import activity


def with_revision(
    told: activity.InstanceReport, name: str, placed: expansion.PlacedRole | None, revision: int
) -> activity.InstanceReport:
    """Add the server's running revision to the state of an instance of the failover set `name`. `placed` is the
    instance's role in that revision, or None if the revision does not run the role on this server.
    """
    if placed is None:
        return replace(told, placement=activity.ABSENT, revision=revision)
    told = replace(told, address=placed.address, is_home=not placed.second)
    if "standby" not in placed.params:  # the program runs without asking for a lease
        mode = activity.ACTIVE if told.mode == activity.UNKNOWN and told.has_run else told.mode
        return replace(told, mode=mode, placement=activity.PLAIN, revision=revision)
    return replace(
        told,
        placement=activity.MEMBER if placed.lease and standby.identity_of(placed) == name else activity.OUTSIDE,
        lease_s=leases.seconds(placed.lease or leases.FOR_EVER, leases.LEASE_S),
        revision=revision,
        secrets=zlib.crc32(msgspec.json.encode(placed.params.get("secrets"), order="sorted")),
    )


def with_departure(
    told: activity.InstanceReport, departure: departures.RevisionPrerequisite | None
) -> activity.InstanceReport:
    """Add to the state of an instance what its server needs before it starts the next revision. A holder that is about
    to run without a lease is reported as if it did already, so that the voters stop replacing it.
    """
    if departure is None:
        return told
    return replace(told, placement=activity.PLAIN) if departure.is_last else replace(told, heirs=departure.heirs)


def awaits_secret(follower: activity.InstanceReport, holder: activity.InstanceReport) -> bool:
    """Return whether a rollout has given new secrets to only one of two instances. The standby may then be unable
    to replicate until the rollout reaches the other instance.
    """
    are_known = follower.placement == holder.placement == activity.MEMBER
    return are_known and follower.revision != holder.revision and follower.secrets != holder.secrets
