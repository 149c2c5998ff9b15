"""The whole tree in one process: the production machines of all four hops under virtual time.

The world composes and observes; what goes wrong is decided by `faults` or by a story.
"""

import collections
from collections.abc import Callable

import msgspec

from nodeagent.basedrole import events as role_events
from tests.simulation import (
    checkers,
    coordinator_model,
    disk,
    documents,
    engine,
    network,
    nodes,
    process,
    roles,
    servers,
    tiers,
)
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import core_params, model
from tiercast_core.propagation import convergence
from tiercast_core.propagation.parent import requests
from tiercast_core.propagation.protocol import messages, objects, split_acks

POLL_S = 0.5
QUIET = frozenset({"Heartbeat"})


class Figures(msgspec.Struct):
    """What a run took."""

    seconds: float = 0.0
    frames: int = 0
    frame_bytes: int = 0
    events: int = 0
    applies: int = 0
    faults: int = 0
    converged_in_s: float = 0.0


class World:
    """See the module."""

    def __init__(self, seed: int, design: documents.Design, weather: network.Weather | None = None) -> None:
        self.engine = engine.Engine(seed)
        self.checks = checkers.Checks()
        self.network = network.Network(self.engine)
        self.env = process.ProcessEnv(self.engine, self.network, self.checks)
        self.env.power_cut = self._power_cut
        self.network.watch = self._watched
        if weather is not None:
            self.network.weather = weather
        self.design = design
        self.applies = 0
        self.faults = 0
        self._frames: collections.Counter[str] = collections.Counter()
        mic = objects.ParentAddress(names.ServerName(documents.MASTER), documents.MIC_ADDRESS, limits.PORT_MIC)
        self.model = coordinator_model.CoordinatorModel(self.checks, mic)
        self.servers: dict[str, servers.Server] = {}
        self.master: tiers.MasterProcess | None = None
        self.requested_at = float("-inf")
        self.relays: dict[str, tiers.RelayProcess] = {}
        self._found()

    def _found(self) -> None:
        """`server init` on the first server; the others are enrolled."""
        self.enroll(documents.MASTER)
        first = documents.Design({documents.MASTER_SITE: [documents.MASTER]}, {}, {}).document()
        self.model.issue(first)
        seed = self.model.content
        own = {self.servers[documents.MASTER].id: seed.admissions[self.servers[documents.MASTER].id]}
        self.servers[documents.MASTER].start(msgspec.structs.replace(seed, admissions=own), model.canonical(first))
        self.engine.after(POLL_S, self._poll)

    def enroll(self, name: str, former: objects.ParentAddress | None = None) -> None:
        """A server with an identity; it is parked until a document names it. `former`: where MIC was at that time."""
        admission = self.model.enroll(names.ServerName(name), former)
        made = servers.Server(self.env, admission, documents.address(name), self.model.content.trust.raw, self._service)
        self.servers[name] = made
        self.serve()

    def _service(
        self, server: servers.Server, node: nodes.NodeProcess, wanted: role_events.DesiredRole
    ) -> roles.Service | None:
        if wanted.type == core_params.MIC:
            self.master = tiers.MasterProcess(self.env, node, wanted, self.model)
            return self.master
        if wanted.type == core_params.IC:
            state = server.states.setdefault(wanted.name, disk.MemoryDisk())
            made = tiers.RelayProcess(self.env, node, wanted, server.id, state)
            self.relays[wanted.name] = made
            made.configured(node.view)
            return made
        return None

    # --- acts -----------------------------------------------------------------------------------------------------

    @property
    def mic(self) -> tiers.MasterProcess | None:
        """The current leader, if there is one."""
        return self.master if self.master is not None and self.master.alive else None

    def serve(self) -> None:
        """Send what has been issued. If no coordinator is the leader, it is sent when one becomes the leader."""
        if self.mic is not None:
            self.mic.serve()

    def apply(self, confirm_s: float = 0.0) -> names.Version | None:
        """The design as it stands becomes a revision; None without MIC. With `confirm_s`, it waits to be confirmed."""
        if self.mic is None:
            return None
        version = self.model.issue(self.design.document(), confirm_s)
        self.engine.tell(f"apply {version}" + (f", unconfirmed for {confirm_s:g} s" if confirm_s else ""))
        self.applies += 1
        self.serve()
        return version

    def prepare(self) -> names.Version | None:
        """The design as it stands is shipped and not to run yet; None without MIC."""
        if self.mic is None:
            return None
        version = self.model.prepare(self.design.document())
        self.engine.tell(f"prepare {version}")
        self.applies += 1
        self.serve()
        return version

    def activate(self) -> names.Version | None:
        """What was prepared becomes active; None without MIC."""
        if self.mic is None:
            return None
        version = self.model.activate()
        self.engine.tell(f"activate {version}")
        self.serve()
        return version

    def change(self, what: str, act: Callable[[], None]) -> bool:
        """Another target for the revisions that are there; False without MIC."""
        if self.mic is None:
            return False
        self.engine.tell(what)
        act()
        self.serve()
        return True

    def parked(self) -> list[str]:
        """Enrolled servers without a place."""
        return [name for name in self.servers if name not in self.design.everyone()]

    def run(self, duration_s: float) -> None:
        self.engine.run(self.engine.now + duration_s)

    def settle(self, within_s: float) -> float:
        """Seconds until everyone converged. Raises `ViolationError` if that takes longer."""
        began = self.engine.now
        done = self.engine.run(began + within_s, self.converged)
        self.checks.expect(done, "I6", f"not converged {within_s:.0f} s after the last fault: {self.complaints()}")
        return self.engine.now - began

    def rest(self, duration_s: float) -> None:
        """With nothing left to do, nothing but signs of life crosses any hop, and every mirror is complete."""
        answered = self.requested_at + requests.ASK_TIMEOUT_S + 1.0  # an ask whose server went away is answered as late
        # a process that the last fault let stand still connects anew when it goes on
        self.engine.run(max(self.engine.now + duration_s, answered, self.env.steady_from))
        self._frames.clear()
        self.engine.run(self.engine.now + duration_s)
        busy = {kind: count for kind, count in self._frames.items() if kind not in QUIET}
        self.checks.expect(not busy, "quiet", f"in {duration_s:.0f} s of rest there were {busy}")
        theirs = {server: one.raw for server, one in self.model.content.admissions.items()}
        for relay in self.relays.values():
            if relay.alive:
                mine = {server: one.raw for server, one in relay.machine.content.admissions.items()}
                self.checks.expect(mine == theirs, "mirror", f"{relay.tier} has other admissions than MIC")

    # --- the snapshot ---------------------------------------------------------------------------------------------

    @property
    def observed(self) -> convergence.Convergence | None:
        return None if self.mic is None else self.mic.machine.convergence

    def converged(self) -> bool:
        """MIC says so, and it is so."""
        observed = self.observed
        if observed is None or observed.version != self.model.content.version:
            return False
        summary = observed.summary
        ahead = observed.expected.reached_servers_summary
        if summary.state is not convergence.RolloutState.CONVERGED or ahead.ready != ahead.asked:
            return False
        for server in self.design.everyone():
            name = names.ServerName(server)
            _, digest = checkers.expected(observed, self.servers[server].id)
            for role, how in self.checks.wanted(digest, name).items():
                if self.checks.running.get((name, role)) != how:
                    return False
        return True

    def complaints(self) -> str:
        """Who has not converged, and why."""
        observed = self.observed
        if observed is None:
            return "no MIC"
        parts = [
            f"{targeted.name} {observed.facts[server].sync} ({observed.reason(server)})"
            for server, targeted in observed.targets.items()
            if observed.facts[server].sync is not convergence.Sync.CONVERGED
        ]
        return f"{self.model.content.version}, {observed.summary}: {', '.join(parts)}"

    def figures(self) -> Figures:
        return Figures(
            self.engine.now,
            self.network.frames,
            self.network.frame_bytes,
            self.engine.events,
            self.applies,
            self.faults,
        )

    # --- looking on -----------------------------------------------------------------------------------------------

    def _poll(self) -> None:
        observed = self.observed
        if observed is not None:
            self.checks.counts(observed)
            steady = self.engine.now >= self.env.steady_from
            self.checks.believes(observed, self.engine.now, steady=steady)
        for server in self.servers.values():
            self._check_server(server)
        if self.mic is not None and self.engine.now >= self.env.steady_from:
            late = [n for n, since in self.mic.pending.items() if self.engine.now - since > 45.0]
            self.checks.expect(not late, "asks", f"asks {late} have no end")
        for relay in self.relays.values():
            if relay.alive:
                for row in relay.machine.table.rows.values():
                    if row.ack is not None:
                        self.checks.holds(relay.tier, row.server, row.ack)
        self.engine.after(POLL_S, self._poll)

    def _check_server(self, server: servers.Server) -> None:
        """What a server runs is what its own newest target says."""
        if server.shell is None or not server.shell.alive:
            return
        shell = server.shell.machine
        views = {node.view.digest for node in server.nodes.values() if node.alive and node.view.body}
        self.checks.runs_one(server.name, views, shell.running.content.digest, self.engine.now)
        if shell.content.target is not None:
            self.checks.in_time(server.name, views, shell.content.target.content, self.engine.now)

    def _watched(self, process_: network.Peer, frame: messages.AnyFrame) -> None:
        self._frames[type(frame).__name__] += 1
        if isinstance(frame, messages.Newest) and frame.numbers == objects.SerialNumbers():
            lost = f"{process_.host} is asked for its acks again, and no connection has lost anything"
            self.checks.expect(self.network.lossy, "acks", lost)
        if isinstance(frame, messages.Rollup):
            for row in split_acks.with_full_acks(frame).rows:
                if row.ack is not None:
                    self.checks.holds(f"a roll-up to {process_.host}", row.server, row.ack)

    def _power_cut(self, host: str) -> None:
        server = self.servers[host]
        server.power_off()
        self.engine.after(self.engine.rng.uniform(0.5, 10.0), server.power_on)
