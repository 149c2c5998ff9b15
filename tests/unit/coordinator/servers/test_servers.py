"""The coordinator and its servers: which are targeted, which have joined, which may leave, and who may request what."""

import anyio
import msgspec
import pytest

from coordinator.auth import accounts
from coordinator.mic import dispatch, startup
from coordinator.releases.rollout.reports import release_views
from coordinator.request import context, permissions, rollout_history
from coordinator.state import high_water_mark, keys, records
from coordinator.status import last_seen
from coordinator.store import commands
from tests.support import agent_status, builders, mic_world
from tiercast import errors
from tiercast.api import base, routes
from tiercast.api import people as api_people
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import model
from tiercast_core.propagation.protocol import events, messages, objects
from tiercast_core.trust import tokens

Verb = base.Verb
State = objects.AdmissionState


def test_an_enrolled_server_waits_parked_and_is_placed_by_the_revision_that_names_it() -> None:
    async def main() -> None:
        world = mic_world.World()
        served, tree = await world.open()
        server = await world.enroll(served, "n1")
        assert mic_world.state_of(served, "n1") is State.PARKED
        tree.connect(server)
        _, status = await world.ask(served, Verb.STATUS, base.Status())
        assert [(one["server"], one["linked"]) for one in status["parked"]] == [("n1", True)]
        code, answer = await world.apply(served, builders.document())
        assert (code, answer["warnings"]) == ("", [])
        assert mic_world.state_of(served, "n1") is State.PLACED
        assert served.ctx.state.content.admissions[server].content.site == "north"

    anyio.run(main)


def test_a_server_that_the_document_names_before_it_is_enrolled_is_targeted_and_unknown() -> None:
    async def main() -> None:
        world = mic_world.World()
        served, _ = await world.open()
        await world.apply(served, builders.document())
        _, status = await world.ask(served, Verb.STATUS, base.Status(not_converged=True))
        north = next(site for site in status["sites"] if site["site"] == "north")
        assert north["counts"] == {"unknown": 1}
        assert north["servers"][0]["reason"] == "not installed"
        server = await world.enroll(served, "n1")
        assert mic_world.state_of(served, "n1") is State.PLACED
        assert server in served.ctx.master.convergence.targets
        assert len(served.ctx.master.convergence.targets) == 2

    anyio.run(main)


def test_a_name_is_given_once_but_the_same_key_may_ask_again() -> None:
    async def main() -> None:
        world = mic_world.World()
        served, _ = await world.open()
        pem = mic_world.signing_request()
        assert await world.enroll(served, "n1", pem) == await world.enroll(served, "n1", pem)
        request = base.Enroll("n1", mic_world.signing_request())
        code, _ = await world.ask(served, Verb.ENROLL, request)
        assert code == "conflict"
        for bad in (base.Enroll("1 1", pem), base.Enroll("n2", "nonsense")):
            code, _ = await world.ask(served, Verb.ENROLL, bad)
            assert code == "usage"

    anyio.run(main)


def test_a_server_that_no_revision_names_any_more_is_parked_once_it_has_released_everything() -> None:
    async def main() -> None:
        world = mic_world.World()
        async with world.running() as (served, tree):
            spare = builders.modify(
                lambda plain: (
                    plain["servers"].update(n2={"interfaces": {"lan": "10.2.0.12"}}),
                    plain["structure"]["north"].update(n2=[]),
                )
            )
            server = await world.enroll(served, "n2")
            await world.apply(served, spare)
            tree.connect(server)
            tree.ack(server)
            code, _ = await world.apply(served, builders.document())
            assert code == ""
            assert served.ctx.master.convergence.targets[server].leaving
            assert mic_world.state_of(served, "n2") is State.PLACED
            tree.ack(server, messages.Level.RELEASED)
            await mic_world.until(lambda: mic_world.state_of(served, "n2") is State.PARKED)
            assert server not in served.ctx.master.convergence.targets
            item = await world.store.get(keys.admission(server))
            assert item is not None
            assert item.value == served.ctx.state.content.admissions[server].raw

    anyio.run(main)


