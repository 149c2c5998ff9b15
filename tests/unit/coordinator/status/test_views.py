"""What MIC reports to readers: pages, deviations, differences, and what happens, in the order in which it does."""

from typing import Any

import anyio
import msgspec
import pytest

from coordinator.mic import service
from coordinator.request import context, long_poll
from coordinator.state import event_log
from coordinator.status import events
from coordinator.status import status as views_status
from tests.support import builders, mic_world
from tiercast.api import base, views
from tiercast_core import names
from tiercast_core.document import model
from tiercast_core.propagation.protocol import messages

pytestmark = pytest.mark.anyio
Verb = base.Verb
VIEWS = views


@pytest.fixture(autouse=True)
def _at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(events, "POLL_INTERVAL_S", 0.0)


async def placed(world: mic_world.World, served: service.Mic, tree: mic_world.Tree) -> dict[str, names.ServerId]:
    """Two sites of one server each, both linked and ready."""
    ids = {"c1": mic_world.FIRST, "n1": await world.enroll(served, "n1")}
    code, answer = await world.apply(served, builders.document())
    assert code == "", answer
    for server in ids.values():
        tree.connect(server)
        tree.ack(server)
    return ids


async def call(world: mic_world.World, served: service.Mic, verb: Verb, what: msgspec.Struct) -> Any:
    code, answer = await world.ask(served, verb, what)
    assert code == "", answer
    return answer


async def test_a_list_is_followed_by_its_cursor_and_shows_everything_once() -> None:
    world = mic_world.World()
    served, tree = await world.open()
    await placed(world, served, tree)
    await world.enroll(served, "spare")
    for verb, kind, part in (
        (Verb.SERVERS, VIEWS.Servers, "servers"),
        (Verb.NODES, VIEWS.Nodes, "nodes"),
        (Verb.ROLES, VIEWS.Roles, "roles"),
    ):
        whole = await call(world, served, verb, kind())
        assert whole["next"] == ""
        found: list[Any] = []
        after = ""
        while True:
            page = await call(world, served, verb, kind(after=after, limit=1))
            found += page[part]
            after = page["next"]
            if not after:
                break
        assert found == whole[part]
        assert len(found) == len({str(one) for one in found}) > 1


def with_awkward_names() -> model.Document:
    """Names that sort one way with what follows them and another way without."""

    def change(plain: Any) -> None:
        plain["sites"]["north-2"] = {"type": "communication"}
        for number, (site, server) in enumerate([("north", "n1-b"), ("north-2", "n1_"), ("north-2", "n")]):
            plain["servers"][server] = {"interfaces": {"lan": f"10.9.0.{number + 1}"}}
            sleeps = {"type": "process", "params": {"command": ["/bin/sleep", "9"]}}
            plain["roles"] |= {f"x-{server}": sleeps, f"x{number}": sleeps}
            plain["structure"].setdefault(site, {})[server] = [f"x-{server}", f"x{number}"]
        plain["roles"]["icn2"] = {"type": "ic"}
        plain["structure"]["north-2"]["n"].append("icn2")

    return builders.modify(change)


@pytest.mark.parametrize(
    ("verb", "kind", "part"),
    [
        (Verb.SERVERS, VIEWS.Servers, "servers"),
        (Verb.NODES, VIEWS.Nodes, "nodes"),
        (Verb.ROLES, VIEWS.Roles, "roles"),
        (Verb.STATE, VIEWS.State, "deviations"),
    ],
)
async def test_no_name_makes_a_page_leave_anything_out(verb: Verb, kind: Any, part: str) -> None:
    world = mic_world.World()
    served, _ = await world.open()
    code, answer = await world.apply(served, with_awkward_names())
    assert code == "", answer
    whole = await call(world, served, verb, kind())
    found: list[Any] = []
    after = ""
    for _ in range(100):
        page = await call(world, served, verb, kind(after=after, limit=1))
        found += page[part]
        after = page["next"]
        if not after:
            break
    assert found == whole[part]
    if "total" in whole and part != "deviations":
        assert whole["total"] == len(found)


