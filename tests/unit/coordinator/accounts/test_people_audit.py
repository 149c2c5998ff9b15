"""The audit: every change and every refusal, by whom, from where; bounded, by page, and never with a secret in it."""

from typing import Any

import anyio
import anyio.lowlevel
import pytest

from coordinator.auth import accounts
from coordinator.mic import service
from coordinator.request import context
from coordinator.state import audit_log, keys, records
from tests.support import builders, people_world
from tiercast.api import base
from tiercast.api import people as api_people
from tiercast.common import limits
from tiercast_core import names

pytestmark = pytest.mark.anyio

Verb = base.Verb
WORDS, OTHER = people_world.WORDS, people_world.OTHER_WORDS


async def begun() -> tuple[people_world.World, service.Mic]:
    world = people_world.World()
    served, _ = await world.begun()
    return world, served


async def page(world: people_world.World, served: service.Mic, **fields: Any) -> Any:
    code, answer = await world.ask(served, Verb.AUDIT, api_people.ListAudit(**fields))
    assert code == "", answer
    return answer


async def filled(world: people_world.World, served: service.Mic, count: int, verb="kv.put", outcome="ok") -> None:
    """Many changes, without the verbs that would make them."""
    caller, ctx = context.Caller("filler", "10.0.0.1", verb, ""), served.ctx
    for number in range(count):
        await ctx.commit(context.Change((), ctx.state, caller=caller, detail=f"change {number}", outcome=outcome))


@pytest.mark.parametrize(
    ("verb", "outcome"), [("exec.start", "ok"), ("programs.run", "ok"), ("people.login", "unauthenticated")]
)
async def test_commands_and_rejections_never_displace_changes(monkeypatch, verb, outcome) -> None:
    monkeypatch.setattr(limits, "AUDIT_ENTRIES", 10)
    world, served = await begun()
    await filled(world, served, 5)
    await filled(world, served, 20, verb, outcome)
    served.ctx._components.pop(audit_log.Index)  # as after a failover
    await filled(world, served, 20, verb, outcome)
    kept = [*range(6), *range(36, 46)]
    found = await page(world, served, oldest_first=True, limit=8)
    assert (found["first"], found["complete_from"], found["more"]) == (0, 36, True)
    rest = await page(world, served, oldest_first=True, after=found["next"])
    assert [one["number"] for one in found["entries"] + rest["entries"]] == kept
    assert [one["number"] for one in (await page(world, served, before=37))["entries"]] == kept[6::-1]
    assert len((await world.store.scan(keys.AUDIT)).items) == len(kept)


async def test_every_change_and_every_refusal_says_who_from_where_what_and_how_it_ended() -> None:
    world, served = await begun()
    vic = await world.entered(served, "vic", "", accounts.Rank.VIEWER)
    code, _ = await world.apply(served, builders.document(), token=vic)
    assert code == "not_allowed"
    await world.login(served, "vic", password=OTHER, source="192.0.2.66")
    found = await page(world, served)
    reported = [(one["who"], one["source"], one["verb"], one["outcome"]) for one in found["entries"]]
    assert reported == [
        ("", "192.0.2.66", "people.login", "unauthenticated"),
        ("vic", "10.9.9.9", "cfg.apply", "not_allowed"),
        ("admin", "10.9.9.9", "people.token-create", "ok"),
        ("admin", "10.9.9.9", "people.add", "ok"),
        ("admin", "10.9.9.9", "cfg.apply", "ok"),
    ]
    by_verb = {one["verb"]: one for one in found["entries"]}
    assert len(by_verb["cfg.apply"]["digest"]) == 64
    assert by_verb["people.login"]["digest"] == by_verb["people.add"]["digest"] == ""
    assert "vic@acme" in by_verb["people.login"]["detail"]
    for secret in (WORDS, OTHER, vic.rpartition("_")[2], world.token.text):
        assert secret not in str(found)


async def test_excess_rejections_of_unauthenticated_clients_are_counted() -> None:
    world, served = await begun()
    for _ in range(20):
        await world.ask(served, Verb.STATUS, token="nonsense")
    world.clock.now += 2.0
    await world.ask(served, Verb.STATUS, token="nonsense")
    found = await page(world, served, outcome="unauthenticated")
    assert len(found["entries"]) == 2
    assert "19 similar requests before" in found["entries"][0]["detail"]


