"""The store's history holds as many small puts as the manual says."""

import pathlib
import re

import pytest

from coordinator.store import history
from tests.support import mic_world
from tiercast.api import base, kv
from tiercast.common import limits

pytestmark = pytest.mark.anyio
MANUAL = pathlib.Path(__file__).parents[4] / "docs/reference/kv.md"


@pytest.mark.parametrize(
    ("phrase", "session"), [("of the Python client", f"session:{'0' * 32}:"), ("without an idempotency key", "")]
)
async def test_the_history_holds_as_many_small_puts_as_the_manual_says(phrase, session):
    world = mic_world.World()
    async with world.running() as (served, _tree):
        for number in (1, 2):
            put = kv.Put(key="app/counter", value="a small value", request=session and f"{session}{number}")
            _, done = await world.ask(served, base.Verb.KV_PUT, put)
        batch = await world.store.watch(b"", done["revision"]).next()
    events = [event for event in batch.events if event.item.mod_revision == done["revision"]]
    stated = re.search(rf"about ([\d,]+) small puts {phrase}", " ".join(MANUAL.read_text().split()))[1]
    assert limits.STORE_HISTORY_BYTES / history.size(events) == pytest.approx(int(stated.replace(",", "")), rel=0.03)
