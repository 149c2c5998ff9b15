"""What becomes of a move of the store that is given up: every server that has copied something drops it, also later."""

import msgspec
import pytest

from coordinator.mic import service
from coordinator.servers.members import finish, prepare
from coordinator.state import keys, moves
from coordinator.status.problems import of_system, tracking
from coordinator.store import commands, membership, port
from tests.support import builders, mic_world
from tiercast_core import names
from tiercast_core.document import topology
from tiercast_core.propagation import operations
from tiercast_core.propagation.protocol import messages

pytestmark = pytest.mark.anyio
N1, N2 = names.ServerName("n1"), names.ServerName("n2")


class Cluster:
    """MIC on c1, and two servers to which it may move."""

    def __init__(self, served: service.Mic, tree: mic_world.Tree, servers: dict[str, names.ServerId]) -> None:
        self.ctx, self.tree, self.servers = served.ctx, tree, servers

    def ordered_servers(self) -> list[str]:
        """The servers that got an order about the store since the last call, by name."""
        by_id = {server: name for name, server in self.servers.items()}
        frames = [one.frame for one in self.tree.sent if isinstance(one.frame, messages.Ask)]
        self.tree.sent.clear()
        return [by_id[names.ServerId(one.server)] for one in frames if one.verb == operations.STORE.name]


async def cluster() -> Cluster:
    world = mic_world.World()
    served, tree = await world.open()
    servers = {name: await world.enroll(served, name) for name in (N1, N2)}
    plain = builders.written(builders.document())
    plain["servers"]["n2"] = {"interfaces": {"lan": "10.2.0.12"}}
    plain["structure"]["north"]["n2"] = []
    code, answer = await world.apply(served, builders.document(**plain))
    assert code == "", answer
    tree.answers[operations.STORE.name] = ("", b"")
    for server in (mic_world.FIRST, *servers.values()):
        tree.connect(server)
        tree.ack(server)
    return Cluster(served, tree, servers)


async def test_a_server_that_is_away_drops_its_copy_when_it_is_back() -> None:
    one = await cluster()
    await prepare.prepare(one.ctx, {N1: "10.2.0.11"})
    assert one.ordered_servers() == ["n1"]
    one.tree.leave(one.servers["n1"])
    await prepare.cancel_move(one.ctx)
    assert await prepare.move_in_progress(one.ctx) is not None, "n1 may still have the store"
    one.tree.connect(one.servers["n1"])
    one.tree.ack(one.servers["n1"])
    one.tree.sent.clear()
    await prepare.cancel_move(one.ctx)
    assert one.ordered_servers() == ["n1"]
    assert await prepare.move_in_progress(one.ctx) is None


async def test_who_has_copied_for_another_goal_drops_that_in_the_end() -> None:
    one = await cluster()
    await prepare.prepare(one.ctx, {N1: "10.2.0.11"})
    await prepare.prepare(one.ctx, {N2: "10.2.0.12"})
    move = await prepare.move_in_progress(one.ctx)
    assert move is not None
    assert one.servers["n1"] in move.former
    assert await finish.advance_cleanup(one.ctx) == (), "it is not decided"
    one.ordered_servers()
    await prepare.cancel_move(one.ctx)
    assert sorted(one.ordered_servers()) == ["n1", "n2"]
    assert await prepare.move_in_progress(one.ctx) is None


async def test_a_return_to_the_present_members_discards_the_prepared_move() -> None:
    one = await cluster()
    await prepare.prepare(one.ctx, {N1: "10.2.0.11"})
    assert await prepare.prepare(one.ctx, {mic_world.C1: "10.1.0.11"}) == ()
    assert await prepare.move_in_progress(one.ctx) is None


async def test_the_problem_about_a_lagging_member_names_its_server() -> None:
    one = await cluster()
    member = membership.MemberId("0123456789abcdef", one.servers["n1"], "10.2.0.11").member
    status = msgspec.structs.replace(await one.ctx.store.status(), members=(port.MemberStatus(member, silent_s=60.0),))
    causes = {problem.id: problem.cause for problem in of_system.find_problems(one.ctx, status)}
    assert causes["store/members"].endswith(": n1")


async def test_a_member_that_receives_a_snapshot_is_a_problem_that_shows_the_progress() -> None:
    one = await cluster()
    member = port.MemberStatus("m", note="1.0 of 4.0 MiB", is_receiving_snapshot=True)
    status = msgspec.structs.replace(await one.ctx.store.status(), members=(member,))
    causes = {problem.id: problem.cause for problem in of_system.find_problems(one.ctx, status)}
    assert member.note in causes["store/members"]


