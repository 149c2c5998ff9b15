"""A change whose readers are all offline is written to its folder, and waits for one site to try it."""

import msgspec
import pytest

from coordinator.keyspace.stages import baselines, deferrals, observations, record, selection
from coordinator.state import keys
from coordinator.status.problems import of_staged_settings
from coordinator.store import commands
from tests.support import conditions, staged_world
from tiercast.api import base, kv, readers, staged_changes
from tiercast.common import limits
from tiercast_core.propagation.keys import reader_table

pytestmark = pytest.mark.anyio
V, WRONG, BRANCHES = base.Verb, staged_world.WRONG, staged_world.BRANCHES
OLD, NEW = ["Welcome"] * 5, ["Hello"] * 5


@pytest.fixture
async def stopped(tmp_path, monkeypatch):
    """The folder `till/` has been applied, and all branches are offline."""
    monkeypatch.chdir(tmp_path)
    made = staged_world.World(monkeypatch)
    async with made.leader():
        await made.label(staged_world.COUNTRIES)
        await made.own({"type": "object"}, {"banner": "Welcome", "tax": "19"}, prefix="till/")
    made.offline = set(BRANCHES)
    return made


@pytest.fixture
async def world(stopped):
    async with stopped.leader():
        await stopped.served.ctx.kv.load_schemas()
        yield stopped


async def submit(world, values, **fields):
    writes = tuple(staged_changes.Write(key=f"till/{name}", value=value) for name, value in values.items())
    answer = await world.call(V.KV_STAGE, staged_changes.NewChange(writes=writes, **fields))
    return msgspec.convert(answer, staged_changes.Found)


async def end(world):
    await conditions.eventually(lambda: world.change.ended, lambda: f"the end of {world.change}")
    return world.change.state


def list_receivers(world, value):
    return [site for site, seen in world.seen.items() if any(value in one.values() for one in seen)]


async def test_the_folder_has_the_change_at_once_and_the_offline_sites_do_not(world):
    found = await submit(world, {"banner": "Hello", "tax": None, "paper": "A4"})
    assert (found.outcome, found.done.responses[1].deleted, world.change.state) == ("untried", 1, "untried")
    assert await world.values("till/") == {"banner": "Hello", "paper": "A4"}
    assert [await world.at(site) for site in BRANCHES] == [{"banner": "Welcome", "tax": "19"}] * 5
    assert (await world.at("central"))["banner"] == "Hello"


async def test_the_first_site_that_returns_tries_the_change_before_the_others_get_it(world):
    written = (await submit(world, {"banner": "Hello"})).done.revision
    world.pauses_at, world.offline = (lambda _site, values: values["banner"] == "Hello"), {"b1", "b2", "b3", "b5"}
    await world.reach(1)
    world.offline = set()
    assert await world.everywhere("banner") == ["Welcome", "Welcome", "Welcome", "Hello", "Welcome"]
    world.pauses_at = lambda _site, _values: False
    assert (await end(world), await world.everywhere("banner")) == ("passed", NEW)
    assert (await world.store.get(b"/kv/till/banner")).mod_revision == written


async def test_a_wrong_change_goes_back_after_a_failover_and_opens_a_problem(stopped):
    async with stopped.leader():
        await submit(stopped, {"banner": WRONG})
        await submit(stopped, {"tax": "20"})
    stopped.offline = set()
    async with stopped.leader():
        await stopped.served.ctx.kv.load_schemas()
        assert (await end(stopped), list_receivers(stopped, WRONG)) == ("went_back", ["b1"])
        assert [await stopped.values("till/"), await stopped.at("b1")] == [{"banner": "Welcome", "tax": "19"}] * 2
        assert [one.code for one in of_staged_settings.find_problems(stopped.served.ctx)] == ["went_back"]


async def test_later_writes_join_the_change_and_a_repeated_request_writes_nothing(world):
    first = await submit(world, {"banner": WRONG}, request="first")
    for values in ({"banner": WRONG}, {"tax": "20"}, {"banner": "Hello"}):
        found = await submit(world, values, replaces=False)
        assert (found.outcome, found.change.id, await world.everywhere("banner")) == ("untried", first.change.id, OLD)
    assert (await submit(world, {"banner": WRONG}, request="first")).outcome == "untried"
    world.offline = set()
    assert (await end(world), list_receivers(world, WRONG)) == ("passed", [])
    assert await world.at("b5") == {"banner": "Hello", "tax": "20"}


async def test_a_return_to_the_earlier_values_ends_the_change(world):
    await submit(world, {"banner": "Hello"})
    assert (await submit(world, {"banner": "Welcome"})).done is not None
    assert (await end(world), world.served.ctx.kv.owned.table_of(b"/kv/till/").staged_sites) == ("superseded", set())


