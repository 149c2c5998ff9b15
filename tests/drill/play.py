"""Plays one drill: builds a chain from a seed, performs steps, ends the faults, and checks the promises throughout."""

import collections
import importlib
import pathlib
import random
import time

from tests.drill import chain as chains
from tests.drill import changes, coordinators, faults, promises, steps

for _file in sorted(pathlib.Path(__file__).parent.glob("[a-z]*.py")):
    importlib.import_module(f"tests.drill.{_file.stem}")  # registers the module's steps

CONVERGE_S = 180
REPEAT_PENALTY = 4
"""Each time a kind of step is played, it becomes this many times less likely, because a drill has few steps."""
RECOVERIES = {
    "line": "reconnect",
    "power-cut": "power-on",
    "stop-server": "power-on",
    "restore": "back-up",
    "upgrade": "install-release",
    "close-branch": "open-branch",
}
"""Steps that are enabled together."""


def generate_branches(seed):
    rng = random.Random(f"chain {seed}")
    return [
        chains.Branch(name, rng.choice((2, 2, 3)), rng.choice((1, 2)), rng.choice((0, 3, 3)))
        for name in ("north", "south")
    ]


def has_three_coordinators(seed):
    return seed % 2 == 1


def enabled_kinds(seed):
    """A small random subset of the kinds of step, so that rare combinations occur."""
    rng = random.Random(f"kinds {seed}")
    weighted = [
        name for name, kind in sorted(steps.KINDS.items()) if name != "lose-coordinator" for _ in range(kind.weight)
    ]
    enabled = {"release", *rng.sample(weighted, rng.randint(4, 9))}
    enabled |= {"lose-coordinator"} if has_three_coordinators(seed) else set()
    enabled |= {"release-signs-while-the-shop-waits", "hold-signs-during"} if seed % 3 else set()
    return enabled | {RECOVERIES[name] for name in enabled if name in RECOVERIES}


def generate_steps(chain, seed, count):
    """Yield steps that make sense in the chain's state at the time."""
    rng = random.Random(f"steps {seed}")
    enabled, played = enabled_kinds(seed), collections.Counter()
    for _ in range(count):
        choices = {name: steps.KINDS[name].choices(chain) for name in sorted(enabled)}
        possible = [name for name in choices if choices[name]]
        weights = [steps.KINDS[name].weight / REPEAT_PENALTY ** played[name] for name in possible]
        (name,) = rng.choices(possible, weights)
        played[name] += 1
        yield name, *rng.choice(choices[name])


def play(chain, seed, planned):
    """Return the violations that the first failing step caused, or an empty list."""
    chain.start_head_office()
    for branch in generate_branches(seed):
        print(f"{branch.name}: {branch.size} servers, {branch.relays} relays, standby: {bool(branch.standby_order)}")
        chain.prepare_branch(branch)
    if _converge(chain):
        raise chains.SetupError(f"the first document did not converge:\n{chain.run('status').stdout}")
    if has_three_coordinators(seed):
        print("hq: three coordinators")
        coordinators.add(chain)
    for name, *words in planned:
        promises.close_periods(chain)
        print(f"{chain.record.clock():>9}  {' '.join((name, *words))}", flush=True)
        steps.KINDS[name].perform(chain, *words)
        time.sleep(promises.SEEN_S)
        if violations := promises.check(chain):
            return violations
    print(f"{chain.record.clock():>9}  the faults end", flush=True)
    faults.end_all(chain)
    return promises.check(chain) or _converge(chain) or promises.check(chain)


def _converge(chain):
    """Apply the operator's document without a window, and wait until the branches run it."""
    changes.plain(chain)
    for name in chain.branches if "frozen" in chain.notes else ():
        chain.run("thaw", "--site", name)
    if not chains.until(lambda: chain.apply("--now", "--replace").returncode not in changes.REJECTED, 30):
        return [f"P7: the operator's document is rejected: {chain.apply('--now', '--replace').stderr}"]
    if chains.until(
        lambda: _runs_the_document(chain) and not chain.run("status", "--exit-code").returncode, CONVERGE_S
    ):
        time.sleep(promises.SEEN_S)
        return []
    status = chain.run("status", "--exit-code")
    promise = "P7: the chain did not converge" if status.returncode else "P4: `status` reports success"
    seen = {name: (client.answers, chain.writers[name].active) for name, client in chain.clients.items()}
    return [f"{promise}; the branches run {seen}\n{status.stdout}"]


def _runs_the_document(chain):
    return all(
        set(chain.clients[name].answers.values()) == {(branch.release, branch.password)}
        and chain.writers[name].active
        and (chain.writers[name].synced or not branch.standby_order)
        for name, branch in chain.branches.items()
    )
