"""A release to many sites through one uplink: the line stays full, and the sites that need the release go first."""

import statistics

import pytest

from tests.simulation import uplink
from tiercast.common import limits
from tiercast_core.artifacts import admission, messages, transfer

PACK_BYTES = 2_000_000


def finished(branches):
    return [branch.finished_at for branch in branches]


@pytest.mark.parametrize(
    ("sites", "uplink_kbit_per_s", "line_kbit_per_s", "latency_s"),
    [(100, 20_000, 1_000_000, 0.001), (100, 20_000, 8000, 0.05), (20, 4000, 1_000_000, 0.001)],
)
def test_few_sites_at_a_time_fill_the_uplink_with_large_chunks(sites, uplink_kbit_per_s, line_kbit_per_s, latency_s):
    head_office = uplink.HeadOffice(PACK_BYTES, uplink_kbit_per_s)
    branches = head_office.add(sites, line_kbit_per_s, latency_s)
    assert head_office.run() <= 1.1 * head_office.needed_s
    assert statistics.median(finished(branches)) <= 0.65 * head_office.needed_s
    assert head_office.uplink.carried / head_office.chunks >= 4 * transfer.CHUNK_MIN_BYTES
    assert head_office.uplink.longest_queue_s <= 1.0


def test_all_sites_download_together_if_their_own_lines_are_the_limit():
    head_office = uplink.HeadOffice(PACK_BYTES, 100_000)
    head_office.add(18, 256, 0.05)
    assert head_office.run() <= 1.25 * PACK_BYTES / (256 * 125)


def test_a_thin_uplink_keeps_room_for_heartbeats():
    head_office = uplink.HeadOffice(300_000, 512)
    head_office.add(100, 2000, 0.05)
    assert head_office.run() <= 1.1 * head_office.needed_s
    assert head_office.uplink.longest_queue_s < limits.SILENT_S - limits.HEARTBEAT_S


def test_canaries_and_then_the_nearest_windows_go_first_although_they_ask_last():
    head_office = uplink.HeadOffice(PACK_BYTES, 20_000)
    ranks = (admission.Rank(1, 2000.0), admission.Rank(1, 1000.0), admission.Rank(0, 2000.0))
    later, sooner, canaries = (
        head_office.add(count, 50_000, rank=rank) for count, rank in zip((40, 20, 3), ranks, strict=True)
    )
    head_office.run()
    assert max(finished(canaries)) <= 0.2 * head_office.needed_s
    assert max(finished(sooner)) <= 0.5 * head_office.needed_s < statistics.median(finished(later))


@pytest.mark.parametrize("are_dead", [False, True])
def test_slow_or_dead_lines_at_the_front_do_not_hold_up_the_others(are_dead):
    head_office = uplink.HeadOffice(PACK_BYTES, 20_000)
    for branch in head_office.add(20, 64):
        branch.dies_at = 0.5 if are_dead else branch.dies_at
    others = head_office.add(60, 8000, rank=admission.Rank(stage=1))
    head_office.run(100)
    assert max(finished(others)) <= 1.35 * len(others) * PACK_BYTES / head_office.uplink.bytes_per_s


@pytest.mark.parametrize(("size_bytes", "limit_kbit_per_s"), [(PACK_BYTES, 10_000), (100_000, 64)])
def test_the_limit_of_the_uplink_is_used_but_not_exceeded(size_bytes, limit_kbit_per_s):
    head_office = uplink.HeadOffice(size_bytes, 1_000_000, limit_kbit_per_s)
    branches = head_office.add(20, 8000)
    assert 0.98 * head_office.needed_s <= head_office.run() <= 1.1 * head_office.needed_s
    assert min(finished(branches)) <= 0.2 * head_office.needed_s


def test_slots_that_slow_lines_needed_are_given_up_again():
    slots, now = admission.ConcurrencyTuner(0.0), 0.0

    def run(seconds, line_bytes_per_s):
        nonlocal now
        for _ in range(int(seconds / admission.ROUND_S)):
            now += admission.ROUND_S
            slots.measure(min(2.5e6, slots.count * line_bytes_per_s), None, has_waiting=True, now=now)
        return slots.count

    assert run(30, 50_000) >= 50
    assert run(8 * admission.REVIEW_S, 2.5e6) <= 8


def test_a_paused_download_says_so_and_keeps_its_connection():
    machine = transfer.Download(messages.ArtifactRequest("a" * 64, "shop/2"), 0.0)
    machine.handle(messages.Offer("b" * 64, "", 100_000), 0.1)
    first, *_ = machine.handle(transfer.Opened(40_000), 0.1)
    assert machine.handle(uplink.QUEUED, 5.0) == ()
    assert machine.progress.text == "40%, queued behind other sites"
    assert isinstance(machine.handle(messages.Data(bytes(first.length)), 6.0)[0], transfer.Append)
    assert not machine.progress.is_queued
