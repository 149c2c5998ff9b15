"""The coordinator accepts only what a server has signed, shares its store fairly, and hands entries to consumers."""

import asyncio  # noqa: TID251 a pipe's queues are those of asyncio
import contextlib
import types

import anyio
import msgspec
import pytest

from coordinator.keys.outbox import backlogs, former_prefixes, service, untaken
from coordinator.keyspace import transactions
from coordinator.request import server_requests
from coordinator.runtime import local_rollback
from coordinator.state import key_history
from coordinator.status.problems import of_sites
from coordinator.store import commands
from tests.support import mic_world, secret_world, shops
from tiercast import errors
from tiercast.api import backlog, base, kv, measurements, servers
from tiercast.common import limits
from tiercast_core.document import model
from tiercast_core.hop.outbox import pipe
from tiercast_core.propagation.outbox import messages
from tiercast_core.trust import signing, statements

pytestmark = pytest.mark.anyio
SALES, STATUS, RUN = "/kv/sales/{server}/", "/kv/status/{server}/", "0" * 16


class Server:
    """The other end of a session that the relay on n1 forwards."""

    def __init__(self, system, name):
        self.system, self.name = system, name
        self.peer = types.SimpleNamespace(server_id=system.ids["n1"])
        self.batches, self.receipts, self.receipt = asyncio.Queue(), asyncio.Queue(), None
        self.send, self.receive = self.receipts.put, self.batches.get

    async def next_receipt(self):
        keyring = signing.Keyring(mic_world.CLUSTER, self.system.at.ctx.state.content.trust.content)
        self.receipt = messages.RECEIPT.decode(keyring.verify(await self.receipts.get(), messages.RECEIPT_KIND))
        return self.receipt

    def signed(self, numbers=(), report=None, remaining=None, signer="", template=SALES, run=RUN):
        after = messages.Position(run, numbers[0] - 1 if numbers else 0)
        entries = (
            messages.EntryRange(template, after, run, [(number, bytes(1000)) for number in numbers])
            if numbers
            else None
        )
        batch = messages.Batch(
            self.receipt.challenge, self.receipt.index + 1, remaining or backlog.Backlog(), entries, report
        )
        identity = msgspec.structs.replace(
            self.system.identities[signer or self.name], server_id=self.system.ids[self.name]
        )
        return statements.sign(identity, messages.BATCH_KIND, messages.pack(batch))

    async def deliver(self, message):
        """Return the number of the last entry in the store."""
        index = self.receipt.index
        await self.batches.put(message)
        while (await self.next_receipt()).index == index:
            pass
        return self.receipt.outboxes[SALES].cursors.get(RUN, 0)


@contextlib.asynccontextmanager
async def session(system, name):
    ctx, server = system.at.ctx, Server(system, name)
    hello = messages.Hello(ctx.state.content.admissions[system.ids[name]].raw, "nonce")
    with anyio.fail_after(60):
        async with pipe.background_task_group() as tasks:
            tasks.start_soon(service._Session(ctx, server, hello).run)
            await server.next_receipt()
            yield server


async def list_outbox(system, template, history=()):
    keys = model.Keys(report=(STATUS,), outbox=(template,), history=history)
    document = msgspec.structs.replace(shops.document(80), schema=model.SOURCE_SCHEMA, keys=keys)
    code, answer = await system.world.apply(system.at, document)
    assert code == "", answer
    system.obey()
    await former_prefixes.follow(system.at.ctx)


@contextlib.asynccontextmanager
async def running(history=()):
    async with secret_world.running() as system:
        await list_outbox(system, SALES, history)
        yield system


async def stored(system, prefix):
    return {item.key.removeprefix(prefix): item for item in (await system.at.ctx.store.scan(prefix)).items}


async def test_a_relay_cannot_sign_for_a_server_or_replay_its_batches():
    async with running() as system:
        with pytest.raises(errors.SignatureError):
            async with session(system, "n2") as server:
                await server.deliver(server.signed([1], signer="n1"))
        async with session(system, "n2") as server:
            withheld = server.signed([1])
        with pytest.raises(errors.ProtocolError):
            async with session(system, "n2") as server:
                await server.deliver(withheld)
        assert not await stored(system, b"/kv/")


