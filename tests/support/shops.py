"""Four servers with a web role each, and an in-memory coordinator: what the servers must run, and what they report."""

import json
from typing import Any

import msgspec

from coordinator.mic import service
from tests.support import builders, mic_world
from tiercast.api import base, stages
from tiercast_core import names
from tiercast_core.document import model
from tiercast_core.propagation import operations
from tiercast_core.propagation.protocol import effective, messages, objects

Verb = base.Verb
SERVERS = ("n1", "n2", "n3", "n4")


def document(port: int) -> model.Document:
    """A web role on each of four servers of the site north."""

    def change(plain: Any) -> None:
        plain["templates"] = {
            "web": {"type": "process", "params": {"command": ["/bin/web", str(port)]}},
        }
        del plain["roles"]["web1"]
        plain["structure"]["north"] = {"n1": ["icn1"]}
        for number, server in enumerate(SERVERS, 1):
            plain["servers"][server] = {"interfaces": {"lan": f"10.2.0.1{number}"}}
            plain["roles"][f"web{number}"] = {"like": "web"}
            plain["structure"]["north"].setdefault(server, []).append(f"web{number}")

    return builders.modify(change)


class Shops:
    """A running system: its servers do what the target says."""

    def __init__(self, world: mic_world.World, at: service.Mic, tree: mic_world.Tree) -> None:
        self.world, self.at, self.tree = world, at, tree
        self.ids: dict[str, names.ServerId] = {}
        self.seq = 0

    async def open(self) -> None:
        self.at.ctx.settled = True
        self.ids = {"c1": mic_world.FIRST}
        for server in SERVERS:
            self.ids[server] = await self.world.enroll(self.at, server)
        code, answer = await self.world.apply(self.at, document(80))
        assert code == "", answer
        self.back()

    def back(self) -> None:
        """All servers connect to this MIC."""
        self.at.ctx.settled = True
        for server in self.ids.values():
            self.tree.connect(server)
        self.obey()
        self.checked()

    def checked(self, *problems: str) -> None:
        """The servers' responses to a query about the prepared revision."""
        prepared = self.at.ctx.state.prepared
        digest = "" if prepared is None else prepared.record.digest
        reported = [{"role": "web1", "code": "port", "message": message} for message in problems]
        stage = "refused" if problems else "held"
        answer = {"revision": 3, "digest": digest, "stage": stage, "troubles": reported}
        self.tree.answers[operations.CHECK.name] = ("", json.dumps(answer).encode())

    @property
    def target(self) -> objects.Target:
        held = self.at.ctx.state.content.target
        assert held is not None
        return held.content

    @property
    def record(self) -> Any:
        return self.at.ctx.state.latest_rollout.record

    @property
    def waiting(self) -> str:
        return self.at.ctx.rollout_progress.waiting.code

    def running(self) -> dict[str, int]:
        """The revision that each shop is instructed to run."""
        return {
            name: effective.running_revision(self.target, self.ids[name], names.SiteName("north")).revision
            for name in SERVERS
        }

    def new(self) -> set[str]:
        newest = max(self.running().values())
        return {name for name, revision in self.running().items() if revision == newest > 2}

    def obey(self, *failing: str, names_roles: bool = False) -> None:
        """Every server runs what the target says."""
        for name, server in self.ids.items():
            site = names.SiteName("central" if name == "c1" else "north")
            pointer = effective.running_revision(self.target, server, site)
            self.seq += 1
            outcome = messages.Outcome.FAILED if name in failing else messages.Outcome.OK
            ack = messages.AckState(
                effective.version(self.target, pointer), pointer.digest, messages.Level.READY, outcome,
                names.Epoch(9, self.seq), "exited" if name in failing else "", max_protocol=messages.PROTOCOL,
            )  # fmt: skip
            if names_roles and name in failing:
                failed = messages.RoleAck(names.RoleName(f"web{SERVERS.index(name) + 1}"), ack.level, outcome)
                ack = msgspec.structs.replace(ack, roles=(failed,))
            self.tree.say(server, ack)

    def later(self, seconds: float) -> None:
        """Advance the time, with a heartbeat from every server."""
        self.world.clock.now += seconds
        self.obey()

    async def apply(self, port: int, *words: str, **rest: Any) -> Any:
        answers = await self.world.apply(self.at, document(port), stages=words, **{"stage_s": 5.0, **rest})
        self.checked()
        return answers

    async def steer(self, action: Any, **rest: Any) -> Any:
        return await self.world.ask(self.at, Verb.STEER, stages.Steer(action=action, **rest))

    async def prepared_view(self) -> Any:
        code, answer = await self.world.ask(self.at, Verb.STAGES, stages.Look())
        assert code == "", answer
        return answer

    async def until_new(self, count: int) -> None:
        await mic_world.until(lambda: len(self.new()) == count)
