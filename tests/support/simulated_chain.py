"""The retail chain of simulated_chain.yaml on a real coordinator in memory, with simulated servers.

It serves as the upstream of a web server, so the web UI displays the coordinator's real responses. Only the output of
programs is made up, because no program runs.
"""

import contextlib
import json
import pathlib
import re

import msgspec
import yaml

from coordinator.request import context
from tests.support import agent_status, mic_world
from tiercast.api import base, people, program_messages, programs
from tiercast.common import clock
from tiercast_core import names
from tiercast_core.document import applications, initial_document, topology
from tiercast_core.host import role_types
from tiercast_core.propagation import operations
from tiercast_core.propagation.protocol import by_application, effective, messages

EXAMPLE = pathlib.Path(__file__).with_suffix(".yaml")
CRASH = "exited with status 3: \x1b[31mFATAL\x1b[0m could not connect to the database at port 5432"
OUTPUT = (
    "\x1b[32mINFO\x1b[0m  starting shop, tax rate 19%",
    "\x1b[32mINFO\x1b[0m  connected to redis at port 6379",
    "\x1b[33mWARN\x1b[0m  the database does not respond, attempt 1 of 2",
    "\x1b[33mWARN\x1b[0m  the database does not respond, attempt 2 of 2",
    "\x1b[1;31mFATAL\x1b[0m could not connect to the database at port 5432",
)


def source(branches):
    """Return the example with only its first branches, and with the coordinator on the test world's first server."""
    text = EXAMPLE.read_text().replace("hq1", mic_world.C1)
    return re.sub(r"(?m)^  b(\d{3}): .*\n", lambda line: line[0] if int(line[1]) <= branches else "", text)


def with_applications(branches, shop="1", banner="welcome", pins=None):
    """Return the example as the application shop, with the signs as a second application. `pins` has the shop's version
    at single sites.
    """
    whole = yaml.safe_load(source(branches))
    signs = {"type": "process", "params": {"command": ["signs", "{var:banner}"]}}
    whole["applications"] = {
        "shop": {
            "variables": whole.pop("variables") | {"version": shop},
            "templates": whole.pop("templates"),
        },
        "signs": {"variables": {"banner": banner}, "templates": {"signs": signs}},
    }
    if pins:
        whole["applications"]["shop"]["sites"] = {site: {"variables": {"version": one}} for site, one in pins.items()}
    branch = whole["site_templates"]["branch"]
    branch["roles"]["signs"] = {"like": "signs"}
    branch["structure"]["a"].append("signs")
    return yaml.safe_dump(whole)


class World(mic_world.World):
    @property
    def means(self):
        """The example needs the real role types instead of the test catalogue."""
        return context.Dependencies(
            mic_world.CLUSTER, mic_world.FIRST, mic_world.C1, self.authority, role_types.load, self.clock,
            self.random, mic_world.CHEAP, is_quick=True,
        )  # fmt: skip


def _ack(target, pointer, epoch, role):
    """Return the ack for a revision, in which `role` keeps crashing unless it is None."""
    level = messages.Level.APPLIED if role else messages.Level.READY
    outcome = messages.Outcome.FAILED if role else messages.Outcome.OK
    roles = (messages.RoleAck(role, level, outcome, "crash_loop", CRASH, "failed"),) if role else ()
    code, detail = ("crash_loop", f"{role} {CRASH}") if role else ("", "")
    version = effective.version(target, pointer)
    return messages.AckState(
        version, pointer.digest, level, outcome, epoch, code, detail, roles, max_protocol=messages.PROTOCOL
    )


