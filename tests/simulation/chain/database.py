"""A simulated database with asynchronous replication, and a client that writes to it every second.

The database behaves like Redis. It keeps its data in its home directory, and a standby replaces its own data with that
of the instance that it follows, even if that instance is empty. A standby needs the password of the active instance to
connect.
"""

import os
import pathlib

from tests.simulation.chain import document, programs
from tests.simulation.linux.kernel import KERNEL
from tests.simulation.linux.network import NETWORK

TICK_S = 1.0
LAG_S = 0.01
NOTICES_S = 3.0  # until a standby notices that the active instance is silent


class Instance:
    """One running process of the database."""

    def __init__(self, process, follows):
        self.process, self.follows = process, follows
        self.file = _file_of(process)
        self.source = None
        self.last_contact = float("-inf")
        self.writes = load(self.file)
        """The times of the writes that the instance has."""

    def store(self, writes):
        if writes != self.writes:
            self.writes = writes
            self.file.write_text(" ".join(map(str, writes)))
            os.utime(self.file, (KERNEL.now, KERNEL.now))

    @property
    def is_synced(self):
        """A standby notices at once that the other process has exited, but not that its machine has lost power."""
        if self.source is None or KERNEL.now - self.last_contact >= NOTICES_S:
            return False
        return self.source.process.is_alive or not self.source.process.machine.is_on


class Databases:
    def __init__(self, world):
        self._world = world
        self._instances = []
        self.unreachable = []
        """The sites at which replication does not work."""
        KERNEL.after(TICK_S, self._tick)

    def commands(self):
        return {
            "db": self._start,
            "synced": self._synced,
            "promote": self._promote,
            "position": self._position,
        }

    def running(self, site=None):
        self._instances = [one for one in self._instances if one.process.is_alive]
        return [one for one in self._instances if site in {None, one.process.run.site}]

    def _start(self, world, process, command):
        programs.begin(world, process)
        instance = Instance(process, command.argv[1] if command.argv[1:] else "")
        self._instances.append(instance)
        KERNEL.after(0.3, self._listen, instance, process=process)

    def _listen(self, instance):
        programs.listen(instance.process, document.DATABASE_PORT)
        if not instance.follows:
            self._activate(instance)

    def _activate(self, instance):
        run = instance.process.run
        instance.follows, instance.source, run.is_active = "", None, True
        run.activated_at = KERNEL.now
        self._world.tell(f"{run.server}: {run.role} is active, with {len(instance.writes)} writes")
        programs.run_check(self._world.checker.activated, run, instance.writes, KERNEL.now)

    def _tick(self):
        for instance in self.running():
            run = instance.process.run
            if run.is_active and run.serves(KERNEL.now):
                instance.store((*instance.writes, round(KERNEL.now)))
                self._world.records.acknowledged[run.site] = (run, instance.writes)
        for instance in self._instances:
            if instance.follows and instance.process.run.serves(KERNEL.now):
                self._replicate(instance)
        KERNEL.after(TICK_S, self._tick)

    def _replicate(self, standby):
        here = standby.process.machine
        there, _ = NETWORK.find(here, standby.follows)
        source = next((one for one in self._instances if one.process.machine is there), None)
        if source is None or not source.process.run.is_active or source.process.run.ready_at > KERNEL.now:
            return
        is_cut = NETWORK.is_blocked(here, there) or NETWORK.is_blocked(there, here)
        if is_cut or standby.process.run.site in self.unreachable:
            return
        passwords = {one.process.run.settings.get("password") for one in (standby, source)}
        if standby.source is source or len(passwords) == 1:
            standby.source, standby.last_contact = source, KERNEL.now
            standby.store(source.writes)
            self._world.records.replicated_at[standby.process.run.site] = KERNEL.now

    def _on_same_machine(self, process):
        role = self._world.role_of(process)
        neighbours = (one for one in self.running() if one.process.machine is process.machine)
        return next((one for one in neighbours if one.process.run.role == role), None)

    def _synced(self, _world, process, _command):
        instance = self._on_same_machine(process)
        _exit(process, 0 if instance is not None and instance.is_synced else 1)

    def _promote(self, _world, process, _command):
        instance = self._on_same_machine(process)
        is_up = instance is not None and instance.process.run.serves(KERNEL.now)
        if is_up and instance.follows:
            self._activate(instance)
        _exit(process, 0 if is_up else 1)

    def _position(self, _world, process, command):
        writes = load(_file_of(process))
        with pathlib.Path(command.log_path).open("a") as output:
            output.write(f"{len(writes)}\n")
        _exit(process, 0)


def _file_of(process):
    return pathlib.Path(process.environment["HOME"], "data")


def load(file):
    return tuple(map(int, file.read_text().split())) if file.exists() else ()


def _exit(process, status):
    KERNEL.after(LAG_S, KERNEL.end, process, status)
