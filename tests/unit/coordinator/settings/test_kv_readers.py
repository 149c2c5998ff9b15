"""The acknowledgements of programs: their list, the wait for them, and the problems of lasting rejections."""

import anyio
import pytest

from coordinator.keys import followers
from coordinator.settings import secret_programs
from coordinator.status.problems import tracking
from tests.support import mic_world, people_world
from tiercast.api import base, kv, readers, views
from tiercast_core.propagation.keys import reader_table

pytestmark = pytest.mark.anyio
Verb = base.Verb


class System:
    def __init__(self, world, mic):
        self.world, self.mic = world, mic

    async def call(self, verb, body, **options):
        code, response = await self.world.ask(self.mic, verb, body, **options)
        return code or response

    async def put(self, key, **options):
        return (await self.call(Verb.KV_PUT, kv.Put(key=key, value="1", **options)))["revision"]

    async def ack(self, reader, token=None, **fields):
        ack = readers.Ack(**{"prefix": "shop/", "id": reader, "host": reader, "program": "shop", "keys": 1} | fields)
        return await self.call(Verb.KV_ACK, ack, token=token or self.world.token.text)

    async def listing(self, prefix="shop/", wait_s=0.0, **options):
        return await self.call(Verb.KV_READERS, readers.ListReaders(prefix=prefix, wait_s=wait_s), **options)

    async def states(self, prefix="shop/"):
        return {one["host"]: one["state"] for one in (await self.listing(prefix))["readers"]}

    async def token(self, name, *scopes):
        await self.world.add(self.mic, name)
        return await self.world.new_token(self.mic, name, scopes=scopes)

    async def own(self, prefix):
        guard = kv.FolderGuard(prefix=prefix, revision=await self.put("unrelated"), count=0)
        done = await self.call(Verb.KV_TXN, kv.Txn(folder=guard, schema=kv.SchemaChange(prefix=prefix, text="{}")))
        assert done["succeeded"]

    async def problems(self):
        await tracking.reconcile(self.mic.ctx)
        return {one.id: one for one in tracking.current(self.mic.ctx) if one.kind == "settings"}

    async def rejections_metric(self):
        families = (await self.call(Verb.METRICS, views.Metrics()))["families"]
        return [one["samples"][0]["value"] for one in families if one["name"].endswith("settings_rejections")]

    def skip(self, seconds):
        """Age the reports. Advancing the clock would end the leadership."""
        self.mic.ctx.began_at -= seconds
        table = self.mic.ctx.component(followers.Reports).table
        for entry in (entry for own in table._by_account.values() for entry in own.values()):
            entry.reported_at -= seconds
            entry.silent_at -= seconds
            entry.rejecting_since -= seconds
            entry.using_since -= seconds
            entry.proven_at -= seconds


@pytest.fixture
async def system():
    world = people_world.World()
    async with world.running() as (mic, _tree):
        yield System(world, mic)


async def test_a_program_waits_only_after_a_change_of_its_own_settings(system):
    await system.put("shop/web/a")
    revision = await system.put("shop/db/a")
    await system.ack("all", revision=revision, keys=2)
    await system.ack("web", revision=revision, prefix="shop/web/")
    await system.ack("other", revision=revision, prefix="shopping/", keys=0)
    lease = (await system.call(Verb.KV_GRANT, kv.Grant(ttl_s=60)))["lease"]
    await system.put(f"shop/lock/{lease:x}", lease=lease)
    assert await system.states() == await system.states("shop/web/") == {"all": "current", "web": "current"}
    await system.call(Verb.KV_DELETE, kv.Delete(key="shop/db/a"))
    assert await system.states() == {"all": "waiting", "web": "current"}


