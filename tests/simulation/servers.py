"""A server: its disk, its ServerShell, and the worker nodes that outlive a ServerShell that crashes."""

from collections.abc import Callable

from nodeagent.basedrole import events as role_events
from nodeagent.basedrole import follower
from nodeagent.servershell import core, events
from nodeagent.supervision import machine
from tests.simulation import coordinator_model, copies, disk, nodes, process
from tests.simulation import roles as simulated_roles
from tiercast.common import limits
from tiercast_core import effects, names
from tiercast_core.document import topology
from tiercast_core.hop import ledger
from tiercast_core.propagation import mirror
from tiercast_core.propagation.child import subscriber
from tiercast_core.propagation.parent import requests
from tiercast_core.propagation.protocol import effective, messages, objects
from tiercast_core.propagation.protocol import events as protocol_events

BOOTS_PER_START = 1 << 20
RESTART_S = 2.0
"""After which the system's own supervisor starts a ServerShell again that could not write."""

Services = Callable[["Server", nodes.NodeProcess, role_events.DesiredRole], simulated_roles.Service | None]


class ShellProcess(process.Process):
    """ServerShell, joined to its server as `nodeagent.servershell.shell` does it."""

    machine: core.Shell

    def __init__(self, env: process.ProcessEnv, server: Server, made: core.Shell, cache: ledger.ConfigCache) -> None:
        super().__init__(env, server.name, server.id, made, cache)
        self._server = server
        self._ledger = cache
        self._listens = ""

    def handle(self, event: protocol_events.Input) -> tuple[object, ...]:
        outputs = self.machine.handle(event, self.now)
        if isinstance(event, protocol_events.StoreResult):
            self.env.checks.accepted(f"shell {self._server.name}", self._ledger.load().accepted)
            self.env.checks.accepted(f"shell {self._server.name}", self.machine.content.version)
        return outputs

    def _do(self, output: object) -> None:
        """Each report of the server about itself is checked as soon as it is sent."""
        match output:
            case protocol_events.Send(frame=messages.Ack(state)):
                self.env.checks.says(self._server.id, state)
            case protocol_events.Send(frame=messages.Hello(ack=ack)) if ack is not None:
                self.env.checks.says(self._server.id, ack)
            case _:
                pass
        super()._do(output)

    def _listen(self) -> None:
        """At the address that the accepted document gives this server."""
        own, expanded = self.machine.admission, self.machine.expanded
        placed = (
            topology.placement_of(expanded.document, own.name) if own is not None and expanded is not None else None
        )
        address = "" if placed is None else placed.control_address
        if address == self._listens:
            return
        self._listens = address
        self.env.network.deaf(self)
        self.env.network.listen(self._server.socket, 0, self)
        if address:
            self.env.network.listen(address, limits.PORT_SHELL, self)

    def perform(self, output: object) -> None:
        match output:
            case events.ContentChanged():
                self._listen()
            case events.SpawnNode(name, given_up, trust):
                self._server.spawn(name, given_up, trust)
            case events.SignalNode(name, target, signal):
                self._server.signal(name, target, signal)
            case events.NodeGone(name):
                self._server.memory.pop(name, None)
            case events.RaiseBootCounter(known):
                self._raise_boot(known + 1)
            case events.UnconfirmedStarted(version):
                self._begin_unconfirmed(version)
            case events.SaveRunningRevision(kept):
                self._ledger.record_running(kept)
            case events.ReadClock():
                self.call(_NodeInput(events.WallClock(self.now), self.machine))
            case events.AllStopped() | requests.RequestReceived() | requests.Answered():
                pass
            case _:
                super().perform(output)

    def _begin_unconfirmed(self, version: names.Version) -> None:
        try:
            self._ledger.record_unconfirmed(effective.ConfirmationStart(version, self._server.machine, self.now))
        except disk.PowerCutError:
            self.env.power_cut(self.host)
        except disk.FullError:
            self._server.crash_shell(RESTART_S)

    def _raise_boot(self, least: int) -> None:
        try:
            boot = self._ledger.raise_boot_counter(least)
        except disk.PowerCutError:
            self.env.power_cut(self.host)
            return
        except disk.FullError:
            self._server.crash_shell(RESTART_S)
            return
        self.act(self.machine.set_boot(boot))


