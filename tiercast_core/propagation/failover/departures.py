"""Decides whether a server may start a revision that takes an instance out of its failover set. This module does no
I/O.

The *successors* of a set are the instances that keep its data in the new revision. Which instance has the current copy
can change until the last moment, so the server decides this itself, from the set's record, whatever has produced the
revision. Three invariants follow:

- The lease holder is removed only after a successor has taken over.
- The lease holder restarts with another `data_directory` only after a standby has taken over.
- An instance starts to run without a lease only if it is the holder, and no standby can take over from it any more.
"""

import msgspec

from tiercast_core import names
from tiercast_core.document import expansion, standby
from tiercast_core.propagation.failover import records


class RevisionPrerequisite(msgspec.Struct, frozen=True):
    """What a server needs from the voters of a set before it starts a revision."""

    heirs: tuple[standby.Instance, ...]
    is_last: bool = False
    """Whether the server runs the holder, which is about to run without a lease."""


def pending(
    record: records.Record, server: names.ServerName, current: expansion.Expanded, wanted: expansion.Expanded
) -> RevisionPrerequisite | None:
    """Return what must happen in a set before the server may go from the revision `current` to `wanted`, or None if
    the server may do so now.
    """
    holder, standby_group = record.holder, standby.groups_by_identity(wanted).get(record.name)
    staying = (one for one in record.instances if standby.role_of(wanted, one) is not None)
    successors = tuple(staying) if standby_group is None else standby_group.instances
    if holder is None or not successors:
        return None
    for instance in (one for one in record.instances if one.server == server):
        before, after = standby.role_of(current, instance), standby.role_of(wanted, instance)
        is_member = standby_group is not None and instance in standby_group.instances
        if is_member and instance in {holder, record.successor} and changes_data_directory(before, after):
            return RevisionPrerequisite(tuple(one for one in successors if one != holder))
        if is_member or _standby_membership_kind(before) == _standby_membership_kind(after):
            continue
        if after is None and instance not in {holder, record.successor}:
            if record.started or instance not in record.synced:  # otherwise, it is the new holder's only fallback
                continue
            return RevisionPrerequisite(successors)
        if holder not in successors or record.successor is not None:
            return RevisionPrerequisite(successors)
        if instance == holder and _standby_membership_kind(after) == "plain" and not _is_irreplaceable(record):
            return RevisionPrerequisite(successors, is_last=True)
    return None


def changes_data_directory(before: expansion.PlacedRole | None, after: expansion.PlacedRole | None) -> bool:
    """Return whether an instance of a set restarts with another `data_directory`, in which it may have no data. If
    nothing else changes, the program keeps running with its data.
    """
    if before is None or after is None or not (before.lease and after.lease):
        return False
    old, new = dict(before.params), dict(after.params)
    folders = {old.pop("data_directory", None), new.pop("data_directory", None)}
    return len(folders) > 1 and None not in folders and old != new


def _standby_membership_kind(placed: expansion.PlacedRole | None) -> str:
    if placed is None:
        return "absent"
    return "plain" if "standby" not in placed.params else standby.identity_of(placed) if placed.lease else "alone"


def _is_irreplaceable(record: records.Record) -> bool:
    """Return whether no earlier holder can still be active, and no standby takes over from a holder that is cut off."""
    return record.alone and record.settings.lease_s == records.INDEFINITE
