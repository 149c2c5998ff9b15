"""MIC's real decisions which instance of a program is active, over simulated servers and a simulated clock.

Links, servers and MIC fail when a test says so, and answers get lost after the server has acted. Two active instances at
once end the test. A program on a server of its own refers to the first instance by `{address:...}`.
"""

import types
from typing import Any

import anyio
import msgspec

from coordinator import names
from coordinator.config import expansion, model, standby, topology
from coordinator.host import procfs
from coordinator.mic.programs import active_roles, followers
from coordinator.mic.request import context
from coordinator.propagation.protocol import activity as protocol
from coordinator.propagation.protocol import objects
from nodeagent.basedrole import follower
from nodeagent.roles import process_params
from nodeagent.roles.programs import activity
from nodeagent.supervision import active_state
from tests.support import builders

STEP_S = 1.0
STOPS_S = 9.0
SERVERS = ("n1", "n2", "n3")
ADMITTED = types.SimpleNamespace(name="u1", server_id="u1", state=objects.AdmissionState.PLACED)
PARAMS: dict[str, Any] = {"command": ["a"], "standby": ["b"], "synced": ["c"], "promote": ["d"]}


class Server:
    """One server with one instance, as `activity` and `servershell.active_roles` behave."""

    def __init__(self, world: "World", name: str) -> None:
        self.world, self.name = world, name
        self.grant: active_state.Grant | None = None
        self.part = activity.STOPPED
        self.linked = self.up = True
        self.boot = 1
        self.synced_s = 0.0
        self.ends: float | None = None
        """When its program, which is being stopped, has ended."""

    def look(self) -> None:
        """A moment of its role."""
        now = self.world.now
        if not self.up:
            self.part, self.ends = activity.STOPPED, None
            return
        wanted = activity.decide(self.grant, self.world.params, self.part, now)
        if self.part == activity.ACTIVE != wanted:  # its program takes its time to end
            self.ends = self.ends or now + STOPS_S
            if now < self.ends:
                return
        self.part, self.ends = wanted, None
        if self.part.mode is active_state.Mode.STANDBY and self.world.active() is not None:
            self.synced_s = now

    def ask(self, raw: bytes) -> bytes:
        asked = msgspec.msgpack.decode(raw, type=protocol.Decisions)
        told = []
        for one in asked.roles:
            if one.mode and (asked.heard_s or not one.lease_s):
                until_s = asked.heard_s + one.lease_s if one.lease_s else 0.0
                mode = active_state.Mode(one.mode)
                self.grant = active_state.Grant(mode, one.active, until_s, procfs.boot_id())
            ago_s = self.world.now - self.synced_s if self.synced_s else -1.0
            mode_now = protocol.UNKNOWN if self.ends else self.part.mode.value
            told.append(protocol.Told(one.role, mode_now, ago_s))
        return msgspec.msgpack.encode(protocol.Answer(self.world.now, tuple(told)))


class User:
    """The server `u1` with a program that refers to the others."""

    def __init__(self, world: "World") -> None:
        self.world = world
        self.linked = self.up = True
        self.boot = 1
        self.active: dict[str, standby.Instance] = {}
        """On its disk."""

    def ask(self, raw: bytes) -> bytes:
        asked = msgspec.msgpack.decode(raw, type=protocol.Decisions)
        assert asked.followed is not None
        self.active = {one.set: standby.Instance(one.server, one.role) for one in asked.followed}
        return msgspec.msgpack.encode(protocol.Answer(self.world.now, (), follows=True))

    @property
    def uses(self) -> str:
        """The server of the instance that its program is given."""
        expanded = self.world.ctx.state.expanded
        (wanted,) = follower.wanted_roles(expanded, names.ServerName("u1"), self.node, self.active)
        address = wanted.params["command"][1]
        return next(
            name for name, one in expanded.document.servers.items() if address in one.interfaces.values()
        )

    @property
    def node(self) -> names.NodeName:
        (node,) = topology.nodes(self.world.ctx.state.expanded, names.ServerName("u1"))
        return node.name


