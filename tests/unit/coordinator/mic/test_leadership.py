"""MIC's lease: one is active, the others know it, and whoever cannot renew in time has stopped by then."""

import functools
import types
from collections.abc import Callable, Coroutine
from typing import Any

import anyio
import pytest

from coordinator.accounts import login_attempts
from coordinator.mic import standby
from coordinator.request import context
from coordinator.state import keys, leadership
from coordinator.store import commands, port
from tests.support import builders, mic_world
from tiercast import errors
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation.protocol import events, messages, objects

HERE, THERE = names.ServerId("id-c1"), names.ServerId("id-c2")
KEY = b"/kv/a"


class Three(mic_world.Store):
    """As one of three members shows itself."""

    def __init__(self, clock: mic_world.Clock) -> None:
        super().__init__(clock)
        self.away = False
        self.renewed: list[int] = []

    async def status(self) -> port.StoreStatus:
        members = tuple(port.MemberStatus(name) for name in ("m1", "m2", "m3"))
        return port.StoreStatus("memory", members, "m1", 0, 0, 0, 0)

    async def keep_alive(self, lease: int, guard: commands.Guard = ()) -> None:
        if self.away:
            raise errors.NoQuorumError("no majority")
        self.renewed.append(lease)
        await super().keep_alive(lease)


class World:
    def __init__(self) -> None:
        self.clock = mic_world.Clock()
        self.random = mic_world.Random()
        self.three = Three(self.clock)
        self.alone = mic_world.Store(self.clock)

    async def take(self, store: port.Store, server: names.ServerId = HERE) -> leadership.Leadership:
        return await leadership.Leadership.acquire(store, leadership.LeadershipEnv(server, self.clock, self.random))


def world_of(test: Callable[[World], Coroutine[Any, Any, None]]) -> Callable[[], None]:
    @functools.wraps(test)
    def run() -> None:
        anyio.run(test, World())

    del run.__wrapped__  # pytest would take its parameter for a fixture
    return run


async def put(held: leadership.Leadership) -> int:
    return await held.commit((commands.put(KEY, b""),))


@world_of
async def test_no_other_server_acquires_the_leadership_while_it_is_held(world: World) -> None:
    first = await world.take(world.three)
    assert await leadership.other_leader_id(world.three, THERE) == HERE
    with pytest.raises(leadership.LeadershipHeldError):
        await world.take(world.three, THERE)
    world.clock.now += limits.LEASE_TTL_S - 0.1
    await first.renew()
    world.clock.now += limits.LEASE_TTL_S - 0.1
    assert await leadership.other_leader_id(world.three, THERE) == HERE


@world_of
async def test_when_its_lease_has_ended_another_takes_over_and_the_first_commits_nothing(
    world: World,
) -> None:
    first = await world.take(world.three)
    world.clock.now += limits.LEASE_TTL_S
    second = await world.take(world.three, THERE)
    assert second.term == first.term + 1
    with pytest.raises(leadership.DeposedError):
        await first.renew()
    with pytest.raises(leadership.DeposedError):
        await put(first)
    assert await world.three.get(KEY) is None
    await put(second)


@world_of
async def test_the_leader_relies_on_its_lease_for_longer_while_the_store_lengthens_leases(world: World) -> None:
    held = await world.take(world.three)
    replica = held._replica = types.SimpleNamespace(lease_delay_s=0.0)
    world.clock.now += leadership.ACTS_S + 1
    assert not held.left_s
    replica.lease_delay_s = 4.0
    assert held.left_s == pytest.approx(3.0)
    await held.renew()
    replica.lease_delay_s = 0.0
    world.clock.now += leadership.ACTS_S
    assert not held.left_s, "the store no longer grants the longer lease"