async def test_servers_come_by_site_and_the_parked_ones_last() -> None:
    world = mic_world.World()
    served, tree = await world.open()
    await placed(world, served, tree)
    await world.enroll(served, "a-spare")
    shown = await call(world, served, Verb.SERVERS, VIEWS.Servers())
    assert [one["server"] for one in shown["servers"]] == ["c1", "n1", "a-spare"]
    north = await call(world, served, Verb.SERVERS, VIEWS.Servers(site="north"))
    assert [one["server"] for one in north["servers"]] == ["n1"]


async def test_a_role_is_ready_with_its_server_and_reports_its_own_problem() -> None:
    world = mic_world.World()
    served, tree = await world.open()
    ids = await placed(world, served, tree)
    roles = await call(world, served, Verb.ROLES, VIEWS.Roles())
    assert {one["state"] for one in roles["roles"]} == {"ready"}
    assert (
        roles["total"]
        == len(roles["roles"])
        == sum(number for some in roles["counts"].values() for number in some.values())
    )
    problem = messages.RoleAck(
        names.RoleName("web1"), messages.Level.ACCEPTED, messages.Outcome.FAILED, "exited", "with 1"
    )
    tree.ack(ids["n1"], messages.Level.ACCEPTED, messages.Outcome.FAILED, roles=(problem,))
    (web,) = (await call(world, served, Verb.ROLES, VIEWS.Roles(type="process")))["roles"]
    assert (web["state"], web["reason"]) == ("failed", "exited: with 1")
    nodes = await call(world, served, Verb.NODES, VIEWS.Nodes(server="n1"))
    assert nodes["counts"]["failed"] >= 1
    there = (await call(world, served, Verb.ROLES, VIEWS.Roles(server="n1")))["roles"]
    assert {one["state"] for one in there if one["role"] != "web1"} == {"ready"}, "neighbours are left alone"


async def test_a_healthy_system_has_no_deviations_and_a_sick_one_names_them() -> None:
    world = mic_world.World()
    served, tree = await world.open()
    ids = await placed(world, served, tree)
    healthy = await call(world, served, Verb.STATE, VIEWS.State())
    assert (healthy["deviations"], healthy["total"], healthy["coordinator"]) == ([], 0, "active")
    tree.leave(ids["n1"])
    sick = await call(world, served, Verb.STATE, VIEWS.State())
    assert [(one["site"], one["server"], one["state"]) for one in sick["deviations"]] == [("north", "n1", "pending")]


async def test_a_rollout_reports_the_progress_of_every_site_on_request() -> None:
    world = mic_world.World()
    served, tree = await world.open()
    ids = await placed(world, served, tree)
    tree.leave(ids["n1"])
    view = await call(world, served, Verb.ROLLOUT, base.WaitRollout(rollout=served.ctx.state.rollout, by_site=True))
    assert [(one["site"], one["ready"], one["reachable"], one["asked"]) for one in view["by_site"]] == [
        ("central", 1, 1, 1),
        ("north", 0, 0, 1),
    ]
    view = await call(world, served, Verb.ROLLOUT, base.WaitRollout(rollout=served.ctx.state.rollout))
    assert view["by_site"] == []


async def test_a_rollout_is_found_by_its_id_its_revision_and_as_the_active_one() -> None:
    world = mic_world.World()
    served, _ = await world.open()
    rollouts = [served.ctx.state.rollout]
    for document in (builders.document(), with_awkward_names()):
        code, answer = await world.apply(served, document)
        assert code == "", answer
        rollouts.append(served.ctx.state.rollout)
    words = {"active": rollouts[-1], "2": rollouts[1], "r2": rollouts[1], rollouts[0]: rollouts[0]}
    for word, rollout in words.items():
        assert (await call(world, served, Verb.ROLLOUT, base.WaitRollout(rollout=word)))["id"] == rollout
    for unknown in ("0", "4", "r", "\u0662", "9" * 40, ""):
        code, _ = await world.ask(served, Verb.ROLLOUT, base.WaitRollout(rollout=unknown))
        assert code == "not_found", unknown


