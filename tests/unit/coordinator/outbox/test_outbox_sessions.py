"""The coordinator accepts only what a server has signed, shares its store fairly, and hands entries to consumers."""

import asyncio  # noqa: TID251 a pipe's queues are those of asyncio
import contextlib
import types

import anyio
import msgspec
import pytest

from coordinator import errors, limits
from coordinator.apitypes import base, kv
from coordinator.config import model
from coordinator.hop.outbox import pipe
from coordinator.mic.outbox import backlogs, service
from coordinator.mic.problems import of_sites
from coordinator.propagation.outbox import messages
from coordinator.support import backlog, measurements
from coordinator.trust import signing, statements
from tests.support import mic_world, secret_world, shops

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
        self.receipt = messages.RECEIPT.decode(
            keyring.verify(await self.receipts.get(), messages.RECEIPT_KIND)
        )
        return self.receipt

    def signed(self, numbers=(), report=None, remaining=None, signer=""):
        after = messages.Position(RUN, numbers[0] - 1 if numbers else 0)
        entries = (
            messages.Slice(SALES, after, RUN, [(number, bytes(1000)) for number in numbers])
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
        async with pipe.tasks() as tasks:
            tasks.start_soon(service._Session(ctx, server, hello).run)
            await server.next_receipt()
            yield server


@contextlib.asynccontextmanager
async def running():
    async with secret_world.running() as system:
        keys = model.Keys(report=(STATUS,), outbox=(SALES,))
        document = msgspec.structs.replace(shops.document(80), schema=model.SOURCE_SCHEMA, keys=keys)
        code, answer = await system.world.apply(system.at, document)
        assert code == "", answer
        system.obey()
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
        assert [one.id for one in of_sites.Survey(system.at.ctx).found if one.kind == "outbox"] == [
            "outbox/n2"
        ]
        entries, *_others = backlogs.metrics(system.at.ctx)
        assert entries == measurements.labelled(
            "site_outbox_backlog_entries", entries.help, [({"site": "north"}, 90)]
        )
        assert (await system.ask(base.Verb.KV_DELETE, kv.Delete(key="sales/n2/", prefix=True)))[0] == ""
        assert (await busy.next_receipt()).outboxes[SALES].room.fits(5000)


async def test_consumers_never_hold_entries_of_one_server_together_and_a_lost_lease_frees_its_entry():
    async with running() as system, session(system, "n2") as server:
        await server.deliver(server.signed([1, 2]))
        first, second = [
            (await system.ask(base.Verb.KV_GRANT, kv.Grant(ttl_s=60)))[1]["lease"] for _ in range(2)
        ]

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
