"""What has happened is kept: in a few lines for an apply that goes well, by name for servers that had a problem, and
within a bound.
"""

import random
from typing import Any

import anyio
import msgspec

from coordinator.state import event_log, kept_events, keys
from tests.support import builders, mic_world
from tiercast.api import base, views
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import model
from tiercast_core.document.changes import change_summary, diff
from tiercast_core.propagation.protocol import messages

Verb = base.Verb
V2, V3 = names.Version(1, 2), names.Version(1, 3)


def snapshot(version: names.Version, state: str, **servers: str) -> event_log.Snapshot:
    found = {
        names.ServerId(name): event_log.Server(names.ServerName(name), names.SiteName("north"), sync)
        for name, sync in servers.items()
    }
    return event_log.Snapshot(
        1.0, version, "ada", "why", names.RolloutId(f"r{version}"), state, (1, 2, len(servers)), found
    )


def new_events(log: kept_events.Log, now: event_log.Snapshot) -> list[tuple[str, str, str]]:
    """What is new, taken as if it were in the store."""
    events = log.events_for_snapshot(now, {}, "start web1")
    if events:
        log.add_batch((log.next, events))
    return [(one.kind, one.server, one.now) for one in events]


def test_a_change_is_two_events_and_a_failing_server_two_more() -> None:
    log = kept_events.Log(())
    assert new_events(log, snapshot(V2, "running", n1="applying", n2="held")) == [("revision", "", "")]
    assert new_events(log, snapshot(V2, "running", n1="converged", n2="applying")) == []
    assert new_events(log, snapshot(V2, "converged", n1="converged", n2="converged")) == [("rollout", "", "converged")]
    assert new_events(log, snapshot(V2, "reached", n1="converged", n2="pending")) == [("server", "n2", "pending")]
    assert new_events(log, snapshot(V2, "converged", n1="converged", n2="converged")) == [("server", "n2", "converged")]


def test_another_mic_goes_on_where_the_log_ends() -> None:
    log = kept_events.Log(())
    new_events(log, snapshot(V2, "failed", n1="failed", n2="pending", n3="converged"))
    again = kept_events.Log(log.batches)
    assert new_events(again, snapshot(V2, "failed", n1="failed", n2="pending", n3="converged")) == []
    assert new_events(again, snapshot(V3, "running", n1="applying", n2="pending", n3="lost")) == [
        ("revision", "", ""),
        ("server", "n3", "lost"),
    ]
    assert [number for number, _ in again.events()] == list(reversed(range(again.next)))


def test_a_thousand_at_once_are_counted_by_site() -> None:
    log = kept_events.Log(())
    many = {f"n{number}": "pending" for number in range(1000)}
    assert new_events(log, snapshot(V2, "running", **many)) == [("revision", "", ""), ("site", "", "")]
    assert new_events(log, snapshot(V2, "running", **many)) == []


