"""A program of the drill for keys: `python program.py SETTINGS` runs all workloads with one of the two clients.

The program runs on the Python of the installation under test, so it imports only the standard library and `tiercast`.
It appends what it observes to a journal, and keeps a summary in a status file. While the file `rest` exists, each
workload waits at the end of its round, so that the drill can count what the program has left behind.
"""

import asyncio  # noqa: TID251 the program uses the client for asyncio
import collections
import contextlib
import functools
import inspect
import json
import pathlib
import random
import sys
import threading
import time
import traceback

import workloads

import tiercast
from tiercast import aio, transport

RETRY_S = 300.0  # longer than any outage, because each write with an unknown outcome doubles the checker's work
STATUS_S = 0.3


class Program:
    """The clients and the records of one program. Its coroutines never suspend if the client is the blocking one."""

    def __init__(self, settings):
        self.name, self.server, self.document = settings["name"], settings["server"], settings["document"]
        self.is_async = self.name == "asyncio"
        self.random = random.Random(f"{settings['seed']} {self.name}")
        self.client = self.new_client()
        self.own_client = settings["token"] and self.new_client(settings["token"])
        """If the system keeps histories, a client whose account has the program's name."""
        self.local = self.new_local(settings["directory"])
        self.directory = settings["directory"]
        self._pause_s = settings["pause_s"]
        self.rounds, self.outages, self.violations, self.resting = {}, 0, [], set()
        self.written_revision = self.watched_revision = 0
        self._folder = pathlib.Path(settings["folder"])
        self._journal = (self._folder / f"{self.name}.journal").open("ab", buffering=0)

    def new_client(self, token=""):
        client = tiercast.Client(retry=RETRY_S, token=token)
        return aio.Client(client) if self.is_async else client

    def new_local(self, directory):
        return (aio.Local if self.is_async else tiercast.Local)(directory)

    def record(self, *fields):
        self._journal.write(json.dumps(fields).encode() + b"\n")

    async def sleep(self, duration_s):
        await self.result((asyncio.sleep if self.is_async else time.sleep)(duration_s))

    async def result(self, returned):
        """Return the result of a call of either client."""
        return await returned if inspect.isawaitable(returned) else returned

    async def next_batch(self, watch):
        """Return the next batch of either client's watch, or None if the watch has ended."""
        return await anext(watch, None) if self.is_async else next(watch, None)

    @contextlib.asynccontextmanager
    async def holding(self, manager):
        if self.is_async:
            async with manager as held:
                yield held
        else:
            with manager as held:
                yield held

    def spawn(self, coroutine):
        """Run a coroutine in a task or a thread, and return a function that says whether it has ended."""
        if self.is_async:
            return asyncio.ensure_future(coroutine).done
        thread = threading.Thread(target=_drive, args=(coroutine,), daemon=True)
        thread.start()
        return lambda: not thread.is_alive()

    async def repeat(self, name, workload):
        """Play rounds of a workload until it fails with anything but an outage."""
        self.rounds[name] = 0
        while True:
            while (self._folder / "rest").exists():
                self.resting.add(name)
                await self.sleep(STATUS_S)
            self.resting.discard(name)
            try:
                await workload(self)
                self.rounds[name] += 1
                if self._pause_s:
                    await self.sleep(self.random.uniform(0, self._pause_s))
            except Exception as error:  # noqa: BLE001 the drill reports every other failure
                if not (isinstance(error, tiercast.TiercastError) and transport.is_temporary(error)):
                    self.report_failure(name, error)
                    del self.rounds[name]
                    return
                self.outages += 1
                await self.sleep(0.1)

    async def follow(self):
        try:
            await workloads.follow_registers(self)
        except Exception as error:  # noqa: BLE001 as above
            self.report_failure("follow_registers", error)

    def report_failure(self, name, error):
        traceback.print_exception(error)
        self.violations.append(f"{name} of the {self.name} client failed with {type(error).__name__}: {error}")

    async def run(self, calls):
        running = [self.spawn(self.follow())]
        running += [self.spawn(self.repeat(name, workload)) for name, workload in workloads.select(self).items()]
        await self.sleep(STATUS_S)
        while running:
            rounds = dict(self.rounds)
            status = {
                "rounds": rounds, "busy": sorted(rounds.keys() - self.resting.copy()), "outages": self.outages,
                "violations": self.violations, "calls": dict(calls),
                "written": self.written_revision, "watched": self.watched_revision,
            }  # fmt: skip
            draft = self._folder / f"{self.name}.draft"
            draft.write_text(json.dumps(status), encoding="utf-8")
            draft.replace(draft.with_suffix(".status"))
            await self.sleep(STATUS_S)


def _drive(coroutine):
    with contextlib.suppress(StopIteration):
        coroutine.send(None)


def count_public_calls(program):
    """Return a counter with every public method, property and function, which counts the workloads' uses."""
    calls = collections.Counter()

    def counting(name, function):
        calls[name] = 0

        @functools.wraps(function)
        def call(*arguments, **options):
            calls[name] += sys._getframe(1).f_globals is vars(workloads)
            return function(*arguments, **options)

        return call

    watch = program.client.watch("unused")
    owners = {"aio.Client": aio.Client, "aio.Local": aio.Local, "aio": aio}
    owners |= {name: getattr(tiercast, name) for name in ("Client", "Local", "Lease", "Lock", "Registration")}
    if type(watch).__name__ == "Watch":  # a plain generator up to 0.7.0
        owners["aio.Watch" if program.is_async else "Watch"] = type(watch)
    for prefix, owner in owners.items():
        for name, member in list(vars(owner).items()):
            if name.startswith("_") or (owner is aio and getattr(member, "__module__", "") != aio.__name__):
                continue
            if isinstance(member, property):
                setattr(owner, name, property(counting(f"{prefix}.{name}", member.fget)))
            elif isinstance(member, classmethod):
                setattr(owner, name, classmethod(counting(f"{prefix}.{name}", member.__func__)))
            elif inspect.isfunction(member):
                setattr(owner, name, counting(f"{prefix}.{name}", member))
    return calls


def main():
    program = Program(json.loads(pathlib.Path(sys.argv[1]).read_bytes()))
    (asyncio.run if program.is_async else _drive)(program.run(count_public_calls(program)))


if __name__ == "__main__":
    main()
