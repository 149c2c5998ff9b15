"""Tells a story of a few lines to the simulated world and writes down what it answers.

A line is a command; what it answers stands behind `->`. `#` begins a comment. `STORIES=rewrite pytest tests/scenarios`
writes the answers anew; read the difference before you keep it.

    site NAME: SERVERS [via SERVERS]    who is where, and who holds its ICs (the first server, by default)
    apply [SECONDS] | confirm    with SECONDS, it waits so long to be confirmed
    stage SERVERS|SITES|N% | withdraw | runs SERVERS
    prepare | activate | held SERVERS | enroll S | place S SITE | remove S | roles S COUNT MODE | mode S MODE | large
    enroll S after T    MIC was on T at that time
    join S at T         at the ServerShell of T
    standby S           a standby MIC listens there
    full S ROLE | room S ROLE | said
    again S | replay S | starts S
    off S | on S | cut PLACE [PLACE] | heal | crash SERVER ROLE | restart S | wipe S
    meter SITE INTERVAL    the heartbeat setting of a site, from the next apply on
    picky S | easy S | forget S | maintain S | done S
    wait SECONDS | settle | status | accepted S | parent S | stale S | processes S | sent S
"""

import collections
from collections.abc import Callable

from coordinator.mic import standby
from nodeagent.servershell import events as shell_events
from tests.simulation import documents, network, process, servers, world
from tests.support import canaries
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation import convergence
from tiercast_core.propagation.child import object_verifier
from tiercast_core.propagation.protocol import events, messages, objects

ARROW = " -> "
SETTLE_S = 60.0
COLUMN = 44
FULL_BYTES = 50_000


