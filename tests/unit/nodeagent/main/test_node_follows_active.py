"""A worker node reads which instances are active only while one of its roles refers to them."""

import pathlib
from collections.abc import Iterator
from typing import Any

import anyio
import pytest

from coordinator import names
from coordinator.config import expansion, model, topology
from nodeagent.basedrole import events
from nodeagent.main import node
from nodeagent.supervision import active_state, spec
from tests.security import cluster
from tests.support import builders, conditions
from tests.unit.coordinator.config.test_active_references import SECOND, document

pytestmark = pytest.mark.anyio
SERVER = names.ServerName("c1")
FIRST_USES, SECOND_USES = "10.2.0.11:6379", "10.2.0.12:6380"
PATIENCE_S = 20.0


@pytest.fixture(scope="module")
def made() -> cluster.Cluster:
    return cluster.Cluster()


@pytest.fixture
def polls_immediately(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node, "ACTIVE_LOOKED_AT_S", 0.0)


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


@pytest.mark.usefixtures("polls_immediately")
async def test_a_node_without_such_a_role_reads_nothing(
    made: cluster.Cluster, tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    one = Stand(made, tmp_path)
    reads: list[pathlib.Path] = []
    monkeypatch.setattr(active_state, "read_followed", lambda root, _known: reads.append(root) or {})
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(one.node._watch_active_instances)
        one.accept(alone())
        with anyio.fail_after(PATIENCE_S):
            await anyio.wait_all_tasks_blocked()
        tasks.cancel_scope.cancel()
    assert not reads


@pytest.mark.usefixtures("polls_immediately")
async def test_a_role_that_refers_gets_the_active_instance_at_once_and_each_later_one(
    made: cluster.Cluster, tmp_path: pathlib.Path
) -> None:
    one = Stand(made, tmp_path)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(one.node._watch_active_instances)
        one.accept(alone())
        active_state.write_active_instances(tmp_path, SECOND)
        one.accept(document())
        assert list(one.used())[1:] == [SECOND_USES], "it is never started with the address of another instance"
        active_state.write_active_instances(tmp_path, {})
        await one.until_last(FIRST_USES)
        one.accept(alone())
        with anyio.fail_after(PATIENCE_S):
            await anyio.wait_all_tasks_blocked()
        one.accept(document())
        active_state.write_active_instances(tmp_path, SECOND)
        await one.until_last(SECOND_USES)
        tasks.cancel_scope.cancel()


async def test_a_revision_runs_with_the_instance_that_became_active_since_the_last_poll(
    made: cluster.Cluster, tmp_path: pathlib.Path
) -> None:
    one = Stand(made, tmp_path)
    one.accept(document())
    active_state.write_active_instances(tmp_path, SECOND)
    one.accept(document())
    assert list(one.used()) == [FIRST_USES, SECOND_USES]


async def test_a_removed_file_changes_nothing(made: cluster.Cluster, tmp_path: pathlib.Path) -> None:
    one = Stand(made, tmp_path)
    active_state.write_active_instances(tmp_path, SECOND)
    one.accept(document())
    (tmp_path / active_state.FOLLOWED).unlink()
    assert not one.node._poll_active_instances()
    assert list(one.used()) == [SECOND_USES]
