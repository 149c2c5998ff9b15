"""The command line of the simulation."""

import argparse
import collections
import contextlib
import gc
import importlib
import pathlib
import pkgutil
import signal
import sys

import msgspec

from tests.simulation.chain import mutation, ordinary_days, planted, play, records, registry, scenario, search, shrink
from tests.simulation.linux import host, shortcuts
from tests.support import packages, seeds
from tiercast_core.host import role_types

NOT_PRELOADED = (
    "__main__",
    "coordinator.api.etcd",
    "coordinator.store.backends.etcd",
    "nodeagent.testing",
    "tiercast._coordinator",
)


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.chain")
    parser.add_argument(
        "what",
        nargs="*",
        help="a seed, a range such as 0-299, steps, a file with steps, or the name of a planted bug for its steps",
    )
    parser.add_argument("-v", dest="detail", action="count", default=0, help="print the story; -vv adds all logs")
    parser.add_argument(
        "--with", dest="favoured", action="append", default=[], help="choose this step often in every seed"
    )
    parser.add_argument(
        "--search",
        type=float,
        metavar="SECONDS",
        help="search for this much CPU time, from a new seed unless one is given",
    )
    parser.add_argument("--days", type=int, help="play each seed as a story of this many ordinary days")
    parser.add_argument("--shrink", action="store_true", help="shorten each failing scenario")
    parser.add_argument(
        "--plant",
        default="",
        help="plant this bug; `own` plants each bug whose steps are played, and `all` counts what --search finds",
    )
    parser.add_argument("--first", action="store_true", help="stop at the first failure")
    parser.add_argument("--json", action="store_true", help="print one object for each run")
    options = parser.parse_args()
    if not (options.what or options.search):
        parser.error("name what to play, or pass --search")
    if options.search:
        options.what = options.what or [str(seeds.draw() * scenario.SEEDS_PER_CHAIN)]
        print(f"searching from seed {options.what[0]}", file=sys.stderr, flush=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the files are removed
    prepare()
    if options.search:
        return _search_for_planted_bugs(options) if options.plant == "all" else _search(options)
    outcomes = []
    with contextlib.closing(play.Player(options.detail)) as player:
        for name, one in _scenarios(options):
            outcomes.append(_run(player, name, one, options))
            if outcomes[-1].promise and options.first:
                break
    failed = sum(bool(outcome.promise) for outcome in outcomes)
    cpu_s, simulated_s = (sum(getattr(one, field) for one in outcomes) for field in ("cpu_s", "simulated_s"))
    print(
        f"{failed} of {len(outcomes)} failed; {simulated_s:.0f} s simulated in {cpu_s:.1f} s of CPU",
        file=sys.stderr,
    )
    if options.detail or len(outcomes) > 1:
        _print_unchecked(*outcomes)
    return 1 if failed else 0


def _search(options):
    def announce(finding):
        if not options.json:
            _print_failure(f"after {finding.after_cpu_s:.0f} s of CPU", finding.outcome)

    searcher = search.Search(options.search, announce, options.plant, stops_at_first=options.first)
    progress = searcher.run(int(options.what[0]))
    with contextlib.closing(play.Player()) as player:
        for finding in progress.findings.values() if options.shrink else ():
            finding.outcome = _shrunk(player, finding.outcome, options.plant)
            announce(finding)
    if options.json:
        print(msgspec.json.encode(progress).decode())
    print(
        f"{len(progress.findings)} kinds of failure in {progress.sequences} sequences on {progress.chains} chains; "
        f"{sum(map(len, progress.coverage.tried.values()))} combinations of situation and step "
        f"in {progress.cpu_s:.0f} s of CPU",
        file=sys.stderr,
    )
    _print_unchecked(progress)
    return 1 if progress.findings else 0


def _search_for_planted_bugs(options):
    searcher, found = search.Search(options.search, lambda _finding: None, stops_at_first=True), set()
    for bug, finding in mutation.find_bugs(searcher, int(options.what[0]), planted.BUGS):
        _print_failure(f"{bug or 'no planted bug'}, after {finding.after_cpu_s:.0f} s of CPU", finding.outcome)
        found.add(bug)
    missed = [bug for bug in planted.BUGS if bug not in found]
    print(
        f"found {len(planted.BUGS) - len(missed)} of {len(planted.BUGS)} planted bugs "
        f"in {searcher.progress.cpu_s:.0f} s of CPU; missed: {', '.join(missed) or 'none'}",
        file=sys.stderr,
    )
    return 1 if "" in found else 0


def _print_unchecked(*results):
    """Print the exemptions of some outcomes or of a search, and how often each optional check was switched off."""
    exemptions, checks = (
        sum((collections.Counter(getattr(one, field)) for one in results), collections.Counter())
        for field in ("exemptions", "checks")
    )
    for limit, count in exemptions.most_common():
        print(f"{count:7} excused by {limit}", file=sys.stderr)
    for check in (records.DELAYS, records.ROLLBACK_TARGET):
        own = {key: count for key, count in checks.most_common() if key.startswith(check)}
        total = sum(own.values())
        print(f"{check} was off in {total - own.pop(check, 0)} of {total} evaluations", file=sys.stderr)
        for key, count in own.items():
            print(f"{count:7} {key.removeprefix(f'{check} ')}", file=sys.stderr)


def _print_failure(name, outcome):
    print(f"{name}: {outcome.problem}\n    " + outcome.scenario.replace("\n", "\n    "), flush=True)


def _shrunk(player, outcome, bug):
    failing = msgspec.structs.replace(scenario.parse(outcome.scenario), bug=bug)
    return shrink.shrink(failing, outcome, player.play)[1]


def prepare():
    """Do once what every run would otherwise repeat."""
    host.install()
    shortcuts.install()
    registry.load()
    for package in map(importlib.import_module, packages.PRODUCT):
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            if not any(part in module.name for part in NOT_PRELOADED):
                importlib.import_module(module.name)
    role_types.load()
    gc.collect()
    gc.freeze()


def _scenarios(options):
    for word in options.what:
        first, _, last = word.partition("-")
        if first.isdecimal():
            for seed in range(int(first), int(last or first) + 1):
                story = options.days and scenario.parse(ordinary_days.story(seed, options.days))
                yield f"seed {seed}", story or scenario.generate(seed, options.favoured)
        elif word in planted.STORIES:
            yield word, scenario.parse(planted.STORIES[word])
        elif "branch name=" in word:
            yield "steps", scenario.parse(word)
        else:
            yield word, scenario.parse(pathlib.Path(word).read_text())


def _run(player, name, one, options):
    own_bug = name if name in planted.BUGS else ""
    one = msgspec.structs.replace(one, bug=own_bug if options.plant == "own" else options.plant)
    outcome = player.play(one)
    if outcome.promise and options.shrink:
        outcome = _shrunk(player, outcome, one.bug)
    if options.json:
        print(msgspec.json.encode({"name": name, **msgspec.structs.asdict(outcome)}).decode())
    elif outcome.promise:
        _print_failure(name, outcome)
    sys.stdout.flush()
    return outcome