async def test_the_problem_about_a_slow_disk_names_its_server_and_its_sync_time() -> None:
    one = await cluster()
    member = membership.MemberId("0123456789abcdef", one.servers["n1"], "10.2.0.11").member
    members = (port.MemberStatus(member, sync_s=0.9, slow_s=0.7), port.MemberStatus("other", sync_s=3.0))
    status = msgspec.structs.replace(await one.ctx.store.status(), members=members)
    (problem,) = (one for one in of_system.find_problems(one.ctx, status) if one.kind == "store")
    assert (problem.id, problem.severity) == ("store/disk/n1", "warning")
    assert "0.7 s" in problem.cause


@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_an_offline_server_is_a_problem_until_it_has_deleted_its_copy(
    monkeypatch: pytest.MonkeyPatch, *, is_cancelled: bool
) -> None:
    async def commands_after_cleanup() -> list[str]:
        for _check in range(2):
            await finish.reconcile(one.ctx)
        return [problem.command for problem in of_system.find_problems(one.ctx, None) if problem.id == "store/move"]

    monkeypatch.setattr(finish, "LATE_S", 0.0)
    one = await cluster()
    new, former = (one.servers["n1"], mic_world.FIRST) if is_cancelled else (mic_world.FIRST, one.servers["n1"])
    member = membership.MemberId("0123456789abcdef", new, "10.1.0.11").member
    move = moves.StoreMove((member,), (former,), decided=not is_cancelled)
    await one.ctx.store.commit(commands.Txn(success=(commands.put(keys.MOVE, msgspec.msgpack.encode(move)),)))
    one.tree.leave(one.servers["n1"])
    assert await commands_after_cleanup() == ["tiercast server expel n1"]
    one.tree.connect(one.servers["n1"])
    one.tree.ack(one.servers["n1"])
    assert await commands_after_cleanup() == []


async def test_a_new_member_that_does_not_join_is_a_problem_with_the_reason(monkeypatch: pytest.MonkeyPatch) -> None:
    async def causes() -> list[str]:
        for _check in range(2):
            await finish.reconcile(one.ctx)
        return [problem.cause for problem in tracking.current(one.ctx) if problem.id == "store/join/n1"]

    one = await cluster()
    n1, (mic,) = one.servers["n1"], topology.roles_of_type(one.ctx.state.expanded, "mic")
    move = moves.StoreMove((membership.MemberId("0123456789abcdef", n1, "10.2.0.11").member,), (), decided=True)
    await one.ctx.store.commit(commands.Txn(success=(commands.put(keys.MOVE, msgspec.msgpack.encode(move)),)))
    one.tree.ack(n1, messages.Level.ACCEPTED)
    assert await causes() == [], "a new member needs some time to start"

    monkeypatch.setattr(finish, "LATE_S", 0.0)
    one.tree.answers[operations.STORE.name] = ("", b"the disk is full")
    assert await causes() == ["copying the store: the disk is full"]
    one.tree.answers[operations.STORE.name] = ("", b"")
    refusal = messages.RoleAck(mic.name, messages.Level.ACCEPTED, messages.Outcome.REFUSED, "damaged", "a bad journal")
    one.tree.ack(n1, messages.Level.ACCEPTED, messages.Outcome.REFUSED, (refusal,))
    assert await causes() == [f"{mic.name}: a bad journal"]
    one.tree.leave(n1)
    assert await causes() == ["the server is offline"]
    one.tree.connect(n1)
    one.tree.ack(n1)
    assert await causes() == []


@pytest.mark.parametrize(("differing", "command"), [((N2,), "rejoin"), ((mic_world.C1, N1, N2), "status")])
async def test_differing_contents_are_a_critical_problem_that_names_the_servers(differing, command) -> None:
    one = await cluster()
    servers = {mic_world.C1: mic_world.FIRST, **one.servers}
    members = tuple(
        port.MemberStatus(
            membership.MemberId("0123456789abcdef", server, "10.2.0.11").member, differs=name in differing
        )
        for name, server in servers.items()
    )
    one.ctx.component(tracking.Tracker).store = msgspec.structs.replace(await one.ctx.store.status(), members=members)
    (problem,) = (problem for problem in tracking.current(one.ctx) if problem.id == "store/contents")
    assert (problem.severity, f"tiercast store {command}" in problem.cause + problem.command) == ("critical", True)
    assert tuple(name for name in servers if name in problem.summary) == differing
