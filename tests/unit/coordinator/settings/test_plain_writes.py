"""A write with `unless_used` to a published folder depends on the programs that the servers report."""

import pytest

from coordinator.settings.staged import plain_writes, surveys
from tests.support import staged_world
from tiercast.api import base, kv

pytestmark = pytest.mark.anyio


@pytest.fixture
async def world(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    async with (made := staged_world.World(monkeypatch)).leader():
        await made.label(staged_world.COUNTRIES)
        assert (await made.kv_apply("tax: 1\n", None, schema={})).exit == 0
        yield made


async def put(world, key="till/tax"):
    return (await world.call(base.Verb.KV_PUT, kv.Put(key=key, value="2", unless_used=True)))["succeeded"]


async def test_a_key_that_a_branch_uses_is_declined(world):
    deletion = await world.call(base.Verb.KV_DELETE, kv.Delete(key="till/tax", unless_used=True))
    assert (await put(world), deletion["succeeded"], await world.values("till/")) == (False, False, {"tax": "1"})
    assert await put(world, "flags/never-applied")


async def test_one_survey_serves_the_unused_keys_of_a_folder_for_a_moment(world, monkeypatch):
    async def count(ctx, question):
        questions.append(question)
        return await observe(ctx, question)

    observe, questions, world.reads = surveys.observe, [], "/kv/other/"
    monkeypatch.setattr(surveys, "observe", count)
    assert ([await put(world, f"till/{name}") for name in ("tax", "a", "a")], len(questions)) == ([True] * 3, 1)
    world.reads = "/kv/till/"
    world.clock.now += plain_writes.FRESH_S
    assert not await put(world)


async def test_a_key_that_an_offline_site_may_use_is_declined(world):
    world.offline = set(staged_world.BRANCHES)
    assert not await put(world)