class Story:
    """One world and what has happened in it."""

    def __init__(self) -> None:
        self.world: world.World | None = None
        self._design = documents.Design({}, {}, {})
        self._order = b""
        self._heals: list[Callable[[], None]] = []
        self._sent: collections.Counter[str] = collections.Counter()
        self._accepted: dict[str, list[str]] = {}

    def tell(self, line: str) -> str:
        """Do what it says; the answer, empty where there is none."""
        word, *rest = line.split()
        answer: str | None = getattr(self, f"do_{word}")(*rest)
        return answer or ""

    # --- the stage ------------------------------------------------------------------------------------------------

    def do_site(self, name: str, *rest: str) -> None:
        members = list(rest[: rest.index("via")] if "via" in rest else rest)
        site = name.removesuffix(":")
        self._design.sites[site] = members
        holders = rest[rest.index("via") + 1 :] if "via" in rest else ()
        if len(holders) > 1:
            self._design.second[site] = holders[1]
        for server in members:
            self._design.add_role(server)

    @property
    def stage(self) -> world.World:
        """Built when the first command needs it: every server is enrolled and on."""
        if self.world is None:
            self.world = made = world.World(0, self._design, network.Weather())
            made.engine.run(30.0, lambda: made.mic is not None)
            made.network.watch = self._watch(made, made.network.watch)
            for server in self._design.everyone():
                if server != documents.MASTER:
                    self.do_enroll(server)
            made.run(2.0)
        return self.world

    def _watch(
        self, stage: world.World, before: Callable[[network.Peer, messages.AnyFrame], None]
    ) -> Callable[[network.Peer, messages.AnyFrame], None]:
        def watch(peer: network.Peer, frame: messages.AnyFrame) -> None:
            before(peer, frame)
            if isinstance(peer, servers.ShellProcess):
                self._sent.update(_kinds(peer.host, frame))
                content = peer.machine.content
                version = "nothing" if content.target is None else str(content.version)
                known = self._accepted.setdefault(peer.host, [])
                if known[-1:] != [version]:
                    known.append(version)

        return watch

    def _server(self, name: str) -> servers.Server:
        return self.stage.servers[name]

    # --- the administrator ----------------------------------------------------------------------------------------

    def do_apply(self, seconds: str = "0") -> str:
        self._design.turn(self.stage.applies + 1)
        version = self.stage.apply(float(seconds))
        return "no coordinator" if version is None else str(version)

    def do_confirm(self) -> None:
        self.stage.change("confirm", self.stage.model.confirm)

    def do_stage(self, *places: str) -> None:
        """Who runs what is prepared from now on."""
        model = self.stage.model
        target = model.content.target
        assert target is not None
        assert target.content.prepared is not None
        everyone = [one.id for one in self.stage.servers.values()]
        sites = tuple(names.SiteName(place) for place in places if place in self._design.sites)
        servers_ = tuple(self._server(place).id for place in places if place in self.stage.servers)
        below = 0
        for part in (place for place in places if place.endswith("%")):
            count = len(everyone) * int(part[:-1]) // 100
            below = canaries.canary_hash_threshold(1, target.content.prepared.revision, everyone, count)
        self.stage.change("stage", lambda: model.stage(objects.EarlyServers(sites, servers_, below)))

    def do_withdraw(self) -> None:
        self.stage.change("withdraw", self.stage.model.withdraw)

    def do_runs(self, *servers: str) -> str:
        """What ServerShell says runs there, and whether all its nodes run that."""
        received = []
        for server in servers:
            shell = self._server(server).shell
            if shell is None or not shell.alive:
                received.append(f"{server} off")
                continue
            content = shell.machine.running.content
            views = {node.view.digest for node in self._server(server).nodes.values()}
            why = " (reverted)" if shell.machine.running.revert_message else ""
            received.append(f"{server} {content.version}{why}{'' if views <= {content.digest} else ' mixed'}")
        return ", ".join(received)

    def do_prepare(self) -> str:
        self._design.turn(self.stage.applies + 1)
        version = self.stage.prepare()
        return "no coordinator" if version is None else str(version)

    def do_activate(self) -> str:
        version = self.stage.activate()
        return "no coordinator" if version is None else str(version)

    def do_held(self, *servers: str) -> str:
        """How far the body of the prepared revision has come."""
        shells = [(server, self._server(server).shell) for server in servers]
        return " ".join(
            f"{server} {'off' if shell is None else shell.machine.verifier.holding.stage.value}"
            for server, shell in shells
        )

    def do_said(self) -> str:
        """What ICs answer MIC about what is prepared."""
        stage = self.stage
        assert stage.mic is not None
        stage.mic.check()
        stage.run(1.0)
        return ", ".join(f"{role} {reported}" for role, reported in sorted(stage.mic.reports.items()))

    def do_again(self, server: str) -> str:
        """MIC orders the restart of the first role there; how MIC sees the server when it has its answer."""
        assert self.stage.mic is not None
        facts = self.stage.mic.machine.convergence.facts[self._server(server).id]
        boot = 0 if facts.ack is None else facts.ack.epoch.boot
        role = next(role for role, where in self._design.workers.items() if where == server)
        self._order = self.stage.mic.model.order(self._server(server).id, boot, names.RoleName(role))
        return self.do_replay(server)

    def do_replay(self, server: str) -> str:
        """The last order comes once more, from whoever has seen it."""
        assert self.stage.mic is not None
        self.stage.mic.order(self._server(server).id, self._order)
        self.stage.run(1.0)
        return self.stage.mic.ordered

    def do_starts(self, server: str) -> str:
        """Of its roles."""
        return str(sum(one.starts for node in self._server(server).nodes.values() for one in node.hosted.values()))

    def do_enroll(self, server: str, _after: str = "", former: str = "") -> None:
        self.stage.enroll(server, _at(former, limits.PORT_MIC) if former else None)
        self._server(server).start()

    def do_join(self, server: str, _word: str, join_endpoint: str) -> None:
        self.stage.enroll(server)
        self._server(server).joined = (_at(join_endpoint, limits.PORT_SHELL),)
        self._server(server).start()

    def do_standby(self, server: str) -> None:
        own = _at(server, limits.PORT_MIC)
        machine = standby.Standby(lambda: (own, _at(documents.MASTER, limits.PORT_MIC)))
        listener = process.Process(self.stage.env, server, self._server(server).id, machine, None)
        self.stage.network.listen(own.address, own.port, listener)

    def do_place(self, server: str, site: str) -> None:
        self._design.add_server(site, server)
        self._design.add_role(server)

    def do_remove(self, server: str) -> None:
        self._design.remove_server(server)

    def do_roles(self, server: str, count: str, mode: str) -> None:
        for _ in range(int(count)):
            self._design.add_role(server, mode=mode)

    def do_mode(self, server: str, mode: str) -> None:
        for role, where in self._design.workers.items():
            if where == server:
                self._design.params[role]["mode"] = mode

    def do_large(self) -> None:
        self._design.padding = 300_000

    # --- the world ------------------------------------------------------------------------------------------------

    def do_off(self, server: str) -> None:
        self._server(server).power_off()

    def do_on(self, server: str) -> None:
        self._server(server).power_on()

    def do_wipe(self, server: str) -> None:
        self._server(server).lose_disk()

    def do_restart(self, server: str) -> None:
        self._server(server).crash_shell(0.5)

    def do_cut(self, place: str, other: str = "") -> None:
        ours = self._design.sites.get(place, [place])
        theirs = self._design.sites.get(other, [other]) if other else list(self.stage.servers)
        self._heals.append(self.stage.network.cut(list(ours), [one for one in theirs if one not in ours]))

    def do_meter(self, site: str, interval: str) -> None:
        self._design.heartbeats[site] = interval

    def do_heal(self) -> None:
        while self._heals:
            self._heals.pop()()

    def do_crash(self, server: str, role: str) -> None:
        nodes = self._server(server).nodes
        pid = next(pid for pid, node in nodes.items() if names.RoleName(role) in node.hosted)
        self._server(server).kill_node(pid)

    def do_full(self, server: str, role: str) -> None:
        """No body of more than a few pages fits on its disk."""
        self._server(server).states[names.RoleName(role)].room = FULL_BYTES

    def do_room(self, server: str, role: str) -> None:
        self._server(server).states[names.RoleName(role)].room = None

    def do_maintain(self, server: str) -> None:
        """It is away, or not well, on purpose."""
        self.stage.model.maintained.add(self._server(server).id)
        self._serve()

    def do_done(self, server: str) -> None:
        """Its maintenance is over."""
        self.stage.model.maintained.remove(self._server(server).id)
        self._serve()

    def _serve(self) -> None:
        if self.stage.mic is not None:
            self.stage.mic.serve()

    def do_picky(self, server: str) -> None:
        shell = self._server(server).shell
        assert shell is not None
        shell.machine.verifier._check = lambda _body: object_verifier.Refusal("invalid_document", "not here")

    def do_easy(self, server: str) -> None:
        shell = self._server(server).shell
        assert shell is not None
        shell.machine.verifier._check = lambda _body: None
        shell.call(lambda now: shell.machine.handle(shell_events.Retry(), now))

    def do_forget(self, server: str) -> None:
        """MIC believes that a child of its own still has the first document."""
        assert self.stage.mic is not None
        first = self.stage.checks.issued[names.Version(1, 1)]
        for child in self.stage.mic.machine.publisher.children.values():
            if child.peer == self._server(server).id:
                child.holds = first

    # --- looking --------------------------------------------------------------------------------------------------

    def do_wait(self, seconds: str) -> None:
        self.stage.run(float(seconds))

    def do_settle(self) -> str:
        stage = self.stage
        done = stage.engine.run(stage.engine.now + SETTLE_S, stage.converged)
        return self.do_status() if done else f"not within {SETTLE_S:.0f} s; {self.do_status()}"

    def do_status(self) -> str:
        observed = self.stage.observed
        if observed is None:
            return "no coordinator"
        summary = observed.summary
        counts = f"ready {summary.ready} of reachable {summary.reachable} of asked {summary.asked}"
        late = [
            f"{targeted.name} {observed.facts[server].sync}"
            for server, targeted in sorted(observed.targets.items())
            if observed.facts[server].sync is not convergence.Sync.CONVERGED
        ]
        return "; ".join([f"{observed.version} {summary.state}: {counts}", *late])

    def do_accepted(self, server: str) -> str:
        return " ".join(self._accepted.get(server, []))

    def do_parent(self, server: str) -> str:
        shell = self._server(server).shell
        parent: events.Parent | None = None if shell is None else shell.machine.subscriber.parent
        return "none" if parent is None else f"{parent.server}:{parent.port}"

    def do_stale(self, server: str) -> str:
        shell = self._server(server).shell
        assert shell is not None
        return "no" if shell.machine.status(self.stage.engine.now).stale_since_s is None else "yes"

    def do_processes(self, server: str) -> str:
        return str(self._server(server)._pids)

    def do_sent(self, server: str) -> str:
        """Of configuration, since the last call."""
        found = {key: count for key, count in self._sent.items() if key.startswith(f"{server} ")}
        for key in found:
            del self._sent[key]
        return ", ".join(f"{key.removeprefix(server + ' ')} x{found[key]}" for key in sorted(found)) or "nothing"


def _at(server: str, port: int) -> objects.ParentAddress:
    return objects.ParentAddress(names.ServerName(server), documents.address(server), port)


def _kinds(host: str, frame: messages.AnyFrame) -> list[str]:
    match frame:
        case messages.Offer(body=body):
            how = "" if body is None else " with a delta" if body.base else " with the whole"
            return [f"{host} offer{how}"]
        case messages.Chunk(base=base, offset=0):
            return [f"{host} {'delta' if base else 'whole'} in pieces"]
        case _:
            return []


def retold(text: str) -> str:
    """The same story with the answers that the world gives today."""
    story = Story()
    lines = []
    for line in text.splitlines():
        command = line.partition(ARROW.rstrip())[0].rstrip()
        answer = story.tell(command) if command and not command.startswith("#") else ""
        lines.append(f"{command:<{COLUMN}}{ARROW.strip()} {answer}" if answer else command)
    return "\n".join(lines) + "\n"