async def test_two_sessions_of_one_server_store_each_entry_once_and_only_the_newer_one_reports():
    async with running() as system, session(system, "n2") as old, session(system, "n2") as new:
        reports = [messages.Report(STATUS, b"", value, {b"till": value}, []) for value in (b"open", b"shut")]
        assert await new.deliver(new.signed([1, 2], reports[1])) == 2
        assert await old.deliver(old.signed([1, 2, 3], reports[0])) == 3
        assert await new.deliver(new.signed([5])) == 3
        assert [item.version for item in (await stored(system, b"/kv/sales/n2/")).values()] == [1, 1, 1]
        assert (await stored(system, b"/kv/status/n2/"))[b"till"].value == b"shut"


async def test_a_backlog_waits_at_its_server_without_starving_another_and_resumes_after_a_deletion(
    monkeypatch,
):
    monkeypatch.setattr(limits, "UPWARD_POOL_BYTES", 20_000)
    monkeypatch.setattr(limits, "UPWARD_RESERVE_BYTES", 20_000)
    async with running() as system, session(system, "n2") as busy, session(system, "n3") as other:
        last, waiting = 0, backlog.Backlog(90, 90_000, of_sites.BACKLOG_S + 1)
        for _ in range(4):
            last = await busy.deliver(busy.signed(range(last + 1, 100), remaining=waiting))
        assert 5 < last < 11
        assert not busy.receipt.outboxes[SALES].room.fits(1000)
        assert await other.deliver(other.signed([1, 2])) == 2
        assert [one.id for one in of_sites.SiteObservation(system.at.ctx).found if one.kind == "outbox"] == [
            "outbox/n2"
        ]
        entries, *_others = backlogs.metrics(system.at.ctx)
        assert entries == measurements.labelled_values(
            "site_outbox_backlog_entries", entries.help, [({"site": "north"}, 90)]
        )
        assert (await system.ask(base.Verb.KV_DELETE, kv.Delete(key="sales/n2/", prefix=True)))[0] == ""
        assert (await busy.next_receipt()).outboxes[SALES].room.fits(5000)


async def test_consumers_never_hold_entries_of_one_server_together_and_a_lost_lease_frees_its_entry():
    async with running() as system, session(system, "n2") as server:
        await server.deliver(server.signed([1, 2]))
        first, second = [(await system.ask(base.Verb.KV_GRANT, kv.Grant(ttl_s=60)))[1]["lease"] for _ in range(2)]

        async def take(lease, prefix="sales/", done=""):
            code, answer = await system.ask(base.Verb.KV_TAKE, kv.Take(prefix=prefix, lease=lease, done=done))
            return code or msgspec.convert(answer, kv.Taken)

        held = await take(first)
        assert await take(second, "sales/n2/") == kv.Taken(more=True)
        assert (await take(first)).id == held.id
        await system.ask(base.Verb.KV_REVOKE, kv.LeaseAsked(lease=first))
        assert (await take(first), (await take(second)).id) == ("not_found", held.id)
        following = await take(second, done=held.item.key)
        assert following.id > held.id
        assert await take(second, done=following.item.key) == kv.Taken()
        assert [await take(second, "other/"), await take(second, "", "/kv/status/n2/till")] == [
            "usage",
            "usage",
        ]
        assert not await stored(system, b"/kv/")


async def consumer(system):
    """Return a function that takes entries with a new lease, and returns their keys."""
    lease = (await system.ask(base.Verb.KV_GRANT, kv.Grant(ttl_s=3600)))[1]["lease"]

    async def take(**fields):
        code, answer = await system.ask(base.Verb.KV_TAKE, kv.Take(prefix="sales/", lease=lease, **fields))
        assert code == "", answer
        taken = msgspec.convert(answer, kv.Taken)
        await anyio.wait_all_tasks_blocked()
        return [item.key for item in (taken.item, *taken.following) if item]

    return take


async def test_entries_from_before_a_change_of_the_prefix_are_delivered_and_taken_first():
    by_site, later = "/kv/sales/{site}/{server}/", "1" * 16
    async with running() as system:
        await list_outbox(system, by_site)
        async with session(system, "n2") as server:
            take, other = await consumer(system), await consumer(system)
            waiting = backlog.Backlog(3, by_template={SALES: 3})
            await server.deliver(server.signed([1], remaining=waiting, template=by_site, run=later))
            assert await take() == []
            assert await server.deliver(server.signed([1, 2, 3])) == 3
            await server.deliver(server.signed([1], template="/kv/never/{server}/"))
        assert not await stored(system, b"/kv/never/")
        old = await take(limit=2)
        assert await other() == []
        old += await take(processed=old, limit=2)
        assert old == [f"/kv/sales/n2/{messages.Position(RUN, number).id}" for number in (1, 2, 3)]
        assert await take(done=old[-1]) == [f"/kv/sales/north/n2/{messages.Position(later, 1).id}"]
        assert (await system.ask(base.Verb.KV_PUT, kv.Put(key=old[0])))[0] == "not_allowed"
        assert (await system.ask(base.Verb.KV_PUT, kv.Put(key="sales/n2")))[0] == ""


