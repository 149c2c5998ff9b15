"""The periodic confirmation of published keys reaches every site, and lets requests run in between."""

import collections

import anyio
import anyio.lowlevel
import pytest

from coordinator.keys import publishing
from tests.support import simulated_chain
from tiercast.common import limits

pytestmark = pytest.mark.anyio


async def test_a_round_confirms_each_site_once_and_only_a_few_in_one_turn_of_the_event_loop(monkeypatch):
    monkeypatch.setattr(publishing, "CONFIRMED_AT_ONCE", 2)
    monkeypatch.setattr(limits, "PUBLISHED_CONFIRM_S", 0.01)
    async with simulated_chain.running(4, f"{simulated_chain.source(4)}keys: {{publish: [till/]}}\n") as chain:
        publisher, turns, confirmed = publishing.Publisher(chain.mic.ctx, None), [], []
        sites = list(publisher.sites())
        has_ended = anyio.Event()

        async def count_turn():
            turns.append(None)

        def notify(site):
            confirmed.append((site, len(turns)))
            tasks.start_soon(count_turn)
            if len(confirmed) == len(sites):
                has_ended.set()

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(publisher.run)
            while publisher.origin is None or not publisher._has_grants:
                await anyio.lowlevel.checkpoint()
            monkeypatch.setattr(publisher.service, "notify", notify)
            await has_ended.wait()
            tasks.cancel_scope.cancel()
    first_round = confirmed[: len(sites)]
    assert len(sites) == 5
    assert sorted(site for site, _ in first_round) == sorted(sites)
    assert max(collections.Counter(turn for _, turn in first_round).values()) == 2
