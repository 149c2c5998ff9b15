"""Tokens that are about to expire: their problems, their renewal and their metrics."""

import contextlib

import anyio
import msgspec
import pytest

from coordinator.auth import accounts, scopes
from coordinator.state import token_table
from coordinator.status.problems import of_tokens, tracking
from tests.support import people_world
from tests.support.conditions import eventually
from tiercast.api import base, people, views
from tiercast_core.trust import certificates

pytestmark = pytest.mark.anyio
Verb = base.Verb
HOUR_S, DAY_S = 3600.0, 86400.0
REQUEST = certificates.signing_request(certificates.new_key(), "program").decode()


def id_of(token):
    return token.split("_")[1]


class System:
    def __init__(self, world, tasks):
        self.world, self.tasks = world, tasks

    async def lead(self, mic):
        self.mic, self.table = mic, mic.ctx.component(token_table.TokenTable)
        self.tasks.start_soon(of_tokens.follow, mic.ctx)
        await self.problems()

    async def create(self, days=90, **more):
        token = await self.world.new_token(self.mic, "shop", ttl_s=days * DAY_S, **more)
        await self.problems()
        return token

    async def use(self, token, after_s=0.0):
        self.world.clock.now += after_s
        assert (await self.world.who(self.mic, token))["name"] == "shop"
        return await self.problems()

    async def problems(self, after_s=0.0):
        self.world.clock.now += after_s
        stored = {one.id: one for one in await accounts.tokens_of(self.world.store)}
        await eventually(lambda: self.table.records == stored)
        await tracking.reconcile(self.mic.ctx)
        return [(one.severity, one.command) for one in tracking.current(self.mic.ctx) if one.kind == "token"]

    async def renew(self, renewed, **how):
        return (await self.world.ask(self.mic, Verb.TOKEN_EXTEND, people.ExtendToken(id_of(renewed)), **how))[0]

    def list_at_relay(self, token):
        ctx, params = self.mic.ctx, {"etcd_port": 2479, "etcd_tokens": [id_of(token)]}
        expanded = ctx.state.expanded
        relays = (msgspec.structs.replace(expanded.by_type["ic"][0], params=params),)
        expanded = msgspec.structs.replace(expanded, by_type={**expanded.by_type, "ic": relays})
        ctx.state = msgspec.structs.replace(ctx.state, expanded=expanded)


@contextlib.asynccontextmanager
async def running():
    world = people_world.World()
    mic, _tree = await world.begun()
    await world.add(mic, "shop", "administrator", password="")
    async with anyio.create_task_group() as tasks:
        system = System(world, tasks)
        await system.lead(mic)
        yield system
        tasks.cancel_scope.cancel()


async def test_a_used_token_opens_a_problem_that_its_renewal_ends():
    async with running() as system:
        token, _unused = await system.create(), await system.create()
        command = f"tiercast admin token renew {id_of(token)}"
        assert await system.use(token, 75 * DAY_S) == []
        assert await system.problems(2 * DAY_S) == [("warning", command)]
        assert await system.problems(12.5 * DAY_S) == [("critical", command)]
        assert await system.renew(token) == ""
        assert await system.problems() == []
        assert await system.use(token, 70 * DAY_S) == []


@pytest.mark.parametrize(("days", "count"), [(6.9, 0), (7, 1)])
async def test_only_a_token_that_lasts_a_week_opens_a_problem_but_a_viewer_reads_every_expiry(days, count):
    async with running() as system:
        token = await system.create(days)
        expires = system.world.clock.wall() + days * DAY_S
        assert await system.use(token) == []
        assert len(await system.use(token, 6 * DAY_S)) == count
        viewer = await system.create(role="viewer")
        _code, view = await system.world.ask(system.mic, Verb.METRICS, views.Metrics(), token=viewer)
        families = msgspec.convert(view, views.MetricsView).families
        (family,) = (one for one in families if one.name.endswith("token_end_timestamp_seconds"))
        assert {one.labels["id"]: one.value for one in family.samples}[id_of(token)] == expires


async def test_a_token_that_was_last_used_long_ago_opens_no_problem():
    async with running() as system:
        await system.use(await system.create())
        assert await system.problems(80 * DAY_S) == []


async def test_a_new_leader_knows_the_uses():
    async with running() as system:
        token = await system.create()
        await system.use(token)
        await system.use(token, 60 * DAY_S)
        system.world.clock.now += 20 * DAY_S
        await system.lead((await system.world.open())[0])
        assert len(await system.problems()) == 1


async def test_frequent_use_is_stored_once_an_hour():
    async with running() as system:
        token = await system.create()
        await system.use(token)
        before = (await system.world.store.scan(token_table.USES)).items
        await system.use(token, HOUR_S / 2)
        assert (await system.world.store.scan(token_table.USES)).items == before
        await system.world.ask(system.mic, Verb.TOKEN_REVOKE, people.RevokeToken(id_of(token)))
        await system.problems()
        assert (len(before), (await system.world.store.scan(token_table.USES)).items) == (1, ())


