"""Which refusals make the adoption of a late site's revision start outside the maintenance window."""

import pytest

from coordinator.releases.recovery import newer_sites
from coordinator.releases.rollout import submit
from coordinator.releases.rollout.tracks import request
from tiercast import errors
from tiercast.api import base, stages


@pytest.mark.anyio
async def test_an_adoption_does_not_skip_the_window_because_a_server_is_too_old(monkeypatch):
    submitted = []

    async def refuse(_ctx, _caller, change):
        submitted.append(change.options.at_once)
        raise errors.RefusedError(
            "an older version runs on b1a",
            hint="upgrade b1a; or apply the change with --now at a suitable time",
        )

    monkeypatch.setattr(submit, "submit", refuse)
    change = request.ChangeRequest(source=base.Source(), options=stages.Options(window="22:00-05:00"))
    with pytest.raises(errors.RefusedError, match="older version"):
        await newer_sites.submit_adoption(None, None, change)
    assert submitted == [False]