class Server:
    """See the module."""

    def __init__(
        self,
        env: process.ProcessEnv,
        admission: mirror.SignedAdmission,
        address: str,
        trust: bytes,
        services: Services,
    ) -> None:
        self.name = admission.content.name
        self.id = admission.content.server_id
        self.address = address
        self.socket = f"unix {self.name}"
        self.up = True
        self.disk = disk.MemoryDisk()
        self.states: dict[names.RoleName, disk.MemoryDisk] = {}
        self.memory: dict[names.NodeName, dict[names.RoleName, role_events.DesiredRole]] = {}
        self.nodes: dict[int, nodes.NodeProcess] = {}
        self.shell: ShellProcess | None = None
        self.spawns_fail = 0
        self.starts = 0
        """Of the machine."""
        self._env = env
        self._admission = admission
        self._trust = trust
        self.joined = admission.content.parents
        self._services = services
        self._pids = 0
        self._spawned = 0

    # --- ServerShell ----------------------------------------------------------------------------------------------

    def start(self, seed: mirror.Content | None = None, body: bytes = b"") -> None:
        """ServerShell comes up, finds its disk, and adopts what runs; `seed` is what `init` leaves on the
        first server.
        """
        if not self.up or (self.shell is not None and self.shell.alive):
            return
        try:
            self._start(ledger.ConfigCache(self.disk), seed, body)
        except disk.PowerCutError:
            self._env.power_cut(self.name)
        except disk.FullError:
            self._env.engine.after(RESTART_S, self.start)

    def _start(self, cache: ledger.ConfigCache, seed: mirror.Content | None, body: bytes) -> None:
        if not cache.load().objects:
            cache.store({mirror.ledger_key(self._admission): self._admission.raw})
        if seed is not None and not cache.load().bodies:
            cache.store(mirror.to_ledger(seed), (seed.digest, body))
        self._boot(cache)

    def _boot(self, cache: ledger.ConfigCache) -> None:
        content, bodies, floor = copies.load(self._trust, cache)
        self._env.checks.accepted(f"shell {self.name}", content.version)
        me = subscriber.Me(coordinator_model.CLUSTER, messages.ChildKind.SHELL, "", self.id)
        boot = cache.increment_boot_counter()
        joined = tuple(protocol_events.Parent(p.server, p.address, p.port) for p in self.joined)
        made = core.Shell(me, content, bodies, boot, joined, floor)
        if (began := cache.unconfirmed_accepted_at()) is not None:
            made.running.resume(began, self.machine)
        if (kept := cache.running_revision()) is not None:
            made.revisions.restore(kept, cache.body)
        self.shell = ShellProcess(self._env, self, made, cache)
        self._spawned = boot * BOOTS_PER_START
        self._env.network.listen(self.socket, 0, self.shell)
        for pid, node in self.nodes.items():
            self.shell.call(_NodeInput(events.NodeAdopted(node.spec.identity.node, self._process(pid)), made))
        self.shell.feed(protocol_events.Tick())
        self.shell.call(_NodeInput(events.AdoptionFinished(), made))

    def _tell(self, event: events.NodeInput) -> None:
        shell = self.shell
        if shell is not None:
            shell.call(_NodeInput(event, shell.machine))

    # --- nodes ----------------------------------------------------------------------------------------------------

    def _process(self, pid: int) -> effects.ProcessId:
        return effects.ProcessId(pid, pid, self.name)

    def spawn(self, name: names.NodeName, given_up: str, trust: bytes) -> None:
        """Start a worker node; it needs a moment to come up."""
        assert self.shell is not None
        if self.spawns_fail > 0:
            self.spawns_fail -= 1
            self._tell(events.NodeNotStarted(name, "no more processes"))
            return
        self._pids += 1
        self._spawned += 1
        identity = follower.NodeIdentity(
            coordinator_model.CLUSTER, self.name, name, self._spawned, trust or self._trust, self.socket
        )
        spec = nodes.Spec(identity, self.shell.machine.running.content.version, given_up, self._pids)
        memory = self.memory.setdefault(name, {})
        node = nodes.NodeProcess(
            self._env, spec, memory, lambda one, wanted: self._services(self, one, wanted), self._ended
        )
        self.nodes[self._pids] = node
        self._env.engine.after(self._env.engine.rng.uniform(0.05, 0.5), node.begin)
        self._tell(events.NodeStarted(name, self._process(self._pids)))

    def signal(self, name: names.NodeName, target: effects.ProcessId, signal: int) -> None:
        node = self.nodes.get(target.pid)
        if node is None or target.boot_id != self.name:
            return
        if signal == machine.SIGTERM:
            self._env.checks.expect(not self._wants(name), "I8", f"{name} is stopped, and is wanted")
            node.terminate()
        else:
            self._ended(node, -signal)

    def _wants(self, name: names.NodeName) -> bool:
        assert self.shell is not None
        expanded, own = self.shell.machine.expanded, self.shell.machine.admission
        if own is not None and own.state is objects.AdmissionState.PARKED:
            return False  # its document may be older than its admission: its disk was put back from a copy
        if expanded is None or topology.placement_of(expanded.document, self.name) is None:
            return False
        return any(one.name == name for one in topology.nodes(expanded, self.name))

    def _ended(self, node: nodes.NodeProcess, status: int) -> None:
        """A node's process is gone; ServerShell, if there is one, is notified in a moment."""
        pid = node.spec.pid
        if self.nodes.pop(pid, None) is None:
            return
        node.die()
        ended = events.NodeExited(node.spec.identity.node, effects.Exit(self._process(pid), status))
        self._env.engine.after(self._env.engine.rng.uniform(0.0, 0.05), lambda: self._tell(ended))

    # --- faults ---------------------------------------------------------------------------------------------------

    def kill_node(self, pid: int) -> None:
        node = self.nodes.get(pid)
        if node is not None:
            self._ended(node, -9)

    def crash_shell(self, back_after_s: float) -> None:
        if self.shell is not None:
            self.shell.die()
            self._env.engine.after(back_after_s, self.start)

    def power_off(self) -> None:
        """Everything at once; the disk stays."""
        self.up = False
        for one in (self.disk, *self.states.values()):
            one.cut_in = None
        if self.shell is not None:
            self.shell.die(silently=True)
        for node in list(self.nodes.values()):
            node.die(silently=True)
        self.nodes.clear()

    @property
    def machine(self) -> str:
        """This run of it."""
        return f"run {self.starts}"

    def power_on(self) -> None:
        self.starts += 1
        self.up = True
        self.start()

    def lose_disk(self) -> None:
        """Only what is stored; the identity is kept apart."""
        self.disk.files.clear()
        self._env.checks.disk_lost(f"shell {self.name}")


class _NodeInput:
    """An input of nodes for a ServerShell's machine, callable as the process wants it."""

    def __init__(self, event: events.NodeInput, made: core.Shell) -> None:
        self._event = event
        self._made = made

    def __call__(self, now: float) -> tuple[object, ...]:
        return self._made.handle(self._event, now)