async def test_a_successor_ends_the_problem_unless_the_old_token_stays_in_use():
    async with running() as system:
        old = await system.create(scopes=("kv:app/:rw",))
        await system.use(old, 80 * DAY_S)
        await system.create(scopes=("kv:other/:rw",))
        assert len(await system.problems()) == 1
        new = await system.create(scopes=("kv:app/:rw",))
        assert await system.problems() == []
        assert len(await system.use(old, DAY_S)) == 1
        assert await system.use(new) == []
        assert await system.use(old, HOUR_S / 2) == []
        assert len(await system.use(old, HOUR_S)) == 1


async def test_the_expiry_does_not_end_the_problem_and_cannot_be_undone():
    async with running() as system:
        token = await system.create(scopes=("kv:app/:r",), role="viewer")
        await system.use(token, 89 * DAY_S)
        ((severity, command),) = await system.problems(2 * DAY_S)
        assert severity == "critical"
        assert command == "tiercast admin token create shop --ttl 90d --role viewer --scope kv:/kv/app/:r"
        assert await system.renew(token) == "refused"
        assert await system.problems(7 * DAY_S) == []


async def test_a_token_that_a_relay_lists_is_in_use_and_is_renewed_with_its_certificate():
    async with running() as system:
        token = await system.create(request_pem=REQUEST)
        assert await system.problems(80 * DAY_S) == []
        system.list_at_relay(token)
        assert await system.problems() == [("warning", "tiercast admin token renew DIR")]
        assert await system.renew(token) == "refused"


def test_the_use_of_a_certificate_shows_that_an_older_token_has_one():
    table, record = token_table.TokenTable(), accounts.TokenRecord("t", "", "shop", accounts.Rank.VIEWER, 0.0)
    table.records, table.is_loaded = {"t": record}, True
    assert (table.has_certificate(record, ()), table.has_certificate(record, {"t"})) == (False, True)
    table.seen_certificates.add("t")
    table.update_uses(5.0)
    assert (table.has_certificate(record, ()), table.uses["t"].last) == (True, 5.0)


async def test_a_token_cannot_renew_one_that_it_could_not_create():
    async with running() as system:
        limited = await system.create(scopes=("people:administrator", "kv:app/:r"))
        assert await system.renew(await system.create(), token=limited) == "not_allowed"
        assert await system.renew(await system.create(scopes=("kv:app/:rw",)), token=limited) == "not_allowed"
        assert await system.renew(await system.create(scopes=("kv:app/:r",)), token=limited) == ""
        assert await system.renew(system.world.token.text) == "refused"


async def is_accepted(system, token):
    return (await system.world.ask(system.mic, Verb.WHOAMI, token=token))[0] == ""


async def test_a_default_token_expires_only_after_90_days_without_use():
    async with running() as system:
        token, fixed = await system.world.new_token(system.mic, "shop"), await system.create()
        created = system.world.clock.wall()
        await system.use(fixed, DAY_S)
        for _ in range(3):
            assert await system.use(token, 88 * DAY_S) == []
        assert not await is_accepted(system, fixed)
        _code, view = await system.world.ask(system.mic, Verb.TOKENS, people.ListTokens(name="shop"))
        (listed,) = (one for one in view["tokens"] if one["id"] == id_of(token))
        assert (listed["made"], listed["expires"]) == (created, system.world.clock.wall() + 90 * DAY_S)
        await system.problems(90 * DAY_S)
        assert not await is_accepted(system, token)


async def test_a_default_token_with_a_certificate_keeps_its_end_and_its_warning():
    async with running() as system:
        token = await system.world.new_token(system.mic, "shop", request_pem=REQUEST)
        assert await system.use(token, 80 * DAY_S) == [("warning", "tiercast admin token renew DIR")]


async def test_a_renewal_by_use_does_not_restore_a_revoked_token():
    async with running() as system:
        token = await system.world.new_token(system.mic, "shop")
        await system.problems(DAY_S)
        record = system.table.records[id_of(token)]
        await system.world.ask(system.mic, Verb.TOKEN_REVOKE, people.RevokeToken(record.id))
        await system.problems()
        system.table.records[record.id] = record
        system.table.uses[record.id] = token_table.TokenUse(record.made, record.made + DAY_S)
        await of_tokens.renew_used(system.mic.ctx)
        assert not await is_accepted(system, token)


@pytest.mark.parametrize(
    ("kind", "role", "texts", "days", "is_renewed"),
    [
        ("api", "viewer", (), 90, True),
        ("api", "operator", ("kv:app/:r", "reveal:app/"), 90, True),
        ("api", "operator", (), 90, False),
        ("api", "operator", ("kv:app/:r", "kv:jobs/:rw"), 90, False),
        ("api", "viewer", ("cfg:r", "deploy:shop"), 90, False),
        ("api", "viewer", (), 30, False),
        ("login", "viewer", (), 90, False),
    ],
)
def test_use_renews_the_token_of_an_earlier_release_only_if_it_can_only_read(kind, role, texts, days, is_renewed):
    rank, own = accounts.rank(role), tuple(map(scopes.parse, texts))
    record = accounts.TokenRecord("t", "", "shop", rank, 0.1, "", accounts.Kind(kind), 0.1 + days * DAY_S, own)
    assert record.is_renewed_by_use == is_renewed
