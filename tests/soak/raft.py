"""Seeds of the simulated world of the Raft core, its journal and its snapshots."""

import pathlib
import time

from coordinator.store.backends.raft.disk import journal
from tests.simulation import old_disk_runs, outage_runs, raft_runs
from tests.soak import rounds
from tests.support import raft_world

SEEDS = 20  # of the world, in one round
FIRST = 40  # those before it belong to `test_raft_world`


def play(seed: int, base: pathlib.Path) -> rounds.Round:
    # As the suite of `make test` has them: the made-up disk copies a file whenever it is synced.
    journal.RESERVE_BYTES, journal.MARGIN_BYTES = 4096, 1024  # type: ignore[misc]
    begun = time.monotonic()
    worlds: list[raft_world.World] = []
    violations = []
    for number in range(FIRST + seed * SEEDS, FIRST + (seed + 1) * SEEDS):
        try:
            worlds.append(raft_runs.lived(number))
        except AssertionError as wrong:
            violations.append(f"world {number}: {wrong}")
    counts = {
        "worlds": len(worlds),
        "acknowledged writes": sum(len(one.done) for one in worlds),
        "commits": sum(one.commits for one in worlds),
        "terms with a leader": sum(len(one.leaders) for one in worlds),
        "snapshots installed": sum(one.installs for one in worlds),
        "simulated s": sum(round(one.now) for one in worlds),
    }
    return rounds.Round(seed, round(time.monotonic() - begun, 1), counts, tuple(violations))


SUITE = rounds.Suite("the Raft core in a simulated world of faults, 20 worlds a round", play)


def play_old_disks(seed: int, base: pathlib.Path) -> rounds.Round:
    journal.RESERVE_BYTES, journal.MARGIN_BYTES = 4096, 1024  # type: ignore[misc]
    begun = time.monotonic()
    worlds = [old_disk_runs.lived(number) for number in range(seed * SEEDS, (seed + 1) * SEEDS)]
    violations = []
    for number, one in enumerate(worlds, seed * SEEDS):
        try:
            one.check_witnesses()
        except AssertionError as wrong:
            violations.append(f"world {number}: {wrong}")
    counts = {
        "worlds": len(worlds),
        "acknowledged writes": sum(len(one.done) for one in worlds),
        "faults": sum(len(one.story) - 1 for one in worlds),
        "worlds that lost some": sum(bool(one.lost()) for one in worlds),
        "simulated s": sum(round(one.now) for one in worlds),
    }
    return rounds.Round(seed, round(time.monotonic() - begun, 1), counts, tuple(violations))


def play_outages(seed: int, base: pathlib.Path) -> rounds.Round:
    """Every third world has disks that are put back from copies, too."""
    journal.RESERVE_BYTES, journal.MARGIN_BYTES = 4096, 1024  # type: ignore[misc]
    begun, worked = time.monotonic(), time.process_time()
    worlds, violations = [], []
    for number in range(seed * SEEDS, (seed + 1) * SEEDS):
        worlds.append(outage_runs.made(number, put_back=number % 3 == 0))
        try:
            outage_runs.live(worlds[-1])
        except Exception as wrong:  # noqa: BLE001 one that ends a member is a violation as well
            violations.append(f"world {number}: {wrong!r}")
    counts = {
        "seeds": len(worlds),
        "simulated hours": sum(one.now for one in worlds) / 3600,
        rounds.FAULTS: sum(len(one.story) for one in worlds),
        rounds.CPU_S: time.process_time() - worked,
        "acknowledged writes": sum(len(one.done) for one in worlds),
        "refused by a full disk": sum(one.turned_away for one in worlds),
    }
    return rounds.Round(seed, round(time.monotonic() - begun, 1), counts, tuple(violations))


OUTAGES = rounds.Suite(
    "the store's members with full and old disks, silent lines, skewed clocks and power cuts, 20 worlds a round",
    play_outages,
)
OLD_DISKS = rounds.Suite("the same with disks put back from old copies, 20 worlds a round", play_old_disks)
