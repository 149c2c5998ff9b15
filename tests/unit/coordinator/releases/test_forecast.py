"""The forecast of a change says which programs restart where, when and why."""

import datetime as dt

import msgspec
import pytest

from tests.support import branches, mic_world, secret_world
from tests.support.branches import document, with_shops
from tiercast.api import base, forecast, forecast_text, holds
from tiercast.common import limits

pytestmark = pytest.mark.anyio
Verb = base.Verb
NIGHT = {"window": "22:00-05:00"}


@pytest.fixture
async def chain():
    opened = await branches.Chain().open()
    await opened.at_utc(11, 0)  # noon in Berlin, 20:00 in Tokyo
    return opened


@pytest.fixture
async def waiting(chain):
    """Revision 3 waits for the night at every branch."""
    await chain.change(document("v2", rollout=NIGHT), 10, message="new prices")
    return chain


async def plan(chain, wanted, **options):
    source = base.Source(revision=wanted) if isinstance(wanted, int) else base.Source(files=(mic_world.file(wanted),))
    code, planned = await chain.ask(Verb.PLAN, base.Plan(source=source, **options))
    assert code == "", planned
    return planned


def rows(response):
    """Return the cause, the wait, the hour in UTC and the servers of each group."""
    return [
        (
            group["cause"],
            group["stage"] or group["when"],
            dt.datetime.fromtimestamp(group["at"], dt.UTC).hour if group["at"] else None,
            " ".join(server["server"] for server in group["servers"]),
        )
        for group in response["forecast"]["restarts"]
    ]


def notes(response, kind):
    return [note["servers"] for note in response["forecast"]["notes"] if note["kind"] == kind]


def hotfix(rollout=NIGHT):
    return document("v2", rollout=rollout, change=with_shops(a="v3"))


async def test_a_plan_a_dry_run_and_an_apply_have_the_same_forecast(waiting):
    planned = await plan(waiting, hotfix(), keep=2)
    rehearsed, applied = [await waiting.change(hotfix(), keep=2, dry_run=dry) for dry in (True, False)]
    assert planned["forecast"] == rehearsed["forecast"] == applied["forecast"]
    assert rows(planned) == [
        ("waiting", "window", 13, "d1 d2"),
        ("waiting", "window", 21, "b1 b2"),
        ("change", "window", 21, "a1 a2"),
    ]
    origins = {one["name"]: (one["value"], one["origin"]) for one in planned["forecast"]["policy"]}
    assert (origins["keep"], origins["window"]) == (("2", "option"), ("22:00-05:00", "document"))


async def test_now_counts_the_other_sites_and_offers_urgent(waiting):
    await waiting.set_line("b", is_up=False)
    planned = await plan(waiting, hotfix(), at_once=True)
    assert rows(planned) == [
        ("change", "now", None, "a1 a2"),
        ("early", "now", None, "d1 d2"),
        ("early", "now", None, "b1 b2"),
    ]
    assert [group["offline"] for group in planned["forecast"]["restarts"]] == [False, False, True]
    assert planned["forecast"]["early"] == {"sites": 2, "servers": 4, "instead": "--urgent"}
    assert "unchanged; starts waiting changes at 2 other sites (4 servers)\n" in planned["text"]
    urgent = await plan(waiting, hotfix(), urgent=True)
    assert (urgent["forecast"]["early"], rows(urgent)[0]) == (None, ("change", "now", None, "a1 a2"))
    assert urgent["forecast"]["restarts"][0]["waiting_revisions"] == [3]
    assert "takes along the waiting revision 3 (new prices)" in urgent["text"]


async def test_a_repeated_document_does_not_call_the_waiting_sites_other_sites(waiting):
    planned = await plan(waiting, document("v2", rollout=NIGHT), at_once=True)
    assert "the active one; starts waiting changes at 3 sites (6 servers)\n" in planned["text"]
    assert "other site" not in planned["text"]


async def test_a_staged_release_is_named_by_its_stored_revision_when_changes_pass_it(chain):
    await chain.change(document("v2"), 10, stages=("site:d", "rest"), stage_s=1.0, auto_revert=True, **NIGHT)
    await chain.change(document("v2", change=with_shops(a="fix")), 20, urgent=True)
    text = (await plan(chain, document("v2", change=with_shops(a="fix", b="fix")), urgent=True))["text"]
    assert "the staged rollout of revision 5 (began as 3) continues, and includes this change" in text
    assert "(began as 3) keeps its own automatic revert" in text


