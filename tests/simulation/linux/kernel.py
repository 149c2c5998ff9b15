"""The virtual clock and the processes of all machines.

Every process has a greenlet for its blocking code, and all callbacks of all event loops wait in one queue. Time passes
only when nothing is ready to run, so a run depends on its seed alone. A process that is killed never runs again: its
`finally` blocks are skipped, as they are after SIGKILL.
"""

import asyncio
import collections
import contextvars
import heapq
import itertools
import random
import signal

import greenlet

BOOTED_AT = 1000.0
WALL_AT_START = 1_741_597_200.0  # Monday, 10 March 2025, 09:00 UTC
SPINS = 2000  # after so many callbacks in one instant, a process is polling, which takes time
SPIN_S = 0.002
_IDS = itertools.count(1)


class Call:
    """A callback that waits for its turn. It has the methods of asyncio's handles."""

    __slots__ = ("arguments", "callback", "context", "due", "loop", "process")

    def __init__(self, process, loop, callback, arguments, context):
        self.process, self.loop, self.context = process, loop, context
        self.callback, self.arguments = callback, arguments
        self.due = 0.0

    def cancel(self):
        self.callback = self.arguments = None

    def cancelled(self):
        return self.callback is None

    def when(self):
        return self.due


class Machine:
    """One computer. `lan` names its private network, and is empty if every machine can reach its addresses."""

    def __init__(self, name, address, lan=""):
        self.name, self.lan = name, lan
        self.addresses = [address]
        self.is_on = True
        self.boots = 1
        self.serial = name
        """Identifies the hardware."""
        self.booted_at = 0.0
        self.clock_error_s = 0.0
        self.full_folder = ""
        self.processes = {}
        self.last_pid = 100
        self.dialled = set()
        """Every address to which the machine has tried to connect."""

    @property
    def boot_id(self):
        return f"{self.name}-{id_of(self)}-{self.boots}"


class Process:
    """One process of a machine."""

    def __init__(self, machine, name, parent=None):
        machine.last_pid += 1
        self.machine, self.name, self.parent = machine, name, parent
        self.pid = machine.last_pid
        self.boot_id = machine.boot_id
        self.environment = {}
        self.is_alive = True
        self.status = None
        self.pauses = 0
        self.postponed = []
        """The callbacks that became due while the process was paused."""
        self.handlers = {}
        self.at_exit = {}
        """The functions that release the resources of the process or tell others about its exit, by any key."""
        self.streams = None
        machine.processes[self.pid] = self


