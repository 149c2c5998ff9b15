"""The invariants of artifact transfers, with and without faults."""

import pytest

from tests.simulation import transfers
from tiercast.common import limits
from tiercast_core.artifacts import messages, transfer

FAULTS = (
    *("cut_line", "restart_coordinator", "restart_relay", "restart_server"),
    *("fill_disk", "damage_partial", "damage_base"),
)


@pytest.mark.parametrize(("kbit_per_s", "latency_s"), [(64, 0.05), (256, 0.02), (256, 0.3), (1000, 0.3), (8000, 0.01)])
def test_a_transfer_fills_the_line_once_and_keeps_its_queue_short(kbit_per_s, latency_s):
    line = transfers.Line(kbit_per_s * 125, latency_s)
    site = transfers.Site(1, min(kbit_per_s * 125 * 90, 8_000_000), line, servers=2)
    site.run(600)
    assert [server.installed == site.pack for server in site.servers] == [True, True]
    assert line.carried == len(site.pack)
    assert len(site.pack) / site.relay.finished_at >= 0.9 * line.bytes_per_s
    assert line.longest_queue_s <= (limits.SILENT_S - limits.HEARTBEAT_S) / 2  # half of what a heartbeat may wait


def test_servers_see_the_progress_of_their_relay():
    site = transfers.Site(1, 3_200_000, transfers.Line(32_000, 0.02))
    site.run(41.5)
    assert {server.machine.progress.text for server in site.servers} == {"40%, about 1 min"}


def test_every_server_gets_the_exact_content_whatever_fails(seed):
    for run in range(seed * 1000, seed * 1000 + 150):
        site = transfers.Site(run, 300_000, transfers.Line(8000, 0.05))
        faults = site.random.choices(FAULTS, k=8)
        for fault in faults:
            site.at(site.random.uniform(0, 90), getattr(site, fault))
        site.run(3600)
        for party in (site.relay, *site.servers):
            assert party.installed == site.pack, (run, faults)
            assert site.written[party] == (1 + site.discarded[party]) * len(site.pack), (run, faults)
            assert site.discarded[party] <= faults.count("damage_partial") + faults.count("damage_base")
        wasted = site.line.carried - site.written[site.relay]
        assert wasted <= len(faults) * (4 * transfer.WINDOW_MIN_BYTES), (run, faults)


def test_a_server_bypasses_its_relay_only_after_a_minute_without_a_response():
    machine, failure = (
        transfer.Download(messages.ArtifactRequest("a" * 64, "shop/2"), 0.0),
        transfer.Failed("unreachable", ""),
    )
    machine.handle(messages.Waiting(messages.Progress(problem="the line is down")), 500.0)
    assert [machine.handle(failure, now)[0].bypass for now in (501.0, 559.0, 561.0)] == [False, False, True]
