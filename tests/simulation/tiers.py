"""IC and MIC as the world runs them: each inside the worker node that holds its role, and gone with it."""

from collections.abc import Callable

import msgspec

from coordinator.ic import state_machine
from nodeagent.basedrole import events as role_events
from tests.simulation import coordinator_model, copies, disk, nodes, process
from tiercast.common import limits
from tiercast_core import names, role
from tiercast_core.document import expansion, model, topology
from tiercast_core.hop import ack_batch, ledger
from tiercast_core.propagation import master, operations
from tiercast_core.propagation.child import prepared_body, subscriber
from tiercast_core.propagation.parent import requests
from tiercast_core.propagation.protocol import events, messages

POLL_S = 1.0  # how often the coordinator's snapshot is checked and its observations are committed


class RelayProcess(process.Process):
    """An IC. Its address and its node are those of its role."""

    machine: state_machine.Relay

    def __init__(
        self,
        env: process.ProcessEnv,
        node: nodes.NodeProcess,
        wanted: role_events.DesiredRole,
        server: names.ServerId,
        state: disk.MemoryDisk,
    ) -> None:
        self.name = wanted.name
        self.tier = f"{wanted.name} on {wanted.server}"
        self._node = node
        self._done: Callable[[], None] | None = None
        self._acks: list[tuple[names.LinkId, messages.AckState, float]] = []
        self._groups: dict[messages.AckState, ack_batch.Parts] = {}
        self._beats: dict[names.LinkId, tuple[messages.Heartbeat, float]] = {}
        self._enough = 0
        cache = ledger.ConfigCache(state)
        content, bodies, _ = copies.load(node.spec.identity.trust, cache)
        env.checks.accepted(self.tier, content.version)
        me = subscriber.Me(coordinator_model.CLUSTER, messages.ChildKind.IC, wanted.name, server)
        made = state_machine.Relay(me, content, bodies, lambda _body: None)
        super().__init__(env, wanted.server, server, made, cache)
        port = wanted.params.get("port", limits.PORT_IC)
        assert isinstance(port, int)
        env.network.listen(wanted.address, port, self)
        self.feed(events.Tick())

    def call(self, item: events.Input | process.Thunk) -> None:
        """As its driver: acks and heartbeats wait for others, and come before everything that arrives after them."""
        received = isinstance(item, events.FrameReceived) and item.link in self.machine.publisher.children
        if received and isinstance(item.frame, messages.Ack | messages.SplitAck):
            self._acked(item.link, item.frame)
        elif received and isinstance(item.frame, messages.Heartbeat) and not item.frame.fresh:
            self._beaten(item.link, item.frame)
        else:
            self._end_waiting()
            super().call(item)

    def _acked(self, link: names.LinkId, ack: messages.Ack | messages.SplitAck) -> None:
        if link in self._beats:
            self._end_waiting()
        if not (self._acks or self._groups):
            self._enough = self.machine.awaited
            if self._enough > 1:
                self.env.engine.after(ack_batch.WAIT_S, self._end_waiting)
        if isinstance(ack, messages.Ack):
            self._acks.append((link, ack.state, self.now))
        else:
            self._groups.setdefault(ack.shared, []).append((link, ack.own, self.now))
        if len(self._acks) + sum(map(len, self._groups.values())) >= self._enough:
            self._end_waiting()

    def _beaten(self, link: names.LinkId, beat: messages.Heartbeat) -> None:
        if link in self._beats:
            self._end_waiting()
        if not self._beats:
            self.env.engine.after(ack_batch.BEATS_WAIT_S, self._end_waiting)
        self._beats[link] = beat, self.now

    def _end_waiting(self) -> None:
        acks, self._acks = self._acks, []
        groups, self._groups = self._groups, {}
        if acks:
            super().call(lambda now: self.machine.take_acks(acks, now) or ())
        for group in sorted(groups.items(), key=lambda group: group[0].level):
            super().call(lambda now, group=group: self.machine.take_group(*group, now) or ())
        beats, self._beats = [(link, beat, at) for link, (beat, at) in self._beats.items()], {}
        if beats:
            super().call(lambda _now: self.machine.take_beats(beats) or ())

    def configured(self, view: role.View) -> None:
        """Where MIC is."""
        expanded = expansion.expand(model.decode(view.body))
        listed = topology.master_site_coordinators(expanded)
        parents = tuple(events.Parent(p.server, p.address, p.port) for p in listed)
        self.call(lambda now: self.machine.set_parents(parents, now))

    def stop(self, done: Callable[[], None]) -> None:
        """Drain first."""
        self._done = done
        self.call(self.machine.drain)

    def perform(self, output: object) -> None:
        match output:
            case events.Accepted(version):
                self.env.checks.accepted(self.tier, version)
            case state_machine.Drained():
                self.die()
                if self._done is not None:
                    self._done()
            case requests.RequestReceived(link, number):
                self.call(lambda now: self.machine.answer(link, number, "not_allowed", b"", now))
            case _:
                super().perform(output)


