"""MIC carries out a change in several steps, across its own death, concurrently with ordinary changes, and
back again.
"""

import functools
from collections.abc import Callable, Coroutine
from typing import Any

import anyio
import msgspec
import pytest

from coordinator.mic import service
from coordinator.releases.migration import actions, admin_endpoints
from coordinator.releases.rollout.actions import controller
from coordinator.releases.rollout.planning import observation
from coordinator.state import rollout_record
from coordinator.store import commands
from tests.support import builders, mic_world, released_leader
from tiercast.api import base, migration, servers
from tiercast_core import names
from tiercast_core.document import model
from tiercast_core.document.migration import kinds, steps


class Cluster:
    """A MIC with the servers c1 and n1, each linked and converged unless a test says otherwise."""

    def __init__(self) -> None:
        self.world = mic_world.World()
        self.served: service.Mic
        self.tree: mic_world.Tree
        self.servers = {"c1": mic_world.FIRST}
        self.away: set[str] = set()

    async def open(self) -> None:
        """Start MIC, or another one on the same store."""
        self.served, self.tree = await self.world.open()
        self.served.ctx.settled = True
        self.link()

    def link(self) -> None:
        for name, server in self.servers.items():
            if name not in self.away:
                self.tree.connect(server)
                self.tree.ack(server)

    async def begin(self) -> None:
        await self.open()
        code, answer = await self.world.apply(self.served, system())
        assert code == "", answer
        self.servers["n1"] = await self.world.enroll(self.served, "n1")
        self.link()

    def ack(self) -> None:
        for name, server in self.servers.items():
            if name not in self.away:
                self.tree.ack(server)

    async def reconcile(self) -> migration.MigrationView:
        """Run one check of the controller, and return the resulting state."""
        await mic_world.reconcile(self.served)
        return await self.view()

    async def view(self) -> migration.MigrationView:
        code, answer = await self.world.ask(self.served, base.Verb.MIGRATION, migration.Look())
        assert code == "", answer
        admin_endpoints.record_client_poll(self.served.ctx)  # as for a request over a link
        return msgspec.convert(answer, migration.MigrationView)

    async def act(self, act: str) -> tuple[str, Any]:
        return await self.world.ask(self.served, base.Verb.MIGRATE, migration.Act(act=act))

    @property
    def active(self) -> model.Document:
        return self.served.ctx.state.document


def with_cluster(test: Callable[[Cluster], Coroutine[Any, Any, None]]) -> Callable[[], None]:
    """Run a coroutine test with a fresh cluster."""

    @functools.wraps(test)
    def run() -> None:
        async def whole() -> None:
            cluster = Cluster()
            await cluster.begin()
            await test(cluster)

        anyio.run(whole)

    del run.__wrapped__  # pytest would take its parameter for a fixture
    return run


def system(address: str = "10.2.0.11", greeting: str = "") -> model.Document:
    def change(plain: Any) -> None:
        plain["servers"]["n1"]["interfaces"]["lan"] = address
        if greeting:
            plain["roles"]["web1"]["params"]["environment"] = {"GREETING": greeting}

    return builders.modify(change)


N1 = names.ServerName("n1")
GOAL = system("10.2.0.99")


@with_cluster
async def test_a_change_of_an_address_is_refused_in_one_step_and_made_in_two(cluster: Cluster) -> None:
    code, answer = await cluster.world.apply(cluster.served, GOAL)
    assert (code, answer["detail"].partition(":")[0]) == ("refused", "refused by D3")
    code, answer = await cluster.world.apply(cluster.served, GOAL, steps=-1, message="new network")
    assert code == "", answer
    assert answer["migration"]
    assert cluster.active.servers[N1].former == {"lan": ("10.2.0.11",)}
    waiting = await cluster.reconcile()
    assert [item.server for item in waiting.waits_for] == ["c1", "n1"]
    cluster.ack()
    assert (await cluster.reconcile()).state == "done"
    assert cluster.active == GOAL
    last = max(cluster.served.ctx.state.records.values(), key=lambda record: record.revision)
    assert last.message == "step 2 of 2: new network (admin)"