@world_of
async def test_a_slow_renewal_leaves_time_for_the_next_one_when_the_disks_recover(world: World) -> None:
    held = await world.take(world.three)
    replica = held._replica = types.SimpleNamespace(lease_delay_s=8.0)

    async def keep_alive_slowly(_lease: int) -> None:
        world.clock.now += 4.0

    held._store = types.SimpleNamespace(keep_alive=keep_alive_slowly)
    await held.renew()
    replica.lease_delay_s = 0.0
    assert leadership.RENEW_S < held.left_s < leadership.ACTS_S


@world_of
async def test_whoever_cannot_renew_stops_before_another_could_have_the_lease(world: World) -> None:
    first = await world.take(world.three)
    world.clock.now += limits.LEASE_TTL_S * 2 / 3
    assert first.left_s == 0
    assert await leadership.other_leader_id(world.three, THERE) == HERE  # nobody else yet
    with pytest.raises(leadership.DeposedError):
        await put(first)
    assert await world.three.get(KEY) is None


@world_of
async def test_the_same_server_reacquires_its_leadership_immediately(world: World) -> None:
    await world.take(world.three)
    again = await world.take(world.three)
    assert again.term == 2
    await put(again)


@world_of
async def test_a_released_leadership_is_available_immediately(world: World) -> None:
    first = await world.take(world.three)
    await first.release()
    assert await leadership.other_leader_id(world.three, THERE) is None
    with pytest.raises(leadership.DeposedError):
        await put(first)


@world_of
async def test_with_one_member_being_late_costs_nothing(world: World) -> None:
    held = await world.take(world.alone)
    world.clock.now += 10 * limits.LEASE_TTL_S
    await put(held)
    assert await world.alone.get(keys.LEASE) is None
    await held.renew()
    assert await leadership.other_leader_id(world.alone, THERE) == HERE
    await put(held)


@world_of
async def test_another_ones_term_stops_a_commit_whose_lease_still_counts_here(world: World) -> None:
    first = await world.take(world.three)
    taken = commands.Txn((), (commands.put(keys.TERM, b"another"),))
    await world.three.commit(taken)
    with pytest.raises(leadership.DeposedError):
        await put(first)
    assert await world.three.get(KEY) is None


@pytest.mark.parametrize(
    "later", [errors.NoSpaceError("full"), errors.DamagedError("torn"), errors.NoQuorumError("alone")]
)
def test_after_an_unknown_outcome_no_error_claims_that_nothing_was_done(
    later: errors.TiercastError, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leadership, "RETRY_S", 0.0)

    async def main() -> None:
        world = World()
        held = await world.take(world.alone)
        problems: list[errors.TiercastError] = [errors.UnknownOutcomeError("lost")]

        def lose(_txn: commands.Txn) -> None:
            raise problems.pop() if problems else later

        world.alone.after = lose
        with pytest.raises(errors.UnknownOutcomeError):
            await put(held)
        world.alone.after = lambda _txn: None
        assert held.over
        assert await world.alone.get(KEY) is not None
        with pytest.raises(leadership.DeposedError):
            await put(held)

    anyio.run(main)


@world_of
async def test_an_error_before_any_unknown_outcome_is_reported_unchanged(world: World) -> None:
    held = await world.take(world.alone)

    def full(_txn: commands.Txn) -> None:
        world.alone.before = lambda _txn: None
        raise errors.NoSpaceError("full")

    world.alone.before = full
    with pytest.raises(errors.NoSpaceError):
        await put(held)
    await put(held)