class MasterProcess(process.Process):
    """The coordinator while it is the leader."""

    machine: master.Master

    def __init__(
        self,
        env: process.ProcessEnv,
        node: nodes.NodeProcess,
        wanted: role_events.DesiredRole,
        model: coordinator_model.CoordinatorModel,
    ) -> None:
        self.model = model
        self._done: Callable[[], None] | None = None
        self._numbers = 0
        self.pending: dict[int, float] = {}
        """Requests without an answer, and when they were made."""
        self.relays: dict[int, str] = {}
        """Of those, the ones to ICs, by role."""
        self._ordering = 0
        self.ordered = "nothing"
        """What the last order was answered."""
        self.reports: dict[str, str] = {}
        """What ICs answered about what is prepared."""
        server = names.ServerId(f"id-{wanted.server}")
        model.change_leader()
        served = model.served()
        made = master.Master(coordinator_model.CLUSTER, server, served, model.bodies)
        super().__init__(env, wanted.server, server, made, None)
        env.network.listen(wanted.address, limits.PORT_MIC, self)
        self.call(lambda now: made.serve(served, now))
        made.convergence.seen(model.seen, self.now, self.env.wall)
        self._breathe()
        self._poll()

    def configured(self, view: role.View) -> None:
        """It knows better than its own server."""

    def serve(self) -> None:
        """The leader has issued an object."""
        self.call(lambda now: self.machine.serve(self.model.served(), now))

    def ask(self, server: names.ServerId) -> None:
        self._numbers += 1
        number = self._numbers
        self.pending[number] = self.now
        self.call(lambda now: self.machine.ask(number, server, "status", b"", now))

    def order(self, server: names.ServerId, raw: bytes) -> None:
        """A signed one; its answer stands in `ordered`."""
        self._numbers += 1
        number = self._ordering = self._numbers
        self.pending[number] = self.now
        self.call(lambda now: self.machine.ask(number, server, operations.RESTART.name, raw, now))

    def check(self) -> None:
        """Ask every IC how far what is prepared has come there."""
        self.reports = {}
        for one in self.machine.relays:
            self._numbers += 1
            self.pending[self._numbers], self.relays[self._numbers] = self.now, one.role
            number, link = self._numbers, one.link
            self.call(lambda now, n=number, to=link: self.machine.ask_relay(n, to, operations.CHECK.name, now))  # type: ignore[misc]

    def stop(self, done: Callable[[], None]) -> None:
        self._done = done
        self.call(self.machine.drain)

    def _breathe(self) -> None:
        """A sign of life, now and then."""
        if self.alive:
            raw = self.model.fresh()
            self.machine.set_heartbeat(raw)
            self.env.engine.after(limits.FRESH_S, self._breathe)

    def _poll(self) -> None:
        """Commit what was seen, as the tier does once a second."""
        if not self.alive:
            return
        wall = self.env.wall
        past = dict(self.model.seen)
        for server, facts in self.machine.convergence.facts.items():
            last = wall if facts.links or server not in past else past[server].last
            past[server] = self.machine.convergence.state_to_store(server, facts.ack, last)
        self.model.seen = past
        self.env.engine.after(POLL_S, self._poll)

    def perform(self, output: object) -> None:
        match output:
            case master.Released(server):
                if self.model.released(server):
                    self.serve()
            case master.NewerAdmission():
                pass  # the store of these worlds is never restored from an older copy
            case master.NeedsRecovery(version, reason):
                self.env.checks.expect(False, "recovery", f"{version}: {reason}")
            case master.Drained():
                self.die()
                if self._done is not None:
                    self._done()
            case requests.Answered(number, code, data):
                self._answered(number, code, data)
            case requests.RequestReceived(link, number):
                self.call(lambda now: self.machine.answer(link, number, "not_allowed", b"", now))
            case _:
                super().perform(output)

    def _answered(self, number: int, code: str, data: bytes) -> None:
        self.env.checks.expect(number in self.pending, "asks", f"ask {number} answered twice")
        self.pending.pop(number)
        if number == self._ordering:
            self.ordered = code or "restarts"
        if number in self.relays:
            self.reports[self.relays.pop(number)] = code or _describe_report(data)


def _describe_report(data: bytes) -> str:
    response = msgspec.json.decode(data, type=prepared_body.PrepareStatus)
    return " ".join([response.stage, *(f"({one.code}: {one.message})" for one in response.troubles)])