class World:
    """Servers, a store and MIC after MIC."""

    def __init__(self, *, grouped: bool) -> None:
        self.now = 1000.0
        self.grouped = grouped
        self.best = "n1"
        self.loses = False
        self.lost: set[str] = set()
        """Servers that an administrator has given up."""
        self.stored: dict[str, bytes] = {}
        self.params = process_params.ProcessParams(
            command=("a",), standby=("b",), lease="30s" if grouped else "0s"
        )
        self.servers = {name: Server(self, name) for name in (SERVERS if grouped else SERVERS[:2])}
        self.user = User(self)
        self.mic_up = True
        self.take_office()

    def active(self) -> str | None:
        found = [name for name, one in self.servers.items() if one.part == activity.ACTIVE]
        assert len(found) <= 1, f"{found} are active at once"
        return found[0] if found else None

    def document(self) -> model.Document:
        plain = builders.written(builders.document())
        north: dict[str, list[str]] = {name: [] for name in SERVERS}
        plain["servers"] |= {
            name: {"interfaces": {"lan": f"10.2.0.{n}"}} for n, name in enumerate(SERVERS, 11)
        }
        if self.grouped:
            for number, name in enumerate(SERVERS):
                role = {"type": "process", "group": "g", "order": number, "params": PARAMS}
                plain["roles"][f"r{name}"] = role
                north[name].append(f"r{name}")
        else:
            other = "n2" if self.best == "n1" else "n1"
            plain["roles"]["r"] = {"type": "process", "params": {**PARAMS, "standby_on": other}}
            north[self.best].append("r")
        north["n1"] += ["icn1", "web1"]
        plain["servers"]["u1"] = {"interfaces": {"lan": "10.2.0.21"}}
        first = "rn1" if self.grouped else "r"
        plain["roles"]["app"] = {"type": "process", "params": {"command": ["app", f"{{address:{first}}}"]}}
        north["u1"] = ["app"]
        plain["structure"]["north"] = north
        return builders.document(**plain)

    def take_office(self) -> None:
        """A new MIC, which reads what is stored at its first step."""
        world = self
        clock = types.SimpleNamespace(monotonic=lambda: world.now)
        past = types.SimpleNamespace(
            latest_rollout=types.SimpleNamespace(migration=None),
            expanded=expansion.expand(self.document()),
            version=names.Version(1, 1),
            content=types.SimpleNamespace(admissions={"u1": types.SimpleNamespace(content=ADMITTED)}),
        )

        async def ask(server: str, _verb: str, data: bytes) -> tuple[str, bytes]:
            answer = (world.user if server == "u1" else world.servers[server]).ask(data)
            return ("lost", b"") if world.loses else ("", answer)

        async def commit(change: Any) -> None:
            for operation in change.operations:
                if hasattr(operation, "value"):
                    world.stored[operation.key] = operation.value
                else:
                    world.stored.pop(operation.key, None)

        async def scan(_prefix: bytes) -> Any:
            items = [types.SimpleNamespace(key=key, value=value) for key, value in world.stored.items()]
            return types.SimpleNamespace(items=items)

        self.ctx: Any = types.SimpleNamespace(
            clock=clock,
            state=past,
            recovery="",
            step_down_reason=None,
            instances={},
            instance_waits={},
            switchovers={},
            master=types.SimpleNamespace(convergence=types.SimpleNamespace(index=0)),
            notifier=types.SimpleNamespace(notify=lambda: None),
            office=types.SimpleNamespace(term=1, left_s=1.0),
            signer=types.SimpleNamespace(sign=lambda _kind, payload: payload),
            write_lock=anyio.Lock(),
            ask=ask,
            commit=commit,
            store=types.SimpleNamespace(scan=scan),
        )
        self.recalled = False
        self.mic = active_roles.ActiveRoles(self.ctx)
        self.mic._reached = self.reached  # type: ignore[method-assign]
        self.mic._lost = lambda: frozenset(self.lost)  # type: ignore[method-assign]
        self.followers = followers.Followers(self.ctx, self.mic)
        self.followers._boot = lambda _server: self.user.boot if self.user.linked and self.user.up else None  # type: ignore[method-assign]

    def reached(self, server: str) -> Any:
        one = self.servers[server]
        return (server, one.boot) if one.linked and one.up else None

    def switch(self, name: str) -> None:
        """An administrator asks for another active instance of a group."""
        if self.grouped:
            to = standby.Instance(names.ServerName(name), names.RoleName(f"r{name}"))
            self.ctx.switchovers["group:g"] = context.Switchover(to, self.now + 90.0)

    def move(self) -> None:
        """Another document, in which the other server is the right place."""
        self.best = "n2" if self.best == "n1" else "n1"
        self.ctx.state.expanded = expansion.expand(self.document())

    async def step(self) -> None:
        self.now += STEP_S
        for one in self.servers.values():
            one.look()
            self.active()
        if self.mic_up:
            if not self.recalled:
                self.recalled = True
                await self.mic._recall()
            await self.mic.turn()
            await self.followers.turn()
        for one in self.servers.values():
            one.look()
            self.active()


async def happen(world: World, *events: str) -> None:
    """`cut n1`, `link n1`, `cut u1`, `link u1`, `kill n1`, `start n1`, `give up n1`, `switch n2` (of a group), `mic ends`, `mic starts`, `move` (of a pair), `lose`, `heal`,
    `wait`, `wait long`.
    """
    for event in events:
        act, _, name = event.partition(" ")
        if act == "switch":
            world.switch(name)
            await world.step()
            continue
        if name in world.servers:
            _to_server(world.servers[name], act)
        elif name == "u1":
            world.user.linked = act == "link"
        elif act == "give":
            world.lost.add(event.removeprefix("give up "))
        elif act == "mic":
            _to_mic(world, name)
        elif event == "move" and not world.grouped:
            world.move()
        elif event in {"lose", "heal"}:
            world.loses = event == "lose"
        for _ in range({"wait": 15, "wait long": 45}.get(event, 1)):
            await world.step()


def _to_server(server: Server, act: str) -> None:
    if act in {"cut", "link"}:
        server.linked = act == "link"
    elif act == "kill":
        server.up = False
    elif not server.up:
        server.up, server.boot, server.part = True, server.boot + 1, activity.STOPPED


def _to_mic(world: World, act: str) -> None:
    if act == "ends":
        world.mic_up = False
    elif not world.mic_up:
        world.mic_up = True
        world.take_office()
