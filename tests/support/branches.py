"""A real coordinator on a memory store, with simulated branches and a virtual clock.

Each branch has two servers with one replica of the template `shop`. The test drives the rollout controller itself, so a
run is deterministic. The servers choose their revision with the same functions as the server agent.
"""

import json
import random

import msgspec

from coordinator.releases.rollout.actions import controller
from nodeagent.servershell.restarts import deferral, owed_changes, planning, revert_timer
from tests.support import builders, mic_world
from tiercast.api import base, stages
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import expansion, model
from tiercast_core.propagation import operations
from tiercast_core.propagation.parent import restart_permits
from tiercast_core.propagation.protocol import effective, messages, objects, restarts

ZONES = {"a": "Europe/Berlin", "b": "Europe/Berlin", "d": "Asia/Tokyo"}
SERVERS = tuple(f"{site}{number}" for site in ZONES for number in (1, 2))
BROKEN = "broken"
"""A shop of this version fails."""
UNROUTABLE = 66
"""A server whose address ends with this number cannot reach the coordinator."""


def document(version="v1", hosts=None, rollout=None, change=lambda _plain: None):
    """Return the document in which the shops run `version`. `hosts` changes the last number of servers' addresses."""

    def build(plain):
        north = plain["sites"].pop("north")
        del plain["structure"]["north"], plain["servers"]["n1"], plain["roles"]["web1"]
        relay = plain["roles"].pop("icn1")
        plain["templates"] = {"shop": {"type": "process", "params": {"command": ["/bin/shop", version]}}}
        for index, (site, zone) in enumerate(ZONES.items()):
            plain["sites"][site] = {
                **north,
                "timezone": zone,
                "labels": {"ring": "main" if index else "pilot"},
            }
            plain["roles"][f"ic{site}"] = {**relay, "order": 10 + index}
            plain["structure"][site] = {
                f"{site}1": [f"ic{site}", f"shop{site}1"],
                f"{site}2": [f"shop{site}2"],
            }
            for server in plain["structure"][site]:
                host = (hosts or {}).get(server, 10 + int(server[1]))
                plain["servers"][server] = {"interfaces": {"lan": f"10.{2 + index}.0.{host}"}}
                plain["roles"][f"shop{server}"] = {"like": "shop"}
        if rollout:
            plain["rollout"] = rollout
        change(plain)

    return builders.modify(build)


def with_standby(plain):
    """Make the two shops of site a a failover group, in which the shop on a1 is preferred."""
    for order in (1, 2):
        plain["roles"][f"shopa{order}"] |= {
            "group": "shops",
            "order": order,
            "params": {"standby": ["/bin/shop", "follow"], "synced": ["/bin/true"]},
        }


def with_shops(**versions):
    """Return a change that gives the shops of some sites their own version."""

    def change(plain):
        for site, version in versions.items():
            for number in (1, 2):
                plain["roles"][f"shop{site}{number}"]["params"] = {"command": ["/bin/shop", version]}

    return change


class Agent:
    """One simulated server."""

    def __init__(self, name, server_id):
        self.name, self.id, self.site = name, server_id, "central" if name == "c1" else name[0]
        self.line_is_up = True
        self.is_switched_off = False
        self.target = self.pointer = self.shop = self.reported = self.ack = None
        self.unconfirmed = revert_timer.RevertTimer(None)
        self.deferral = deferral.PendingRestart()
        self.max_protocol = messages.PROTOCOL
        self.ready_at = 0.0
        self.failing_roles = ()
        """Roles that fail whatever the revision is."""

    @property
    def is_cut_off(self):
        return self.is_switched_off or (self.shop is not None and self.shop[1].endswith(f".{UNROUTABLE}"))

    def is_up(self, now):
        return now >= self.ready_at and self.shop[0] != BROKEN


