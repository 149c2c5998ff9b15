"""Decides which instances of a failover set still have the set's data. This module does no I/O.

Each instance keeps a *marker* with its data. The set's record lists the marker of the lease holder and of each
synced standby, and an instance that cannot show its recorded marker becomes active only by force.

Invariants:

- A marker is recorded only for an instance that is active, or that is synced with the active instance.
- A lease holder that has lost its recorded marker never gets a new one, unless an administrator forces it.
- A marker that is older than the recorded one is never advanced, so it cannot catch up with the record.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from tiercast_core import names
from tiercast_core.document import standby
from tiercast_core.propagation.failover import records
from tiercast_core.propagation.protocol import activity

ADVANCE_S = 1800.0
"""How often the marker of a running instance advances. A disk image that is older than this is always recognised.
Each advance costs one round of voting.
"""


def has_data(
    record: records.Record,
    instance: standby.Instance,
    told: activity.InstanceReport,
    server_id: names.ServerId,
) -> bool:
    """Return whether an instance still has the data that the record attributes to it. `server_id` identifies the
    machine that reports the instance, and is empty if that is unknown.
    """
    copy = record.recorded_data_of(instance)
    if copy is None:
        is_chosen_freely = not record.started and record.cause in {records.FIRST, records.FORCED}
        return told.has_run is not False or (instance == record.holder and is_chosen_freely)
    if copy.marker is None or told.marker is None:  # the server runs, or ran, a release without markers
        return told.has_run is not False and not is_replaced(record, instance, server_id)
    return told.marker.continues(copy.marker)


def is_replaced(record: records.Record, instance: standby.Instance, server_id: names.ServerId) -> bool:
    """Return whether the instance's data was recorded on another machine than the one with the id `server_id`."""
    copy = record.recorded_data_of(instance)
    return copy is not None and "" not in {server_id, copy.server_id} and copy.server_id != server_id


def update_copies(record: records.Record, proven: Iterable[records.DataCopy]) -> tuple[records.DataCopy, ...]:
    """Return the record's copies, updated with those that are known to be current. Only the copies of the lease
    holder and of the synced standbys are kept.
    """
    known = {copy.instance: copy for copy in record.copies or ()}
    for copy in proven:
        old = known.get(copy.instance, copy).marker
        if old is None or copy.marker is None or old.id != copy.marker.id or copy.marker.continues(old):
            known[copy.instance] = copy  # otherwise, the report is older than the record
    return tuple(known[instance] for instance in (record.holder, *record.synced) if instance in known)


def without_marker(record: records.Record, instance: standby.Instance) -> records.Record:
    """Return the record without the marker of an instance, so that whatever data the instance has is accepted."""
    return replace(record, copies=tuple(copy for copy in record.copies or () if copy.instance != instance))


class MarkerScheduler:
    """Decides when a server writes the marker of one of its instances."""

    def __init__(self) -> None:
        self._written: tuple[tuple[str, int], float] | None = None

    def due(
        self, record: records.Record, instance: standby.Instance, told: activity.InstanceReport, now: float
    ) -> standby.Marker | None:
        """Return the marker to write with the instance's data, or None if nothing must be written. A marker
        without an id stands for a new marker, to which the caller gives a random id.
        """
        is_holder = instance == record.holder
        if not (told.mode == activity.ACTIVE if is_holder else told.is_synced):
            self._written = None
            return None
        copy, own = record.recorded_data_of(instance), told.marker or standby.Marker()
        recorded = None if copy is None else copy.marker
        if not own.id or (recorded is not None and own.id == recorded.id and not own.continues(recorded)):
            return None if is_holder and recorded is not None else standby.Marker()
        phase = (told.mode, record.fence)
        if self._written is not None and self._written[0] == phase and now < self._written[1] + ADVANCE_S:
            return None
        self._written = (phase, now)
        return standby.Marker(own.id, own.count + 1)