async def test_the_entries_of_a_site_that_was_renamed_back_and_forth_are_merged_by_their_ids():
    async with running() as system:
        await list_outbox(system, "/kv/sales/{site}/{server}/")
        sites = ("north", "north", "harbour", "north")
        keys = [f"/kv/sales/{site}/n2/{messages.Position(RUN, n).id}" for n, site in enumerate(sites, 1)]
        puts = tuple(commands.put(key.encode(), b"") for key in keys)
        await system.at.ctx.kv.commit(transactions.Branches(success=puts), by_server=True)
        take, batches = await consumer(system), [[]]
        for _ in range(4):
            batches.append(await take(processed=batches[-1], limit=10))
        assert batches[1:] == [keys[:2], keys[2:3], keys[3:], []]


async def test_a_failed_entry_holds_only_its_outbox_and_is_a_problem_until_it_is_deleted():
    async with running() as system, session(system, "n2") as bad, session(system, "n3") as good:
        for server in (bad, good):
            await server.deliver(server.signed([1, 2]))
        take = await consumer(system)
        (failed,) = await take()
        (first,) = await take(failed=failed, cause="code 3")
        (second,) = await take(done=first)
        assert [key.split("/")[3] for key in (failed, first, second)] == ["n2", "n3", "n3"]
        assert await take(done=second) == [failed]
        assert await take(failed=failed, cause="code 3", skip=[failed]) == []
        (problem,) = untaken.found_problems(system.at.ctx)
        assert problem.command == f"tiercast kv get {failed.removeprefix('/kv/')}"
        assert problem.cause.startswith("code 3 (2 attempts)")
        await system.ask(base.Verb.KV_DELETE, kv.Delete(key=failed))
        await anyio.wait_all_tasks_blocked()
        assert not list(untaken.found_problems(system.at.ctx))
        assert (await take(skip=[failed]))[0] > failed
        assert not await stored(system, b"/private/outbox/failures")


async def test_an_entry_counts_from_its_arrival_until_it_is_taken(monkeypatch):
    async with running() as system, session(system, "n2") as server:
        ctx, take = system.at.ctx, await consumer(system)
        await server.deliver(server.signed([1, 2]))
        later = ctx.clock.wall() + backlogs.PROBLEM_S + 1
        monkeypatch.setattr(ctx.clock, "wall", lambda: later)
        await server.deliver(server.signed([3]))
        waiting = untaken.untaken_backlog(ctx, "n2")
        assert (waiting.entries, waiting.size_bytes, waiting.age_s > backlogs.PROBLEM_S) == (3, 3000, True)
        assert [one.id for one in untaken.found_problems(ctx)] == ["outbox/untaken/sales/{server}/"]
        entries, *_others = untaken.metrics(ctx)
        assert entries == measurements.labelled_values(
            "site_outbox_untaken_entries", entries.help, [({"site": "north"}, 3)]
        )
        await take(processed=await take(limit=2), limit=0)
        assert untaken.untaken_backlog(ctx, "n2") == backlog.Backlog(1, 1000, 0.0)
        assert not list(untaken.found_problems(ctx))


async def test_an_unreachable_server_that_has_never_sent_has_an_unknown_backlog(monkeypatch):
    async def time_out(operation, *_arguments):
        return server_requests.Failure(operation, "timed_out")

    async with running() as system:
        monkeypatch.setattr(system.at.ctx.servers, "try_call", time_out)
        for name_or_id in ("n2", system.ids["n2"]):
            _code, described = await system.ask(base.Verb.DESCRIBE, base.Describe(server=name_or_id))
            assert described["outbox"] == {"is_unknown": True}


async def remove(system, name, **options):
    plain = msgspec.to_builtins(system.at.ctx.state.document)
    for role in plain["structure"]["north"].pop(name):
        del plain["roles"][role]
    del plain["servers"][name]
    return await system.world.apply(system.at, msgspec.convert(plain, model.Document), allow_removals=9, **options)


@pytest.mark.parametrize("remedy", ["strand", "expel", "reconnect"])
async def test_the_removal_of_an_offline_server_is_rejected_because_it_may_have_a_backlog(remedy):
    async with running() as system:
        system.tree.leave(system.ids["n2"])
        for strand in ((), ("n3",)):
            code, problem = await remove(system, "n2", strand=strand)
            assert (code, "--strand n2" in str(problem)) == ("refused", True)
        if remedy == "expel":
            await system.ask(base.Verb.EXPEL, servers.Expel(server="n2"))
        elif remedy == "reconnect":
            system.back()
        code, answer = await remove(system, "n2", strand=("n2",) if remedy == "strand" else ())
        assert code == "", answer