async def test_the_rollback_of_a_hotfix_starts_the_release_of_other_sites_only_with_now(waiting):
    await waiting.change(hotfix(), 20, urgent=True)
    assert (await plan(waiting, 3, rollback=True, at_once=True))["forecast"]["early"] == {
        "sites": 2,
        "servers": 4,
        "instead": "--urgent",
    }
    assert (await plan(waiting, 3, rollback=True))["forecast"]["early"] is None
    assert (await plan(waiting, 3, rollback=True, urgent=True))["forecast"]["early"] is None


async def test_withdrawing_a_waiting_change_restarts_only_a_branch_that_may_have_started_it(waiting):
    await waiting.set_line("b", is_up=False)
    (group,) = (await plan(waiting, 2, rollback=True))["forecast"]["restarts"]
    assert group["servers"][0] == {
        "server": "b1",
        "site": "b",
        "programs": [{"role": "shopb1", "action": "restart", "certain": False}],
    }
    assert group["sites"] == ["b"]


async def test_an_edit_of_the_window_alone_names_the_new_window(waiting):
    planned = await plan(waiting, document("v2", rollout={"window": "15:00-16:00"}))
    assert rows(planned) == [
        ("rescheduled", "window", 14, "a1 a2 b1 b2"),
        ("rescheduled", "window", 6, "d1 d2"),
    ]
    assert "22:00 Europe" not in planned["text"]


async def test_stages_leave_the_other_sites_waiting(chain):
    await chain.change(document("v2"), 10, **NIGHT)
    planned = await plan(chain, hotfix(rollout=None), stages=("server:a2", "rest"))
    assert [row for row in rows(planned) if row[0] != "waiting"] == [
        ("change", "server:a2", None, "a2"),
        ("change", "rest", None, "a1"),
    ]
    assert planned["forecast"]["early"] is None


async def test_servers_after_the_last_listed_stage_wait_for_an_operator(chain):
    planned = await plan(chain, document("v2"), stages=("site:a",))
    assert [(group["when"], group["keep"]) for group in planned["forecast"]["restarts"]] == [
        ("stage", 1),
        ("rollout", 1),
    ]


async def test_a_frozen_site_restarts_in_the_first_window_after_the_thaw(chain):
    await chain.ask(Verb.FREEZE, holds.Freeze(seconds=20 * 3600, site="b", message="stocktaking"))
    *_, open_site, frozen = (await plan(chain, document("v2", rollout=NIGHT), skip_frozen=True))["forecast"]["restarts"]
    assert (frozen["sites"], frozen["when"], frozen["at"] - open_site["at"]) == (["b"], "freeze", 86400)


@pytest.mark.parametrize("options", [{}, {"urgent": True}, NIGHT], ids=["plain", "urgent", "window"])
async def test_the_last_working_replica_of_a_branch_is_named(chain, options):
    chain.agents["a2"].line_is_up = False
    await chain.run(2 * limits.SILENT_S, tick_s=limits.SILENT_S)
    planned = await plan(chain, document("v2"), **options)
    assert notes(planned, "last_replica") + notes(planned, "keep") == [["a1"]]


async def test_closing_a_branch_needs_no_warning_about_its_last_replica(chain):
    def close(plain):
        for role in (role for roles in plain["structure"].pop("a").values() for role in roles):
            del plain["roles"][role]
        del plain["sites"]["a"], plain["servers"]["a1"], plain["servers"]["a2"]

    chain.agents["a2"].line_is_up = False
    await chain.run(2 * limits.SILENT_S, tick_s=limits.SILENT_S)
    planned = await plan(chain, document(change=close))
    assert (rows(planned)[0], notes(planned, "last_replica")) == (("change", "now", None, "a1"), [])


async def test_programs_that_can_postpone_their_restart_are_named():
    def ask_first(plain):
        plain["schema"] = "tiercast/2"
        plain["roles"]["shopa1"]["params"] = {"restart_when": {"exec": ["/bin/idle"]}}

    chain = branches.Chain()
    chain.world = secret_world.World()
    await chain.open(document(change=ask_first))
    assert notes(await plan(chain, document("v2", change=ask_first)), "busy") == [["a1"]]
    assert notes(await plan(chain, document("v2", change=ask_first), at_once=True), "busy") == []