@pytest.mark.parametrize("verb", [Verb.STATUS, Verb.HISTORY])
async def test_a_long_poll_returns_with_the_next_change(verb: Verb) -> None:
    world = mic_world.World()
    async with world.running() as (served, tree):
        kind: Any = base.Status if verb is Verb.STATUS else base.History
        first = await call(world, served, verb, kind())
        updates: list[Any] = []

        async def waits() -> None:
            updates.append(await call(world, served, verb, kind(index=first["index"], wait_s=20.0)))

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(waits)
            await anyio.wait_all_tasks_blocked()
            assert updates == []
            tree.connect(mic_world.FIRST)
        assert updates[0]["index"] > first["index"]


async def test_a_status_names_no_more_servers_than_it_may(monkeypatch: pytest.MonkeyPatch) -> None:
    world = mic_world.World()
    served, tree = await world.open()
    await placed(world, served, tree)
    await world.enroll(served, "spare")
    monkeypatch.setattr("coordinator.status.status.DETAILED", 1)
    status = await call(world, served, Verb.STATUS, base.Status(details=True))
    named = [one["server"] for site in status["sites"] for one in site["servers"]]
    assert (named, len(status["parked"]), status["left_out"]) == (["c1"], 1, 1)
    assert sum(sum(site["counts"].values()) for site in status["sites"]) == 2


async def test_a_caller_limited_to_some_sites_sees_nothing_of_the_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = mic_world.World()
    served, tree = await world.open()
    await placed(world, served, tree)
    await world.enroll(served, "spare")
    monkeypatch.setattr("coordinator.status.status.DETAILED", 1)
    caller = context.Caller("somebody", "", "cfg.status", "")
    north = frozenset([names.SiteName("north")])
    shown = await views_status.status(served.ctx, caller, base.Status(details=True), only=north)
    assert [[one.server for one in site.servers] for site in shown.sites] == [["n1"]]
    assert (shown.left_out, shown.parked) == (0, ())


@pytest.mark.parametrize(
    ("verb", "what", "hint"),
    [
        (Verb.DESCRIBE, base.Describe("n11"), "did you mean 'n1'?"),
        (Verb.DESCRIBE, base.Describe("web1"), "web1 is a role on n1; run `tiercast describe n1`"),
        (Verb.DESCRIBE, base.Describe("zzz"), "run `tiercast servers` to see the existing servers"),
        (Verb.DESCRIBE, base.Describe("north"), "north is a site; run `tiercast status --site north`"),
        (Verb.DESCRIBE, base.Describe("n1.branch.acme.example"), "did you mean 'n1'?"),
        (Verb.STATUS, base.Status(site="nrth"), "did you mean 'north'?"),
        (Verb.ROLLOUT, base.WaitRollout(rollout="r9"), "run `tiercast history` to list the revisions"),
        (Verb.SHOW, base.Show(revision=99), "run `tiercast history` to see the stored revisions"),
        (
            Verb.PLAN,
            base.Plan(base.Source(revision=99)),
            "run `tiercast history` to see the stored revisions",
        ),
    ],
)
async def test_an_unknown_name_is_reported_with_similar_names(verb: Verb, what: msgspec.Struct, hint: str) -> None:
    world = mic_world.World()
    served, tree = await world.open()
    await placed(world, served, tree)
    code, problem = await world.ask(served, verb, what)
    assert (code, problem["hint"]) == ("not_found", hint)


# --- events -----------------------------------------------------------------------------------------------------------


