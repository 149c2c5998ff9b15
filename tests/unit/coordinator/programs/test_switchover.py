"""Which switchovers MIC accepts, and why it refuses the others."""

from typing import Any

import msgspec
import pytest

from coordinator.mic import service
from coordinator.mic.monitoring import metrics
from coordinator.programs import group_events, switchover
from coordinator.state import failover
from coordinator.status import lists, past_events
from tests.support import builders, mic_world
from tiercast.api import base, group_states, programs, views
from tiercast_core.document import expansion, standby
from tiercast_core.propagation.failover import records, succession

pytestmark = pytest.mark.anyio
Verb = base.Verb
REDIS = {"command": ["redis-server"], "standby": ["redis-server", "--replicaof", "{active}"], "synced": ["true"]}


async def served() -> tuple[mic_world.World, service.Mic]:
    """redis1 on n1 and redis2 on n2 take turns; moved1 is a pair."""
    world = mic_world.World()
    mic, _tree = await world.open()
    plain = builders.written(builders.document())
    plain["servers"] |= {name: {"interfaces": {"lan": f"10.2.0.1{name[1]}"}} for name in ("n1", "n2")}
    redis = {"type": "process", "group": "cache", "params": REDIS}
    plain["roles"] |= {
        "redis1": {**redis, "order": 1},
        "redis2": {**redis, "order": 2},
        "moved1": {"type": "process", "params": {**REDIS, "standby_on": "n2"}},
        "lone1": {"type": "process", "group": "lone", "params": REDIS},
    }
    plain["structure"]["north"] = {"n1": ["icn1", "web1", "redis1", "moved1", "lone1"], "n2": ["redis2"]}
    code, answer = await world.apply(mic, builders.document())
    assert code == "", answer
    expanded = expansion.expand(builders.document(**plain))  # its types are real ones, those of the world are not
    mic.ctx.state = msgspec.structs.replace(mic.ctx.state, expanded=expanded)
    return world, mic


def do(mic: service.Mic, redis1: str, redis2: str) -> None:
    mic.ctx.component(failover.FailoverState).instances = {
        ("n1", "redis1"): redis1, ("n2", "redis2"): redis2, ("n1", "moved1"): "active", ("n2", "moved1"): "synced",
    }  # fmt: skip
    for name, role in (("group:cache", "redis1"), ("moved1", "moved1")):
        record = records.Record(name, holder=standby.Instance("n1", role), fence=4)
        mic.ctx.component(failover.FailoverState).sets[name] = (record, succession.View({}))


@pytest.mark.parametrize(
    ("api_request", "to"),
    [(("cache", "redis2"), "redis2"), (("cache", "n2"), "redis2"), (("moved1", "n2"), "moved1")],
)
async def test_a_forced_switchover_needs_only_its_target_and_says_what_may_be_lost(api_request: Any, to: str) -> None:
    world, mic = await served()
    do(mic, "unknown", "stopped")
    code, answer = await world.ask(mic, Verb.SWITCHOVER, programs.Switchover(*api_request, force=True))
    assert (code, answer["to"], answer["to_server"]) == ("", to, "n2")
    assert "may be lost" in answer["warning"]
    assert [one.request for one in mic.ctx.component(failover.FailoverState).requests.values()] == [
        succession.Request(standby.Instance("n2", to), 4, force=True)
    ]


async def test_the_standby_that_has_everything_takes_over_and_that_is_audited() -> None:
    world, mic = await served()
    do(mic, "active", succession.SYNCED)
    planned = {"group": "cache", "active": "redis1", "active_server": "n1", "to": "redis2", "to_server": "n2"}
    assert await world.ask(mic, Verb.SWITCHOVER, programs.Switchover("cache", rehearse=True)) == ("", planned)
    assert not mic.ctx.component(failover.FailoverState).requests
    assert await world.ask(mic, Verb.SWITCHOVER, programs.Switchover("cache")) == ("", planned)
    assert mic.ctx.component(failover.FailoverState).requests["group:cache"].request.to.role == "redis2"
    _code, found = await world.ask(mic, Verb.AUDIT)
    assert found["entries"][0]["detail"] == "switchover of cache from redis1 on n1 to redis2 on n2"


@pytest.mark.parametrize(
    ("states", "api_request", "code", "words"),
    [
        (
            ("active", "standby"),
            ("cache",),
            "refused",
            "no standby is synced with redis1 on n1: redis2 on n2 is not synced",
        ),
        (("active", "unknown"), ("cache",), "refused", "redis2 on n2 is offline"),
        (("unknown", "synced"), ("cache",), "refused", "no instance of cache is known to be active"),
        (("active", "synced"), ("cache", "redis1"), "refused", "redis1 on n1 is already active"),
        (("active", "synced"), ("cache", "redis3"), "not_found", "cache has no instance redis3"),
        (("active", "synced"), ("cach",), "not_found", "did you mean 'cache'?"),
        (("active", "synced"), ("redis2",), "not_found", "tiercast switchover cache"),
        (("active", "synced"), ("moved1",), "refused", "place moved1 on n2"),
        (("active", "synced"), ("lone",), "refused", "no second instance"),
        (("active", "synced"), ("web1",), "refused", "web1 has no standby"),
        (None, ("cache",), "conflict", "does not know yet"),
    ],
)
async def test_each_refusal_has_its_reason(
    monkeypatch: pytest.MonkeyPatch, states: Any, api_request: Any, code: str, words: str
) -> None:
    monkeypatch.setattr(switchover, "SYNCED_WITHIN_S", 0.0)
    world, mic = await served()
    if states:
        do(mic, *states)
    got, problem = await world.ask(mic, Verb.SWITCHOVER, programs.Switchover(*api_request))
    assert got == code
    assert words in f"{problem['detail']} {problem['hint']}"
    assert not mic.ctx.component(failover.FailoverState).requests


async def test_the_state_of_a_group_is_in_the_status_the_roles_and_the_metrics() -> None:
    world, mic = await served()
    ctx = mic.ctx
    group = group_states.Group("cache", "unprotected", "redis2 on n2 is not synced", "north", "redis1", "n1", ("n1",))
    ctx.component(failover.FailoverState).groups = {
        "group:cache": group,
        "other": group_states.Group("other", "no_active"),
    }
    status = (await world.ask(mic, Verb.STATUS, base.Status()))[1]
    assert [one["group"] for one in status["groups"]] == ["other", "cache"]
    assert (await world.ask(mic, Verb.STATUS, base.Status(site="north")))[1]["group_counts"] == {"unprotected": 1}
    assert lists._with_standby_group(ctx, views.RoleRow("redis2", "process", "", "n2", "north", "ready")).group == group
    states = next(metrics._of_groups(ctx)).samples
    assert [(one.labels["group"], one.labels["state"]) for one in states if one.value] == [
        ("other", "no_active"),
        ("cache", "unprotected"),
    ]


async def test_only_a_lasting_change_of_state_is_an_event_even_after_a_change_of_leader() -> None:
    world, mic = await served()
    log, events = await past_events.load_event_log(mic.ctx), group_events.GroupEvents(mic.ctx)
    for state, seconds in (
        ("protected", 11),
        ("no_active", 3),
        ("unknown", 11),
        ("protected", 11),
        ("unprotected", 11),
    ):
        for _ in range(2):
            await events.record({"group:cache": group_states.Group("cache", state)})
            world.clock.now += seconds
        events = group_events.GroupEvents(mic.ctx)
    recorded = [(one.before, one.now) for _number, one in log.events() if one.kind == group_events.KIND]
    assert recorded == [("protected", "unprotected"), ("", "protected")]
