"""Starts worker processes and simulated programs, in the place of `nodeagent.supervision.launcher.LinuxLauncher`."""

import errno
import importlib
import math
import os
import signal
import sys

import anyio

from nodeagent.main import node
from tests.simulation.linux import kernel, standard_library
from tests.simulation.linux.kernel import KERNEL
from tiercast_core import effects
from tiercast_core.host import event_loop

PROGRAMS = {}
"""For the base name of each simulated executable, the function that runs it. It gets the process and the command."""
WORKER_START_S = (0.05, 0.4)


def find(identity):
    """Return the running process of this machine that has the identity, or None."""
    process = KERNEL.current.machine.processes.get(identity.pid)
    return process if process is not None and process.boot_id == identity.boot_id else None


def send(identity, number):
    if (process := find(identity)) is not None:
        KERNEL.send(process, number)


def _run_python(argv):
    """Run a worker process, or a module with a coroutine `_main`, such as the one that copies the store."""
    if "-m nodeagent " in " ".join(argv):
        return node.main(argv[-1])
    sys.argv = list(argv[argv.index("-m") + 1 :])
    return event_loop.run(importlib.import_module(sys.argv[0])._main)


class Launcher:
    def __init__(self, *, bound=False):
        self._is_bound = bound
        self._children = {}

    def spawn(self, command):
        parent, name = KERNEL.current, os.path.basename(command.argv[0])
        is_worker = command.argv[0] == sys.executable
        if not is_worker and (name not in PROGRAMS or not os.path.exists(command.argv[0])):
            raise OSError(errno.ENOENT, os.strerror(errno.ENOENT), command.argv[0])
        process = kernel.Process(parent.machine, "worker" if is_worker else name, parent)
        process.environment = dict(command.environment)
        if self._is_bound:
            parent.at_exit[process] = lambda: KERNEL.send(process, signal.SIGTERM)
            process.at_exit[parent] = lambda: parent.at_exit.pop(process)
        if is_worker:
            process.name, process.streams = os.path.basename(command.directory), standard_library.Streams()
            KERNEL.start(process, lambda: _run_python(command.argv), KERNEL.random.uniform(*WORKER_START_S))
        else:
            PROGRAMS[name](process, command)
        identity = effects.ProcessId(process.pid, process.pid, process.boot_id)
        self._children[identity] = process
        return identity

    def alive(self, identity):
        return find(identity) is not None

    def kill(self, identity, number, *, group):
        send(identity, number)

    async def wait(self, identity):
        if (process := find(identity)) is not None:
            ended = anyio.Event()
            process.at_exit[ended] = ended.set
            await ended.wait()
        child = self._children.get(identity)
        return effects.Exit(identity, None if child is None else child.status)


class Forks:
    """Stands for the fork server, which only saves memory."""

    would_stay = is_shared = False

    def __init__(self, launcher, _directory):
        self._launcher = launcher

    async def spawn(self, command):
        return self._launcher.spawn(command)

    async def close_when_idle(self):
        pass

    def close(self):
        pass


class LeaseTimer:
    """The kernel's timer that kills a worker process and its active program, even while they are paused."""

    def __init__(self):
        self._owner = KERNEL.current
        self._timer = None

    def set(self, until_s, group):
        self.cancel()
        if not math.isinf(until_s):
            owner, machine = self._owner, self._owner.machine
            self._timer = KERNEL.at(
                until_s + machine.booted_at, kernel.Call(KERNEL.outside, None, KERNEL.end, (owner,), None)
            )
            if (program := machine.processes.get(group)) is not None:
                owner.at_exit[self] = lambda: KERNEL.end(program)

    def cancel(self):
        if self._timer is not None:
            self._timer.cancel()
        self._owner.at_exit.pop(self, None)