def test_a_rollout_is_waited_for_and_its_end_is_committed_once() -> None:
    async def main() -> None:
        world = mic_world.World()
        async with world.running() as (served, tree):
            tree.connect(mic_world.FIRST)
            rollout = served.ctx.state.rollout
            _, view = await world.ask(served, Verb.ROLLOUT, base.WaitRollout(rollout=rollout))
            assert (view["state"], view["ready"], view["asked"]) == ("running", 0, 1)
            assert view["blocking"][0]["server"] == "c1"
            found = []

            async def wait() -> None:
                request = base.WaitRollout(rollout=rollout, index=view["index"], wait_s=20)
                found.append(await world.ask(served, Verb.ROLLOUT, request))

            async with anyio.create_task_group() as tasks:
                tasks.start_soon(wait)
                await anyio.lowlevel.checkpoint()
                tree.ack(mic_world.FIRST)
            _, view = found[0]
            assert (view["state"], view["ready"]) == ("converged", 1)
            assert view["converged_after_ms"] is not None
            await mic_world.until(lambda: served.ctx.state.rollouts[rollout].state == "converged")
            assert (await world.store.get(keys.last_seen_key("central"))) is not None

    anyio.run(main)


def test_what_was_seen_is_committed_less_often_where_that_takes_long() -> None:
    assert [last_seen.save_delay_s(took) for took in (0.0, 0.01, 0.04, 60.0)] == [1.0, 1.0, 2.0, 5.0]


def test_a_server_that_has_converged_is_remembered_as_any_other() -> None:
    async def main() -> None:
        world = mic_world.World()
        async with world.running() as (served, tree):
            tree.connect(mic_world.FIRST)
            tree.ack(mic_world.FIRST)
            observed = served.ctx.master.convergence
            facts = observed.facts[mic_world.FIRST]
            assert facts.done
            remembered = last_seen.take_snapshot(served.ctx)["central"].servers[mic_world.FIRST]
            assert remembered == observed.state_to_store(mic_world.FIRST, facts.ack, remembered.last)
            assert remembered.linked

    anyio.run(main)


def test_where_the_store_has_no_room_what_was_seen_is_tried_again_now_and_then() -> None:
    async def main() -> None:
        world = mic_world.World()
        tries: list[commands.Txn] = []

        def full(txn: commands.Txn) -> None:
            if any(operation.key == keys.last_seen_key("central") for operation in txn.success):
                tries.append(txn)
                raise errors.NoSpaceError("full")

        async with world.running() as (served, tree):
            world.store.before = full
            tree.connect(mic_world.FIRST)
            tree.ack(mic_world.FIRST)
            await mic_world.until(lambda: rollout_history.is_finish_unrecorded(served.ctx) and tries)
            for _ in range(1000):
                await anyio.lowlevel.checkpoint()
            assert len(tries) <= 2
            world.store.before = lambda _txn: None
            await mic_world.until(lambda: not rollout_history.is_finish_unrecorded(served.ctx))

    anyio.run(main)


def test_the_first_rollout_is_timed_from_the_first_leadership_and_not_from_init() -> None:
    async def main() -> None:
        world = mic_world.World()
        world.clock.now += 3600.0
        served, _ = await world.open()
        world.clock.now += 2.0
        request = base.WaitRollout(rollout=served.ctx.state.rollout)
        _, view = await world.ask(served, Verb.ROLLOUT, request)
        assert 1.9 < view["elapsed_s"] < 2.1

    anyio.run(main)


def test_the_next_mic_knows_what_was_last_seen_and_that_it_is_the_past() -> None:
    async def main() -> None:
        world = mic_world.World()
        async with world.running() as (served, tree):
            tree.connect(mic_world.FIRST)
            tree.ack(mic_world.FIRST)
            await mic_world.until(lambda: served.ctx.state.seen)
        served, _ = await world.open()
        _, status = await world.ask(served, Verb.STATUS, base.Status(details=True))
        (server,) = status["sites"][0]["servers"]
        assert (server["sync"], server["linked"], server["revision"]) == ("pending", False, "r1")

    anyio.run(main)


def with_path(path: str) -> model.Document:
    """The first document, with something that changes no role."""
    return msgspec.structs.replace(mic_world.basic(), aliases=model.Aliases(paths={"data": path}))


def test_a_finished_revision_that_fails_later_keeps_its_outcome() -> None:
    """The history and the rollout say the same of it. A rollback returns to it, because it changed no role."""

    async def main() -> None:
        world = mic_world.World()
        async with world.running() as (served, tree):
            at = served.ctx
            _, first = await world.apply(served, with_path("/a"))
            tree.connect(mic_world.FIRST)
            tree.ack(mic_world.FIRST)
            ran = names.RolloutId(first["rollout"])
            await mic_world.until(lambda: at.state.rollouts[ran].converged_ms is not None)
            tree.ack(mic_world.FIRST, messages.Level.ACCEPTED, messages.Outcome.FAILED)
            await mic_world.until(lambda: at.state.rollouts[ran].state == "failed")
            _, second = await world.apply(served, with_path("/b"))
            assert second["version"] == [1, 3]
            _, history = await world.ask(served, Verb.HISTORY, base.History())
            _, view = await world.ask(served, Verb.ROLLOUT, base.WaitRollout(rollout=ran))
            reported = {one["version"][1]: one["outcome"] for one in history["revisions"]}
            assert (reported[2], history["back"], view["outcome"]) == ("converged", 2, "converged")

    anyio.run(main)