def test_a_mic_that_was_slow_to_read_its_store_begins_with_a_whole_lease(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> None:
        world = mic_world.World()
        world.store = Three(world.clock)

        async def slow(ctx) -> None:
            world.clock.now += limits.LEASE_TTL_S - 0.1
            await load(ctx)

        monkeypatch.setattr(login_attempts, "load", slow)
        served, _tree = await world.open()
        assert served.ctx.leadership is not None
        assert served.ctx.leadership.left_s == pytest.approx(leadership.ACTS_S)

    load = login_attempts.load
    anyio.run(main)


def test_a_mic_that_cannot_renew_closes_its_links_and_issues_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leadership, "RENEW_S", 0.01)
    monkeypatch.setattr(leadership, "RETRY_S", 0.01)

    async def main() -> None:
        world = mic_world.World()
        store = world.store = Three(world.clock)
        served, tree = await world.open()
        tree.connect(mic_world.FIRST)

        ended: list[errors.TiercastError] = []

        async def run() -> None:
            try:
                await served.run()
            except leadership.DeposedError as problem:
                ended.append(problem)

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(run)
            await mic_world.until(lambda: len(store.renewed) > 1)
            store.away = True
            world.clock.now += limits.LEASE_TTL_S
        assert len(ended) == 1
        byes = [one for one in tree.sent if isinstance(one.frame, messages.Bye)]
        assert [one.links for one in byes] == [(tree.links[mic_world.FIRST],)]
        code, _answer = await world.apply(served, builders.document())
        assert code == "no_coordinator"
        assert served.ctx.state.version == names.Version(1, 1)

    anyio.run(main)


def test_a_mic_whose_store_has_no_room_goes_on(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leadership, "RENEW_S", 0.01)
    monkeypatch.setattr(leadership, "RETRY_S", 0.01)
    full, tried, renewed = True, 0, 0

    async def keep_alive(_lease: int, _guard: commands.Guard = ()) -> None:
        nonlocal tried, renewed
        tried += 1
        if full:
            raise errors.NoSpaceError("the disk of the store is full")
        renewed += 1

    async def main() -> None:
        nonlocal full
        world = mic_world.World()
        served, _tree = await world.open()
        monkeypatch.setattr(world.store, "keep_alive", keep_alive)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(served.run)
            await mic_world.until(lambda: tried > 3)
            assert served.ctx.step_down_reason is None
            full = False
            await mic_world.until(lambda: renewed > 1)
            tasks.cancel_scope.cancel()

    anyio.run(main)


def test_a_wait_for_an_unresponsive_store_ends_with_the_leadership(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def act() -> None:
        world = mic_world.World()
        mic, _tree = await world.open()
        begun = anyio.Event()

        async def never(_txn: commands.Txn) -> port.TxnResult:
            begun.set()
            await anyio.sleep_forever()
            raise AssertionError

        async def change() -> None:
            with pytest.raises(errors.UnknownOutcomeError):
                async with mic.ctx.write_lock:
                    await mic.ctx.commit(context.Change((commands.put(KEY, b"v"),), mic.ctx.state))

        monkeypatch.setattr(world.store, "commit", never)
        with anyio.fail_after(mic_world.DEADLINE_S):
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(change)
                await begun.wait()
                mic.ctx.step_down(leadership.DeposedError("the lease could not be renewed in time"))
                with pytest.raises(leadership.DeposedError):
                    await mic.run()

    anyio.run(act)


def test_a_standby_says_bye_to_whoever_speaks() -> None:
    machine = standby.Standby()
    link = names.LinkId(1)
    assert machine.handle(events.ChildConnected(link, names.ServerId("x")), 1.0) == ()
    hello = messages.Heartbeat(b"", objects.SerialNumbers(), 0)
    sent, closed = machine.handle(events.FrameReceived(link, hello), 1.0)
    assert isinstance(sent, events.Send)
    assert isinstance(sent.frame, messages.Bye)
    assert sent.frame.retry_after_s > 0
    assert isinstance(closed, events.Close)
    assert machine.deadline > 1.0


@world_of
async def test_the_active_server_is_called_by_its_name_where_the_store_has_one(world: World) -> None:
    mics = mic_world.World()
    await mics.open()
    assert await leadership.server_display_name(mics.store, mic_world.FIRST) == "c1"
    assert await leadership.server_display_name(mics.store, THERE) == THERE
    await mics.store.commit(commands.Txn((), (commands.put(keys.admission(THERE), b"damaged"),)))
    assert await leadership.server_display_name(mics.store, THERE) == THERE
