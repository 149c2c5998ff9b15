"""Where the time of a rollout went: durations of each tier, put together, and the caller's trace that it belongs to."""

from typing import Any

import msgspec
import pytest

from coordinator.mic import service
from coordinator.mic.monitoring import rollout_trace
from tests.support import builders, mic_world
from tiercast import errors
from tiercast.api import base, traces, views
from tiercast_cli.console.output import rollouts, trace_text
from tiercast_core import names
from tiercast_core.propagation import operations, stopwatch
from tiercast_core.support import trace_context

Verb = base.Verb
CAUSE = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"
V1, V2 = names.Version(1, 1), names.Version(1, 2)
Took, Step = stopwatch.Timings, traces.Step


# --- the header -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("header", "known"),
    [
        (CAUSE, True),
        (f" {CAUSE} ", True),
        (f"cc{CAUSE[2:]}-what-comes-later", True),
        (f"{CAUSE}-extra", False),
        (f"ff{CAUSE[2:]}", False),
        (CAUSE.upper(), False),
        (f"00-{'0' * 32}-00f067aa0ba902b7-01", False),
        (f"00-{'a' * 32}-{'0' * 16}-01", False),
        (CAUSE.replace("4", "\u0664"), False),
        ("", False),
        ("nonsense", False),
    ],
)
def test_a_header_is_read_as_the_standard_says(header: str, known: bool) -> None:
    assert (trace_context.parse_traceparent(header) is not None) == known


def test_a_rollout_is_a_span_below_its_cause() -> None:
    own = trace_context.parse_traceparent(trace_context.rollout_header(CAUSE, "r2-aa"))
    assert own is not None
    assert (own.trace, own.flags) == ("4bf92f3577b34da6a3ce929d0e0e4736", "01")
    assert own.span == trace_context.derive_span_id("r2-aa") != "00f067aa0ba902b7"
    assert trace_context.rollout_header("nonsense", "r2-aa") == ""


# --- one tier ---------------------------------------------------------------------------------------------------------


def test_a_tier_counts_from_the_offer_and_only_the_first_time() -> None:
    watch = stopwatch.Stopwatch()
    watch.record_offer(10.0)
    watch.record_stored(V1, 10.5)
    assert watch.timings(stopwatch.TraceRequest(V1)) is None, "not ready yet"
    for name, at in (("web1", 11.0), ("web2", 12.0), ("", 12.5), ("web1", 90.0), ("", 91.0)):
        watch.record_ready(V1, name, at)
    assert watch.timings(stopwatch.TraceRequest(V1)) == Took(500.0, 2500.0, "web2", 2000.0)
    assert watch.timings(stopwatch.TraceRequest(V1, "web1")) == Took(500.0, 1000.0)
    assert watch.timings(stopwatch.TraceRequest(V2)) is None
    watch.record_ready(V2, "", 13.0)
    assert watch.timings(stopwatch.TraceRequest(V2)) is None, "an ack for what never came"


def test_a_tier_forgets_old_revisions() -> None:
    watch = stopwatch.Stopwatch()
    for revision in range(1, stopwatch.KEPT + 2):
        watch.record_stored(names.Version(1, revision), float(revision))
        watch.record_ready(names.Version(1, revision), "", revision + 1.0)
    assert watch.timings(stopwatch.TraceRequest(V1)) is None
    assert watch.timings(stopwatch.TraceRequest(V2)) == Took(0.0, 1000.0)
    with pytest.raises(errors.NotFoundError):
        watch.answer(stopwatch.TraceRequest(V1))
    assert watch.answer(stopwatch.TraceRequest(V2)) == watch.timings(stopwatch.TraceRequest(V2))


# --- put together -----------------------------------------------------------------------------------------------------

IC, SERVER = Took(20.0, 300.0), Took(30.0, 250.0, "web1", 249.0)


