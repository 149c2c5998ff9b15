"""The agent of server n1 with its worker processes, for stories about two applications: shop and signs."""

import itertools

import msgspec

from nodeagent.basedrole import acks, follower
from nodeagent.servershell import core, events
from tests.security import cluster
from tiercast_core import effects, names
from tiercast_core.document import model
from tiercast_core.propagation import mirror, signed_revision
from tiercast_core.propagation.child import subscriber
from tiercast_core.propagation.protocol import by_application, messages, objects, restarts
from tiercast_core.propagation.protocol import events as protocol_events
from tiercast_core.propagation.transfer import encoding

WINDOW = "01:00-02:00"
CLOSED, OPEN = 12 * 3600.0, 1.5 * 3600.0
PORTS = {"shop": 9000, "signs": 9001}
HALT = objects.RestartPolicy("", hold=objects.HeldServers(everyone=True))
EARLY = objects.EarlyServers(sites=("north",))


def document(shop="1", signs="1", *, declared=("shop", "signs"), ports=PORTS, servers=("n1",)):
    """Return an encoded document with these versions of the programs. None removes a program."""
    versions = {name: version for name, version in (("shop", shop), ("signs", signs)) if version}
    plain = {
        "schema": "tiercast/1",
        "general": {"master_domain": "acme"},
        "sites": {"north": {"type": "communication"}},
        "servers": {name: {"interfaces": {"lan": "10.2.0.11"}} for name in servers},
        "templates": {
            name: {"type": "process", "params": {"command": [name, version], "ready": {"tcp": ports[name]}}}
            for name, version in versions.items()
        },
        "roles": {name: {"like": name} for name in versions},
        "structure": {"north": {name: list(versions) for name in servers}},
        "applications": {name: {"templates": [name] if name in versions else []} for name in declared},
    }
    return model.canonical(msgspec.convert(plain, model.Document))


def owed(revision, application, period=WINDOW, *, withdrawn=False):
    """Return a pending change of n1."""
    change = objects.PendingChange(revision, objects.RestartConditions(period), withdrawn, application=application)
    return msgspec.structs.replace(restarts.with_servers(change, ["n1"], ["n1"]), others=("n1",))