@pytest.mark.parametrize("how", ["urgent", "plain", "guarded", "deletion"])
async def test_an_immediate_write_reaches_the_held_sites_and_releases_no_other_key(world, how):
    await submit(world, {"banner": WRONG, "tax": "20"})
    writes = {
        "urgent": lambda: submit(world, {"tax": "21"}, urgent=True),
        "plain": lambda: world.put("till/tax", "21"),
        "guarded": lambda: world.write(guard, {"tax": "21"}),
        "deletion": lambda: world.call(V.KV_DELETE, kv.Delete(key="till/tax")),
    }
    guard, wanted = await world.guard("till/"), {"banner": "Welcome"} | ({} if how == "deletion" else {"tax": "21"})
    await writes[how]()
    await conditions.eventually(lambda: b"tax" not in world.served.ctx.kv.owned.staged[b"/kv/till/"].record.new.values)
    assert (await world.at("b2"), world.change.state) == (wanted, "untried")
    world.offline = set()
    assert (await end(world), await world.values("till/")) == ("went_back", wanted)


async def test_the_sections_of_an_untried_change_are_held_too(world):
    await world.start({}, (), sections={"site:b2": {"banner": WRONG}, "site:b3": {"banner": WRONG}})
    assert (world.change.stages[-1].sites, await world.everywhere("banner")) == (("b2", "b3"), OLD)
    assert (await world.tiercast("kv", "get", "till/banner", "--site", "b2")).out.strip() == WRONG
    assert "is untried" in (await world.tiercast("kv", "put", "till/banner", WRONG, "--site", "b2", "--no-wait")).stderr
    world.offline = set()
    assert (await end(world), list_receivers(world, WRONG)) == ("went_back", ["b2"])
    assert await world.everywhere("banner") == OLD


async def test_a_correction_replaces_the_change_while_the_pilot_tries_it(world):
    await submit(world, {"banner": "Helo", "tax": "20"})
    world.pauses_at, world.offline = (lambda _site, values: values["banner"] == "Helo"), set()
    await world.reach(1)
    assert (await submit(world, {"paper": "A4"})).outcome == "busy"
    assert (await submit(world, {"banner": "Hello"})).outcome == "staged"
    assert (await end(world), list_receivers(world, "Helo")) == ("passed", ["b1"])
    assert await world.at("b5") == {"banner": "Hello", "tax": "20"}


async def test_a_change_that_a_site_which_is_not_held_can_try_ends_the_wait_with_a_warning(world):
    await world.start({}, (), sections={"site:b2": {"banner": "Hello"}})
    world.offline = {"b2"}
    found = await submit(world, {"tax": "20"})
    assert (found.outcome, len(found.warnings), found.change.earlier[0].state) == ("staged", 1, "superseded")
    assert (await end(world), await world.at("b2")) == ("passed", {"banner": "Hello", "tax": "20"})


async def test_a_correction_waits_if_every_site_has_gone_offline_during_the_trial(world):
    await submit(world, {"banner": "Helo"})
    world.pauses_at, world.offline = (lambda _site, values: values["banner"] == "Helo"), set()
    await world.reach(1)
    world.offline = set(BRANCHES)
    assert (await submit(world, {"banner": WRONG})).outcome == "busy"


async def test_a_pilot_that_shuts_down_is_replaced_once(world):
    await submit(world, {"banner": "Hello"})
    world.pauses_at = lambda _site, values: values["banner"] == "Hello"
    for site, state in (("b1", "untried"), ("b2", "went_back")):
        world.offline = set(BRANCHES) - {site}
        await world.reach(1)
        world.offline, world.stopped = set(BRANCHES), set(BRANCHES[: BRANCHES.index(site) + 1])
        await conditions.eventually(lambda state=state: world.change.state == state)
        assert await world.everywhere("banner") == OLD


async def test_a_pilot_that_falls_silent_takes_the_change_back(world, monkeypatch):
    monkeypatch.setattr(limits, "TRIAL_SILENCE_S", 0.0)
    await submit(world, {"banner": "Hello"})
    world.pauses_at, world.offline = (lambda _site, values: values["banner"] == "Hello"), set()
    await world.reach(1)
    world.offline = {"b1"}
    assert (await end(world), list_receivers(world, "Hello")) == ("went_back", ["b1"])


async def test_sites_that_return_without_programs_get_the_change(world):
    await submit(world, {"banner": "Hello"})
    world.reads, world.offline = "/kv/other/", {"b5"}
    await conditions.eventually(lambda: world.change.stages[-1].sites == ("b5",))
    await submit(world, {"tax": "20"})
    assert await world.everywhere("banner") == [*NEW[:4], "Welcome"]
    world.offline = set()
    assert (await end(world), await world.everywhere("tax")) == ("passed", ["20"] * 5)


@pytest.mark.parametrize(("settled_sites", "waits_s"), [((), (0, 29, 30)), (("b1",), (0,))])
def test_only_a_site_that_has_just_started_waits_for_programs(settled_sites, waits_s):
    own = deferrals.hold(record.Record(staged_changes.Change(prefix="/kv/till/"), 1, 0, False), ["b1"])
    search = deferrals.Search(own, {"b1": frozenset({selection.Difference(b"banner", b"Hello", "")})})
    steps = [
        search.observe(observations.Observation(now, [], settled_sites=settled_sites), now, now) for now in waits_s
    ]
    assert steps == [*[None] * (len(waits_s) - 1), deferrals.Release(frozenset({"b1"}))]