@with_cluster
async def test_the_coordinator_does_not_move_to_an_address_that_its_machine_lacks(cluster: Cluster) -> None:
    ctx, configured = cluster.served.ctx, {"10.1.0.11"}
    ctx.deps = msgspec.structs.replace(ctx.deps, can_listen_on=configured.__contains__)
    moved = builders.modify(lambda plain: plain["servers"]["c1"]["interfaces"].update(lan="10.1.0.99"))
    before = ctx.state.version
    code, answer = await cluster.world.apply(cluster.served, moved, steps=-1)
    assert (code, ctx.state.version) == ("refused", before)
    assert "c1 the address 10.1.0.99, which its machine does not have" in answer["detail"]
    configured.add("10.1.0.99")
    code, answer = await cluster.world.apply(cluster.served, moved, steps=-1)
    assert code == "", answer


@with_cluster
async def test_the_next_mic_goes_on_after_every_step(cluster: Cluster) -> None:
    await cluster.world.apply(cluster.served, GOAL, steps=-1)
    for _ in range(9):
        await cluster.open()
        await cluster.reconcile()
        cluster.ack()
    assert cluster.active == GOAL
    assert (await cluster.view()).state == "done"
    assert (await cluster.view()).done == 2


async def changed_by_released(cluster: Cluster, change: Callable[[Any], object]) -> None:
    """A MIC of 0.1.0 becomes the leader, applies this change of the active document, and leaves again."""
    async with released_leader.released(cluster.world):
        await cluster.open()
        code, answer = await cluster.world.apply(cluster.served, builders.modify(change, cluster.active))
        assert (code, answer.get("unchanged")) == ("", False), answer
    await cluster.open()


@with_cluster
async def test_what_a_mic_of_0_1_0_changes_meanwhile_holds_at_the_end(cluster: Cluster) -> None:
    await cluster.world.apply(cluster.served, GOAL, steps=-1)
    await changed_by_released(cluster, lambda plain: plain["servers"]["c1"].update(labels={"rack": "a"}))
    for _ in range(4):
        await cluster.open()
        await cluster.reconcile()
        cluster.ack()
    assert (await cluster.view()).state == "done"
    assert cluster.active == builders.modify(lambda plain: plain["servers"]["c1"].update(labels={"rack": "a"}), GOAL)


@with_cluster
async def test_it_pauses_where_a_mic_of_0_1_0_has_changed_the_same(cluster: Cluster) -> None:
    await cluster.world.apply(cluster.served, GOAL, steps=-1)
    both = ["10.2.0.11", "10.2.0.12"]
    await changed_by_released(cluster, lambda plain: plain["servers"]["n1"]["former"].update(lan=both))
    for _ in range(2):
        view = await cluster.reconcile()
        assert (view.state, "changes servers.n1.former" in view.problem) == ("paused", True)
        await cluster.open()
    await cluster.act("resume")
    for _ in range(3):
        await cluster.reconcile()
        cluster.ack()
    assert cluster.active == GOAL


@with_cluster
async def test_it_waits_for_a_server_that_is_away_unless_that_may_be_stranded(cluster: Cluster) -> None:
    cluster.away.add("n1")
    cluster.tree.leave(cluster.servers["n1"])
    await cluster.world.apply(cluster.served, system("10.2.0.99"), steps=-1)
    cluster.ack()
    assert [item.server for item in (await cluster.reconcile()).waits_for] == ["n1"]
    assert (await cluster.act("cancel"))[0] == ""
    await cluster.reconcile()
    assert cluster.active.servers[N1].interfaces == {"lan": "10.2.0.11"}
    cluster.away.clear()
    cluster.link()
    for _ in range(3):
        await cluster.reconcile()
        cluster.ack()
    assert cluster.active == system()
    assert (await cluster.view()).state == "cancelled"


@with_cluster
async def test_no_step_waits_for_a_server_that_may_have_to_join_again(cluster: Cluster) -> None:
    cluster.away.add("n1")
    cluster.tree.leave(cluster.servers["n1"])
    code, answer = await cluster.world.apply(cluster.served, GOAL, steps=-1, strand=("n7",))
    assert (code, answer["detail"]) == ("usage", "there is no server 'n7'")
    _, answer = await cluster.world.apply(cluster.served, GOAL, steps=-1, strand=("n1",))
    assert answer["plan_text"].count("offline n1: will catch up") == 2, "c1 answers where it did"
    cluster.ack()
    await cluster.reconcile()
    assert cluster.active == GOAL
    assert (await cluster.view()).stranded == ("n1",)
    cluster.away.clear()
    cluster.link()
    assert (await cluster.view()).stranded == (), "it has come back by itself"