def test_the_next_mic_counts_an_absence_from_the_end_of_the_one_before() -> None:
    async def main() -> None:
        world = mic_world.World()
        async with world.running() as (served, tree):
            tree.connect(mic_world.FIRST)
            tree.ack(mic_world.FIRST)
            await mic_world.until(lambda: served.ctx.state.seen)
        world.clock.now += 86_400.0  # nothing happened, so nothing was written
        elected_at = world.clock.wall()
        world.clock.now += 7.0
        remembered = startup.LocalState(high_water_mark.HighWater(world.disk), world.seed, world.ledger)
        deps = msgspec.structs.replace(world.means, previous_leader_until=elected_at)
        next_one = await startup.open_mic(deps, world.store, remembered)
        next_one.attach(mic_world.Tree(world, next_one).act)
        _, status = await world.ask(next_one, Verb.STATUS, base.Status(details=True))
        assert 6.9 < status["sites"][0]["servers"][0]["since_s"] < 7.1

    anyio.run(main)


def test_a_site_of_thousands_that_fail_is_remembered_as_far_as_there_is_room() -> None:
    async def main() -> None:
        world = mic_world.World()
        served, _ = await world.open()
        at, count = served.ctx, 6000
        known = at.state.content.admissions[mic_world.FIRST]
        ids = [names.ServerId(f"{number:016x}") for number in range(count)]
        content = msgspec.structs.replace(at.state.content, admissions=dict.fromkeys(ids, known))
        at.state = msgspec.structs.replace(at.state, content=content)
        for server in ids:
            ack = messages.AckState(
                at.state.version, at.state.content.digest, messages.Level.ACCEPTED, messages.Outcome.FAILED,
                names.Epoch(1, 1), "exited_early", "\N{SNOWMAN}" * 400,
            )  # fmt: skip
            at.master.convergence.row(names.LinkId(1), messages.Row(server, True, ack), 1.0)
        watcher = last_seen.Watcher(at)
        assert await watcher.commit()
        at.master.convergence.index += 1
        world.clock.now += 60.0
        assert not await watcher.commit()  # only times differ, also of those that had no room
        item = await world.store.get(keys.last_seen_key("central"))
        assert item is not None
        stored = records.SITE_SEEN.decode(item.value)
        assert 0.95 * last_seen.SITE_BYTES < len(item.value) <= last_seen.SITE_BYTES
        assert len(stored.servers) + stored.left_out == count

    anyio.run(main)


def test_a_server_lost_during_apply_is_lost_to_the_next_mic_too() -> None:
    async def main() -> None:
        world = mic_world.World()
        async with world.running() as (served, tree):
            server = await world.enroll(served, "n1")
            _, answer = await world.apply(served, builders.document())
            tree.connect(mic_world.FIRST)
            tree.ack(mic_world.FIRST)
            tree.connect(server)
            tree.leave(server)
            await mic_world.until(lambda: server in served.ctx.state.seen.get("north", nobody).servers)
        served, tree = await world.open()
        served.ctx.settled = True
        tree.connect(mic_world.FIRST)
        tree.ack(mic_world.FIRST)
        request = base.WaitRollout(rollout=answer["rollout"])
        _, early = await world.ask(served, Verb.ROLLOUT, request)
        assert (early["state"], early["ready"], early["reachable"]) == ("running", 1, 2)
        world.clock.now += limits.SILENT_S
        tree.feed(events.Tick())
        _, later = await world.ask(served, Verb.ROLLOUT, request)
        assert (later["state"], later["blocking"][0]["sync"]) == ("failed", "lost")

    nobody = records.LastKnownSiteState({})
    anyio.run(main)