async def test_a_wait_ends_with_the_last_answer_and_includes_a_program_that_starts_during_it(system):
    old = await system.put("shop/a")
    for reader in "abc":
        await system.ack(reader, revision=old)
    new, waits, results = await system.put("shop/a"), system.mic.ctx.component(followers.Reports).waits, []

    async def wait():
        results.append(await system.listing(wait_s=25))

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(wait)
        await mic_world.until(lambda: waits)
        await system.ack("a", revision=new)
        await system.ack("b", revision=old, rejected=new, reason="too large")
        await system.ack("late", revision=old)
        await system.ack("c", revision=old, closed=True)
        await mic_world.until(lambda: [key[2] for pending in waits.values() for key in pending] == ["late"])
        await system.ack("late", revision=new)
    (result,) = results
    assert (result["current"], result["waiting"], result["rejected"], result["collecting_s"]) == (2, 0, 1, 0)
    assert (result["readers"][0]["host"], result["readers"][0]["reason"]) == ("b", "too large")
    assert not waits


async def test_a_program_that_stops_reporting_is_silent_and_later_forgotten(system):
    await system.ack("a", revision=await system.put("shop/a"))
    system.skip(reader_table.SILENT_S)
    assert await system.states() == {"a": "silent"}
    system.skip(reader_table.FORGET_S)
    assert await system.states() == {}


async def test_a_delayed_report_does_not_revive_a_closed_reader(system):
    revision = await system.put("shop/a")
    await system.ack("a", revision=revision, number=2, closed=True)
    await system.ack("a", revision=revision, number=1)
    assert await system.states() == {}


async def test_failed_starts_count_once_until_the_program_starts_and_stay_listed_if_the_keys_change(system):
    revision = await system.put("shop/a")
    for attempt in "123":
        for host in "ab":
            await system.ack(attempt + host, host=host, rejected=revision, closed=True)
    assert (await system.listing())["rejected"] == 2
    await system.ack("a", revision=revision)
    assert await system.states() == {"a": "current", "b": "rejected"}
    await system.put("shop/a")
    assert await system.states() == {"a": "waiting", "b": "failed"}
    system.skip(reader_table.FORGET_S)
    assert await system.states() == {}


async def test_a_failed_start_stops_rejecting_once_it_is_overdue_and_the_same_program_runs_elsewhere(system):
    revision, other = await system.put("shop/a"), await system.token("other", "kv:shop/:r")
    await system.ack("old", rejected=revision, closed=True)
    system.skip(reader_table.SILENT_S)
    await system.ack("stranger", other, revision=revision)
    await system.ack("worker", revision=revision, program="worker")
    assert (await system.states())["old"] == "rejected"
    await system.ack("new", revision=revision)
    assert (await system.states())["old"] == "failed"
    await system.ack("again", host="old", rejected=revision, closed=True)
    first = (await system.listing())["readers"][0]
    assert (first["host"], first["state"]) == ("old", "rejected")
    assert first["expires_s"] == pytest.approx(reader_table.RESTART_FACTOR * reader_table.SILENT_S)


async def test_a_program_that_dies_after_confirming_rejects_until_a_start_has_lasted_longer(system):
    revision = await system.put("shop/a")
    for attempt in range(12):
        await system.ack(str(attempt), host="pod", revision=revision)
        assert (await system.listing())["rejected"] == min(attempt, 1)
        system.skip(6)
        await system.ack(str(attempt), host="pod", rejected=revision, closed=True)
    assert list(await system.problems()) == ["settings/shop/"]
    await system.ack("lasting", host="pod", revision=revision)
    system.skip(18)
    assert (await system.states(), await system.problems()) == ({"pod": "current"}, {})


async def test_a_start_with_other_keys_ends_the_rejection_of_a_program_that_died_after_confirming(system):
    wrong = await system.put("shop/a")
    await system.ack("a", revision=wrong)
    await system.ack("a", rejected=wrong, closed=True)
    await system.ack("b", host="a", revision=await system.put("shop/a"))
    assert [one["state"] for one in (await system.listing())["readers"]] == ["current"]


async def test_a_failed_callback_has_its_own_state_and_opens_no_problem(system):
    revision = await system.put("shop/a")
    for _ in range(4):
        await system.ack("a", revision=revision, callback_error="KeyError")
        system.skip(readers.REPORT_S)
    listing = await system.listing()
    assert (listing["current"], listing["callback_failed"]) == (0, 1)
    assert listing["readers"][0]["callback_error"] == "KeyError"
    assert (await system.problems(), await system.rejections_metric()) == ({}, [0])
    await system.ack("a", revision=revision)
    assert await system.states() == {"a": "current"}