class Server:
    """Carries out the outputs of the agent's state machine. The worker processes are ready as soon as they are
    configured.
    """

    def __init__(self, body):
        self.made, self.now, self.wall = cluster.Cluster(), 1.0, CLOSED
        self.bodies, self.kept, self.acks = {}, None, []
        self.history = {"shop": [], "signs": []}
        """The versions with which each program has been configured."""
        self.slow_to_stop, self.holds = set(), set()
        self._numbers = itertools.count(1)
        self._stored = self.made.own("n1").with_objects(self._signed(1, body))
        self.boot()

    def boot(self):
        """Start the agent from what it has stored, as after a reboot."""
        bodies, target = encoding.BodyCache(), self._stored.target.content
        for pointer in filter(None, (target.active, target.prepared)):
            if pointer.digest in self.bodies:
                bodies.add(pointer.digest, self.bodies[pointer.digest])
        me = subscriber.Me(cluster.CLUSTER, cluster.KINDS.SHELL, "", cluster.sid("n1"))
        self.shell, self.workers = core.Shell(me, self._stored, bodies, 1, ()), {}
        if self.kept is not None:
            self.shell.revisions.restore(self.kept, self.bodies.get)
        self.feed(events.AdoptionFinished())

    def _signed(self, revision, body, pending=(), prepared=None, early=()):
        digest, seq = model.digest(body), next(self._numbers)
        self.bodies[digest] = body
        record = objects.Record(1, revision, "", digest, len(body), "admin", "", cluster.WALL)
        declared = model.decode(body).applications
        target = objects.Target(
            1, seq, objects.RevisionPointer(revision, digest), prepared, names.RolloutId("r"), 1,
            window=objects.RestartPolicy("", pending=tuple(pending)) if pending else None,
            applications=tuple(
                objects.Application(name, EARLY if name in early else None, HALT if name in self.holds else None)
                for name in (("default", *declared) if declared else ())
            ),
        )  # fmt: skip
        signed = mirror.SignedRecord(self.made.sign(objects.Kind.RECORD, record), record)
        return signed, signed_revision.sign_target(self.made.signer, target, signed)

    def receive(self, revision, body, *pending, staged=None, early=()):
        """Receive a target and its documents. `staged` is the number and the document of the prepared revision."""
        pointer = staged and objects.RevisionPointer(staged[0], model.digest(staged[1]), len(staged[1]))
        signed = self._signed(revision, body, pending, pointer, early)
        self._take(tuple(one.raw for one in signed), body)
        if staged:
            chunk = self._chunk(staged[1])
            self._perform(self.shell.on_imported(self.shell.verifier.on_chunk(names.LinkId(0), chunk), self.now))
        self.wait()

    def _take(self, raws, body):
        outputs = self.shell.verifier.on_offer(names.LinkId(0), messages.Offer(raws, self._chunk(body)))
        self._perform(self.shell.on_imported(outputs, self.now))

    def _chunk(self, body):
        bodies = encoding.BodyCache()
        bodies.add(model.digest(body), body)
        return bodies.chunk(model.digest(body), "", 0)

    def wait(self, seconds=3, wall=None):
        self.wall = wall or self.wall
        for _ in range(seconds):
            self.now += 1.0
            for link, (worker, _process) in list(self.workers.items()):
                self._from_worker(link, worker.handle(protocol_events.Tick(), self.now))
            self.feed(protocol_events.Tick())

    def ask_locally(self, operation):
        link = names.LinkId(next(self._numbers))
        cluster.come(self.shell, link, "process 1", self.made.hello(cluster.KINDS.LOCAL, ""), self.now)
        self.feed(protocol_events.FrameReceived(link, messages.Ask(1, operation.name, "", True, b"")))
        self.wait()

    def feed(self, event):
        self._perform(self.shell.handle(event, self.now))

    def _perform(self, outputs):
        if (ack := self.shell.subscriber.ack) not in self.acks[-1:]:
            self.acks.append(ack)
        for output in outputs:
            match output:
                case protocol_events.Store():
                    self.bodies = {key: body for key, body in self.bodies.items() if key in output.keep}
                    self.bodies.update([output.body] if output.body else [])
                    self.feed(protocol_events.StoreResult(output.ticket))
                    self._stored = self.shell.content
                case events.SaveRunningRevision(kept):
                    self.kept = msgspec.msgpack.decode(msgspec.msgpack.encode(kept), type=type(kept))
                case events.ReadClock():
                    self.feed(events.WallClock(self.wall))
                case events.SpawnNode(name):
                    self._spawn(name)
                case events.SignalNode(name) if name.partition("@")[0] not in self.slow_to_stop:
                    self.exit(name.partition("@")[0])
                case protocol_events.Send(links, frame):
                    for link in (link for link in links if link in self.workers):
                        self._from_worker(
                            link,
                            self.workers[link][0].handle(protocol_events.FrameReceived(link, frame), self.now),
                        )

    def _spawn(self, name):
        link = names.LinkId(next(self._numbers))
        identity = follower.NodeIdentity(cluster.CLUSTER, "n1", name, link, self.made.trust.raw, "socket")
        worker, process = (
            follower.Follower(identity, reads_document=lambda _type: False),
            effects.ProcessId(link, 7, "boot"),
        )
        self.workers[link] = worker, process
        self.feed(events.NodeStarted(name, process))
        self.feed(protocol_events.ChildConnected(link, names.ServerId(f"process {link}")))
        worker.begin(self.now)
        self._from_worker(link, worker.handle(protocol_events.Opened(1, link, names.ServerId("process 1")), self.now))

    def exit(self, program):
        for link, (worker, process) in list(self.workers.items()):
            if worker.identity.node.startswith(program):
                del self.workers[link]
                self.history[program].append(None)
                self.feed(protocol_events.Disconnected(link, "closed"))
                self.feed(events.NodeExited(worker.identity.node, effects.Exit(process, None)))

    def _from_worker(self, link, outputs):
        for output in outputs:
            if isinstance(output, protocol_events.Send):
                self.feed(protocol_events.FrameReceived(link, output.frame))
            elif isinstance(output, follower.Configure):
                for role in output.roles:
                    if self.history[role.name][-1:] != [version := role.params["command"][1]]:
                        self.history[role.name].append(version)
                ready = (messages.RoleAck(one.name, messages.Level.READY, messages.Outcome.OK) for one in output.roles)
                ack = acks.roll_up(output.view.version, output.view.digest, ready)
                self._from_worker(link, self.workers[link][0].report(ack, self.now))

    def ack(self, *applications):
        ack = self.shell.subscriber.ack
        return by_application.ack_for_applications(ack, applications) if applications else ack

    @property
    def revisions(self):
        """The revisions that the ack reports for `default`, the shop and the signs."""
        return tuple(self.ack(name).version.revision for name in ("default", "shop", "signs"))
