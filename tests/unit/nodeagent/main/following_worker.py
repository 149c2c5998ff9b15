"""A worker process whose role refers to the active instance of a group."""

import pathlib
from collections.abc import Iterator
from typing import Any

from nodeagent.basedrole import events
from nodeagent.main import node
from nodeagent.supervision import spec
from tests.security import cluster
from tests.support import builders, conditions
from tests.support.redis_pair import document
from tiercast_core import names
from tiercast_core.document import expansion, model, topology

SERVER = names.ServerName("c1")


def alone() -> model.Document:
    """As `document`, but app1 refers to no program."""
    plain: dict[str, Any] = builders.written(document())
    plain["roles"]["app1"]["params"]["command"] = ["app", "10.2.0.99"]
    return builders.document(**plain)


class Stand:
    """The worker process that hosts a role."""

    def __init__(self, made: cluster.Cluster, root: pathlib.Path, hosted: str = "app1") -> None:
        self.root, self.revision = root, 0
        given = next(
            one
            for one in topology.nodes(expansion.expand(document()), SERVER)
            if names.RoleName(hosted) in {role.name for role in one.roles}
        )
        self.node = node.Node(
            spec.Spec(
                cluster=cluster.CLUSTER,
                server=SERVER,
                node=given.name,
                boot=1,
                trust=made.trust.raw,
                socket=f"{root}/socket",
                server_directory=str(root),
                node_directory=str(root),
                version=names.NO_VERSION,
                given_up="",
            )
        )

    def accept(self, wanted: model.Document) -> None:
        self.revision += 1
        body = model.canonical(wanted)
        version = names.Version(1, self.revision)
        self.node._perform(self.node._follower._configure(version, model.digest(body), body))

    def used(self) -> Iterator[str]:
        """What app1 was given as the address of redis1, configuration by configuration."""
        for event in self.node._host._inbox:
            assert isinstance(event, events.Configured)
            yield from (role.params["command"][1] for role in event.roles if role.name == "app1")

    async def until_last(self, uses: str) -> None:
        await conditions.eventually(lambda: list(self.used())[-1] == uses)
