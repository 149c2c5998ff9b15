"""A machine to which a disk has moved becomes the successor only by serving as the server."""

import types

import anyio
import pytest

from nodeagent.servershell import probation
from tiercast.common import clock
from tiercast_core import names
from tiercast_core.host import machine_record

SERVER = names.ServerId("s1")


@pytest.mark.anyio
async def test_only_connected_time_since_the_last_rejection_ends_a_probation(tmp_path, monkeypatch):
    machine_record.store(tmp_path, machine_record.Record(SERVER, machine_record.Facts("/elsewhere"), "first"))
    moved, steps = probation.Probation(tmp_path, SERVER), []
    parent = types.SimpleNamespace(rejections_as_copy=0)

    async def sleep(_seconds):
        assert moved.claim.on_probation
        steps.append(None)
        parent.rejections_as_copy += len(steps) == 10

    monkeypatch.setattr(anyio, "sleep", sleep)
    monkeypatch.setattr(probation, "_is_serving", lambda _parent, _now: len(steps) not in range(20, 25))
    await moved.run(parent, clock.SystemClock())
    assert len(steps) == 10 + 5 + machine_record.PROBATION_S / probation.STEP_S
    assert not probation.Probation(tmp_path, SERVER).claim.on_probation
