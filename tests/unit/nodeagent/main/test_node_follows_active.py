"""A worker node reads which instances are active only while one of its roles refers to them."""

import pathlib

import anyio
import pytest

from nodeagent.main import node
from nodeagent.supervision import active_state
from tests.security import cluster
from tests.support.redis_pair import SECOND, document
from tests.unit.nodeagent.main.following_worker import Stand, alone

pytestmark = pytest.mark.anyio
FIRST_USES, SECOND_USES = "10.2.0.11:6379", "10.2.0.12:6380"
PATIENCE_S = 20.0


@pytest.fixture(scope="module")
def made() -> cluster.Cluster:
    return cluster.Cluster()


@pytest.fixture
def polls_immediately(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node, "ACTIVE_LOOKED_AT_S", 0.0)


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
