"""A site that connects after a recovery with a newer revision waits for a decision."""

import pytest

from tiercast_core import names
from tiercast_core.propagation import convergence
from tiercast_core.propagation.protocol import messages, objects

VERSION, DIGEST, ROLLOUT = names.Version(2, 4), names.Digest("d"), names.RolloutId("r4")


@pytest.mark.parametrize(("seq", "expected"), [(8, ("reached", 1, 1)), (7, ("failed", 1, 2))])
def test_a_stale_server_fails_the_rollout_unless_it_keeps_a_newer_revision(seq, expected):
    view, pointer = convergence.Convergence(), objects.RevisionPointer(VERSION.revision, DIGEST)
    view.expect(objects.Target(2, 1, pointer, None, ROLLOUT, 0, recovered=(names.Serial(1, 7),)))
    view.activate(ROLLOUT, VERSION, DIGEST, {name: convergence.TargetServer(name, name) for name in ("hq", "b1")}, 0.0)
    ready = (messages.Level.READY, messages.Outcome.OK, names.Epoch(1, 1))
    held = objects.SerialNumbers(target=names.Serial(1, seq))
    late = messages.AckState(names.Version(1, 5), names.Digest("e"), *ready, code=messages.STALE, stored_serials=held)
    view.row(1, messages.Row("hq", True, messages.AckState(VERSION, DIGEST, *ready)), 1.0)
    view.row(2, messages.Row("b1", True, late), 1.0)
    assert view.facts["b1"].sync is convergence.Sync.STALE
    assert (view.summary.state, view.summary.ready, view.summary.reachable) == expected