async def test_a_migration_lists_the_restarts_of_each_step(chain):
    planned = await plan(chain, document(hosts={"a1": 21}))
    listed = {
        (group["step"], one["role"])
        for group in planned["forecast"]["restarts"]
        for server in group["servers"]
        for one in server["programs"]
    }
    steps = enumerate(planned["steps"], 1)
    assert listed == {(number, one["role"]) for number, step in steps for one in step["plan"]["difference"]["roles"]}
    assert len(planned["steps"]) == 2
    assert listed


async def test_an_abort_has_a_forecast_and_a_dry_run(chain):
    await chain.change(document("v2"), 20, stages=("site:a",), stage_s=1.0)
    _, rehearsed = await chain.steer("abort", dry_run=True)
    assert (rows(rehearsed), chain.record.state) == ([("change", "now", None, "a1 a2")], "paused")
    assert rows((await chain.steer("abort"))[1]) == rows(rehearsed)
    assert (await chain.steer("pause", dry_run=True))[0] == "usage"


async def test_aborting_a_migration_that_waits_for_its_window_restarts_nothing(chain):
    await chain.change(document("v2", hosts={"a1": 21}), 10, steps=-1, **NIGHT)
    _, aborted = await chain.steer("abort")
    roles = [
        one["role"]
        for group in aborted["forecast"]["restarts"]
        for server in group["servers"]
        for one in server["programs"]
    ]
    await chain.at_utc(21, 200)
    assert (roles, chain.versions()) == ([], "v1 v1 v1 v1 v1 v1")


async def test_a_large_forecast_counts_the_servers_that_it_does_not_list(chain, monkeypatch):
    monkeypatch.setattr(limits, "FORECAST_PROGRAMS", 4)
    predicted = (await plan(chain, document("v2")))["forecast"]
    (group,) = predicted["restarts"]
    assert (len(group["servers"]), group["server_count"], group["sites"], predicted["left_out"]) == (
        4,
        6,
        ["a", "b", "d"],
        2,
    )


def test_the_text_for_100_branches_with_their_own_windows_fits_on_a_screen():
    def group(number, cause):
        server = forecast.Server(f"b{number}a", f"b{number}", (forecast.Program("shop", "restart"),))
        return forecast.Restarts(
            cause=cause, when="window", at=1_799_024_400 + number % 60 * 60,
            local_time=f"Mon 2027-01-04 01:{number % 60:02} UTC",
            sites=(server.site,), server_count=1, program_count=1, servers=(server,),
        )  # fmt: skip

    release = forecast.Forecast(revision=9, restarts=tuple(group(number, "change") for number in range(100)))
    assert len(forecast_text.append_forecast("", release).splitlines()) < 30
    assert "b99" in forecast_text.append_forecast("", release, full=True)
    others = (*(group(number, "waiting") for number in range(99)), group(99, "change"))
    lines = forecast_text.append_forecast("", msgspec.structs.replace(release, restarts=others)).strip().splitlines()
    assert (len(lines), lines[0]) == (3, "next restart 2027-01-04 01:39:00Z (Mon 01:39 UTC): b99")


def with_stop_delay(*changes):
    def change(plain):
        plain["templates"]["shop"]["params"]["stop"] = {"delay": "12s"}
        for other in changes:
            other(plain)

    return change


def without_second_shop_at_a(plain):
    plain["structure"]["a"]["a2"].remove("shopa2")
    del plain["roles"]["shopa2"]


async def delay_warnings(chain, wanted, **options):
    return [line for line in (await plan(chain, wanted, **options))["text"].splitlines() if "stop.delay" in line]


async def test_a_plan_warns_if_replicas_with_a_stop_delay_restart_together(chain):
    assert await delay_warnings(chain, document("v2")) == []
    await chain.change(document(change=with_stop_delay()), 10)
    (warning,) = await delay_warnings(chain, document("v2", change=with_stop_delay()), keep=0)
    assert warning.startswith("warning last_replica: the replicas of shop restart together")
    assert await delay_warnings(chain, document("v2", change=with_stop_delay())) == []
    assert await delay_warnings(chain, document(change=with_stop_delay(with_shops(b="v2"))), keep=0) == [warning]


async def test_a_plan_warns_if_keep_cannot_help_the_only_replica_with_a_stop_delay(chain):
    change = with_stop_delay(without_second_shop_at_a)
    await chain.change(document(change=change), 10)
    (warning,) = await delay_warnings(chain, document("v2", change=change), keep=1)
    assert warning.startswith("warning last_replica: no replica of shop stays up at its site")
