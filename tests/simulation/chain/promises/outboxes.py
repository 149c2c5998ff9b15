"""P9: no acknowledged outbox entry is lost, and each enters the store and reaches a consumer once and in its server's
order.
"""

import math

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
    outbox: str = ""
    """Distinguishes the prefixes that the document has had."""
    sightings: dict = {}
    """The revision at which the entry entered the store, for each number of restores that had happened."""
    rescuer: object = None
    """The machine to which the operator has copied the entry."""
    bookings: list = []


class Booking(msgspec.Struct, eq=False):
    """One run of a consumer's command for an entry."""

    consumer: object
    restores: int
    began_at: float
    ended_at: float = math.inf
    has_succeeded: bool = False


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
        outbox = entry.machine, entry.outbox
        before, previous[outbox] = previous.get(outbox), entry
        if before is None or era not in entry.sightings:
            continue
        is_early = before.sightings.get(era, 0) > entry.sightings[era] or not (era or before.sightings)
        if is_early or before.id > entry.id:
            raise BrokenPromiseError("P9", f"the entry {entry.id} has overtaken {before.id}")


def begin_booking(records, entry, consumer, now):
    """Check that a consumer may get an entry now, and return the new booking."""
    era = restores(records)
    own = [one for one in records.entries if one.machine is entry.machine]
    earlier, later = own[: own.index(entry)], own[own.index(entry) + 1 :]
    if any(booking.ended_at > now and booking.consumer.is_alive for one in own for booking in one.bookings):
        raise BrokenPromiseError("P9", f"two consumers process entries of {entry.machine.name} simultaneously")
    overtaking = next((one for one in later if any(booking.restores == era for booking in one.bookings)), None)
    if overtaking and not (
        era and overtaking.outbox != entry.outbox and records.excuse("P9: returns to an earlier prefix")
    ):
        raise BrokenPromiseError("P9", f"the entry {overtaking.id} was taken before {entry.id}")
    if skipped := next((one for one in earlier if not era and not _is_booked(one)), None):
        raise BrokenPromiseError("P9", f"the entry {entry.id} was taken before {skipped.id}")
    last = entry.bookings[-1] if entry.bookings else None
    if last and last.has_succeeded and last.restores == era and not _may_repeat(records, last):
        raise BrokenPromiseError("P9", f"the entry {entry.id} was taken twice")
    entry.bookings.append(Booking(consumer, era, now))
    return entry.bookings[-1]


def check_only_one_is_held(records, stored_ids, bad):
    """Check that a consumer has booked the entries that were in the store, except those of the bad entry's server."""
    for entry in records.entries:
        is_free = entry.id in stored_ids and entry.machine.name != bad.machine.name and not _is_booked(entry)
        if is_free and all(one.outbox == entry.outbox for one in records.entries):
            raise BrokenPromiseError("P9", f"the bad entry {bad.id} holds up {entry.machine.name}")


def _is_booked(entry):
    return any(booking.has_succeeded for booking in entry.bookings)


def _may_repeat(records, booking):
    has_crashed = not booking.consumer.is_alive and booking.consumer.status < 0
    is_cut_off = records.disturbed(booking.began_at, site="hq")
    return (has_crashed or is_cut_off) and records.excuse("P9: crashes or loses contact with the coordinator")


def missing(records, members, wall, outbox):
    """Return the entries that a consumer must still get. `members` are the machines that the system still has,
    and `outbox` is that of the document.
    """
    return [
        f"P9: the entry {entry.id} of {entry.machine.name} is lost"
        for entry in records.entries
        if not _is_booked(entry) and not _is_exempt(records, entry, members, wall, outbox)
    ]


def _is_exempt(records, entry, members, wall, outbox):
    is_restored = restores(records, entry.at)
    if (entry.rescuer or entry.machine) not in members and (is_restored or not entry.is_committed):
        return records.excuse("P9: if that disk is lost", entry.id)
    if not is_restored:
        return False
    if entry.outbox not in {"", outbox}:
        return records.excuse("P9: until you add the prefix again", entry.id)
    if records.disturbed(entry.at, server=entry.machine.name, only={"disk"}):
        return records.excuse("P9: until its disk is full", entry.id)
    return wall - entry.wall > KEPT_S and records.excuse("P9: for 7 days after the delivery", entry.id)