def test_a_new_mic_calls_nobody_absent_before_they_had_the_time_to_come() -> None:
    async def main() -> None:
        world = mic_world.World()
        served, tree = await world.open()
        await world.enroll(served, "n1")
        _, answer = await world.apply(served, builders.document())
        tree.connect(mic_world.FIRST)
        tree.ack(mic_world.FIRST)
        request = base.WaitRollout(rollout=answer["rollout"])
        _, early = await world.ask(served, Verb.ROLLOUT, request)
        assert (early["state"], early["ready"], early["reachable"], early["asked"]) == ("running", 1, 1, 2)
        served.ctx.settled = True
        _, later = await world.ask(served, Verb.ROLLOUT, request)
        assert later["state"] == "reached"
        assert later["index"] > early["index"]

    anyio.run(main)


def test_a_rollout_that_was_reached_stays_so_after_a_restart_of_mic_and_in_the_history() -> None:
    async def main() -> None:
        world = mic_world.World()
        served, tree = await world.open()
        await world.enroll(served, "n1")
        _, answer = await world.apply(served, builders.document())
        tree.connect(mic_world.FIRST)
        tree.ack(mic_world.FIRST)
        served.ctx.settled = True
        assert await last_seen.Watcher(served.ctx).commit()
        served, tree = await world.open()
        request = base.WaitRollout(rollout=answer["rollout"])
        for linked in (False, True):
            if linked:
                tree.connect(mic_world.FIRST)
            _, view = await world.ask(served, Verb.ROLLOUT, request)
            assert view["state"] == "reached"
        reached = served.ctx.state.version.revision
        await world.apply(served, builders.modify(lambda plain: plain["roles"]["web1"].update(order=7)))
        assert rollout_history.outcome(served.ctx, reached) == "reached"

    anyio.run(main)


def test_a_replaced_rollout_is_superseded_and_waiting_on_it_ends() -> None:
    async def main() -> None:
        world = mic_world.World()
        served, _ = await world.open()
        before = served.ctx.state.rollout
        await world.apply(served, builders.document())
        request = base.WaitRollout(rollout=before, index=10**15, wait_s=20)
        _, view = await world.ask(served, Verb.ROLLOUT, request)
        assert view["state"] == "superseded"
        code, _ = await world.ask(served, Verb.ROLLOUT, base.WaitRollout(rollout="r99-x"))
        assert code == "not_found"

    anyio.run(main)


def test_a_server_describes_itself_over_its_link_and_says_why_it_cannot() -> None:
    async def main() -> None:
        world = mic_world.World()
        served, tree = await world.open()
        request = base.Describe("c1")
        _, away = await world.ask(served, Verb.DESCRIBE, request)
        assert (away["nodes"], away["reason"]) == ([], "the status request to the server failed: unreachable")
        node = base.NodeView("ws1@10.1.0.11", "running", 7, 0, ())
        reported = {"accepted": "r1", "parent": "mic1", "boot": 3, "nodes": [msgspec.to_builtins(node)]}
        tree.connect(mic_world.FIRST)
        tree.answers["status"] = ("", agent_status.encoded(reported))
        _, there = await world.ask(served, Verb.DESCRIBE, request)
        assert (there["boot"], there["nodes"][0]["pid"], there["reason"]) == (3, 7, "")
        assert there["address"] == "10.1.0.11"
        code, _ = await world.ask(served, Verb.DESCRIBE, base.Describe("nobody"))
        assert code == "not_found"

    anyio.run(main)


# --- who may --------------------------------------------------------------------------------------------------------


def test_every_verb_has_a_permission_and_a_hand_that_does_it() -> None:
    assert set(routes.BY_VERB) == set(dispatch.VERBS) == set(Verb)


async def _let_in(_at: context.RequestContext, _caller: context.Caller, _body: bytes) -> msgspec.Struct:
    return api_people.Done("let in")