@pytest.mark.parametrize(
    ("route", "expected"),
    [
        (rollout_trace.CriticalPath("n1", 400.0), [("server", "n1", "all", 400.0)]),
        (
            rollout_trace.CriticalPath("n1", 400.0, "icn1", IC, SERVER),
            [
                ("ic", "icn1", "link", 100.0),
                ("ic", "icn1", "store", 20.0),
                ("server", "n1", "link", 30.0),
                ("server", "n1", "store", 30.0),
                ("role", "web1", "start", 220.0),
            ],
        ),
        (
            rollout_trace.CriticalPath("n1", 400.0, "icn1", IC),
            [("ic", "icn1", "link", 100.0), ("ic", "icn1", "store", 20.0), ("server", "n1", "all", 280.0)],
        ),
        (
            rollout_trace.CriticalPath("n1", 400.0, "", None, SERVER),
            [
                ("server", "n1", "link", 150.0),
                ("server", "n1", "store", 30.0),
                ("role", "web1", "start", 220.0),
            ],
        ),
    ],
)
def test_the_steps_of_the_critical_path_add_up_to_the_coordinators_wait(
    route: rollout_trace.CriticalPath, expected: list[Any]
) -> None:
    found = rollout_trace.steps(route)
    assert [(one.tier, one.name, one.what, one.took_ms) for one in found] == expected
    assert sum(one.took_ms for one in found) == route.heard_ms


def test_a_machine_that_tells_too_much_makes_no_step_negative() -> None:
    long = Took(9000.0, 9000.0, "web1", 1.0)
    found = rollout_trace.steps(rollout_trace.CriticalPath("n1", 400.0, "icn1", long, long))
    assert min(one.took_ms for one in found) == 0.0
    assert sum(one.took_ms for one in found) == 400.0


async def get_trace(world: mic_world.World, served: service.Mic, rollout: str = "active") -> Any:
    code, answer = await world.ask(served, Verb.TRACE, traces.Trace(rollout=rollout))
    assert code == "", answer
    return answer


async def applied(world: mic_world.World, served: service.Mic, trace: str) -> Any:
    """As a web role passes it on."""
    request = base.Apply(source=base.Source(files=(mic_world.file(builders.document()),)))
    call = base.Call(world.token.text, "10.9.9.9", "from a pipeline", msgspec.json.encode(request), trace)
    code, data = await served.handle_request(Verb.APPLY, "ws", msgspec.msgpack.encode(call))
    assert code == "", data
    return msgspec.json.decode(data)


@pytest.mark.anyio
async def test_an_apply_is_traced_kept_and_found_by_the_pipeline_that_began_it() -> None:
    world = mic_world.World()
    async with world.running() as (served, tree):
        ids = {"c1": mic_world.FIRST, "n1": await world.enroll(served, "n1")}
        for server in ids.values():
            tree.connect(server)
        response = await applied(world, served, CAUSE)
        assert response["traceparent"] == trace_context.rollout_header(CAUSE, response["rollout"])
        assert (await applied(world, served, CAUSE))["traceparent"] == response["traceparent"], "said again"
        tree.answers[operations.TRACE.name] = "", msgspec.json.encode(Took(100.0, 900.0, "web1", 800.0))
        world.clock.now += 1.0
        tree.ack(ids["c1"])
        assert (await get_trace(world, served))["state"] == "running"
        world.clock.now += 1.0
        tree.ack(ids["n1"])
        served.ctx.settled = True
        served.ctx.notifier.notify()
        await mic_world.until(
            lambda: any("/private/traces/" in txn and "converged" in txn for txn in map(str, world.store.commits))
        )
        view = await get_trace(world, served, "2")
        assert (view["state"], view["traceparent"], view["caused_by"]) == (
            "converged",
            response["traceparent"],
            CAUSE,
        )
        assert [(one["site"], one["slowest"], one["last_ms"]) for one in view["sites"]] == [
            ("north", "n1", 2000.0),
            ("central", "c1", 1000.0),
        ]
        assert [one["what"] for one in view["critical"]] == ["plan", "commit", "link", "store", "start"]
        tree.leave(ids["n1"])
        assert await get_trace(world, served, "2") == view, "what happens later changes nothing"
        audit = await world.ask(served, Verb.AUDIT)
        assert any("(trace 4bf92f3577b34da6a3ce929d0e0e4736)" in one["detail"] for one in audit[1]["entries"])
        happened = await world.ask(served, Verb.PAST_EVENTS, views.PastEvents())
        assert "4bf92f3577b34da6a3ce929d0e0e4736" in {one.get("trace") for one in happened[1]["events"]}