async def test_a_program_that_has_closed_its_connection_leaves_the_list_and_one_that_timed_out_stays(system):
    revision, table = await system.put("shop/a"), system.mic.ctx.component(followers.Reports).table
    for name in ("closed", "timed out"):
        ack = readers.Ack(prefix="/kv/shop/", id=name, host=name, revision=revision, keys=1)
        table.report("shop", ack, system.mic.ctx.clock.monotonic(), name)
        table.disconnect(name, by_client=name == "closed")
    system.skip(reader_table.SILENT_S)
    assert await system.states() == {"timed out": "silent"}


async def test_a_client_of_the_coordinator_cannot_pose_as_a_role(system):
    await system.ack("a", revision=await system.put("shop/a"), role="till")
    assert [(one["role"], one["server"]) for one in (await system.listing())["readers"]] == [("", "")]


async def test_a_program_that_has_exited_because_of_the_current_keys_does_not_fall_silent(system):
    await system.ack("a", rejected=await system.put("shop/a"), closed=True)
    system.skip(2 * reader_table.SILENT_S)
    assert await system.states() == {"a": "rejected"}


async def test_only_a_reader_of_the_whole_folder_sees_its_programs_and_no_account_replaces_anothers_report(system):
    whole, part = await system.token("whole", "kv:shop/:r"), await system.token("part", "kv:shop/web/:r")
    revision = await system.put("shop/web/a")
    await system.ack("a", whole, rejected=revision, reason="password: 1234")
    assert await system.ack("a", part, revision=revision) == "not_allowed"
    assert await system.listing(token=part) == "not_allowed"
    await system.ack("a", revision=revision)
    for token, expected in ((whole, [("rejected", "password: 1234"), ("current", "")]), (part, [])):
        answer = await system.listing("shop/web/", token=token)
        assert [(one["state"], one["reason"]) for one in answer["readers"]] == expected
        assert (answer["rejected"], answer["current"]) == (1, 1)


@pytest.mark.parametrize("prefix", ["shop", "/config/", "/acks/"])
async def test_a_report_must_name_a_folder_of_users_keys(system, prefix):
    assert await system.ack("a", prefix=prefix) == "usage"


async def test_reports_write_nothing_and_have_their_own_rate_limit(system):
    revision, space = await system.put("shop/a"), system.mic.ctx.kv
    space.pace = space.pace._replace(burst=3, every_s=1e6)
    space.rates = type(space.rates)()
    audited = system.mic.ctx.state.audit_next
    assert [await system.ack("a", revision=revision) for _ in range(4)] == [*3 * [{"next_s": 20.0}], "busy"]
    assert (await system.listing())["current"] == 1
    assert system.mic.ctx.state.audit_next == audited


async def test_dropped_reports_mark_only_the_folders_that_they_may_concern(system):
    system.mic.ctx.component(followers.Reports).table = reader_table.Table(1)
    for reader in "ab":
        await system.ack(reader, revision=1)
    assert [(await system.listing(prefix))["overflow"] for prefix in ("shop/", "", "billing/")] == [True, True, False]


async def test_a_new_leader_says_that_it_is_collecting_and_recognises_an_old_read_of_unchanged_keys():
    world = people_world.World()
    async with world.running() as (mic, _tree):
        revision = await System(world, mic).put("shop/a")
        await mic.ctx.leadership.release()
    async with world.running() as (mic, _tree):
        system = System(world, mic)
        await system.ack("a", revision=revision)
        await system.ack("b", revision=revision, keys=2)
        assert await system.states() == {"a": "current", "b": "waiting"}
        assert (await system.listing())["collecting_s"] == followers.COLLECTING_S
        system.skip(followers.COLLECTING_S)
        assert (await system.listing())["collecting_s"] == 0


async def ask_for_turn(system, reader, token=None, name="shop"):
    turn = readers.Turn(name=name, phase="asking", running="old", wanted="new", ready_s=99, asking_s=99)
    return (await system.ack(reader, token, turn=turn))["turn"]