@pytest.fixture
def immediate_handlers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Whoever is let in is answered at once: some verbs wait for what no test here does."""
    monkeypatch.setattr(dispatch, "VERBS", dict.fromkeys(Verb, _let_in))


@pytest.mark.usefixtures("immediate_handlers")
@pytest.mark.parametrize("rank", list(accounts.Rank))
@pytest.mark.parametrize("verb", list(Verb))
def test_a_person_may_do_what_the_table_says_and_nothing_else(verb: Verb, rank: accounts.Rank) -> None:
    async def main() -> None:
        world = mic_world.World()
        served, _ = await world.open()
        token = tokens.new_token(world.random)
        record = accounts.TokenRecord(token.id, tokens.digest(token.text), "eve", rank, 0.0, "acme")
        await world.store.commit(commands.Txn((), (commands.put(record.key, records.encode(record)),)))
        code, _ = await world.ask(served, verb, token=token.text)
        least = permissions.minimum_rank(routes.BY_VERB[verb])
        assert (code == "not_allowed") == (least is not None and rank < least)

    anyio.run(main)


@pytest.mark.usefixtures("immediate_handlers")
@pytest.mark.parametrize("over", [None, *messages.ChildKind])
def test_nothing_is_answered_over_a_link_that_the_table_does_not_name(
    over: messages.ChildKind | None,
) -> None:
    async def main() -> None:
        world = mic_world.World()
        served, _ = await world.open()
        for verb in Verb:
            code, _ = await world.ask(served, verb, over=over)
            assert (code == "not_allowed") == (over not in permissions.accepted_connections(routes.BY_VERB[verb]))

    anyio.run(main)


def test_an_unauthenticated_caller_learns_nothing() -> None:
    async def main() -> None:
        world = mic_world.World()
        served, _ = await world.open()
        other = tokens.new_token(world.random).text
        for token in ("", "nonsense", other, world.token.text[:-1] + "0"):
            for verb in set(Verb) - {Verb.LOGIN, Verb.SSO_OFFER, Verb.SSO_START, Verb.SSO_FINISH, Verb.POD_LOGIN}:
                code, _ = await world.ask(served, verb, token=token)
                assert code == "unauthenticated"
        code, _ = await world.ask(served, "cfg.nonsense")
        assert code == "not_found"
        code, who = await world.ask(served, Verb.WHOAMI)
        assert (code, who["name"], who["role"], who["cluster"]) == ("", "admin", "administrator", "acme")

    anyio.run(main)


def test_a_request_that_is_none_is_answered_all_the_same() -> None:
    async def main() -> None:
        world = mic_world.World()
        served, _ = await world.open()
        code, _ = await served.handle_request("cfg.status", messages.ChildKind.WS, b"\xc1")
        assert code == errors.ProtocolError.code
        code, _ = await world.ask(served, Verb.APPLY, base.Status())
        assert code == "usage"

    anyio.run(main)


def test_only_the_greatest_number_of_admissions_is_a_cursor() -> None:
    async def main() -> None:
        world = mic_world.World()
        served, _ = await world.open()
        for name in ("a", "b", "c"):
            await world.enroll(served, name)
        numbers = [one.content.seq for one in served.ctx.state.content.admissions.values()]
        assert sorted(numbers) == [1, 2, 3, 4]
        assert served.ctx.state.content.numbers.admission == names.Serial(1, 4)

    anyio.run(main)


@pytest.mark.parametrize(
    ("verb", "body"),
    [
        (Verb.ROLLBACK, b'{"if_revision": 838870029540864163840}'),
        (Verb.APPLY, b'{"source": {"revision": 838870029540864163840}}'),
        (Verb.KV_TXN, b'{"compare": [{"key": "a", "number": -838870029540864163840}]}'),
    ],
)
def test_a_number_that_no_store_can_hold_is_refused(verb, body):
    async def main():
        world = mic_world.World()
        served, _ = await world.open()
        call = base.Call(world.token.text, "10.1.0.1", "rq-1", body)
        code, data = await served.handle_request(verb, messages.ChildKind.WS, msgspec.msgpack.encode(call))
        assert (code, b"too large" in data) == ("usage", True)

    anyio.run(main)


@pytest.mark.anyio
async def test_a_removed_server_neither_delays_its_site_while_offline_nor_counts_once_it_has_stopped():
    def add_spare(plain):
        plain["servers"].update(n2={"interfaces": {"lan": "10.2.0.12"}})
        plain["roles"]["web2"] = plain["roles"]["web1"]
        plain["structure"]["north"].update(n2=["web2"])

    world = mic_world.World()
    served, tree = await world.open()
    served.ctx.settled = True
    *staying, removed = mic_world.FIRST, await world.enroll(served, "n1"), await world.enroll(served, "n2")
    assert (await world.apply(served, builders.modify(add_spare)))[0] == ""
    for server in (*staying, removed):
        tree.connect(server)
        tree.ack(server)
    tree.leave(removed)
    _, applied = await world.apply(served, builders.document())
    for server in staying:
        tree.ack(server)
    entry = served.ctx.state.rollouts[applied["rollout"]]
    assert not (await release_views.describe_active_change(served.ctx, entry)).sites.waiting

    tree.connect(removed)
    tree.ack(removed, messages.Level.RELEASED)
    _, view = await world.ask(served, Verb.ROLLOUT, base.WaitRollout(rollout=entry.id))
    assert [view[name] for name in ("state", "ready", "reachable", "asked")] == ["converged", 2, 2, 2]
