"""A real coordinator on a memory store, with two branches that run a shop and signs, and a virtual clock.

Each application of a simulated server follows its own view of the target. A window stays closed until the test opens
it.
"""

import json

import msgspec
import yaml

from coordinator.releases.rollout.actions import controller
from coordinator.state import state
from tests.support import mic_world
from tiercast.api import base, stages
from tiercast_core import names
from tiercast_core.document import applications, expansion, model
from tiercast_core.propagation import operations
from tiercast_core.propagation.protocol import by_application, effective, messages, restarts

SERVERS = ("north-a", "south-a")
PROGRAMS = ("shop", "signs")
BROKEN = "broken"
CANARY = {"stages": ["site:north", "rest"], "stage_time": "20s", "auto_revert": True}
NIGHT = {"window": "22:00-05:00"}


def source(shop="1", signs="1", *changes, is_declared=True):
    """Return the text of the document. `changes` are merged over it."""
    whole = msgspec.json.decode(model.canonical(mic_world.basic()))
    sections = {
        name: {
            "variables": {name: version},
            "templates": {name: {"type": "process", "params": {"command": [name, f"{{var:{name}}}", "{var:region}"]}}},
        }
        for name, version in zip(PROGRAMS, (shop, signs), strict=True)
    }
    branch = {"roles": {name: {"like": name} for name in PROGRAMS}, "structure": {"a": list(PROGRAMS)}}
    whole |= {
        "schema": model.SOURCE_SCHEMA,
        "variables": {"region": "eu"},
        "site_templates": {"branch": branch},
    }
    whole["sites"] |= {"north": site(1), "south": site(2)}
    parts = [{"applications": sections}] if is_declared else list(sections.values())
    for change in (*parts, *changes):
        whole = expansion.merge_params(whole, change)
    return "# Two teams share this file.\n" + yaml.safe_dump(json.loads(json.dumps(whole)))


def site(number):
    return {"like": "branch", "servers": {"a": f"10.7.{number}.1"}}


def settings(**by_application_name):
    """Return a change that sets the keys of some applications."""
    return {"applications": by_application_name}


def files(text):
    return base.Source(files=(base.File("chain.yaml", text),))


class Server:
    def __init__(self, name, server_id):
        self.name, self.id, self.site = name, server_id, name.partition("-")[0]
        self.is_online, self.target, self.reported = True, None, None
        self.max_protocol = messages.PROTOCOL
        self.runs = {}
        """The pointer to the revision of each application."""
        self.open = set()
        """The applications whose window is open."""


