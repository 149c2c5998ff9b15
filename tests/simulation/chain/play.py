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

from coordinator.host import logs
from nodeagent.supervision import memory_directory
from tests.simulation.chain import ending, planted, records, registry, scenario, world
from tests.simulation.linux import folders, kernel
from tests.simulation.linux.kernel import KERNEL
from tests.simulation.linux.network import NETWORK

CPU_S = 300
STORY, LOGS = 1, 2
"""The levels of detail: what the operator and the programs do, and also the logs of all processes."""


class Player:
    """Keeps the last chain that it has set up in a child process, which forks again for each scenario."""

    def __init__(self, detail=0):
        self._detail = detail
        self._key = self._child = None

    def play(self, one):
        key = (one.seed // scenario.SEEDS_PER_CHAIN, one.chain, one.branches)
        if key != self._key:
            self.close()
            self._key = key
            self._found()
        self._requests.write(msgspec.json.encode(one) + b"\n")
        self._requests.flush()
        return msgspec.json.decode(self._answers.readline(), type=records.Outcome)

    def _found(self):
        self._folder = tempfile.mkdtemp(
            prefix="chain-", dir="/dev/shm" if os.access("/dev/shm", os.W_OK) else None
        )
        requests, answers = os.pipe(), os.pipe()

        def serve():
            os.close(requests[1])
            _serve(self._key, self._folder, self._detail, os.fdopen(requests[0], "rb"), answers[1])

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


def _serve(key, root, detail, requests, answers):
    """Set up a chain, and then answer each scenario with its outcome."""
    folder, original = f"{root}/run", f"{root}/original"
    story = _Story(folder, detail)
    _enter(key[0], folder, story)
    chain = world.World(*key[1:], story.tell)
    founding = _outcome(chain.found, story)
    pathlib.Path(folder).rename(original)

    def play(one):
        folders.take_copy(original, folder)
        KERNEL.random.seed(one.seed)
        outcome = founding if founding.promise else _outcome(lambda: _live(chain, one, story), story)
        outcome.cpu_s += 0.0 if founding.promise else founding.cpu_s
        os.write(answers, msgspec.json.encode(outcome) + b"\n")

    for line in requests:
        one = msgspec.json.decode(line, type=scenario.Scenario)
        if os.waitpid(_fork(functools.partial(play, one)), 0)[1]:
            os.write(answers, msgspec.json.encode(records.Outcome("error", "the run did not finish")) + b"\n")
        folders.remove(folder)
        founding.cpu_s = 0.0


def _outcome(act, story):
    outcome = records.Outcome()
    try:
        act()
    except records.BrokenPromiseError as broken:
        outcome = records.Outcome(broken.promise, f"{story.clock} {broken}"[:4000])
    except Exception:  # noqa: BLE001 a fault of the simulation is reported like any other
        outcome = records.Outcome("error", traceback.format_exc()[-4000:])
    outcome.digest, outcome.cpu_s = story.digest.hexdigest(), time.process_time()
    outcome.steps, outcome.simulated_s = story.steps, KERNEL.now - kernel.BOOTED_AT
    return outcome


def _live(chain, one, story):
    if one.bug:
        planted.BUGS[one.bug]()
    for step in one.steps:
        story.steps += 1
        _take(chain, step)
    ending.finish(chain)


def _take(chain, step):
    chain.tell(f"step: {step}")
    site, server = step.arguments.get("site"), step.arguments.get("server")
    if (not site or site in chain.document["sites"]) and (not server or server in chain.document["servers"]):
        registry.STEPS[step.name].function(chain, **step.arguments)


def _enter(seed, folder, story):
    gc.disable()
    pathlib.Path(folder).mkdir()
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(HOME=folder, TIERCAST_TRACE="1", TZ="UTC")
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
        self.steps = 0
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
            print(
                self.clock, f"  {process.machine.name} {process.name}: {phrase} {fields}", file=sys.__stdout__
            )

    def crashed(self, process, problem):
        stack = "".join(traceback.format_exception(problem))[-3000:]
        KERNEL.fail(
            records.BrokenPromiseError("crash", f"{process.name} on {process.machine.name}:\n{stack}")
        )
