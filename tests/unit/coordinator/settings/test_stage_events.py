"""A staged change advances on events, without waiting for its next round of requests."""

import pytest

from coordinator.settings.staged import controller
from tests.support import staged_world
from tiercast.api import readers, staged_changes
from tiercast_core.propagation.keys import reader_table

pytestmark = pytest.mark.anyio


@pytest.fixture
async def world(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    made = staged_world.World(monkeypatch)
    monkeypatch.setattr(controller, "POLL_S", 3600.0)
    async with made.leader():
        await made.label(staged_world.COUNTRIES)
        assert (await made.kv_apply("tax: 19\n", None)).exit == 0
        yield made


async def test_an_announced_failure_takes_the_change_back_and_the_next_change_begins_at_once(world):
    world.pauses_at = lambda _site, values: values["tax"] != "19"
    await world.start({"tax": staged_world.WRONG})
    await world.reach(1)
    world.pauses_at = lambda _site, _values: False

    controller.notice_failure(world.served.ctx, "b1")

    assert (await world.end()).state == staged_changes.WENT_BACK
    await world.start({"tax": "20"})
    assert (await world.end()).state == staged_changes.PASSED


def test_a_table_counts_each_rejection_once():
    table, counts = reader_table.Table(), []
    for number, rejected in enumerate((0, 0, 6, 6, 7, 0)):
        ack = readers.Ack(id="one", number=number, prefix="/kv/till/", program="till", revision=5, rejected=rejected)
        table.report("till", ack, float(number))
        counts.append(table.failures)
    assert counts == [0, 0, 1, 1, 2, 2]
