"""Chooses each step among those that can have an effect now, and prefers what has not been tried in this situation.

The generator only reads the world. Whatever it needs from Tiercast comes from the step `settle`, so the steps that it
has chosen replay without it.
"""

import itertools
import math
import re

import msgspec

from tests.simulation.chain import document, registry, scenario, starts
from tests.simulation.chain.actions import observing
from tests.simulation.chain.promises import deadlines
from tests.simulation.linux.kernel import KERNEL

PARTS = (registry.CHANGE, registry.FAULT, registry.UNDO)
"""The order of the steps in a short sequence."""
ATTEMPTS = 6
"""How often a step may be rejected, or have no effect, before the generator gives up."""
CHEAP_S = 20.0
"""A kind of step that simulates more time than this on average is chosen less often."""
DRAWS = 3
"""A step's arguments are the least familiar of this many draws."""
UNTRIED_WEIGHT = 12
"""The extra weight of a kind of step that has never been taken. It shrinks with each use."""
PAUSES = 0.25
"""The share of the nights before which the operator pauses the rollout."""
LEASE_S = 35
RECONNECT_S = 8
UNCONFIRMED_S = 55


class Coverage(msgspec.Struct):
    tried: dict[str, dict[str, int]] = {}
    """For each situation, how often each step was chosen in it."""
    costs: dict[str, tuple[int, float]] = {}
    """For each kind of step, how often it was taken and how many seconds it has simulated."""
    traits: dict[str, int] = {}
    """How often each result of `_traits` was chosen."""

    def note_traits(self, step):
        for trait in _traits(step):
            self.traits[trait] = self.traits.get(trait, 0) + 1

    def familiarity(self, step):
        return min((self.traits.get(trait, 0) for trait in _traits(step)), default=0)

    def untried_weight(self, name):
        return UNTRIED_WEIGHT / (1 + self.traits.get(name, 0))

    def count(self, situation, label):
        counts = self.tried.setdefault(situation, {})
        counts[label] = counts.get(label, 0) + 1
        return counts[label]

    def appeal(self, situation, step):
        """A step is worth repeating in a situation if it has options, because they are drawn anew."""
        times, total_s = self.costs.get(step.name, (1, 0.0))
        repeats = self.tried.get(situation, {}).get(_label(step), 0)
        return 1 / (1 + repeats) ** (1 if step.arguments.get("options") else 3) / max(1, total_s / times / CHEAP_S)


def _label(step):
    return f"{step.name} {step.arguments.get('what', '')}".strip()


def _traits(step):
    """Return the kind of a step, each argument that is not a place, and each pair of its options or settings."""
    arguments = {key: value for key, value in step.arguments.items() if key not in {"site", "server"}}
    options = re.findall(r"--[\w-]+", arguments.pop("options", ""))
    settings = re.findall(r'"\w+": (?:"[^"]*"|\w+)', arguments.pop("settings", ""))
    return [
        step.name,
        *(f"{step.name} {key}={value}" for key, value in arguments.items()),
        *map(" ".join, itertools.combinations(sorted(options + settings), 2)),
    ]


def situation(world):
    """Return the phase of the rollout and the state of the first branch's database."""
    return f"{_phase(world)}, {_group_state(world)}"


def _phase(world):
    states, rollout = {row["sync"] for row in world.sight.servers}, world.sight.rollout
    if not states:
        return "no coordinator"
    if "failed" in states:
        return "failed"
    if registry.is_frozen(world):
        return "frozen"
    if rollout.get("state") == "paused":
        return "paused"
    if "held" in states:
        return " ".join(("waiting", *_circumstances(world)))
    if registry.has_open_rollout(world):
        return "in progress"
    return "offline" if states & {"lost", "pending", "unknown"} else "quiet"


def _circumstances(world):
    """Return what distinguishes one waiting change from another."""
    records = world.records
    facts = {
        "staged": len(world.sight.rollout.get("stages", ())) > 1,
        "rotation": any(one.kind == "rotate" for one in records.accepted()),
        "broken": records.broken_versions,
        "jammed": records.jams,
        "signs": any(one.document["variables"].get("sign_version", "0") != "0" for one in records.accepted()),
    }
    return [name for name, is_true in facts.items() if is_true]


def _group_state(world):
    instances = world.databases.running("b1")
    ever_active = [run.role for run in world.records.runs if run.site == "b1" and run.is_active]
    active = [one.process.run.role for one in instances if one.process.run.is_active]
    if not ever_active:
        return "no database"
    if not active:
        return "down"
    if active[0] != ever_active[0]:
        return "failed over"
    if len(document.roles_like(world.document, "db", "b1")) < 2:
        return "single"
    return "protected" if any(one.is_synced for one in instances) else "unprotected"


