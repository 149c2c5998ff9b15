"""What the users' keys may cost, and whose leases are whose: nobody deletes by a lease what they may not write."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import anyio
import pytest

from coordinator.auth import accounts
from coordinator.keys import operations
from coordinator.keyspace import ceilings, request_records
from coordinator.mic import service
from coordinator.state import digests, keys
from coordinator.status.problems import of_system
from coordinator.store import commands
from tests.support import builders, conditions, people_world, resource_metrics
from tiercast.api import base, kv
from tiercast.common import limits

pytestmark = pytest.mark.anyio
V = base.Verb
K = kv


class World(people_world.World):
    """With tokens to ask by."""

    async def good(self, served: service.Mic, verb: base.Verb, request: Any, token: str = "") -> Any:
        code, answer = await self.ask(served, verb, request, token=token or self.token.text)
        assert code == "", answer
        return answer

    async def refused(self, served: service.Mic, verb: base.Verb, request: Any, token: str = "") -> str:
        code, _answer = await self.ask(served, verb, request, token=token or self.token.text)
        return str(code)

    async def narrowed(self, served: service.Mic, name: str, *scopes: str) -> str:
        return await self.new_token(served, name, scopes=scopes)


@asynccontextmanager
async def system() -> AsyncIterator[tuple[World, service.Mic]]:
    """With what counts the quota, and two domains."""
    world = World()
    async with world.running() as (served, _tree):
        code, answer = await world.apply(served, builders.document())
        assert code == "", answer
        yield world, served


async def test_a_lease_is_ended_by_the_token_that_made_it_or_by_who_may_write_everything() -> None:
    async with system() as (world, served):
        await world.add(served, "ann", "operator")
        app = await world.narrowed(served, "ann", "kv:/kv/app/:rw")
        other = await world.narrowed(served, "ann", "kv:/kv/other/:rw")
        bea = await world.entered(served, "bea", people_world.BRANCH, accounts.Rank.OPERATOR)
        lease = (await world.good(served, V.KV_GRANT, K.Grant(ttl_s=60.0), app))["lease"]
        await world.good(served, V.KV_PUT, K.Put(key="app/alive", lease=lease), app)
        request = K.LeaseAsked(lease=lease)
        for verb in (V.KV_REVOKE, V.KV_KEEPALIVE):
            assert await world.refused(served, verb, request, other) == "not_allowed"
            assert await world.refused(served, verb, request, bea) == "not_allowed"
        assert (await world.good(served, V.KV_LEASES, K.Nothing(), bea))["leases"] == []
        await world.good(served, V.KV_KEEPALIVE, request, app)
        await world.good(served, V.KV_REVOKE, request, app)
        assert (await world.good(served, V.KV_GET, K.Range(key="app/alive")))["items"] == []
        lease = (await world.good(served, V.KV_GRANT, K.Grant(ttl_s=60.0), bea))["lease"]
        assert len((await world.good(served, V.KV_LEASES, K.Nothing(), bea))["leases"]) == 1
        await world.good(served, V.KV_REVOKE, K.LeaseAsked(lease=lease))


async def test_a_read_of_one_key_names_a_revision_from_which_it_can_be_watched() -> None:
    """It named the key's own, which is forgotten sooner or later: whoever watched from there was told to read again,
    for ever.
    """
    async with system() as (world, served):
        await world.good(served, V.KV_PUT, K.Put(key="old"))
        for number in range(3):
            await world.good(served, V.KV_PUT, K.Put(key=f"old{number}"))
        now = (await world.store.status()).revision
        await world.store.compact(now)
        read = await world.good(served, V.KV_GET, K.Range(key="old"))
        assert read["revision"] == now
        assert [one["key"] for one in read["items"]] == ["/kv/old"]
        watched = await world.good(served, V.KV_WATCH, K.Watch(key="old", revision=now + 1))
        assert watched.get("reset", False) is False


async def test_all_reads_of_a_transaction_share_one_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "KV_PAGE_BYTES", 1000)
    async with system() as (world, served):
        for number in range(4):
            await world.good(served, V.KV_PUT, K.Put(key=f"big{number}", value="x" * 400))
        reads = tuple(K.Operation(op="get", key="big", prefix=True) for _ in range(50))
        done = await world.good(served, V.KV_TXN, K.Txn(success=reads))
        assert [len(one["items"]) for one in done["responses"]] == [2, *[0] * 49]
        assert all(one["more"] for one in done["responses"])


async def test_idempotency_records_are_limited_per_account(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "KV_REPEATABLE", 3)
    async with system() as (world, served):
        for number in range(3):
            await world.good(served, V.KV_PUT, K.Put(key="a", request=f"r{number}"))
        assert await world.refused(served, V.KV_PUT, K.Put(key="a", request="r4")) == "busy"
        assert (await world.good(served, V.KV_PUT, K.Put(key="a", request="r2")))["repeated"]
        await world.add(served, "ann", "operator")
        ann = await world.narrowed(served, "ann", "kv:/kv/app/:rw")
        await world.good(served, V.KV_PUT, K.Put(key="app/a", request="r4"), ann)
        await world.good(served, V.KV_PUT, K.Put(key="a"))
        world.clock.now += request_records.TTL_S + 1
        await world.good(served, V.KV_PUT, K.Put(key="a", request="r5"))


def session_put(session: int, number: int) -> kv.Put:
    return K.Put(key=f"k{session}", value=str(number), request=f"session:{session:032x}:{number}")


async def test_a_session_keeps_one_record(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "KV_REPEATABLE", 8)

    async def write(session: int) -> None:
        for number in range(1, 40, 2):
            await world.good(served, V.KV_PUT, session_put(session, number))

    async with system() as (world, served):
        async with anyio.create_task_group() as writers:
            for session in range(4):
                writers.start_soon(write, session)
        assert len((await world.store.scan(keys.KV_REQUESTS)).items) == 4
        assert served.ctx.kv.records.by_account(world.clock.now).total() == 4
        assert served.ctx.kv.records.by_account(world.clock.now + request_records.TTL_S + 1).total() == 0


async def test_a_request_of_a_session_takes_effect_once_even_if_it_comes_late_or_at_a_new_leader() -> None:
    async with system() as (world, served):
        await world.good(served, V.KV_PUT, session_put(1, 1))
        second = await world.good(served, V.KV_PUT, session_put(1, 2))
        assert await world.refused(served, V.KV_PUT, session_put(1, 1)) == "reused_key"
        served.ctx.kv.records = request_records.Records()
        assert await world.good(served, V.KV_PUT, session_put(1, 2)) == {**second, "repeated": True}
        await world.good(served, V.KV_PUT, session_put(1, 3))
        assert len((await world.store.scan(keys.KV_REQUESTS)).items) == 1
        assert (await world.store.get(b"/kv/k1")).version == 3


def test_a_record_stays_while_a_copy_of_its_request_is_running() -> None:
    records, session = request_records.Records(), f"ann\0session:{1:032x}"
    records.add_lease(1, 0.0)
    first, _copy = (records.begin(f"{session}:1", b"", 0.0) for _ in range(2))
    records.end(first, stored=True)
    assert not records.begin(f"{session}:2", b"", 0.0).replaced


def test_the_digest_of_a_transaction_contains_only_the_released_fields() -> None:
    txn = commands.Txn(
        (commands.compare_absent(b"a"),),
        (commands.put(b"a", b"1"), commands.delete(b"b")),
        (commands.read(b"a"),),
    )
    assert digests.transaction(txn) == b"\x92\x01" + digests.request("", txn)[1:]


async def test_an_account_at_its_limit_of_watches_gets_an_error_and_a_problem_and_others_are_served(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "KV_WATCHES", 3)
    async with system() as (world, served):
        await world.add(served, "ann", "operator")
        ann = await world.narrowed(served, "ann", "kv:/kv/app/:rw")
        counts, waiting = served.ctx.kv.ceilings.watches.by_account, K.Watch(key="app/a", wait_s=20.0)
        async with anyio.create_task_group() as watches:
            for _ in range(3):
                watches.start_soon(world.good, served, V.KV_WATCH, waiting, ann)
            await conditions.eventually(lambda: counts.total() == 3)
            assert await world.refused(served, V.KV_WATCH, waiting, ann) == "no_space"
            assert "store/watches" in {problem.id for problem in of_system.find_problems(served.ctx, None)}
            await world.good(served, V.KV_WATCH, K.Watch(key="app/a"))
            await world.good(served, V.KV_PUT, K.Put(key="app/a"))
        assert not counts


async def test_the_metrics_show_the_largest_holder_of_each_resource_and_the_limits() -> None:
    async with system() as (world, served):
        await world.add(served, "ann", "operator")
        ann = await world.narrowed(served, "ann", "kv:/kv/app/:rw")
        for token in ("", ann, ann):
            await world.good(served, V.KV_GRANT, K.Grant(ttl_s=60.0), token)
        for number in range(3):
            await world.good(served, V.KV_PUT, K.Put(key="app/a", request=f"r{number}"), ann)
        async with anyio.create_task_group() as watches:
            watches.start_soon(world.good, served, V.KV_WATCH, K.Watch(key="app/b", wait_s=20.0), ann)
            await conditions.eventually(lambda: served.ctx.kv.ceilings.watches.by_account.total() == 1)
            usage = await resource_metrics.read(world, served, "account_usage")
            watches.cancel_scope.cancel()
        assert usage == {
            "watches": 1,
            "leases": 2,
            "idempotency_records": 3,
            "waiting_requests": 0,
            "etcd_streams": 0,
        }
        assert await resource_metrics.read(world, served, "account_limit") == {
            "watches": limits.KV_WATCHES,
            "leases": limits.KV_LEASES,
            "idempotency_records": limits.KV_REPEATABLE,
            "waiting_requests": limits.WAITING_REQUESTS,
            "etcd_streams": limits.KV_ETCD_ACCOUNT_STREAMS,
        }


async def test_waiting_requests_are_limited_per_account(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "WAITING_REQUESTS", 2)
    async with system() as (world, served):
        await world.add(served, "ann", "operator")
        ann, counts = await world.narrowed(served, "ann"), served.ctx.kv.ceilings.waits.by_account
        index = (await world.good(served, V.STATUS, base.Status()))["index"]
        waiting = base.Status(index=index, wait_s=20.0)

        async def keep_waiting() -> None:
            while True:
                current = (await world.good(served, V.STATUS, base.Status(), ann))["index"]
                await world.good(served, V.STATUS, base.Status(index=current, wait_s=20.0), ann)

        async with anyio.create_task_group() as waits:
            for _ in range(2):
                waits.start_soon(keep_waiting)
            await conditions.eventually(lambda: counts.total() == 2)
            assert await world.refused(served, V.STATUS, waiting, ann) == "busy"
            assert "store/waiting-requests" in {one.id for one in of_system.find_problems(served.ctx, None)}
            await world.good(served, V.STATUS, base.Status(), ann)
            await world.good(served, V.STATUS, base.Status(index=index, wait_s=0.01))
            waits.cancel_scope.cancel()
        assert not counts


async def test_leases_are_limited_per_account_and_an_expired_lease_makes_room(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "KV_LEASES", 2)
    async with system() as (world, served):
        await world.add(served, "ann", "operator")
        ann, grant = await world.narrowed(served, "ann", "kv:/kv/app/:rw"), K.Grant(ttl_s=60.0)
        first, _second = [(await world.good(served, V.KV_GRANT, grant, ann))["lease"] for _ in range(2)]
        assert await world.refused(served, V.KV_GRANT, grant, ann) == "no_space"
        await world.good(served, V.KV_GRANT, grant)
        await world.store.revoke(first)
        await conditions.eventually(lambda: first not in served.ctx.kv.leases.ids())
        await world.good(served, V.KV_GRANT, grant, ann)
    async with world.running() as (successor, _tree):
        await conditions.eventually(lambda: sorted(successor.ctx.kv.ceilings.leases.by_account.values()) == [1, 2])


async def test_a_large_lease_ends_at_one_revision_for_watches_and_the_quota(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "KV_EVENTS_PER_TURN", 7)
    async with system() as (world, served):
        lease = (await world.good(served, V.KV_GRANT, K.Grant(ttl_s=60.0)))["lease"]
        puts = tuple(commands.put(b"/kv/k%d" % n, b"v", lease=lease if n % 3 else 0) for n in range(900))
        after = (await world.store.commit(commands.Txn(success=puts))).revision + 1
        await served.ctx.kv.usage.wait_for_revision(after - 1)
        live = [world.store.watch(b"/kv/k1", after, exact=exact) for exact in (True, False)]
        await world.store.revoke(lease)
        assert [len((await watch.next()).events) for watch in live] == [1, 75]
        assert (await world.good(served, V.KV_USAGE, K.Nothing()))["keys"] == 300
        watched = await world.good(served, V.KV_WATCH, K.Watch(key="k", prefix=True, revision=after, wait_s=5.0))
        assert [event["item"]["mod_revision"] for event in watched["events"]] == [after] * 600
        assert len((await world.store.scan(b"/kv/")).items) == 300


async def test_only_the_responses_of_a_busy_account_are_delayed_and_abandoned_ones_cost_nothing() -> None:
    pace, order, an_hour = ceilings.ResponsePace(), [], 3600 * ceilings.RESPONSE_BYTES_PER_S

    async def respond(account: str, size_bytes: int) -> None:
        await pace.take_turn(account, size_bytes)
        order.append((account, size_bytes))

    await pace.take_turn("ann", ceilings.RESPONSE_BYTES_PER_S // 2)
    with anyio.CancelScope() as abandoned:
        abandoned.cancel()
        await respond("ann", an_hour)
    with anyio.fail_after(30):
        async with anyio.create_task_group() as tasks:
            for account, size_bytes in (("ann", 2), ("ann", 1), ("bea", 3)):
                tasks.start_soon(respond, account, size_bytes)
    assert order == [("bea", 3), ("ann", 2), ("ann", 1)]


async def test_a_watch_without_a_turn_responds_in_time_and_skips_no_change(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(operations, "WAIT_S", 0.05)
    monkeypatch.setattr(ceilings, "RESPONSES_PER_S", 1 / 3600)
    async with system() as (world, served):
        revision = (await world.good(served, V.KV_PUT, K.Put(key="a")))["revision"]
        request = K.Watch(key="a", revision=revision, wait_s=5.0)
        assert len((await world.good(served, V.KV_WATCH, request))["events"]) == 1
        with anyio.fail_after(30):
            postponed = await world.good(served, V.KV_WATCH, request)
        assert postponed["revision"] == revision - 1
        assert not postponed.get("events")


async def test_many_keys_read_at_once_are_many_requests(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "KV_REQUESTS_BURST", 20.0)
    monkeypatch.setattr(limits, "KV_KEYS_PER_REQUEST", 1.0)
    async with system() as (world, served):
        puts = tuple(K.Operation(op="put", key=f"k{n}") for n in range(30))
        await world.good(served, V.KV_TXN, K.Txn(success=puts))
        await world.good(served, V.KV_GET, K.Range(key="k", prefix=True))
        assert await world.refused(served, V.KV_GET, K.Range(key="k0")) == "busy"