async def test_events_tell_what_changed_since_and_go_on_where_one_was() -> None:
    world = mic_world.World()
    async with world.running() as (served, tree):
        first = await call(world, served, Verb.EVENTS, VIEWS.Events())
        assert (first["events"], first["reset"]) == ([], False)
        assert first["state"]["version"] == [1, 1]
        await placed(world, served, tree)
        response = await call(world, served, Verb.EVENTS, VIEWS.Events(after=first["last"], wait_s=5.0))
        kinds = [one["kind"] for one in response["events"]]
        assert kinds[0] == "revision"
        assert set(kinds) == {"revision", "server", "rollout"}
        assert [one["id"] for one in response["events"]] == [f"1.{n}" for n in range(1, len(kinds) + 1)]
        rest = await call(world, served, Verb.EVENTS, VIEWS.Events(after="1.1"))
        assert rest["events"] == response["events"][1:]
        assert (await call(world, served, Verb.EVENTS, VIEWS.Events(after=response["last"])))["events"] == []


@pytest.mark.parametrize("after", ["0.7", "1.999", "nonsense", "1.-1", "\N{DEVANAGARI DIGIT ONE}.1"])
async def test_an_event_that_is_not_known_any_more_is_a_reset_with_the_state(after: str) -> None:
    world = mic_world.World()
    served, _ = await world.open()
    response = await call(world, served, Verb.EVENTS, VIEWS.Events(after=after))
    assert response["reset"]
    assert response["state"]["version"] == [1, 1]


async def test_whoever_waits_for_events_is_woken_by_one() -> None:
    world = mic_world.World()
    async with world.running() as (served, tree):
        first = await call(world, served, Verb.EVENTS, VIEWS.Events())
        received: list[Any] = []

        async def waits() -> None:
            received.append(await call(world, served, Verb.EVENTS, VIEWS.Events(after=first["last"], wait_s=20.0)))

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(waits)
            await anyio.wait_all_tasks_blocked()
            tree.connect(mic_world.FIRST)
        assert received[0]["events"][0]["kind"] == "server"


def snapshot(**changes: Any) -> event_log.Snapshot:
    servers = {
        names.ServerId(f"s{n}"): event_log.Server(names.ServerName(f"n{n}"), names.SiteName("north"), "converged")
        for n in range(changes.pop("count", 3))
    }
    plain = event_log.Snapshot(
        1.0, names.Version(1, 1), "admin", "", names.RolloutId("r1"), "converged", (3, 3, 3), servers
    )
    return msgspec.structs.replace(plain, **changes)


def test_nothing_is_written_of_what_has_not_changed() -> None:
    journal = event_log.Journal(4)
    journal.record_snapshot(snapshot(), {})
    journal.record_snapshot(snapshot(wall=2.0), {})
    assert journal.last == "4.0"
    assert journal.after("4.0") == ()


def test_very_many_servers_at_once_are_counted_by_site() -> None:
    journal = event_log.Journal(4)
    many = snapshot(count=event_log.SERVERS_AT_ONCE + 1)
    journal.record_snapshot(many, {})
    gone = {server: msgspec.structs.replace(one, sync="lost") for server, one in many.servers.items()}
    journal.record_snapshot(msgspec.structs.replace(many, servers=gone), {})
    reported = journal.after("4.0")
    assert reported is not None
    (event,) = reported
    assert (event.kind, event.site, event.counts) == (
        "site",
        "north",
        {"lost": event_log.SERVERS_AT_ONCE + 1},
    )


def test_only_the_last_events_are_kept_and_a_lagging_reader_gets_a_reset() -> None:
    journal = event_log.Journal(4)
    for number in range(event_log.KEPT + 2):
        journal.record_snapshot(snapshot(numbers=(number, 3, 3)), {})
    assert journal.after("4.0") is None
    kept = journal.after("4.1")
    assert kept is not None
    assert len(kept) == event_log.KEPT


def test_the_index_of_another_term_is_greater_than_any_before() -> None:
    assert long_poll.TERM_STEP > 10**8


# --- documents --------------------------------------------------------------------------------------------------------


async def test_a_difference_names_both_sides_and_what_changes() -> None:
    world = mic_world.World()
    served, tree = await world.open()
    await placed(world, served, tree)
    response = await call(world, served, Verb.DIFF, VIEWS.Diff(old=base.Source(revision=1), new=base.Source()))
    assert (response["old"], response["new"], response["same"]) == ("revision 1", "revision 2", False)
    assert "to start" in response["text"]
    assert response["difference"]["roles"]
    same = await call(world, served, Verb.DIFF, VIEWS.Diff())
    assert same["same"]


