"""Searches for broken promises within a budget of CPU time.

The chains take the starting states in turn. From each state, the search enumerates short sequences of a change, a fault
and an undo, any of which may be missing. Every step runs in a fork of the state before it, so no beginning is simulated
twice. More steps start from a run that has reached a new combination of situation and step.
"""

import collections
import itertools
import pathlib
import random
import re
import time

import msgspec

from tests.simulation.chain import ending, generator, play, records, registry, scenario, starts
from tests.simulation.linux import folders

STARTS = {1: 5, 3: 1}
"""How many starting states a chain gets, by its coordinators. Three of them make every step several times as costly."""
WIDTHS = {registry.CHANGE: 4.0, registry.FAULT: 1.5, registry.UNDO: 0.5}
"""How many steps of each part start from a starting state. Fewer start from a later state."""
SMALL_SERVERS = 3
"""A chain whose branches have more servers than this gets fewer steps, because each step costs more."""
SEQUELS = {False: 0.15, True: 0.4}
"""The share of the runs that continue with another change, by whether a change is waiting."""
NIGHTS = 0.6
"""The share of the sequences with a waiting change after which the windows open."""
ENDINGS = 0.05
"""The share of the sequences after which the faults end and the chain must converge."""


class Finding(msgspec.Struct):
    outcome: records.Outcome
    after_cpu_s: float
    times: int = 1


class Progress(msgspec.Struct):
    """What the search has learned. Only one process runs at a time, and hands this on through a file."""

    coverage: generator.Coverage = msgspec.field(default_factory=generator.Coverage)
    findings: dict[str, Finding] = {}
    exemptions: dict[str, int] = {}
    checks: dict[str, int] = {}
    starts: dict[str, int] = {}
    chains: int = 0
    sequences: int = 0
    cpu_s: float = 0.0


class Search:
    def __init__(self, budget_s, report, bug="", *, stops_at_first=False):
        """`report` is called with the first finding of each kind."""
        self.progress = Progress()
        self.bug = bug
        self._budget_s, self._report = budget_s, report
        self._stops_at_first, self._known = stops_at_first, 0
        self._counted_s = 0.0
        self._run = self._file = None

    def run(self, first_seed):
        """A further call continues with the next chain."""
        self._known = len(self.progress.findings)
        for number in itertools.count(first_seed // scenario.SEEDS_PER_CHAIN + self.progress.chains):
            if self._is_over():
                break
            root = play.temporary_folder()
            self._file = pathlib.Path(root, "progress.json")
            one = msgspec.structs.replace(scenario.generate(number * scenario.SEEDS_PER_CHAIN), bug=self.bug)
            try:
                self._in_child(play.in_child, self._search_chain, one)
            finally:
                folders.remove(root)
        return self.progress

    def _search_chain(self, one):
        self.progress.chains += 1
        self._run.world.found()
        self._run.begin(one)
        rng = random.Random(one.seed)
        possible = starts.possible(self._run.world)
        rng.shuffle(possible)  # otherwise, every short search would begin with the same states
        rarest = sorted(possible, key=lambda one: self.progress.starts.get(one, 0))
        for start in rarest[: STARTS[one.chain.coordinators]]:
            self.progress.starts[start] = self.progress.starts.get(start, 0) + 1
            self._branch(self._search_start, start, rng.random())

    def _search_start(self, start, seed):
        rng = random.Random(seed)
        starts.reach(self._generator(rng), start)
        servers = sum(branch.servers for branch in self._run.world.branches.values())
        self._explore(generator.PARTS, rng, min(1.0, SMALL_SERVERS / servers))

    def _explore(self, parts, rng, share):
        for position, part in enumerate(parts):
            for _ in range(int(WIDTHS[part] * share + rng.random())):
                self._branch(self._advance, parts[position:], rng.random())

    def _advance(self, parts, seed):
        rng = random.Random(seed)
        is_new = self._generator(rng).advance(parts[0])
        if is_new is None:
            return
        self.progress.sequences += 1
        self._explore(parts[1:], rng, 0.2 if is_new else 0.08)
        if self._is_over():
            return
        is_waiting = registry.is_waiting(self._run.world)
        if rng.random() < SEQUELS[is_waiting]:  # nothing else needs this state, so the sequel needs no fork
            self._advance(generator.PARTS, rng.random())
            return
        if is_waiting and rng.random() < NIGHTS:
            self._generator(rng).pass_night()
        if rng.random() < ENDINGS:
            ending.finish(self._run.world)

    def _generator(self, rng):
        return generator.Generator(self._run, rng, self.progress.coverage)

    # --- processes ------------------------------------------------------------------------------------------------

    def _branch(self, act, *arguments):
        if not self._is_over():
            self._in_child(self._run.in_copy, act, *arguments)

    def _in_child(self, fork, act, *arguments):
        def main():
            self._counted_s = 0.0
            self._run = self._run or play.Run(*arguments, self._file.parent)
            self._run.world.records.exemptions.clear()
            self._run.world.records.checks.clear()
            self._note(play.attempt(lambda: act(*arguments), self._run))
            self._save()

        self._save()
        has_finished = fork(main)
        self.progress = msgspec.json.decode(self._file.read_bytes(), type=Progress)
        if not has_finished:
            self._note(records.Outcome("error", "a run did not finish"))

    def _note(self, outcome):
        counts = collections.Counter(self.progress.exemptions) + collections.Counter(outcome.exemptions)
        self.progress.exemptions = dict(counts)
        self.progress.checks = dict(collections.Counter(self.progress.checks) + collections.Counter(outcome.checks))
        if not outcome.promise:
            return
        self._count_time()
        if (kind := _kind_of(outcome)) in self.progress.findings:
            self.progress.findings[kind].times += 1
        else:
            self.progress.findings[kind] = Finding(outcome, self.progress.cpu_s)
            self._report(self.progress.findings[kind])

    def _count_time(self):
        used_s = time.process_time()
        self.progress.cpu_s += used_s - self._counted_s
        self._counted_s = used_s

    def _is_over(self):
        self._count_time()
        has_found = len(self.progress.findings) > self._known
        return self.progress.cpu_s >= self._budget_s or (self._stops_at_first and has_found)

    def _save(self):
        self._count_time()
        self._file.write_bytes(msgspec.json.encode(self.progress))


def _kind_of(outcome):
    """Failures are of one kind if they have the same message, apart from names and numbers, after the same step
    with the same options.
    """
    lines = outcome.problem.strip().splitlines()
    message = lines[-1] if outcome.promise in {"crash", "error"} else lines[0].partition("] ")[2]
    steps = [line for line in outcome.scenario.splitlines() if not line.startswith(("settle", "wait "))] or [""]
    step = re.match(r"\w*( what=\w+)?", steps[-1])[0] + "".join(re.findall(r"--[\w-]+", steps[-1]))
    return re.sub(r"\(.*?\)|\S*\d\S*", "", message)[:80] + step