@with_cluster
async def test_a_plan_says_who_will_not_find_back(cluster: Cluster) -> None:
    """n1 holds the first document, also where the step before has both addresses."""
    cluster.away.add("n1")
    cluster.tree.leave(cluster.servers["n1"])
    _, answer = await cluster.world.apply(cluster.served, with_new_admin_address(), steps=-1, strand=("n1",))
    first, _, second = answer["plan_text"].partition("step 2:")
    assert "offline n1: will catch up" in first
    assert "offline n1: would be stranded" in second


@with_cluster
async def test_a_plan_that_strands_a_server_of_a_waiting_migration_describes_the_last_step(cluster: Cluster) -> None:
    cluster.away.add("n1")
    cluster.tree.leave(cluster.servers["n1"])
    await cluster.world.apply(cluster.served, with_new_admin_address(), steps=-1)
    cluster.ack()
    assert [item.server for item in (await cluster.reconcile()).waits_for] == ["n1"]
    source = base.Source(files=(mic_world.file(with_new_admin_address()),))
    for strand, outcome in (((), "will catch up"), (("n1",), "would be stranded")):
        _, planned = await cluster.world.ask(cluster.served, base.Verb.PLAN, base.Plan(source=source, strand=strand))
        assert f"offline n1: {outcome}" in planned["text"]
    _, answer = await cluster.world.apply(cluster.served, with_new_admin_address(), steps=-1, strand=("n1",))
    assert "offline n1: would be stranded" in answer["plan_text"]


def with_new_admin_address() -> model.Document:
    """c1, where everything answers, has another address."""

    def change(plain: Any) -> None:
        plain["servers"]["c1"]["interfaces"]["lan"] = "10.1.0.99"

    return builders.modify(change)


@with_cluster
async def test_a_migration_names_join_lines_and_contexts_that_hold_an_old_address(cluster: Cluster) -> None:
    line = servers.CreateLine(server="n5", ttl_s=3600.0)
    _, made = await cluster.world.ask(cluster.served, base.Verb.LINE_CREATE, line)
    cluster.world.clock.now += 1
    _, answer = await cluster.world.apply(cluster.served, with_new_admin_address(), steps=-1)
    reported = (
        f"join token {made['id']} for n5 (valid for 59 m 59 s): use --at 10.1.0.99:7401 on that machine",
        (
            "contexts with https://10.1.0.11:8443 (contexts that are used before the last step are updated "
            "automatically): tiercast context servers https://10.1.0.99:8443"
        ),
        (
            "programs with https://10.1.0.11:8443: TIERCAST_SERVER must change to https://10.1.0.99:8443 before their "
            "next start"
        ),
    )
    assert all(one in answer["plan_text"] for one in reported)
    for _ in range(3):
        assert (await cluster.view()).outdated == reported
        cluster.ack()
        await cluster.reconcile()
    assert (await cluster.view()).state == "done"
    _, later = await cluster.world.ask(cluster.served, base.Verb.LINE_CREATE, servers.CreateLine(server="n6"))
    assert later["at"] == ["10.1.0.99:7401"]
    assert (await cluster.view()).outdated == reported, "a line that was made since has the new address"


@with_cluster
async def test_a_server_that_dies_meanwhile_is_given_up_by_the_same_document(cluster: Cluster) -> None:
    await cluster.world.apply(cluster.served, GOAL, steps=-1)
    cluster.away.add("n1")
    cluster.tree.leave(cluster.servers["n1"])
    cluster.ack()
    assert (await cluster.reconcile()).state == "running"
    code, answer = await cluster.world.apply(cluster.served, GOAL, steps=-1, strand=("n1",))
    assert (code, bool(answer["migration"])) == ("", True)
    assert (await cluster.reconcile()).stranded == ("n1",)
    assert cluster.active == GOAL


