"""How long a server is absent counts from the last moment of the MIC before, which other machines have seen."""

import pathlib

from coordinator.runtime import leader_seen
from tests.support import terminal
from tiercast.common import limits


def test_it_is_known_after_a_restart(tmp_path: pathlib.Path) -> None:
    clock = terminal.Clock()
    seen = leader_seen.LastLeaderTime(tmp_path / "f", clock)
    assert seen.until == 0.0
    seen.record_leading()
    clock.now += 100.0
    seen.record_leading()
    assert abs(leader_seen.LastLeaderTime(tmp_path / "f", clock).until - clock.wall()) < 0.001


def test_a_time_from_a_fast_clock_is_forgotten(tmp_path: pathlib.Path) -> None:
    clock = terminal.Clock()
    seen = leader_seen.LastLeaderTime(tmp_path / "f", clock)
    clock.now += 86400.0
    seen.record_leading()
    clock.now -= 86400.0
    assert (seen.until, leader_seen.LastLeaderTime(tmp_path / "f", clock).until) == (0.0, 0.0)
    seen.record_leading()
    assert seen.until == clock.wall()


def test_the_lease_of_a_mic_that_is_gone_counts_for_nothing(tmp_path: pathlib.Path) -> None:
    clock = terminal.Clock()
    seen = leader_seen.LastLeaderTime(tmp_path / "f", clock)
    for _ in range(int(limits.LEASE_TTL_S)):
        seen.record_lease_held()
        clock.now += 1.0
    seen.record_lease_free()
    assert seen.until == 0.0


def test_one_that_stands_by_knows_it_to_within_the_life_of_a_lease(tmp_path: pathlib.Path) -> None:
    clock = terminal.Clock()
    seen = leader_seen.LastLeaderTime(tmp_path / "f", clock)
    for _ in range(100):
        clock.now += 1.0
        seen.record_lease_held()
    assert seen.until == clock.wall() - limits.LEASE_TTL_S


def test_a_folder_that_cannot_be_written_stops_nobody(tmp_path: pathlib.Path) -> None:
    seen = leader_seen.LastLeaderTime(tmp_path / "nowhere" / "f", terminal.Clock())
    seen.record_leading()
    assert seen.until > 0