class Generator:
    def __init__(self, run, rng, coverage, favoured=()):
        self.rng, self.coverage = rng, coverage
        self._run, self.world, self._favoured = run, run.world, favoured

    def advance(self, part):
        """Take one step of this part that has an effect. Return whether it was new in its situation, or None."""
        here = situation(self.world)
        for _ in range(ATTEMPTS):
            steps, weights = self._candidates(part, here)
            if not steps:
                break
            (step,), began_at = self.rng.choices(steps, weights), KERNEL.now
            is_new = self.coverage.count(here, _label(step)) == 1
            self.coverage.note_traits(step)
            if self._run.take(step):
                self._pause()
                times, total_s = self.coverage.costs.get(step.name, (0, 0.0))
                self.coverage.costs[step.name] = (times + 1, total_s + KERNEL.now - began_at)
                return is_new
        return None

    def take_unfamiliar(self, name, **fixed):
        """Take a step of this kind, with the least familiar values for the other arguments."""
        step = self._least_familiar(name, self.draw(), **fixed)
        self.coverage.note_traits(step)
        self._run.take(step)

    def pass_night(self):
        """Let the lines return and the windows open. What a change does to a waiting release often shows only then."""
        world = self.world
        if self.rng.random() < PAUSES:
            self.take("steer", how="pause")
        for site in sorted({one.site for one in world.records.disturbed(math.inf, only={"line"})}):
            self.take("repair_line", site=site)
            self.take("settle", least=RECONNECT_S)
        times = {site: observing.next_restart(world, site) for site in world.document["sites"]}
        for site in sorted(filter(times.get, times), key=times.get):
            if self.take("await_window", site=site):
                self.take("settle")

    def _candidates(self, part, here):
        """The weights are squared, so that a short search tries the central steps in every situation first."""
        draw, steps, weights = self.draw(), [], []
        for name, kind in sorted(registry.STEPS.items()):
            if kind.part != part or not kind.weight or not kind.needs(draw):
                continue
            if step := self._least_familiar(name, draw):
                weight = kind.weight * (1 + 2 * kind.often(draw)) * (6 if name in self._favoured else 1)
                steps.append(step)
                weights.append((weight**2 + self.coverage.untried_weight(name)) * self.coverage.appeal(here, step))
        return steps, weights

    def _least_familiar(self, name, draw, **fixed):
        """Return a step of this kind that can have an effect now, or None."""
        drawn = (_drawn(name, draw, **fixed) for _ in range(ATTEMPTS))
        possible = (step for step in drawn if registry.STEPS[name].when(self.world, **step.arguments))
        draws = self.rng.choice((1, DRAWS))  # otherwise, a step would hardly ever come without options
        return min(itertools.islice(possible, draws), key=self.coverage.familiarity, default=None)

    def draw(self):
        world, taken = self.world, self._run.steps
        branches = [
            msgspec.structs.replace(branch, databases=len(document.roles_like(world.document, "db", name)))
            for name, branch in world.branches.items()
            if name in world.document["sites"]
        ]
        options = [str(step.arguments.get("options", "")) for step in taken]
        return registry.Draw(self.rng, world.chain, branches, options, [step.name for step in taken], world)

    def _pause(self):
        """Usually let the chain come to rest. A fault may only show when a lease or a confirmation period ends."""
        world = self.world
        lasting = world.records.disturbed(KERNEL.now + 1, ignoring={"line", "maintenance", "clock"})
        is_fresh = any(KERNEL.now - one.began_at < 1 and world.databases.running(one.site) for one in lasting)
        if self.rng.random() < 0.15:
            self.take("settle", most=self.rng.choice((0, 1, 3)))
        elif world.records.disturbed(KERNEL.now) and any(deadlines.unconfirmed(world.records, KERNEL.now)):
            self.take("settle", least=UNCONFIRMED_S)
        else:
            self.take("settle", least=LEASE_S if is_fresh and self.rng.random() < 0.7 else 0)

    def take(self, name, **arguments):
        return self._run.take(scenario.step(name, arguments))


def _drawn(name, draw, **fixed):
    choices = registry.STEPS[name].arguments
    arguments = {key: one(draw) if callable(one) else draw.rng.choice(one) for key, one in choices.items()}
    return scenario.Step(name, {key: fixed.get(key, value) for key, value in arguments.items()})


def play_seed(generator):
    """Reach a starting state, and take a few short sequences one after another."""
    starts.reach(generator, generator.rng.choice(starts.possible(generator.world)))
    for part in PARTS * generator.rng.randint(1, 3):
        for _ in range(generator.rng.choice((1, 1, 2) if part == registry.CHANGE else (0, 1, 1))):
            generator.advance(part)
