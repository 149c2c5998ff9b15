"""The view of a track has its own state, and shares everything else with the coordinator's context."""

import pytest

from coordinator.releases.rollout.actions import transaction
from coordinator.request import context, tracks
from tests.support import two_teams
from tests.support.two_teams import NIGHT, source
from tiercast import errors
from tiercast_core.propagation.protocol import objects

pytestmark = pytest.mark.anyio
AT_NIGHT = {"rollout": NIGHT}


async def test_a_view_shares_every_attribute_that_does_not_depend_on_the_track():
    root = (await two_teams.Teams().open(source())).ctx
    view = tracks.context_for_track(root, "shop")
    root.settled, root.moving, root.recovery = False, True, "the store is outdated"
    root.step_down(errors.NoCoordinatorError("the term has ended"))
    public = [name for name in vars(root) if not name.startswith("_")]
    own = {name for name in (*public, "signer") if getattr(view, name) is not getattr(root, name)}
    assert own == {"state", "rollout_progress"}
    assert view.convergence is root.master.convergence.for_applications(frozenset({"shop"}))


async def test_only_the_target_of_the_whole_system_is_signed_and_committed():
    root = (await two_teams.Teams().open(source())).ctx
    view = tracks.context_for_track(root, "shop")
    txn = transaction.Transaction(view, None)
    txn.sign_new_target()
    for state in (view.state, txn.state):
        assert isinstance(state.content.target, tracks.ProjectedTarget)
        assert state.content.target.raw == b""
        with pytest.raises(AssertionError, match="unsigned"):
            await view.commit(context.Change((), state))


async def test_the_pause_of_an_application_is_an_outside_hold_for_the_joint_track_alone():
    teams = await two_teams.Teams().open(source("1", "1", AT_NIGHT))
    await teams.change(source("2", "1", AT_NIGHT))
    assert (await teams.steer("pause", application="shop"))[0] == ""
    await teams.run(2)
    assert holds_by_view(teams) == {(tracks.JOINT, "shop")}


async def test_the_pause_of_a_joint_release_is_an_outside_hold_for_its_applications_alone():
    teams = await two_teams.Teams().open(source("1", "1", AT_NIGHT))
    await teams.change(source("1", "1", AT_NIGHT, {"variables": {"region": "us"}}))
    assert (await teams.steer("pause"))[0] == ""
    await teams.run(2)
    assert holds_by_view(teams) == {("shop", "shop"), ("signs", "signs")}


def holds_by_view(teams):
    """Return the track and the application of each view in which another track holds servers back."""
    return {
        (track, name)
        for name in two_teams.PROGRAMS
        for track in (tracks.JOINT, name)
        if tracks.held_by_other_track(tracks.context_for_track(teams.ctx, track, (name,))) != objects.HeldServers()
    }
