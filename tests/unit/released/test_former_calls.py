"""The calls of release 0.4.0 give results of the released form, although the successors take other arguments."""

import types

import pytest

from coordinator import names, program
from coordinator.config import expansion
from coordinator.config.changes import diff
from coordinator.mic.rollout.tracks import request
from coordinator.mic.state.rollout_record import Policy
from coordinator.propagation.protocol import messages, objects
from tests.released import python_names
from tests.support import branches
from tiercast import errors
from tiercast.api import base, stages

pytestmark = pytest.mark.anyio
WINDOW = "22:00-05:00"


def released(place):
    return python_names.find(f"coordinator.{place}")


def change(**options):
    return request.ChangeRequest(source=base.Source(), options=stages.Options(**options))


async def waiting_chain():
    """Return a chain whose shops wait for a window, and in which the site b is offline."""
    chain = await branches.Chain().open()
    await chain.set_line("b", is_up=False)
    await chain.at_utc(10, 0)
    await chain.change(branches.document("v2"), 4, window=WINDOW, keep=1, message="new shop")
    return chain


def test_check_options_takes_a_request():
    check_options = released("mic.rollout.request:check_options")
    assert check_options(change()) is None
    with pytest.raises(errors.UsageError):
        check_options(change(keep=-1))
    with pytest.raises(errors.UsageError):
        check_options(
            request.ChangeRequest(source=base.Source(), options=stages.Options(urgent=True), prepare_only=True)
        )


def test_policy_of_combines_a_request_with_its_document():
    document = branches.document(rollout={"stages": ["1", "rest"], "keep": 2})
    prepared = types.SimpleNamespace(document=document, has_new_source=False)
    policy = released("mic.rollout.request:policy_of")(change(confirm_s=60), prepared)
    assert (policy.stages, policy.keep, policy.confirm_s) == (("1", "rest"), 2, 60)
    policy = released("mic.rollout.request:policy_of_0_2")(policy, is_migration=False)
    assert (policy.stages, policy.keep_per) == ((), "system")


def test_on_server_counts_the_replicas_of_one_server():
    on_server, expanded = released("mic.rollout.replicas:on_server"), expansion.expand(branches.document())
    assert on_server(expanded, "a1", (), {"shop", "ic"}) == ({"shop": 1, "ic": 1}, {"shop": 1, "ic": 1})
    assert on_server(expanded, "a1", ("shopa1",), {"shop"}) == ({"shop": 0}, {"shop": 1})


def test_the_obstacles_of_standby_changes_take_two_documents():
    obstacles = released("config.changes.standby_changes:obstacles")
    apart, joined = map(expansion.expand, (branches.document(), branches.document(change=branches.with_standby)))
    assert [obstacle.rule for obstacle in obstacles(apart, joined)] == ["D14"]
    assert list(obstacles(joined, joined)) == []


async def test_the_policies_of_an_undo_and_of_site_windows_are_policies():
    chain = await waiting_chain()
    ctx, document = chain.ctx, chain.ctx.state.document
    assert released("mic.rollout.conditions:for_undo")(ctx, document, 0) == Policy(keep=1)
    other = branches.document(
        "v3", change=lambda plain: plain["sites"]["a"]["labels"].update({"tiercast.window": WINDOW})
    )
    difference = diff.compare_expanded(ctx.state.expanded, expansion.expand(other), ctx.catalogue)
    with_site_windows = released("mic.rollout.conditions:with_site_windows")
    assert with_site_windows(ctx, Policy(), other, difference).from_document
    assert with_site_windows(ctx, Policy(), document, difference) == Policy()


async def test_turns_and_delays_describe_the_waiting_rollout():
    chain = await waiting_chain()
    turns = await released("mic.rollout.windows:turns")(chain.ctx, chain.record)
    assert turns["a1"] != turns["a2"]
    assert await released("mic.rollout.turns:delays")(chain.ctx, chain.ctx.state, chain.target.restart_policy) == (
        (),
        (),
    )


async def test_the_lines_of_a_plan_name_the_waiting_servers():
    chain = await waiting_chain()
    ctx, document = chain.ctx, chain.ctx.state.document
    module, servers = "mic.restarts.restart_status", [chain.agents[name].id for name in ("b1", "a1")]
    assert released(f"{module}:named")(ctx, servers) == "a1; b1 (offline, on reconnecting)"
    (opening,) = released(f"{module}:opening")(ctx)
    assert opening.endswith("a1, a2, d1, d2; b1, b2 (offline, on reconnecting)")
    _, carried, others = released(f"{module}:urgent")(ctx, servers)
    assert ("(new shop): a1; b1" in carried, "4 other servers" in others) == (True, True)
    now, later = released(f"{module}:next_restarts")(ctx, {"a": [WINDOW], "b": [""]}, document, is_staged=False)
    assert (now, later.endswith("22:00 Europe/Berlin: a")) == ("next restart now: b", True)
    assert WINDOW in released("mic.rollout.strategy:describe")(ctx, chain.record, document)
    assert released(f"{module}:waiting_for_windows")(ctx, [chain.agents["a1"].ack.digest]) == []


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_a_verdict_is_constructed_and_becomes_an_ack_as_released():
    verdict_type = python_names.find("nodeagent.servershell.acks:Verdict")
    start = (names.Version(1, 2), "digest", messages.Level.READY, messages.Outcome.OK)
    serials, epoch = objects.SerialNumbers(names.Serial(1, 7)), names.Epoch(3, 4)
    verdict = verdict_type(*start, "code", "detail", (), serials, "ca")
    assert verdict == verdict_type(*start, code="code", detail="detail", holds=serials, issuer="ca")
    ack = verdict.state(epoch)
    assert ack == messages.AckState(
        *start, epoch, "code", "detail", holds=serials, issuer="ca", program=program.VERSION, speaks=messages.PROTOCOL
    )
    assert (ack.holds, ack.speaks) == (serials, messages.PROTOCOL)