async def test_a_local_rollback_removes_a_server_that_may_have_a_backlog_only_with_strand():
    async with running() as system:
        ctx, whole = system.at.ctx, system.at.ctx.state.document
        assert (await remove(system, "n2", strand=("n2",)))[0] == ""
        back = base.Rollback(to=ctx.state.version.revision)
        assert (await system.world.apply(system.at, whole))[0] == ""
        system.tree.leave(system.ids["n2"])
        with pytest.raises(errors.RefusedError, match="n2"):
            await local_rollback.rollback(ctx, back)
        assert not (await local_rollback.rollback(ctx, back, ("n2",))).applied.unchanged


async def test_the_removal_of_an_online_server_waits_for_its_backlog():
    async with running() as system, session(system, "n2") as server:
        await server.deliver(server.signed([1], remaining=backlog.Backlog(1, 1000, 1.0)))
        code, problem = await remove(system, "n2")
        assert (code, "n2 has not delivered 1 entry" in str(problem)) == ("refused", True)
        await server.deliver(server.signed([2]))
        assert (await remove(system, "n2"))[0] == ""


async def test_another_server_that_got_a_dead_machines_outbox_delivers_only_what_is_missing():
    async with running() as system:
        async with session(system, "n2") as dead:
            await dead.deliver(dead.signed([1, 2]))
        assert (await system.ask(base.Verb.EXPEL, servers.Expel(server="n2")))[0] == ""
        async with session(system, "n3") as rescuer:
            assert await rescuer.deliver(rescuer.signed([1])) == 2
            assert await rescuer.deliver(rescuer.signed([3])) == 3
        assert list(await stored(system, b"/kv/sales/n3/")) == [messages.Position(RUN, 3).id.encode()]


async def changes(system, prefix):
    """Return the history of a prefix, newest first, as the type and the account of each entry."""
    code, answer = await system.ask(base.Verb.KV_HISTORY, kv.ReadHistory(key=prefix, prefix=True))
    assert code == "", answer
    return [(entry.type, entry.account) for entry in msgspec.convert(answer, kv.History).entries]


async def history_records(system):
    """Return the stored records of the histories. The horizons have no values, and only say that a purge took place."""
    records = (await stored(system, b"/kv-history/")).values()
    return [one for one in records if not one.key.startswith(key_history.HORIZONS)]


async def test_the_history_of_a_reported_key_names_its_server_and_is_purged_only_after_the_server_deletes_the_key():
    async with running(history=("status/",)) as system, session(system, "n2") as server:
        purge = kv.Purge(key="status/n2/till")
        for value in (b"open", b"hunter2", b"hunter2"):
            await server.deliver(server.signed(report=messages.Report(STATUS, b"", value, {b"till": value}, [])))
        for request in (purge, kv.Purge(key="status/", prefix=True)):
            assert (await system.ask(base.Verb.KV_PURGE, request))[0] == "not_allowed"
        assert await changes(system, "status/") == [("put", "server n2")] * 2
        await server.deliver(server.signed(report=messages.Report(STATUS, b"hunter2", b"empty", {}, [b"till"])))
        assert await changes(system, "status/") == [("delete", "server n2"), *[("put", "server n2")] * 2]
        code, answer = await system.ask(base.Verb.KV_PURGE, purge)
        assert (code, answer["entries"]) == ("", 3)
        assert (await changes(system, "status/"), await history_records(system)) == ([], [])


async def test_the_history_of_an_outbox_names_the_server_and_the_consumer_and_a_purged_entry_does_not_return():
    async with running(history=("sales/",)) as system, session(system, "n2") as server:
        await server.deliver(server.signed([1, 2]))
        take = await consumer(system)
        (first,) = await take()
        (second,) = await take(done=first)
        assert await changes(system, first) == [("delete", "admin"), ("put", "server n2")]
        code, answer = await system.ask(base.Verb.KV_PURGE, kv.Purge(key="sales/n2/", prefix=True))
        assert (code, answer["deleted"], answer["entries"]) == ("", 1, 3)
        assert await history_records(system) == []
        assert await server.deliver(server.signed([1, 2, 3])) == 3
        (third,) = await take(done=second)
        assert third > second
        assert await changes(system, "sales/") == [("put", "server n2")]
