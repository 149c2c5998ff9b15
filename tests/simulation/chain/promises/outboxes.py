"""P9: no acknowledged outbox entry is lost, and each enters the store once and in its server's order."""

import msgspec

from tests.simulation.chain.records import BrokenPromiseError

KEPT_S = 7 * 86400.0


class Entry(msgspec.Struct, eq=False):
    """An entry whose `kv send` has printed an ID."""

    id: str
    value: str
    machine: object
    at: float
    wall: float
    is_committed: bool
    sightings: dict = {}
    """The revision at which the entry entered the store, for each number of restores that had happened."""


def restores(records, since=0.0):
    return sum(one.kind == "restore" and one.at >= since for one in records.requests)


def check_store(records, items):
    """Check the keys that the head office has read."""
    by_id, era = {entry.id: entry for entry in records.entries}, restores(records)
    if len(by_id) < len(records.entries):
        raise BrokenPromiseError("P9", "two entries have the same ID")
    present = set()
    for item in items:
        if (entry := by_id.get(item["key"].rpartition("/")[2])) is None:
            continue  # its `kv send` was interrupted
        if item["value"] != entry.value:
            raise BrokenPromiseError("P9", f"the entry {entry.id} was altered")
        revision = entry.sightings.setdefault(era, item["create_revision"])
        if item["mod_revision"] != revision or entry in present:
            raise BrokenPromiseError("P9", f"the entry {entry.id} has entered the store twice")
        present.add(entry)
    previous = {}
    for entry in records.entries:
        before, previous[entry.machine] = previous.get(entry.machine), entry
        if before is None or era not in entry.sightings:
            continue
        is_early = before.sightings.get(era, 0) > entry.sightings[era] or not (era or before.sightings)
        if is_early or before.id > entry.id:
            raise BrokenPromiseError("P9", f"the entry {entry.id} has overtaken {before.id}")


def missing(records, members, wall):
    """Return the entries that the head office must still get. `members` are the machines that the system still has."""
    return [
        f"P9: the entry {entry.id} of {entry.machine.name} is lost"
        for entry in records.entries
        if not entry.sightings and not _is_excused(records, entry, members, wall)
    ]


def _is_excused(records, entry, members, wall):
    is_restored = restores(records, entry.at)
    if entry.machine not in members and (is_restored or not entry.is_committed):
        return records.excuse("P9: the server is gone")
    return is_restored and wall - entry.wall > KEPT_S and records.excuse("P9: the backup is too old")
