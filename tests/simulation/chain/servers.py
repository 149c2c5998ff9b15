"""One machine of the chain with its data directory, and the service manager that keeps its server agent running."""

import itertools
import pathlib
import shutil

from nodeagent.supervision import memory_directory
from tests.simulation.chain import records
from tests.simulation.linux import kernel
from tests.simulation.linux.kernel import KERNEL
from tests.simulation.linux.network import NETWORK

RESTART_S = 2.0
_SERIALS = itertools.count(1)


class Server:
    def __init__(self, world, name, site, address, lan=""):
        self.name, self.site = name, site
        self.machine = kernel.Machine(name, address, lan)
        self.machine.site = site
        self.disk = KERNEL.number()
        self.directory = pathlib.Path(f"{name}.{next(_SERIALS)}").absolute()
        self.data_disk = pathlib.Path("disks", name).absolute()
        shutil.rmtree(self.data_disk, ignore_errors=True)  # of the machine that had the name before
        self.data_disk.mkdir(parents=True)
        self.agent = None
        self.is_enabled = False
        """Whether the service manager starts the server agent."""
        self._world = world
        self._options = ()
        NETWORK.machines.append(self.machine)

    def tiercast(self, *words, **how):
        """Run a local command on this machine."""
        return self._world.tiercast(*words, "--dir", self.directory, on=self.machine, **how)

    def enable(self, *options):
        self.is_enabled, self._options = True, options
        self.start_agent()

    def start_agent(self):
        if self.is_enabled and self.machine.is_on and not (self.agent is not None and self.agent.is_alive):
            words = ("server", "run", "--dir", self.directory, *self._options)
            agent = self.agent = self._world.start(words, self.machine, name="agent")
            agent.at_exit["restart"] = lambda: self._restart(agent)

    def _restart(self, agent):
        if "an unexpected error occurred" in agent.streams.errors:
            KERNEL.fail(records.BrokenPromiseError("crash", f"the agent of {self.name}: {agent.streams.errors}"))
        elif agent.status > 0:
            self._world.tell(f"{self.name}: the agent has exited: {agent.streams.errors}")
        KERNEL.after(RESTART_S, self.start_agent)

    def stop(self):
        """Stop the server as an administrator does."""
        self.is_enabled = False
        return self.tiercast("server", "stop")

    def power_off(self):
        KERNEL.power_off(self.machine)
        memory_directory.remove_all(self.directory)

    def power_on(self):
        if not self.machine.is_on and self.machine in NETWORK.machines:
            KERNEL.power_on(self.machine)
            NETWORK.retransmit()
            self.start_agent()

    def scrap(self):
        self.power_off()
        if self.machine in NETWORK.machines:
            NETWORK.machines.remove(self.machine)
        self._world.repair(
            self.site, self.name, {"power", "pause", "stop", "disk", "clock"}
        )  # they end with the machine

    def delete(self, folder):
        shutil.rmtree(self.directory / folder, ignore_errors=True)

    def processes(self):
        """Return the server agent and the worker processes."""
        return [one for one in self.machine.processes.values() if one.streams is not None and one.name != "command"]