class Chain:
    may_wait = 512

    def __init__(self, world, mic, tree):
        self.world, self.mic, self.tree = world, mic, tree
        self.ids = {mic_world.C1: mic_world.FIRST}
        self.crashing = {}
        """By server, the role that keeps crashing."""
        self._acks = 0
        self._parts = {}
        """By server, the last ack of each application."""

    async def call(self, verb, request):
        code, response = await self.world.ask(self.mic, verb, request)
        assert code == "", response
        return response

    async def apply(self, text, **options):
        files = (base.File("chain.yaml", text),)
        return await self.call(base.Verb.APPLY, base.Apply(source=base.Source(files=files), **options))

    async def start(self, text):
        self.mic.ctx.settled = True
        await self.call(
            base.Verb.PERSON_ADD, people.AddPerson(name="ada", role="administrator", password="secret words")
        )
        await self.apply(text, message="Add the branches")
        for server in self.mic.ctx.state.document.servers.keys() - self.ids.keys():
            self.ids[server] = await self.world.enroll(self.mic, server)
        for server in self.ids.values():
            self.tree.connect(server)
        self.report()

    def report(self, site="", application=""):
        """Let every connected server, or those of one site, acknowledge the revision that it is instructed to run. With
        `application`, the other applications keep their revisions.
        """
        state = self.mic.ctx.state
        target, sites = state.content.target.content, topology.site_by_server(state.document)
        for name, server in self.ids.items():
            if server not in self.tree.links or site not in {"", sites[name]}:
                continue
            self._acks += 1
            epoch, parts = names.Epoch(9, self._acks), self._parts.setdefault(name, {})
            for one in (application,) if application else by_application.application_names(target) or ("default",):
                own, role = by_application.target_for_application(target, one), self.crashing.get(name)
                is_own = role and applications.of_role(state.document, role) == one
                parts[one] = _ack(
                    own, effective.running_revision(own, server, sites[name]), epoch, role if is_own else None
                )
            self.tree.say(server, msgspec.structs.replace(by_application.combine_acks(parts), epoch=epoch))
        if state.prepared is not None:
            check = {"revision": state.prepared.record.revision, "digest": state.prepared.record.digest}
            self.tree.answers[operations.CHECK.name] = "", json.dumps({**check, "stage": "held"}).encode()

    def disconnect(self, site):
        for name in self.mic.ctx.state.document.structure[site]:
            self.tree.leave(self.ids[name])

    async def ask(self, verb, data):
        request = msgspec.json.decode(msgspec.msgpack.decode(data, type=base.Call).body or b"{}")
        if verb == base.Verb.LOG:
            now = self.world.clock.wall()
            lines = () if request.get("after") else tuple(program_messages.LogLine(now, text) for text in OUTPUT)
            return "", msgspec.json.encode(programs.LogView(request["role"], "", lines, "1.1", False, False))
        if verb in {base.Verb.DESCRIBE, base.Verb.ROLE}:
            role = self.mic.ctx.state.expanded.roles.get(request.get("role"))
            self.tree.answers["status"] = "", self._status(role.server if role else request.get("server"))
        return await self.mic.handle_request(verb, messages.ChildKind.WS, data)

    def _status(self, server):
        state = self.mic.ctx.state

        def view(role):
            own = self._parts.get(server, {}).get(applications.of_role(state.document, role.name))
            health, code, detail = ("healthy", "", "")
            if self.crashing.get(server) == role.name:
                health, code, detail = ("failed", "crash_loop", CRASH)
            return base.RoleView(role.name, role.type, health, "ready", str((own or state).version), code, detail)

        nodes = [
            base.NodeView(node.name, "running", 4100 + index, 0, tuple(map(view, node.roles)))
            for index, node in enumerate(topology.nodes(state.expanded, server))
        ]
        return agent_status.encoded({"nodes": nodes, "boot": 1, "accepted": str(state.version)})


@contextlib.asynccontextmanager
async def running(branches, text=""):
    first = initial_document.basic_document(
        server=mic_world.C1, address="10.0.0.11", site="hq", master_domain="acme", fqdn="acme.example"
    )
    world = World(clock.SystemClock().wall() - mic_world.Clock(0).wall() - 3600, first)
    async with world.running() as (mic, tree):
        chain = Chain(world, mic, tree)
        await chain.start(text or source(branches))
        yield chain