def test_of_converged_servers_the_log_needs_those_alone_that_it_mentions() -> None:
    rng, whole, partial = random.Random(1), kept_events.Log(()), kept_events.Log(())
    for number in range(300):
        state = rng.choice(["running", "converged", "failed"])
        syncs = {f"n{one}": rng.choice(["converged"] * 4 + ["lost", "applying"]) for one in range(4)}
        now = snapshot(names.Version(1, number // 5), state, **syncs)
        left = {
            server: one
            for server, one in now.servers.items()
            if one.sync != "converged" or one.name in partial.unconverged_servers
        }
        assert new_events(partial, msgspec.structs.replace(now, servers=left)) == new_events(whole, now)
    assert len(whole.batches) > 100


def test_a_recovered_server_costs_no_more_than_a_healthy_one() -> None:
    log = kept_events.Log(())
    many = {f"n{number}": "pending" for number in range(1000)}
    new_events(log, snapshot(V2, "running", **many))
    new_events(log, snapshot(V2, "running", n1="lost"))
    assert len(log.unconverged_servers) == 1000
    new_events(log, snapshot(V2, "converged", **dict.fromkeys(many, "converged")))
    assert not log.unconverged_servers


def test_the_log_never_grows_beyond_its_bound() -> None:
    log = kept_events.Log(())
    stored: dict[int, int] = {}
    for number in range(limits.EVENTS_KEPT):
        state = "failed" if number % 2 else "lost"
        events = log.events_for_snapshot(snapshot(V2, "running", n1=state, n2=state), {}, "")
        for gone in log.expired_batches(len(events)):
            del stored[gone]
        stored[log.next] = len(events)
        log.add_batch((log.next, events))
        assert list(stored) == [first for first, _ in log.batches]
    assert limits.EVENTS_KEPT <= sum(stored.values()) < limits.EVENTS_KEPT + 4


def web(number: int) -> model.Document:
    return builders.modify(lambda plain: plain["roles"]["web1"]["params"].update(environment={"N": str(number)}))


def test_a_summary_has_a_line_for_every_server_that_is_concerned() -> None:
    old = builders.document()

    def change(plain: Any) -> None:
        plain["roles"]["web1"]["params"]["environment"] = {"A": "b"}
        plain["servers"]["c1"]["labels"] = {"rack": "a"}
        plain["servers"]["n9"] = {"interfaces": {"lan": "10.2.0.19"}}
        plain["structure"]["north"]["n9"] = []

    made = change_summary.summary(diff.difference(old, builders.modify(change), builders.CATALOGUE))
    assert made.line == "server n9 added; server c1 changed; restart web1: params.environment"
    assert (made.for_server("n1"), made.for_server("c1"), made.for_server("n9"), made.for_server("n7")) == (
        "restart web1: params.environment",
        "server changed",
        "server added",
        "",
    )


def test_events_are_stored_and_can_be_queried_by_server_and_time() -> None:
    async def main() -> None:
        world = mic_world.World()
        async with world.running() as (served, tree):
            served.ctx.settled = True
            await world.enroll(served, "n1")
            for number in (1, 2):
                await world.apply(served, web(number), message=f"number {number}")
            tree.connect(mic_world.FIRST)
            tree.ack(mic_world.FIRST, messages.Level.ACCEPTED, messages.Outcome.FAILED)
            await mic_world.until(
                lambda: (
                    served.ctx.component(kept_events.Cache).log is not None
                    and served.ctx.component(kept_events.Cache).log.next >= 3
                )
            )
        served, _ = await world.open()
        _, found = await world.ask(served, Verb.PAST_EVENTS, views.PastEvents())
        kinds = {(one["kind"], one.get("server", "")): one for one in found["events"]}
        assert kinds["revision", ""]["changed"] == "restart web1: params.environment.N"
        assert kinds["server", "c1"]["now"] == "failed"
        _, found = await world.ask(served, Verb.PAST_EVENTS, views.PastEvents(server="c1"))
        assert [one["kind"] for one in found["events"]] == ["server"]
        _, found = await world.ask(served, Verb.PAST_EVENTS, views.PastEvents(since=world.clock.wall() + 1))
        assert found["events"] == []
        _, found = await world.ask(served, Verb.PAST_EVENTS, views.PastEvents(limit=1))
        _, older = await world.ask(served, Verb.PAST_EVENTS, views.PastEvents(before=found["next"]))
        assert int(older["events"][-1]["id"]) == int(found["events"][0]["id"]) - 1
        assert (await world.store.scan(keys.EVENTS)).items
        _, history = await world.ask(served, Verb.HISTORY, base.History(server="n1"))
        assert [(one["version"][1], one["changed"]) for one in history["revisions"]] == [
            (3, "restart web1: params.environment.N"),
            (2, "server added; start icn1; start web1"),
        ]
        assert (await world.ask(served, Verb.HISTORY, base.History(server="n7")))[0] == "not_found"

    anyio.run(main)