@pytest.mark.anyio
async def test_a_rollout_that_is_reached_says_how_long_that_took_and_not_since_when_it_runs() -> None:
    world = mic_world.World()
    async with world.running() as (served, tree):
        await world.enroll(served, "n1")  # is absent
        tree.connect(mic_world.FIRST)
        await applied(world, served, "")
        world.clock.now += 2.0
        tree.ack(mic_world.FIRST)
        served.ctx.settled = True
        served.ctx.notifier.notify()
        await mic_world.until(
            lambda: any("/private/traces/" in txn and "reached" in txn for txn in map(str, world.store.commits))
        )
        world.clock.now += 86_400.0
        code, view = await world.ask(served, Verb.ROLLOUT, base.WaitRollout(rollout="active"))
        assert (code, view["state"], view["reached_after_ms"]) == ("", "reached", 2000.0)
        assert view["elapsed_s"] == 86_402.0
        shown = msgspec.convert(view, base.RolloutView)
        assert ", 2000 ms (1/2 servers ready, 1 not installed)" in rollouts.closing_line(shown)
        superseded = msgspec.structs.replace(shown, state="superseded")
        assert ", 2000 ms (" in rollouts.closing_line(superseded)
        again = msgspec.structs.replace(shown, state="running", outcome="")
        assert ", 86402000 ms (" in rollouts.closing_line(again)


@pytest.mark.anyio
async def test_a_superseded_or_earlier_revision_has_no_trace() -> None:
    world = mic_world.World()
    served, _ = await world.open()
    code, problem = await world.ask(served, Verb.TRACE, traces.Trace(rollout="1"))
    assert (code, problem["hint"]) == ("not_found", "to see its outcome, run `tiercast rollout status 1`")
    response = await applied(world, served, "nonsense")
    assert response["traceparent"] == ""
    assert (await get_trace(world, served))["caused_by"] == ""


def test_spans_lie_within_the_whole_and_name_their_cause() -> None:
    steps = (
        Step("mic", "c1", "plan", 10.0),
        Step("mic", "c1", "commit", 5.0),
        Step("server", "n1", "all", 85.0),
    )
    site = traces.SiteTrace("north", 2, 2, 40.0, 85.0, "n1", steps[2:])
    own = trace_context.rollout_header(CAUSE, "r2-aa")
    view = traces.TraceView("r2-aa", V2, "converged", 1000.0, 100.0, steps, (site,), own, CAUSE)
    (resource,) = msgspec.json.decode(trace_text.otlp(view))["resourceSpans"]
    spans = resource["scopeSpans"][0]["spans"]
    root = spans[0]
    assert (root["parentSpanId"], root["spanId"]) == ("00f067aa0ba902b7", own.split("-")[2])
    ids = {one["spanId"] for one in spans}
    assert len(ids) == len(spans) == 5
    assert {one["traceId"] for one in spans} == {"4bf92f3577b34da6a3ce929d0e0e4736"}
    for one in spans[1:]:
        assert one["parentSpanId"] in ids
        begin, end = int(one["startTimeUnixNano"]), int(one["endTimeUnixNano"])
        assert int(root["startTimeUnixNano"]) <= begin <= end <= int(root["endTimeUnixNano"])
