"""Several accounts write overlapping keys in ten folders with `put`, `apply`, `revert` and `--urgent`, during faults.

Three clients of the coordinator read five of the folders, and a program at each of two sites reads the other five.

1. Unless it was urgent, a value is in use in two places only after one of them has run with it for the stage time.
2. Every exit code is true, and no write fails because of another folder.
3. In the end, all programs have their folder's values, and none of those is wrong.
"""

import collections
import concurrent.futures
import itertools
import json
import math
import random
import threading
import time
from typing import NamedTuple

from tests.drill.keys import faults, team
from tests.support import conditions
from tiercast.api import kv, readers

SHARED, PUBLISHED = [f"team{number}/" for number in range(5)], [f"live/team{number}/" for number in range(5)]
FOLDERS, KEYS, ACCOUNTS, STAGE_S = (*SHARED, *PUBLISHED), "abc", 4, 3
OWN = SHARED[0]
"""Only the first account writes to this folder."""
FAULTS = ("kill the coordinator", "kill a web role", "cut off the coordinator", "restart the coordinator")
COMMANDS = 12  # between two faults
SLACK_S = 0.5  # a program logs a value a moment after it has taken it
OK, MISSING, CONFLICT, FAILED, TIMED_OUT, NO_COORDINATOR, SUPERSEDED = 0, 1, 4, 5, 6, 8, 11
PROGRAM = """
import dataclasses, functools, json, os, sys, time, tiercast
@dataclasses.dataclass
class Team:
    a: str
    b: str
    c: str
log, place, directory, *folders = sys.argv[1:]
file = os.open(log, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
def use(folder, new):
    values = dataclasses.asdict(new)
    os.write(file, json.dumps([time.monotonic(), place, folder, values]).encode() + b"\\n")
    if any(one.startswith("wrong") for one in values.values()):
        raise ValueError("a wrong value")
source = tiercast.Local(directory) if directory else tiercast.Client()
settings = {one: source.settings(one, Team, on_change=functools.partial(use, one)) for one in folders}
for folder, one in settings.items():
    use(folder, one.current)
time.sleep(86400)
"""


class Command(NamedTuple):
    words: tuple
    folder: str
    values: tuple
    began: float
    ended: float
    code: int
    output: str


def find_untried_spreads(uses, urgent):
    """Check the first promise. Each use is the time, the place, the folder and the values of a program."""
    since, tried, found = collections.defaultdict(dict), set(urgent), []
    for at, place, folder, values in sorted(uses, key=lambda one: one[0]):
        own = since[folder]
        tried |= {value for (_, value), first in own.items() if at - first >= STAGE_S - SLACK_S}
        for key in [key for key in own if key[0] == place and key[1] not in values.values()]:
            del own[key]
        for value in values.values():
            others = sorted(other for other, used in own if used == value and other != place)
            if (place, value) not in own and others and value not in tried:
                found.append(f"{place} has taken {value} in {folder}, which {others[0]} was still trying")
            own.setdefault((place, value), at)
    return found


def find_false_code(command, commands, stored, outages):
    """Check the second promise. `stored` has all values that the folders have ever had."""

    def overlaps(began, ended):
        return began < command.ended and command.began < ended

    rivals = [one for one in commands if one is not command and one.folder == command.folder]
    has_rival = any(overlaps(one.began, one.ended) for one in rivals)
    is_outage, is_revert = any(itertools.starmap(overlaps, outages)), command.words[0] == "revert"
    is_wrong, is_urgent = any(one.startswith("wrong") for one in command.values), "--urgent" in command.words
    is_true = {
        OK: not is_wrong and stored.issuperset(command.values),
        MISSING: is_revert,
        CONFLICT: is_revert and has_rival,
        FAILED: not is_urgent
        and (is_wrong or is_outage or ((has_rival or is_revert) and "on_change" in command.output)),
        TIMED_OUT: is_outage,
        NO_COORDINATOR: is_outage and stored.isdisjoint(command.values),
        SUPERSEDED: has_rival and not is_urgent,
    }.get(command.code, False)
    return [] if is_true else [f"`kv {' '.join(command.words)}` has exited with {command.code}: {command.output}"]