class Chain:
    """The coordinator, the head office and three branches."""

    def __init__(self):
        self.rng = random.Random(0)
        self.world = mic_world.World()
        self.agents = {}
        self.documents = {}
        self.permits = {site: restart_permits.RestartPermitIssuer() for site in ZONES}
        self.start_s = (1.0, 5.0)
        """The range of the time that a shop needs to become ready."""
        self.role_outcome = messages.Outcome.FAILED
        """How a failing role is reported."""
        self.download = ""
        """The progress that servers report for the artifacts of a prepared revision, until they are complete."""
        self._acks = 0

    async def open(self, first=None):
        self.mic, self.tree = await self.world.open()
        self.agents = {"c1": Agent("c1", mic_world.FIRST)}
        for name in SERVERS:
            self.agents[name] = Agent(name, await self.world.enroll(self.mic, name))
        self.ctx.settled = True
        assert (await self.apply(first or document(), at_once=True))[0] == ""
        await self.run(10)
        return self

    async def fail_over(self):
        self.mic, self.tree = await self.world.open()
        await self.step_servers()
        self.ctx.settled = True

    @property
    def ctx(self):
        return self.mic.ctx

    @property
    def now(self):
        return self.world.clock.now

    @property
    def target(self):
        return self.ctx.state.content.target.content

    @property
    def record(self):
        return self.ctx.state.latest_rollout.record

    @property
    def waiting(self):
        return self.ctx.rollout_progress.waiting.code

    def versions(self):
        """Return the version of the shop on each server, as one string such as `v2 v2 v1 v1 v1 v1`."""
        return " ".join(self.agents[name].shop[0] for name in SERVERS)

    async def apply(self, wanted, **options):
        return await self.world.apply(self.mic, wanted, **options)

    async def change(self, wanted, seconds=0, **options):
        """Apply a document, let time pass, and return the response."""
        code, response = await self.apply(wanted, **options)
        assert code == "", response
        await self.run(seconds)
        return response

    async def at_utc(self, hour, seconds=100):
        """Let time pass until the given hour, and then long enough for a rollout to act."""
        self.world.clock.now += (hour * 3600 - self.world.clock.wall() // 60 * 60) % 86400
        await self.run(seconds, tick_s=5.0)

    async def set_line(self, site, *, is_up):
        for agent in self.agents.values():
            agent.line_is_up = is_up if agent.site == site else agent.line_is_up
        await self.run(0 if is_up else 2 * limits.SILENT_S, tick_s=limits.SILENT_S)

    async def dark_sites(self, seconds):
        """Let time pass, and return the sites at which both shops were down at some moment."""
        dark = set()
        for _ in range(seconds // 2):
            await self.run(2)
            dark |= {site for site in ZONES if not any(self.agents[f"{site}{n}"].is_up(self.now) for n in (1, 2))}
        return dark

    async def ask(self, verb, request):
        return await self.world.ask(self.mic, verb, request)

    async def steer(self, action, **options):
        return await self.ask(base.Verb.STEER, stages.Steer(action=action, any_kind=True, **options))

    async def view(self):
        return (await self.ask(base.Verb.STAGES, stages.Look(any_kind=True)))[1]

    async def outcomes(self):
        """Return the outcome of each revision in the history, and the revision that a rollback would restore."""
        history = (await self.ask(base.Verb.HISTORY, base.History()))[1]
        return {entry["version"][1]: entry["outcome"] for entry in history["revisions"]}, history["back"]

    async def run(self, seconds, tick_s=2.0):
        for _ in range(round(seconds / tick_s)):
            self.world.clock.now += tick_s
            await self.step_servers()
            await self.reconcile()

    async def reconcile(self):
        prepared = self.ctx.state.prepared
        if prepared is not None:
            checked = {
                "revision": prepared.record.revision,
                "digest": prepared.record.digest,
                "stage": "coming" if self.download else "held",
                "progress": self.download,
            }
            self.tree.answers[operations.CHECK.name] = ("", json.dumps({**checked, "troubles": []}).encode())
        await controller.reconcile(self.ctx)

    async def shop_in(self, pointer, agent):
        """Return what decides whether the shop of a server restarts: its version and the server's address."""
        if pointer.digest not in self.documents:
            self.documents[pointer.digest] = expansion.expand(model.decode(await self.ctx.body(pointer.revision)))
        expanded = self.documents[pointer.digest]
        shop = expanded.roles.get(f"shop{agent.name}") or expanded.document.templates["shop"]  # it may be renamed
        version = "" if agent.name == "c1" else shop.params["command"][1]
        return version, expanded.document.servers[agent.name].interfaces["lan"]

    async def step_servers(self):
        for agent in self.agents.values():
            if agent.is_switched_off:
                self._report(agent)
                continue
            if agent.line_is_up and not agent.is_cut_off and agent.target is not self.target:
                agent.target = self.target
                agent.unconfirmed.update(agent.target, self.now)
                for pointer in (agent.target.active, *effective.other_revisions(agent.target)):
                    await self.shop_in(pointer, agent)
            agent.unconfirmed.poll_expired(self.now)
            pointer = effective.running_revision(agent.target, agent.id, agent.site, expired=agent.unconfirmed.expired)
            if (fix := self._postponed_fix(agent, pointer)) is None or await self._start(agent, fix):
                await self._start(agent, pointer)
            self._report(agent)
        self.ctx.master.convergence.tick(self.now)

    def _postponed_fix(self, agent, wanted):
        named = effective.earlier_revisions(agent.target, agent.site)
        if not named or agent.pointer is None:
            return None
        body = model.canonical(self.documents[agent.target.active.digest].document)
        versions = (effective.version(agent.target, one) for one in (agent.pointer, wanted))
        switch = owed_changes.RevisionSwitch(agent.target, body, *versions, 0, agent.unconfirmed)
        fix = switch.postponed_fix(self.ctx.state.content.admissions[agent.id].content)
        return next((one for one in named if one.revision == fix), None)

    async def _start(self, agent, pointer):
        """Start a revision if its conditions are met, and return whether they are."""
        shop = await self.shop_in(pointer, agent)
        if not self._may_start(agent, pointer):
            return False
        if shop != agent.shop:
            agent.shop, agent.ready_at = shop, self.now + self.rng.uniform(*self.start_s)
        agent.pointer = pointer
        return True

    def _may_start(self, agent, pointer):
        schedule = None
        window, runs = (
            agent.target.restart_policy or objects.RestartPolicy("", pending=()),
            agent.pointer and agent.pointer.revision,
        )
        active = self.documents[agent.target.active.digest].document
        owed = restarts.conditions(window, active.servers, agent.name, runs, pointer.revision)
        if agent.unconfirmed.expired and pointer.revision < runs:
            owed = restarts.overdue_conditions(agent.target.unconfirmed)
        if owed and runs:
            own = self.ctx.state.content.admissions[agent.id].content
            old, new = self.documents[agent.pointer.digest], self.documents[pointer.digest]
            owed = msgspec.structs.replace(
                owed, period=restarts.maintenance_window_text(owed, own.site, new.document, active)
            )
            switch = planning.Switch(own, pointer, old, new)
            schedule = planning.schedule(window, owed, switch, is_cut_off=not agent.line_is_up)
        agent.deferral.set_schedule(schedule, self.now)
        failed = [role.role for role in agent.ack.roles if role.outcome == self.role_outcome] if agent.ack else []
        agent.deferral.check_conditions(self.world.clock.wall(), self.now, failed)
        if due := agent.deferral.next_request(self.now):
            replicas_down = self.permits[agent.site].decide(agent.name, due[1], new, self._row, self.now)
            agent.deferral.on_permit_response(due[0], replicas_down, self.now)
        if agent.deferral.is_due:
            agent.deferral.set_schedule(None, self.now)
        return agent.deferral.schedule is None

    def _row(self, name):
        """Return what the relay of a site knows about a server. A broken line does not separate the two."""
        agent = self.agents[name]
        return messages.Row(agent.id, not agent.is_cut_off, agent.ack)

    def _report(self, agent):
        agent.ack = self._ack(agent)
        if not agent.line_is_up or agent.is_cut_off:
            if agent.id in self.tree.links:
                self.tree.leave(agent.id)
            return
        if agent.id not in self.tree.links:
            self.tree.connect(agent.id)
            agent.reported = None
        if agent.ack != agent.reported:
            agent.reported, self._acks = agent.ack, self._acks + 1
            self.tree.say(agent.id, msgspec.structs.replace(agent.ack, epoch=names.Epoch(1, self._acks)))

    def _ack(self, agent):
        level = messages.Level.READY if self.now >= agent.ready_at else messages.Level.APPLIED
        shop = f"shop{agent.name}"
        failing = (
            *agent.failing_roles,
            *([shop] if agent.shop[0] == BROKEN and self.now >= agent.ready_at else []),
        )
        roles = [messages.RoleAck(role, messages.Level.APPLIED, self.role_outcome) for role in failing]
        if failing and level is not messages.Level.READY:
            roles.append(messages.RoleAck(shop, level, messages.Outcome.OK))
        code, detail = agent.deferral.status_note
        waiting, wait = agent.deferral.schedule, agent.deferral.wait
        awaited, reason = (waiting.revision, wait.reason.value) if waiting and wait else (0, "")
        return messages.AckState(
            effective.version(agent.target, agent.pointer),
            agent.pointer.digest,
            level,
            messages.Outcome.FAILED if failing else messages.Outcome.OK,
            names.Epoch(1, 0),
            code or (messages.REVERTED if agent.unconfirmed.expired else "exited" if failing else ""),
            detail,
            roles=tuple(roles),
            max_protocol=agent.max_protocol,
            awaited_revision=awaited,
            wait_reason=reason,
        )