async def test_a_person_who_is_refused_again_and_again_does_not_fill_the_audit() -> None:
    world, served = await begun()
    vic = await world.entered(served, "vic", "", accounts.Rank.VIEWER)
    for _ in range(20):
        await world.ask(served, Verb.AUDIT, token=vic)
        await world.ask(served, Verb.TOKENS, token=vic)
    world.clock.now += 2.0
    await world.ask(served, Verb.AUDIT, token=vic)
    found = await page(world, served, who="vic")
    assert [one["verb"] for one in found["entries"]] == ["audit.list", "people.tokens", "audit.list"]
    assert "19 similar requests before" in found["entries"][0]["detail"]


async def test_an_entry_is_bounded_whatever_is_in_it() -> None:
    world, served = await begun()
    caller = context.Caller("n" * 9999, "s" * 9999, "v" * 64, "r" * 9999)
    await served.ctx.audit_refusal(caller, "c" * 32, "\U0001f980" * 9999)
    item = await world.store.get(keys.audit(served.ctx.state.audit_next - 1))
    assert item is not None
    assert len(item.value) <= limits.AUDIT_ENTRY_BYTES
    assert records.AUDIT_ENTRY.decode(item.value).version == names.Version(1, 2)


async def test_pages_hold_everything_once_in_both_orders() -> None:
    world, served = await begun()
    await filled(world, served, 25)
    newest: list[int] = []
    fields: dict[str, Any] = {"limit": 7}
    while True:
        found = await page(world, served, **fields)
        newest += [one["number"] for one in found["entries"]]
        if not found["more"]:
            break
        fields["before"] = found["next"]
    assert newest == list(range(25, -1, -1))
    oldest: list[int] = []
    fields = {"limit": 7, "oldest_first": True}
    while True:
        found = await page(world, served, **fields)
        oldest += [one["number"] for one in found["entries"]]
        if not found["more"]:
            break
        fields["after"] = found["next"]
    assert oldest == list(range(26))


async def test_removed_audit_entries_are_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "AUDIT_ENTRIES", 10)
    world, served = await begun()
    await filled(world, served, 30)
    found = await page(world, served, oldest_first=True, limit=500)
    assert (found["first"], found["last"], found["more"]) == (21, 30, False)
    assert [one["number"] for one in found["entries"]] == list(range(21, 31))
    assert len((await world.store.scan(keys.AUDIT)).items) == 10


async def test_one_answer_passes_over_so_many_and_says_where_to_go_on(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "AUDIT_LOOKED_AT", 200)
    world, served = await begun()
    await filled(world, served, 500)
    fields: dict[str, Any] = {"who": "admin"}
    answers = 0
    while True:
        found = await page(world, served, **fields)
        answers += 1
        if not found["more"]:
            break
        assert found["entries"] == []
        fields["before"] = found["next"]
    assert [one["verb"] for one in found["entries"]] == ["cfg.apply"]
    assert answers == 3


@pytest.mark.parametrize(
    ("fields", "verbs"),
    [
        ({"who": "vic"}, ["people.tokens"]),
        ({"outcome": "refused"}, ["people.tokens"]),
        ({"outcome": "ok", "verb": "cfg.apply"}, ["cfg.apply"]),
        ({"outcome": "conflict"}, []),
        ({"since": 1_700_002_000.0}, []),
        ({"before": 1}, ["cfg.apply"]),
    ],
)
async def test_a_filter_leaves_what_it_names(fields: dict[str, Any], verbs: list[str]) -> None:
    world, served = await begun()
    await world.add(served, "vic")
    vic = await world.new_token(served, "vic")
    await world.ask(served, Verb.TOKENS, token=vic)
    found = await page(world, served, **fields)
    assert [one["verb"] for one in found["entries"] if one["verb"] in {"people.tokens", "cfg.apply"}] == verbs


async def test_whoever_follows_is_answered_by_the_next_entry() -> None:
    world, served = await begun()
    last = (await page(world, served))["last"]
    found: list[Any] = []

    async def follow() -> None:
        found.append(await page(world, served, oldest_first=True, after=last, wait_s=20.0))

    with anyio.fail_after(50):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(follow)
            await anyio.lowlevel.checkpoint()
            await world.add(served, "vic")
    assert [one["verb"] for one in found[0]["entries"]] == ["people.add"]
