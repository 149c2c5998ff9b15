"""The pure parts: which prefixes are valid, how the store is shared, and how much a sender puts on the line."""

import collections
import random

import msgspec
import pytest

from tiercast import errors
from tiercast.api import backlog
from tiercast.common import limits
from tiercast_core.document import model, upward_keys
from tiercast_core.propagation.outbox import arrivals, messages, receiving, records, sending, window

RUN = "0" * 16


@pytest.mark.parametrize(
    "prefix",
    ["sales/", "sales/{site}/", "sales/{server}", "a{server}/", "{server}/{role}/", "/config/{server}/"],
)
def test_a_prefix_must_name_its_server_and_lie_among_the_users_keys(prefix):
    with pytest.raises(msgspec.ValidationError):
        msgspec.convert({"outbox": [prefix]}, model.Keys)


@pytest.mark.parametrize(
    ("other", "overlaps"),
    [("a/{site}/{server}/", True), ("{server}/", True), ("a/x/{server}/", True), ("ab/{server}/", False)],
)
def test_prefixes_overlap_if_some_names_could_make_them(other, overlaps):
    assert upward_keys.overlap("a/{server}/", other) is overlaps


@pytest.mark.parametrize("cost_bytes", [64 * 1024, limits.OUTBOX_ENTRY_BYTES + 100])
def test_backlogs_never_fill_the_store(cost_bytes):
    used, total = [0] * 300, 0
    for index in range(len(used)):
        while receiving.room(used[index], total, len(used)).fits(cost_bytes):
            used[index], total = used[index] + cost_bytes, total + cost_bytes
    assert total <= limits.UPWARD_POOL_BYTES + 2 * limits.UPWARD_RESERVE_BYTES < 0.7 * limits.KV_QUOTA_BYTES
    assert receiving.room(0, total, len(used) + 1).size_bytes > 50_000


@pytest.mark.parametrize(("kbit", "round_trip_s"), [(256, 0.6), (32, 0.6), (10_000, 0.05)])
def test_the_window_fills_the_line_and_keeps_its_queue_short(kbit, round_trip_s):
    sender, rate, flights = window.Window(), kbit * 125, collections.deque()
    now = free_at = sent_bytes = 0.0
    waits_s = []
    while now < 60:
        while sender.is_open:
            chunk = sender.send(sender.chunk_bytes, now)
            waits_s.append((now, max(0.0, free_at - now)))
            free_at = max(free_at, now) + chunk.size_bytes / rate
            flights.append((free_at + round_trip_s, chunk))
        now, chunk = flights.popleft()
        sender.acknowledge(chunk, now)
        sent_bytes += chunk.size_bytes
    assert sent_bytes > 0.9 * rate * now
    assert max(wait_s for _at, wait_s in waits_s) < limits.SILENT_S / 2
    assert max(wait_s for at, wait_s in waits_s if at > 10) < 1.0


def test_the_window_outlasts_one_pause_and_shrinks_if_the_line_stays_slow():
    sender, now, sizes = window.Window(), 0.0, []
    for round_trip_s in (0.6, 0.6, 0.6, 0.85, 0.85, 2.0, 2.0, 2.0):
        chunks = []
        while sender.is_open:
            chunks.append(sender.send(sender.chunk_bytes, now))
        now += round_trip_s
        for chunk in chunks:
            sender.acknowledge(chunk, now)
        sizes.append(sender.chunk_bytes)
    before, after_pause, _later, at_last = sizes[4:]
    assert after_pause >= 0.9 * before
    assert at_last < 0.6 * before


@pytest.mark.parametrize("seed", range(20))
def test_every_entry_enters_once_and_in_order_although_room_shrinks_and_sessions_break(seed):
    rng, cursors, stored = random.Random(seed), {}, []
    entries = [records.Entry(number, 0.0, bytes(rng.choice((0, 700, 20_000)))) for number in range(1, 200)]

    def receipt(index):
        outbox = messages.Outbox(cursors, messages.Capacity(rng.choice((0, 2000, 100_000))), 40)
        return messages.Receipt("n", "c", index, (1, 1), {"t": outbox}, {})

    session, batches, receipts = sending.Session("n", receipt(0)), collections.deque(), collections.deque()
    for now in range(20_000):
        if len(stored) == len(entries):
            break
        chance = rng.random()
        if chance < 0.02:
            session, batches, receipts = (
                sending.Session("n", receipt(0)),
                collections.deque(),
                collections.deque(),
            )
        elif chance < 0.4 and session.may_send:
            number = session.receipt.outboxes["t"].cursors.get(RUN, 0)
            after = session.position("t", messages.Position(RUN, number))
            batches.append(
                session.send(
                    backlog.Backlog(),
                    session.next_entry_slice("t", after, RUN, entries[after.number :], now),
                    None,
                    now,
                )
            )
        elif chance < 0.7 and batches:
            if (batch := batches.popleft()).entries:
                accepted, cursors = receiving.select_new_entries(receipt(0).outboxes["t"], batch.entries)
                stored += (position.number for position, _value in accepted)
            receipts.append(receipt(batch.index))
        elif receipts:
            session.confirm(receipts.popleft(), now)
    assert stored == [entry.number for entry in entries]


@pytest.mark.parametrize("change", [{"nonce": "other"}, {"challenge": "other"}, {"index": 1}])
def test_a_receipt_of_another_session_or_for_an_unsent_batch_is_rejected(change):
    first = messages.Receipt("n", "c", 0, (1, 1), {}, {})
    with pytest.raises(errors.ProtocolError):
        sending.Session("n", first).confirm(msgspec.structs.replace(first, **change), 0.0)


def test_a_bounded_number_of_groups_tells_the_age_of_the_oldest_entry():
    groups = []
    for minute in range(600):
        groups = arrivals.add_group(groups, 1, minute)
    assert len(groups) == arrivals.GROUPS
    for left in (600, 300, 1):
        assert 0 <= 600 - left - arrivals.groups_of_newest_entries(groups, left, 600)[0][0] <= 2 * 600 / arrivals.GROUPS
    assert arrivals.groups_of_newest_entries([], 2, 17.0) == [(17.0, 2)]