@with_cluster
async def test_a_concurrent_ordinary_change_is_applied_to_the_steps_and_the_goal(cluster: Cluster) -> None:
    await cluster.world.apply(cluster.served, GOAL, steps=-1)
    request = base.Plan(source=base.Source(files=(mic_world.file(system("10.2.0.99", "hello")),)))
    code, planned = await cluster.world.ask(cluster.served, base.Verb.PLAN, request)
    assert (code, planned["verdict"], "former" in planned["text"]) == ("", "direct", False)
    code, answer = await cluster.world.apply(cluster.served, system("10.2.0.99", "hello"))
    assert code == "", answer
    assert cluster.active.servers[N1].former == {"lan": ("10.2.0.11",)}
    code, answer = await cluster.world.apply(cluster.served, system("10.2.0.77", "hello"))
    assert code == "conflict"
    assert "would need a separate migration" in answer["detail"]
    for _ in range(3):
        cluster.ack()
        await cluster.reconcile()
    assert cluster.active == system("10.2.0.99", "hello")


@with_cluster
async def test_a_rollback_meanwhile_goes_back_to_where_it_began(cluster: Cluster) -> None:
    base_revision = cluster.served.ctx.state.version.revision
    await cluster.world.apply(cluster.served, GOAL, steps=-1)
    code, _ = await cluster.world.ask(cluster.served, base.Verb.ROLLBACK, base.Rollback(to=1))
    assert code == "conflict"
    code, answer = await cluster.world.ask(cluster.served, base.Verb.ROLLBACK, base.Rollback(to=base_revision))
    assert code == "", answer
    for _ in range(3):
        cluster.ack()
        await cluster.reconcile()
    assert cluster.active == system()


def with_c2(mic: str) -> model.Document:
    """mic runs on this server of the master site; c2 is not enrolled."""

    def change(plain: Any) -> None:
        plain["servers"]["c2"] = {"interfaces": {"lan": "10.1.0.12"}}
        plain["structure"]["central"]["c1"].remove("mic1")
        plain["structure"]["central"]["c2"] = []
        plain["structure"]["central"][mic].append("mic1")

    return builders.modify(change)


@with_cluster
async def test_mic_waits_for_a_server_that_is_not_enrolled_and_a_rollback_ends_that(cluster: Cluster) -> None:
    assert (await cluster.world.apply(cluster.served, with_c2("c1")))[0] == ""
    cluster.ack()
    _, answer = await cluster.world.apply(cluster.served, with_c2("c2"), steps=-1)
    assert "waits until each new member of the store is connected (waits for c2)" in answer["plan_text"]
    seen = await cluster.reconcile()
    assert [(one.server, one.reason) for one in seen.waits_for] == [("c2", "not installed")]
    assert (await cluster.world.ask(cluster.served, base.Verb.ROLLBACK, base.Rollback()))[0] == ""
    assert (await cluster.view()).state == "cancelled"


@with_cluster
async def test_a_rollback_afterwards_goes_to_the_revision_before_the_first_step(cluster: Cluster) -> None:
    code, _ = await cluster.world.apply(cluster.served, system(greeting="before"))
    assert code == ""
    cluster.ack()
    before = cluster.active
    await cluster.world.apply(cluster.served, GOAL, steps=-1)
    for _ in range(3):
        cluster.ack()
        await cluster.reconcile()
    assert (await cluster.view()).state == "done"
    code, _ = await cluster.world.ask(cluster.served, base.Verb.ROLLBACK, base.Rollback(steps=-1))
    assert code == ""
    for _ in range(3):
        cluster.ack()
        await cluster.reconcile()
    assert cluster.active == before


@with_cluster
async def test_a_migration_pauses_after_the_first_step_if_only_that_was_requested(cluster: Cluster) -> None:
    await cluster.world.apply(cluster.served, GOAL, steps=1)
    cluster.ack()
    assert (await cluster.reconcile()).state == "paused"
    assert cluster.active != GOAL
    assert (await cluster.act("resume"))[0] == ""
    await cluster.reconcile()
    assert cluster.active == GOAL


@with_cluster
async def test_an_action_counts_as_a_step_and_says_what_it_waits_for(cluster: Cluster) -> None:
    waits = [("n1 copies the store",), ()]

    async def act(_ctx: Any, _arguments: Any) -> tuple[str, ...]:
        return waits.pop(0)

    def propose(plan_input: kinds.PlanInput, draft: model.Document) -> kinds.Proposal:
        if len(waits) < 2 and not waits[0]:  # the system shows that it is done before it is called again
            return kinds.Proposal(draft)
        return kinds.Proposal(
            plan_input.active.document, actions=(kinds.NonDocumentStep("copy", "the store is copied"),)
        )

    with pytest.MonkeyPatch.context() as patched:
        patched.setitem(actions.ACTIONS, "copy", act)
        patched.setattr(steps, "next_step", functools.partial(steps.next_step, table={"copy": propose}))
        await cluster.world.apply(cluster.served, GOAL, steps=-1)
        cluster.ack()
        while waits[0]:
            seen = await cluster.reconcile()
        assert (seen.done, seen.waits) == (1, ("the store is copied: n1 copies the store",))
        await cluster.reconcile()
        seen = await cluster.reconcile()
    assert (seen.done, cluster.active) == (3, GOAL)