async def test_only_replicas_with_the_same_account_and_name_take_turns(system):
    token = await system.token("pods", "kv:shop/:r")
    assert (await ask_for_turn(system, "a", token))["is_granted"]
    assert (await ask_for_turn(system, "b", token))["reason"] == "its turn comes after the restart of a (pid 0)"
    assert (await ask_for_turn(system, "c", token, "worker"))["is_granted"]
    assert (await ask_for_turn(system, "d"))["is_granted"]


async def test_a_new_leader_grants_no_turn_until_a_holder_must_have_reported():
    world = people_world.World()
    async with world.running() as (mic, _tree):
        await mic.ctx.leadership.release()
    async with world.running() as (mic, _tree):
        system = System(world, mic)
        assert not (await ask_for_turn(system, "a"))["is_granted"]
        system.skip(followers.COLLECTING_S)
        assert (await ask_for_turn(system, "a"))["is_granted"]


async def test_a_rejection_opens_a_problem_after_a_minute_without_its_reason_or_host(system):
    await system.own("shop/")
    for _ in range(3):
        assert await system.problems() == {}
        for prefix in ("shop/web/", "bill's/"):
            await system.ack("web-3", prefix=prefix, revision=1, rejected=15, reason="password: 1234")
        system.skip(readers.REPORT_S)
    found = await system.problems()
    assert {key: (one.severity, one.cause, one.command) for key, one in found.items()} == {
        "settings/shop/": ("warning", "shop rejects revision 15", "tiercast kv readers shop/"),
        "settings/bill's/": ("info", "shop rejects revision 15", "tiercast kv readers 'bill'\"'\"'s/'"),
    }
    assert "1234" not in repr(found)
    assert "web-3" not in repr(found)
    assert await system.rejections_metric() == [2]
    await system.ack("web-3", prefix="shop/web/", revision=16)
    assert list(await system.problems()) == ["settings/bill's/"]
    system.skip(reader_table.SILENT_S)
    assert await system.problems() == {}


async def test_a_crash_loop_opens_a_problem_that_outlasts_its_pauses_and_a_single_failed_start_does_not(system):
    await system.ack("once", prefix="other/", rejected=15, closed=True)
    for attempt, pause_s in enumerate((20, 40, 80, 160)):
        await system.ack(str(attempt), host="web-1", rejected=15, closed=True)
        system.skip(pause_s)
        assert list(await system.problems()) == (["settings/shop/"] if pause_s >= 80 else [])
    await system.ack("started", host="web-1", revision=16)
    assert await system.problems() == {}


async def test_a_problem_stays_open_over_a_failover_until_its_programs_must_have_reported():
    world = people_world.World()
    async with world.running() as (mic, _tree):
        system = System(world, mic)
        for _ in range(4):
            system.skip(readers.REPORT_S)
            for prefix in ("shop/", "gone/", "loop/"):
                await system.ack("a", prefix=prefix, rejected=15, closed=prefix == "loop/")
        before = await system.problems()
        await mic.ctx.leadership.release()
    async with world.running() as (mic, _tree):
        system = System(world, mic)
        await system.problems()
        mic.ctx.component(tracking.Tracker).began -= tracking.WARM_UP_S
        assert len(before) == 3
        assert await system.problems() == before
        assert await system.rejections_metric() == []
        system.skip(followers.COLLECTING_S - 1)
        await system.ack("a", rejected=15)
        system.skip(1)
        assert await system.problems() == {key: before[key] for key in ("settings/shop/", "settings/loop/")}
        system.skip(reader_table.RESTART_S)
        assert await system.problems() == {}


async def test_an_overridden_secret_is_listed_with_the_secrets_and_not_with_the_readers(system):
    token, revision = await system.token("shop", "kv:shop/:r", "reveal:db/"), await system.put("shop/a")
    used = readers.SecretsInUse(prefix="db/", state="1", versions={"password": 1})
    await system.ack("a", token, revision=revision, secrets=used)
    await system.ack("b", token, revision=revision, secrets=used, overridden={"password": readers.OVERRIDDEN_SECRET})
    uses = (await secret_programs.find(system.mic.ctx, bool)).uses
    assert [(one.hosts, bool(one.is_overridden)) for one in uses] == [(("a",), False), (("b",), True)]
    assert ["overridden" in one for one in (await system.listing())["readers"]] == [False, False]
