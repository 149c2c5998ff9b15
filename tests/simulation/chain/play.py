"""Plays each scenario in a child process, so that no run sees what another run has left in memory."""

import functools
import gc
import hashlib
import os
import pathlib
import random
import resource
import signal
import sys
import tempfile
import time
import traceback

import msgspec

from nodeagent.supervision import memory_directory
from tests.simulation.chain import ending, generator, planted, records, registry, scenario, world
from tests.simulation.linux import folders, kernel
from tests.simulation.linux.kernel import KERNEL
from tests.simulation.linux.network import NETWORK
from tiercast_core.host import logs

CPU_S = 300
STORY, LOGS = 1, 2
"""The levels of detail: what the operator and the programs do, and also the logs of all processes."""


class Player:
    """Keeps the last chain that it has set up in a child process, which forks again for each scenario."""

    def __init__(self, detail=0):
        self._detail = detail
        self._key = self._child = None

    def play(self, one):
        if one.setup != self._key:
            self.close()
            self._key = one.setup
            self._found(one)
        self._requests.write(msgspec.json.encode(one) + b"\n")
        self._requests.flush()
        return msgspec.json.decode(self._answers.readline(), type=records.Outcome)

    def _found(self, one):
        self._folder = temporary_folder()
        requests, answers = os.pipe(), os.pipe()

        def serve():
            os.close(requests[1])
            _serve(Run(one, self._folder, self._detail), os.fdopen(requests[0], "rb"), answers[1])

        self._child = _fork(serve)
        os.close(requests[0])
        os.close(answers[1])
        self._requests, self._answers = os.fdopen(requests[1], "wb"), os.fdopen(answers[0], "rb")

    def close(self):
        if self._child is not None:
            self._requests.close()
            os.waitpid(self._child, 0)
            self._answers.close()
            folders.remove(self._folder)
            self._key = self._child = None