class Drill:
    def __init__(self, system, python, seed):
        self.system, self._python, self._seed, self.violations = system, python, seed, []
        self.commands, self._outages, self._urgent = [], [], {f"first-{name}" for name in KEYS}
        self._log, self._over = system.world.root / "logs" / "uses.jsonl", threading.Event()
        self._stored = set()

    def play(self):
        try:
            accounts = self._start()
            with concurrent.futures.ThreadPoolExecutor(ACCOUNTS) as pool:
                writers = [pool.submit(self._keep_writing, *one) for one in enumerate(accounts)]
                try:
                    self._inject_faults(writers)
                finally:
                    self._over.set()
            for writer in writers:
                writer.result()
            self.system.wait(lambda: not self._find_behind(), lambda: f"these programs catch up: {self._find_behind()}")
        except conditions.NotReachedError as error:
            self.violations.append(str(error))
        self.violations += find_untried_spreads(self._read_uses(), self._urgent)
        for command in self.commands:
            self.violations += find_false_code(command, self.commands, self._stored, self._outages)

    def _start(self):
        system, world = self.system, self.system.world
        (file := world.root / "first.json").write_text(json.dumps({one: f"first-{one}" for one in KEYS}), "utf-8")
        for folder in FOLDERS:
            system.run("kv", "apply", str(file), folder, "--yes", "--stage-time", f"{STAGE_S}s", "--save-stages")
        (program := world.root / "team.py").write_text(PROGRAM, encoding="utf-8")
        words, reader = (str(self._python), str(program), str(self._log)), team.Team(system, "reader", "schema:/kv/")
        for place in ("pod1", "pod2", "pod3"):
            world.launch(place, [*reader.inside, *words, place, "", *SHARED])
        for server in ("c1", "n1"):
            world.launch(
                f"at-{server}", [*world.inside[server], *words, server, str(world.directory(server)), *PUBLISHED]
            )
        expected = 3 * len(SHARED) + 2 * len(PUBLISHED)
        system.wait(
            lambda: system.read("readers", readers.Readers, prefix="").current == expected, "all programs report"
        )
        return [team.Team(system, f"writer{number}", "schema:/kv/") for number in range(ACCOUNTS)]

    def _inject_faults(self, writers):
        rng = random.Random(self._seed)
        for name in (*rng.sample(FAULTS, len(FAULTS)), None):
            count = len(self.commands) + COMMANDS
            self.system.wait(
                lambda count=count: len(self.commands) >= count or any(one.done() for one in writers), "more commands"
            )
            if name is not None:
                print(f"{time.strftime('%X')}  {name}, after {len(self.commands)} commands", flush=True)
                self._outages.append([time.monotonic(), math.inf])
                faults.FAULTS[name](self.system, rng)
                self.system.wait(self.system.is_whole, "all servers are ready")
                self._outages[-1][1] = time.monotonic()

    def _keep_writing(self, number, account):
        """Most commands go to the folder that all accounts prefer at the moment, so that they collide."""
        rng = random.Random(f"{self._seed} {number}")
        for count in itertools.takewhile(lambda _: not self._over.is_set(), itertools.count()):
            busy = random.Random(f"{self._seed} {len(self.commands) // 4}").choice(FOLDERS[1:])
            folder = busy if rng.random() < 0.7 else rng.choice(FOLDERS[1:]) if number else OWN
            words, values = self._choose(rng, folder, f"{number}.{count}")
            began, ran = time.monotonic(), account.kv(*words)
            ended, output = time.monotonic(), ran.stdout + ran.stderr
            if values:  # a history keeps only the last values of a key
                self._stored |= self.system.wait(lambda folder=folder: self._read_history(folder), "a history")
            self.commands.append(Command(words, folder, values, began, ended, ran.returncode, output))

    def _choose(self, rng, folder, stamp):
        kind, verb = (
            rng.choice(("good", "good", "good", "wrong", "urgent")),
            rng.choice(("put", "put", "apply", "revert")),
        )
        if verb == "revert":
            return ("revert", folder + rng.choice(KEYS)), ()
        values = {name: f"{kind}-{stamp}{name}" for name in rng.sample(KEYS, 1 if verb == "put" else 2)}
        options = ("--urgent",) * (kind == "urgent")
        self._urgent.update(values.values() if options else ())
        if verb == "put":
            ((name, value),) = values.items()
            return ("put", folder + name, value, *options), (value,)
        (file := self.system.world.root / f"{stamp}.json").write_text(json.dumps(values), encoding="utf-8")
        return ("apply", str(file), folder, "--yes", *options), tuple(values.values())

    def _read_history(self, folder):
        return {one.text for one in self.system.read("history", kv.History, key=folder, prefix=True).entries}

    def _read_uses(self):
        return [json.loads(line) for line in self._log.read_bytes().split(b"\n")[:-1]] if self._log.exists() else []

    def _find_behind(self):
        items = self.system.read("keys", kv.Ranged, key="", prefix=True).items
        stored = {one.key.removeprefix("/kv/"): one.value for one in items}
        last = {(place, folder): values for _, place, folder, values in self._read_uses()}
        return [
            (place, folder, values)
            for (place, folder), values in last.items()
            if any(stored[folder + name] != value or value.startswith("wrong") for name, value in values.items())
        ]
