"""Simulates store members with full disks, silent packet loss, clock drift and power failures."""

from collections.abc import Callable, Mapping

import pytest

from coordinator.store.backends.raft import core, disk_space, leadership, messages
from coordinator.store.backends.raft.disk import journal
from tests.simulation.outage_runs import live, made
from tests.support import world_seeds

WORLDS = 12
SEEDS_FOR_A_BUG = 200


@pytest.fixture(autouse=True)
def small_files(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(journal, "RESERVE_BYTES", 4096)
    monkeypatch.setattr(journal, "MARGIN_BYTES", 2048)
    monkeypatch.setattr(disk_space, "AHEAD_BYTES", 3072)
    monkeypatch.setattr(disk_space, "HARD_STATE_BYTES", 256)


@pytest.mark.parametrize("put_back", [False, True], ids=["", "old disks"])
def test_outages_lose_nothing_and_stop_no_member(put_back: bool, seed: int, request: pytest.FixtureRequest) -> None:
    worlds = []
    for number in range(WORLDS):
        played = world_seeds.world(seed, number)
        worlds.append(made(played, put_back=put_back))
        try:
            live(worlds[-1])
        except (AssertionError, OSError) as problem:
            again = f".venv/bin/pytest '{request.node.nodeid}' --seed {seed}"
            world_seeds.fail(played, problem, worlds[-1].story, again)
    assert sum(world.turned_away for world in worlds), "no disk was ever full"


def no_room_for_votes(patch: pytest.MonkeyPatch) -> None:
    """Planted bug: after a power cut on a full disk, a member releases the space for its next vote, votes and stops."""
    patch.setattr(journal.Journal, "_forget_after", lambda self, end: self._appender.truncate(end))
    patch.setattr(disk_space, "_writes_hard_state", lambda _event, _term: False)


def nothing_sent_again(patch: pytest.MonkeyPatch) -> None:
    """Planted bug: a leader keeps waiting for responses to messages that were silently dropped."""
    patch.setattr(leadership, "STALLED_HEARTBEATS", 10**9)


def said_before_synced(patch: pytest.MonkeyPatch) -> None:
    """Planted bug: votes and entries count before they are durable."""
    patch.setattr(journal.Journal, "sync", lambda _self: None)


def leads_without_room(patch: pytest.MonkeyPatch) -> None:
    """Planted bug: a leader with a full disk rejects changes, but remains the leader."""
    patch.setattr(core.Core, "pick_transferee", lambda _self, _now: None)


def leases_by_the_clock(patch: pytest.MonkeyPatch) -> None:
    """Planted bug: a leader serves reads without a quorum check if it had contact within an election timeout.

    That is correct only if all clocks run at the same speed.
    """
    honest = core.Core._on_read

    def read(self: core.Core, event: messages.Read, now: float) -> list[messages.Output]:
        fresh = self.leader_state is not None and self.leader_state.has_quorum(now - core.ELECTION_S)
        if fresh and self.log.term_at(self.commit) == self.term:
            return [messages.ReadReady(event.ticket, self.commit)]
        return honest(self, event, now)

    patch.setattr(core, "_HANDLERS", {**core._HANDLERS, messages.Read: read})


RARE: Mapping[Callable[[pytest.MonkeyPatch], None], int] = {
    no_room_for_votes: 5,
    nothing_sent_again: 7,
}
"""Seeds that are known to expose a rare bug. They run first to save time, and all other seeds follow."""
BUGS = (said_before_synced, leads_without_room, no_room_for_votes, nothing_sent_again, leases_by_the_clock)


@pytest.mark.parametrize("bug", world_seeds.sweep(BUGS, 2), ids=lambda bug: bug.__name__)
def test_a_planted_bug_is_found(bug: Callable[[pytest.MonkeyPatch], None], monkeypatch: pytest.MonkeyPatch) -> None:
    bug(monkeypatch)
    for seed in sorted(range(SEEDS_FOR_A_BUG), key=lambda seed: seed != RARE.get(bug)):
        try:
            live(made(seed))
        except Exception as found:  # noqa: BLE001 the checkers', or one that ends the member
            print(f"{bug.__name__}: seed {seed}: {found}")
            return
    pytest.fail(f"{bug.__name__} stays unnoticed in {SEEDS_FOR_A_BUG} seeds")