async def test_a_draft_is_uploaded_once_however_often_it_is_sent() -> None:
    world = mic_world.World()
    served, _ = await world.open()
    what = base.Upload((mic_world.file(builders.document()),), "why")
    first = await world.ask(served, Verb.UPLOAD, what, request="key")
    assert await world.ask(served, Verb.UPLOAD, what, request="key") == first
    assert len(served.ctx.state.drafts) == 1
    code, problem = await world.ask(served, Verb.UPLOAD, msgspec.structs.replace(what, message="other"), request="key")
    assert (code, "already used for a different request" in problem["detail"]) == ("reused_key", True)
    again, _ = await world.open()
    assert await world.ask(again, Verb.UPLOAD, what, request="key") == first


async def test_drafts_are_listed_newest_first() -> None:
    world = mic_world.World()
    served, _ = await world.open()
    made = []
    for number in range(3):
        world.clock.now += 1
        what = base.Upload((mic_world.file(builders.document()),), f"try {number}")
        made.append((await call(world, served, Verb.UPLOAD, what))["draft"])
    listed = await call(world, served, Verb.DRAFTS, VIEWS.Drafts())
    assert [one["draft"] for one in listed["drafts"]] == made[::-1]
    assert listed["drafts"][0]["message"] == "try 2"


async def test_a_draft_keeps_its_text_in_addition_to_the_plan() -> None:
    world = mic_world.World()
    served, _ = await world.open()
    text = "# ours\n" + mic_world.file(builders.document()).text
    uploaded = await call(world, served, Verb.UPLOAD, base.Upload((base.File("a.yaml", text),)))
    shown = await call(world, served, Verb.SHOW, base.Show(draft=uploaded["draft"], document=True))
    assert shown["files"] == [{"name": "a.yaml", "text": text}]
    assert shown["draft"]["digest"] == uploaded["digest"]
    planned = await call(world, served, Verb.PLAN, base.Plan(base.Source(draft=uploaded["draft"])))
    assert (planned["digest"], planned["verdict"]) == (uploaded["digest"], "direct")


async def test_a_plan_is_applied_only_to_the_document_that_it_was_made_of() -> None:
    world = mic_world.World()
    served, _ = await world.open()
    code, problem = await world.apply(served, builders.document(), if_digest="f" * 64, if_revision=1)
    assert (code, "the document has changed since the plan was made" in problem["detail"]) == (
        "conflict",
        True,
    )
    code, problem = await world.apply(served, builders.document(), if_base_digest="f" * 64)
    assert (code, "the active document has changed" in problem["detail"]) == ("conflict", True)
    assert served.ctx.state.version.revision == 1


async def test_a_finding_comes_with_the_line_that_it_stands_in() -> None:
    world = mic_world.World()
    served, _ = await world.open()
    text = "schema: tiercast/1\ngeneral: {master_domain: acme, colour: red}\n"
    response = await call(world, served, Verb.VALIDATE, base.Validate((base.File("a.yaml", text),)))
    (finding,) = [one for one in response["findings"] if "colour" in one["message"]]
    assert finding["text"] == "general: {master_domain: acme, colour: red}"
    assert finding["text"][finding["caret"] - 1 :].startswith("colour")


async def test_a_server_is_shown_with_the_ic_over_which_it_is_linked() -> None:
    world = mic_world.World()
    async with world.running() as (at, tree):
        behind = await world.enroll(at, "n1")
        assert (await world.apply(at, builders.document()))[0] == ""
        tree.connect(mic_world.FIRST)
        tree.connect_relay("icn1", behind, behind)
        code, answer = await world.ask(at, base.Verb.SERVERS, views.Servers())
        parents = {one["server"]: one["parent"] for one in answer["servers"] if one["linked"]}
        assert (code, parents) == ("", {"c1": "", "n1": "icn1"})