class Run:
    """One chain and the steps that it has taken. A process can have only one."""

    def __init__(self, one, root, detail=0):
        self.steps = []
        self._depth = 0
        self._scenario, self._folder = one, f"{root}/run"
        self.story = _Story(self._folder, detail)
        _enter(one.seed // scenario.SEEDS_PER_CHAIN, self._folder, self.story)
        self.world = world.World(one.chain, one.branches, self.story.tell)

    def begin(self, one):
        """Begin a scenario on the chain, which has been founded."""
        self._scenario = one
        KERNEL.random.seed(f"steps {one.seed}")  # seed 0 must not repeat the IDs and keys of the founding
        for bug in filter(None, one.bug.split(",")):
            planted.BUGS[bug]()

    def take(self, step):
        """Take a step, and return whether it had an effect."""
        chain = self.world
        self.steps.append(step)
        chain.tell(f"step: {step}")
        effects, number = chain.effects, chain.number
        site, server = step.arguments.get("site"), step.arguments.get("server")
        if (not site or site in chain.document["sites"]) and (not server or server in chain.document["servers"]):
            registry.STEPS[step.name].function(chain, **step.arguments)
        if requests := chain.records.requests[number:]:
            return not all(request.is_refused for request in requests)
        return chain.effects > effects

    def in_copy(self, main):
        """Call a function in a child process that has its own copy of the files. Return whether it has finished."""
        kept = f"{self._folder}-{self._depth}-kept"
        pathlib.Path(self._folder).rename(kept)

        def in_own_files():
            self._depth += 1
            folders.take_copy(kept, self._folder)
            main()

        has_finished = in_child(in_own_files)
        folders.remove(self._folder)
        pathlib.Path(kept).rename(self._folder)
        return has_finished

    def __str__(self):
        return str(msgspec.structs.replace(self._scenario, steps=tuple(self.steps)))


def temporary_folder():
    return tempfile.mkdtemp(prefix="chain-", dir="/dev/shm" if os.access("/dev/shm", os.W_OK) else None)


def in_child(main):
    return os.waitpid(_fork(main), 0)[1] == 0


def _fork(main):
    sys.stdout.flush()
    if child := os.fork():
        return child
    status = 1
    try:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        resource.setrlimit(resource.RLIMIT_CPU, (CPU_S, CPU_S))
        main()
        sys.stdout.flush()
        status = 0
    except Exception:  # noqa: BLE001 the child must never return to its caller
        traceback.print_exc(file=sys.__stderr__)
    finally:
        os._exit(status)


def _serve(run, requests, answers):
    """Set up a chain, and then answer each scenario with its outcome."""
    founding = attempt(run.world.found, run)

    def play(one):
        outcome = founding if founding.promise else attempt(lambda: _live(run, one), run)
        outcome.cpu_s += 0.0 if founding.promise else founding.cpu_s
        os.write(answers, msgspec.json.encode(outcome) + b"\n")

    for line in requests:
        if not run.in_copy(functools.partial(play, msgspec.json.decode(line, type=scenario.Scenario))):
            os.write(answers, msgspec.json.encode(records.Outcome("error", "the run did not finish")) + b"\n")
        founding.cpu_s = 0.0


def attempt(act, run):
    """Call a function that takes steps, and return the outcome of the run."""
    outcome = records.Outcome()
    try:
        act()
    except records.BrokenPromiseError as broken:
        outcome = records.Outcome(broken.promise, f"{run.story.clock} {broken}"[:4000])
    except Exception:  # noqa: BLE001 a fault of the simulation is reported like any other
        outcome = records.Outcome("error", traceback.format_exc()[-4000:])
    outcome.digest, outcome.cpu_s = run.story.digest.hexdigest(), time.process_time()
    outcome.steps, outcome.simulated_s = len(run.steps), KERNEL.now - kernel.BOOTED_AT
    outcome.scenario, outcome.exemptions = str(run), dict(run.world.records.exemptions)
    outcome.checks = dict(run.world.records.checks)
    return outcome


def _live(run, one):
    run.begin(one)
    for step in one.steps:
        run.take(step)
    if one.favoured is not None:
        generator.play_seed(generator.Generator(run, random.Random(one.seed), generator.Coverage(), one.favoured))
    ending.finish(run.world)


def _enter(seed, folder, story):
    gc.disable()
    pathlib.Path(folder).mkdir()
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(HOME=folder, TIERCAST_DEFAULT_USER="root", TIERCAST_TRACE="1", TZ="UTC")
    time.tzset()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    memory_directory.BASES = (folder,)
    random.seed(seed)
    KERNEL.random.seed(seed)
    NETWORK.salt = seed % 2**32
    KERNEL.crashed = story.crashed
    logs.Log._write = lambda _log, *given, **named: story.log(*given, **named)


class _Story:
    def __init__(self, folder, detail):
        self.digest = hashlib.blake2b(digest_size=8)
        self._folder, self._detail = folder, detail

    @property
    def clock(self):
        return f"[{KERNEL.now - kernel.BOOTED_AT:7.2f} {time.strftime('%a %H:%M', time.gmtime(KERNEL.wall))}]"

    def tell(self, text):
        text = text.replace(f"{self._folder}/", "")
        self.digest.update(f"{KERNEL.now:.3f} {text.partition(chr(10))[0]}".encode())
        if self._detail:
            print(self.clock, text.replace("\n", "\n" + " " * 22), file=sys.__stdout__)

    def log(self, level, phrase, facts, exception=False):
        process = KERNEL.current
        if exception:
            self.crashed(process, sys.exception())
        elif self._detail >= LOGS and level > 10:
            fields = " ".join(f"{name}={value}" for name, value in facts.items())
            print(self.clock, f"  {process.machine.name} {process.name}: {phrase} {fields}", file=sys.__stdout__)

    def crashed(self, process, problem):
        stack = "".join(traceback.format_exception(problem))[-3000:]
        KERNEL.fail(records.BrokenPromiseError("crash", f"{process.name} on {process.machine.name}:\n{stack}"))