class Teams:
    """The coordinator and the branches."""

    def __init__(self, world=None):
        self.world, self.servers, self.documents, self._acks = world or mic_world.World(), {}, {}, 0
        self.check_result = {}
        """The fields with which every server's check of the prepared revision differs from a success."""

    async def open(self, first):
        self.mic, self.tree = await self.world.open()
        self.servers = {"c1": Server("c1", mic_world.FIRST)}
        for name in SERVERS:
            self.servers[name] = Server(name, await self.world.enroll(self.mic, name))
        self.ctx.settled = True
        await self.change(first, 28, at_once=True)
        return self

    async def fail_over(self):
        self.mic, self.tree = await self.world.open()
        await self._step_servers()
        self.ctx.settled = True

    @property
    def ctx(self):
        return self.mic.ctx

    async def ask(self, verb, request):
        return await self.world.ask(self.mic, verb, request)

    async def answer(self, verb, request):
        code, response = await self.ask(verb, request)
        assert code == "", response
        return response

    async def apply(self, text, **options):
        return await self.ask(base.Verb.APPLY, base.Apply(source=files(text), **options))

    async def change(self, text, seconds=6, **options):
        response = await self.answer(base.Verb.APPLY, base.Apply(source=files(text), **options))
        await self.run(seconds)
        return response

    async def steer(self, action, **options):
        return await self.ask(base.Verb.STEER, stages.Steer(action=action, any_kind=True, **options))

    async def releases(self):
        """Return the applications and the state of each unfinished release."""
        view = await self.answer(base.Verb.STAGES, stages.Look(any_kind=True))
        return [(" ".join(one["applications"]), one["state"]) for one in view["releases"]]

    async def text(self):
        return (await self.answer(base.Verb.SHOW, base.Show(document=True)))["files"][0]["text"]

    def versions(self, program, position=1):
        """Return the version of a program at each branch, as in `2 1`."""
        return " ".join(self._role(self.servers[name], program).params["command"][position] for name in SERVERS)

    def _role(self, server, program, pointer=None):
        pointer = pointer or server.runs.get(program) or server.runs[applications.DEFAULT]
        return self.documents[pointer.digest].roles.get(f"{server.site}-{program}")

    async def open_windows(self, *programs, seconds=6, servers=SERVERS):
        for name in servers:
            self.servers[name].open = set(programs)
        await self.run(seconds)
        for name in servers:
            self.servers[name].open = set()

    async def run(self, seconds):
        for _ in range(seconds // 2):
            self.world.clock.now += 2
            await self._step_servers()
            if (prepared := self.ctx.state.prepared) is not None:
                checked = {
                    "revision": prepared.record.revision,
                    "digest": prepared.record.digest,
                    "stage": "held",
                }
                self.tree.answers[operations.CHECK.name] = (
                    "",
                    json.dumps({**checked, "troubles": [], **self.check_result}).encode(),
                )
            for _ in range(3):
                await controller.reconcile(self.ctx)
        stored = await state.load(self.world.store, mic_world.CLUSTER)
        assert (stored.tracks, stored.content.target) == (
            self.ctx.state.tracks,
            self.ctx.state.content.target,
        )

    async def _step_servers(self):
        for server in self.servers.values():
            if server.is_online:
                server.target = self.ctx.state.content.target.content
                for pointer in (server.target.active, *effective.other_revisions(server.target)):
                    if pointer.digest not in self.documents:
                        body = await self.ctx.body(pointer.revision)
                        self.documents[pointer.digest] = expansion.expand(model.decode(body))
            listed = by_application.application_names(server.target) or (applications.DEFAULT,)
            first = server.runs.get(applications.DEFAULT, server.target.active)
            server.runs = {name: server.runs.get(name, first) for name in listed}
            self._report(server, by_application.combine_acks({name: self._step(server, name) for name in listed}))
        self.ctx.master.convergence.tick(self.world.clock.now)

    def _step(self, server, application):
        target, current = (
            by_application.target_for_application(server.target, application),
            server.runs[application],
        )
        wanted = effective.running_revision(target, server.id, server.site)
        programs = [one for one in PROGRAMS if application == (one if one in server.runs else applications.DEFAULT)]
        code, servers = "", self.documents[target.active.digest].document.servers
        if target.restart_policy and any(
            self._role(server, one, current) != self._role(server, one, wanted) for one in programs
        ):
            owed = restarts.conditions(target.restart_policy, servers, server.name, current.revision, wanted.revision)
            if owed and owed.period and server.open.isdisjoint(programs):
                code = messages.WINDOW_CLOSED
            elif owed and target.restart_policy.hold.halts(server.id) and not restarts.overrides_halt(owed):
                code = messages.TURN_PENDING
        runs = server.runs[application] = current if code else wanted
        roles = filter(None, (self._role(server, one) for one in programs))
        failed = [
            messages.RoleAck(role.name, messages.Level.APPLIED, messages.Outcome.FAILED)
            for role in roles
            if BROKEN in role.params["command"]
        ]
        return messages.AckState(
            effective.version(target, runs),
            runs.digest,
            messages.Level.APPLIED if failed else messages.Level.READY,
            messages.Outcome.FAILED if failed else messages.Outcome.OK,
            names.Epoch(1, 0),
            code,
            roles=tuple(failed),
            max_protocol=server.max_protocol,
            awaited_revision=wanted.revision if code else 0,
        )

    def _report(self, server, ack):
        if not server.is_online:
            if server.id in self.tree.links:
                self.tree.leave(server.id)
            return
        if server.id not in self.tree.links:
            self.tree.connect(server.id)
            server.reported = None
        if ack != server.reported:
            server.reported, self._acks = ack, self._acks + 1
            self.tree.say(server.id, msgspec.structs.replace(ack, epoch=names.Epoch(1, self._acks)))
