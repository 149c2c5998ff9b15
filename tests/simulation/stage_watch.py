"""Plays the watch of a change that has passed, second by second. The pilot got it at 0 s, and the other sites at 60 s.

In the measurement, each program has one unrelated crash a day and one lasting fault a year, and the database of a site
restarts once a week. Programs without such an event behave alike, so a few of them stand for the others.

    python -m tests.simulation.stage_watch SEEDS
"""

import math
import random
import sys

import msgspec

from coordinator.keyspace.stages import observations, record, watch
from coordinator.settings.staged import watching
from tiercast.api import readers, staged_changes
from tiercast_core.propagation.keys import trials

FOLDER, WALL, PASSED_AT, DAY_S, QUIET_S = "/kv/till/", 1e9, 65, 86_400, int(watching.QUIET_S)
END = PASSED_AT + int(staged_changes.WATCH_S)
SITES = "b1", "b2", "b3", "b4", "b5"


class Fleet:
    """One till at each site. `fails(site, now, run_s, has_change)` says whether a till crashes in this second."""

    def __init__(self, fails=lambda *_: False, sites=SITES):
        self.fails, self.sites, self.fields, self.clients = fails, sites, {}, []
        stages = (
            staged_changes.Stage(selector="1", sites=sites[:1], delivered=WALL),
            staged_changes.Stage(selector="rest", sites=sites[1:], delivered=WALL + 60),
        )
        witnesses = [
            record.Witness(site, f"{site}-a", "till", observations.digest(f"{site}-a", "till")) for site in sites
        ]
        witnesses.append(record.Witness("", "", "shop", observations.digest("", "ci", "shop")))
        change = staged_changes.Change(prefix=FOLDER, stages=stages, stage=2, is_delivered=True)
        self.watch = watch.Watch(
            record.Record(change, 1, 0, False, witnesses=tuple(witnesses)), PASSED_AT, WALL + PASSED_AT
        )
        self.started = {site: 60 * bool(number) for number, site in enumerate(sites)}
        self.failures, self.undone, self.retested = {site: [] for site in sites}, set(), set()

    def run(self, end=END):
        """Return the time at which the change goes back, if it does."""
        for now in range(PASSED_AT, end):
            failed = [
                one for one in self.sites if self.fails(one, now, now - self.started[one], one not in self.undone)
            ]
            for site in failed:
                self.failures[site].append(now)
                self.started[site] = now
            if not (failed or self.watch.is_busy or now % QUIET_S == 0):
                continue
            surveyed = {*self.watch.list_sites(), *failed, *self.fields}
            rescued = {f"{site}-a": trials.RETEST for site in self.undone}
            programs = [*(self._read(site, now) for site in sorted(surveyed)), *self.clients]
            self.verdict = self.watch.observe(observations.Observation(now, programs, rescued=rescued), now)
            if self.verdict:
                return now
            self.started |= dict.fromkeys(self.undone ^ set(self.watch.retesting), now)
            self.undone = set(self.watch.retesting)
            self.retested |= self.undone
        return None

    def _read(self, site, now):
        ages_s = tuple(now - at for at in self.failures[site][-10:])
        till = readers.Reader(
            prefix=FOLDER, host=f"{site}-a", server=f"{site}-a", site=site, program="till", role="till", pid=1,
            revision=1,
            state="waiting" if site in self.undone else "current", role_health="healthy",
            ready_s=now - self.started[site],
            failed_ago_s=ages_s, failure_causes=("signal 9",) * len(ages_s),
        )  # fmt: skip
        return msgspec.structs.replace(till, **self.fields.get(site, {}))


def draw_outages(rng):
    """Return the periods of the watch in which a site's program cannot run, whatever its values."""
    found = []
    for mean_s, length_s in ((DAY_S, 1), (7 * DAY_S, rng.randint(5, 60)), (365 * DAY_S, math.inf)):
        at = PASSED_AT
        while (at := at + int(rng.expovariate(1 / mean_s))) < END:
            found.append((at, at + length_s))
    return found


def goes_back(seed, sites, *, restarts_shared_database=False):
    """Return whether the watch takes a good change back. The programs notice a shared outage at different times."""
    rng = random.Random(seed)
    outages = {f"b{number}": draw_outages(rng) for number in range(sites)}
    outages = {site: own for number, (site, own) in enumerate(outages.items()) if own or number <= watch.SAMPLE}
    if restarts_shared_database:
        at, length_s = rng.randint(PASSED_AT, END), rng.randint(5, 120)
        for own in outages.values():
            own.append((at + rng.randint(0, 10), at + length_s))

    def fails(site, now, run_s, _has_change):
        return run_s >= 2 and any(start <= now < end for start, end in outages[site])

    return Fleet(fails, tuple(outages)).run() is not None


if __name__ == "__main__":
    seeds = range(int(sys.argv[1]))
    for is_shared in (False, True):
        counts = (
            sum(goes_back(one, sites, restarts_shared_database=is_shared) for one in seeds) for sites in (100, 1000)
        )
        shares = "{:.2%} at 100 sites, {:.2%} at 1,000 sites".format(*(count / len(seeds) for count in counts))
        print(f"good changes that go back{' when a shared database restarts' * is_shared}: {shares}", flush=True)