class Kernel:
    def __init__(self):
        self.now = BOOTED_AT
        self.skipped_s = 0.0
        """How far the calendar has been moved forward without simulating the time in between."""
        self.random = random.Random(0)
        self.ready = collections.deque()
        self.outside = Process(Machine("outside", "192.0.2.1"), "simulation")
        self.current = self.outside
        self.calls = 0
        self.crashed = lambda _process, _problem: None
        """Is notified of each exception that ends a process or escapes from a callback."""
        self.failure = None
        self.numbers = 0
        self._timers = []
        self._scheduler = greenlet.getcurrent()
        self._greenlets = []  # collecting a greenlet would run its `finally` blocks

    @property
    def wall(self):
        return WALL_AT_START + self.now - BOOTED_AT + self.skipped_s

    def number(self):
        self.numbers += 1
        return self.numbers

    # --- callbacks ------------------------------------------------------------------------------------------------

    def at(self, due, call):
        call.due = due
        self.numbers += 1
        heapq.heappush(self._timers, (due, self.numbers, call))
        return call

    def after(self, delay_s, callback, *arguments, process=None):
        """Call a function later. If it belongs to a process, it waits for a pause and is dropped after an exit."""
        return self.at(self.now + delay_s, Call(process or self.outside, None, callback, arguments, None))

    def fail(self, problem):
        """End `run` with this exception, from wherever the problem was noticed."""
        self.failure = self.failure or problem

    def run(self, duration_s, until=None):
        """Let time pass. Return whether the function `until` became true, which ends the call early."""
        end, timers, ready = self.now + duration_s, self._timers, self.ready
        while True:
            self._run_ready()
            if self.failure is not None:
                raise self.failure
            if until is not None and until():
                return True
            while timers and timers[0][2].callback is None:
                heapq.heappop(timers)
            due = min(timers[0][0] if timers else end + 1, self.now + SPIN_S if ready else end + 1)
            if due > end:
                self.now = max(self.now, end)
                return False
            self.now = max(self.now, due)
            while timers and timers[0][0] <= self.now:
                ready.append(heapq.heappop(timers)[2])

    def _run_ready(self):
        ready, running, left = self.ready, None, SPINS
        while ready and left:
            call = ready.popleft()
            process = call.process
            if call.callback is None or not process.is_alive:
                continue
            if process.pauses:
                process.postponed.append(call)
                continue
            left -= 1
            self.current = process
            if call.loop is not running:
                running = call.loop
                asyncio._set_running_loop(running)
            try:
                if call.context is None:
                    call.callback(*call.arguments)
                else:
                    call.context.run(call.callback, *call.arguments)
            except Exception as problem:
                if process is self.outside:
                    raise
                self.crashed(process, problem)
        self.calls += SPINS - left
        self.current = self.outside
        asyncio._set_running_loop(None)

    # --- blocking code --------------------------------------------------------------------------------------------

    def start(self, process, main, delay_s=0.0):
        """Run the function `main` as the process. Its result is the exit status."""

        def live():
            try:
                status = main()
            except SystemExit as ended:
                status = ended.code
            except Exception as problem:  # noqa: BLE001 it ends the process, as in a real interpreter
                self.crashed(process, problem)
                status = 1
            self.end(process, status or 0)

        self.start_thread(process, live, delay_s)

    def start_thread(self, process, function, delay_s=0.0):
        thread = greenlet.greenlet(function, self._scheduler)
        thread.gr_context = contextvars.Context()
        self._greenlets.append(thread)
        self.after(delay_s, thread.switch, process=process)

    @property
    def may_block(self):
        return greenlet.getcurrent() is not self._scheduler

    def block(self, register, timeout_s=None):
        """Suspend the calling process. `register` receives the function that resumes it."""
        assert self.may_block, "a blocking call in an event loop"
        wake = Call(self.current, None, None, (), None)
        thread = greenlet.getcurrent()

        def resume():
            if wake.callback is None and wake.arguments is not None:
                wake.callback = thread.switch
                self.ready.append(wake)

        register(resume)
        timer = None if timeout_s is None else self.after(timeout_s, resume)
        self._scheduler.switch()
        wake.cancel()
        if timer is not None:
            timer.cancel()

    def sleep(self, duration_s):
        if self.may_block:
            self.block(lambda _resume: None, duration_s)

    # --- signals --------------------------------------------------------------------------------------------------

    def send(self, process, number):
        handler = process.handlers.get(number)
        if handler is None:
            self.end(process, -number)
        else:
            self.after(0.0, handler, process=process)

    def end(self, process, status=-signal.SIGKILL):
        if not process.is_alive:
            return
        process.is_alive, process.status = False, status
        del process.machine.processes[process.pid]
        for release in list(process.at_exit.values()):
            release()

    def pause(self, process):
        process.pauses += 1

    def resume(self, process):
        process.pauses -= 1
        if not process.pauses:
            self.ready.extend(process.postponed)
            process.postponed.clear()

    def power_off(self, machine):
        machine.is_on = False
        for process in reversed(list(machine.processes.values())):
            self.end(process)

    def power_on(self, machine):
        machine.is_on, machine.booted_at = True, self.now - 10.0
        machine.boots += 1


def id_of(thing):
    """Return a number for an object that is the same in every run of a seed, unlike the object's address."""
    if not hasattr(thing, "simulated_id"):
        thing.simulated_id = next(_IDS)
    return thing.simulated_id


KERNEL = Kernel()