@with_cluster
async def test_the_last_requested_step_ends_the_migration(cluster: Cluster) -> None:
    await cluster.world.apply(cluster.served, GOAL, steps=2)
    for _ in range(2):
        cluster.ack()
        await cluster.reconcile()
    assert cluster.active == GOAL
    assert (await cluster.reconcile()).state == "done"


@with_cluster
async def test_a_migration_whose_goal_is_active_blocks_no_other_change(cluster: Cluster) -> None:
    """A MIC of an older version ends it one check after its last step, and may end itself before that."""
    await cluster.world.apply(cluster.served, GOAL, steps=-1)
    cluster.ack()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(rollout_record, "finished_if_complete", lambda record, _active: record)
        assert (await cluster.reconcile()).state == "running"
    assert cluster.active == GOAL
    await cluster.open()
    code, answer = await cluster.world.apply(cluster.served, system("10.2.0.77"), steps=-1)
    assert code == "", answer
    assert cluster.active.servers[N1].former == {"lan": ("10.2.0.99",)}


@with_cluster
async def test_nor_of_a_change_that_needs_a_confirmation(cluster: Cluster) -> None:
    await cluster.world.apply(cluster.served, GOAL, steps=-1)
    code, answer = await cluster.world.apply(cluster.served, system("10.2.0.99", "hello"), confirm_s=60.0)
    assert (code, "migration m" in answer["detail"]) == ("conflict", True)
    cluster.ack()
    await cluster.reconcile()
    code, answer = await cluster.world.apply(cluster.served, system("10.2.0.99", "hello"), confirm_s=60.0)
    assert code != "conflict", answer


@with_cluster
async def test_nothing_can_be_prepared_during_a_migration(cluster: Cluster) -> None:
    await cluster.world.apply(cluster.served, GOAL, steps=-1)
    request = base.Apply(source=base.Source(files=(mic_world.file(GOAL),)))
    code, answer = await cluster.world.ask(cluster.served, base.Verb.PREPARE, request)
    assert (code, "migration m" in answer["detail"]) == ("conflict", True)


@with_cluster
async def test_a_fault_in_a_plan_leaves_the_coordinator_active_to_cancel_it(
    cluster: Cluster,
) -> None:
    await cluster.world.apply(cluster.served, GOAL, steps=-1)
    cluster.ack()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(steps, "next_step", lambda *_: 1 // 0)
        await mic_world.reconcile(cluster.served)
    assert (await cluster.view()).problem == "an internal error occurred; see the coordinator's log"
    assert (await cluster.act("cancel"))[0] == ""


def test_a_step_follows_as_soon_as_the_servers_are_ready_also_on_a_slow_disk() -> None:
    """No periodic check runs here, not even after a slow check, so every check has an explicit cause."""
    world = mic_world.World()

    def delay(_txn: commands.Txn) -> None:
        world.clock.now += 0.1

    async def change() -> None:
        async with world.running() as (served, tree):
            tree.connect(mic_world.FIRST)
            assert (await world.apply(served, system()))[0] == ""
            n1 = await world.enroll(served, "n1")
            tree.connect(n1)
            await mic_world.until(lambda: served.ctx.settled)
            world.store.before = delay
            code, answer = await world.apply(served, GOAL, steps=-1)
            assert code == "", answer
            for server in (mic_world.FIRST, n1):
                await anyio.wait_all_tasks_blocked()
                tree.ack(server)
            await mic_world.until(lambda: served.ctx.state.document == GOAL)
            await mic_world.until(lambda: served.ctx.state.latest_rollout.record.state == "done")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(controller, "POLL_S", 3600.0)
        patch.setattr(observation, "PLANNING_SHARE", 36000)
        anyio.run(change)