async def test_programs_that_were_stopped_keep_their_sites_held(world):
    world.offline, world.ends = set(), dict.fromkeys(BRANCHES, (readers.STOPPED, 100.0))
    declined = await world.call(V.KV_PUT, kv.Put(key="till/banner", value=WRONG, unless_used=True))
    assert (declined["succeeded"], (await submit(world, {"banner": WRONG})).outcome) == (False, "untried")
    del world.ends["b3"]
    assert (await end(world), list_receivers(world, WRONG)) == ("went_back", ["b3"])


@pytest.mark.parametrize(("last_end", "is_failing"), [(readers.STOPPED, False), ("", True)])
def test_a_program_that_was_stopped_after_an_earlier_crash_is_offline_and_not_failing(last_end, is_failing):
    till = readers.Reader(prefix="/kv/till/", host="a", program="till", pid=0, state=readers.FAILED, site="b1")
    departure = reader_table.Departure(msgspec.structs.replace(till, age_s=5.0), last_end)
    seen = observations.Observation(0.0, [msgspec.structs.replace(till, failed_ago_s=(90.0,))], departures=[departure])
    differences = {"b1": frozenset({selection.Difference(b"banner", b"Hello", "")})}
    assert baselines.take(seen, "/kv/till/", differences).has_failing_program == is_failing


@pytest.mark.parametrize(("last_end", "state", "values"), [(readers.FINISHED, "passed", NEW), ("", "went_back", OLD)])
async def test_the_next_run_of_a_job_tries_the_change(world, monkeypatch, last_end, state, values):
    monkeypatch.setattr(deferrals, "_DELIVERY_S", 0.0)
    world.offline, world.ends = set(), dict.fromkeys(BRANCHES, (readers.FINISHED, 100.0))
    await submit(world, {"banner": "Hello"})
    world.ends["b2"] = readers.FINISHED, 5.0
    world.served.ctx.clock.now += 10.0
    await conditions.eventually(lambda: world.change.is_delivered)
    assert (world.change.state, await world.everywhere("banner")) == ("untried", ["Welcome", "Hello", *OLD[2:]])
    world.ends["b2"] = last_end, 0.0
    world.served.ctx.clock.now += 1.0
    assert (await end(world), await world.everywhere("banner")) == (state, values)


async def test_one_site_with_failing_programs_gets_the_change_as_a_possible_fix(world, monkeypatch):
    monkeypatch.setattr(deferrals, "UNHEALTHY_S", 0.0)
    await submit(world, {"banner": "Hello"})
    world.fields, world.offline = {site: {"state": readers.FAILED} for site in BRANCHES}, set()
    await conditions.eventually(lambda: world.change.is_delivered)
    assert await world.everywhere("banner") == ["Hello", *OLD[1:]]
    del world.fields["b1"]
    assert (await end(world), await world.everywhere("banner")) == ("passed", NEW)


async def test_a_site_that_gets_other_labels_stays_held(world):
    await submit(world, {"banner": "Hello"})
    await world.label(staged_world.COUNTRIES | {"b1": "fr"})
    assert (await submit(world, {"tax": "20"})).outcome == "untried"
    assert await world.everywhere("banner") == OLD


async def test_a_change_that_is_too_large_to_wait_is_written_with_a_warning(world, monkeypatch):
    monkeypatch.setattr(limits, "KV_STAGED_BYTES", 10)
    found = await submit(world, {"banner": "Hello"})
    assert (found.outcome, len(found.warnings), await world.everywhere("banner")) == ("untried", 1, NEW)


async def test_the_sites_get_the_change_from_a_coordinator_that_knows_no_deferred_changes(stopped):
    """Release 0.13.0 decodes the record without its newer fields."""
    async with stopped.leader():
        await submit(stopped, {"banner": "Hello", "tax": None})
    key = keys.folder_record(keys.KV_STAGED, b"/kv/till/")
    own = record.Stored(await stopped.store.get(key)).record.with_change(is_deferred=False)
    earlier = msgspec.structs.replace(own, deferral=record.Deferral())
    await stopped.write_directly(commands.put(key, msgspec.msgpack.encode(earlier)))
    async with stopped.leader():
        await stopped.served.ctx.kv.load_schemas()
        await end(stopped)
        assert [await stopped.at(site) for site in BRANCHES] == [{"banner": "Hello"}] * 5


async def test_programs_that_reject_the_present_values_but_still_run_keep_their_stages(world):
    world.offline, world.survives = set(), True
    await world.put("till/banner", WRONG)
    world.pauses_at = lambda _site, values: values["banner"] == "fatal"
    assert (await submit(world, {"banner": "fatal"})).outcome == "staged"
    await world.reach(1)
    world.fields["b1"] = {"failed_ago_s": (0.0, 0.0), "failure_causes": ("crashed", "crashed")}
    assert (await end(world), list_receivers(world, "fatal")) == ("went_back", ["b1"])
    world.fields = {}
    assert (await submit(world, {"banner": "Hello"})).outcome == "staged"
    assert (await end(world), await world.everywhere("banner")) == ("passed", NEW)
