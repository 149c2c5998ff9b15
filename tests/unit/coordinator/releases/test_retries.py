"""Repeating a failed release makes the servers try it again, within the rules of a restart."""

import msgspec
import pytest

from coordinator.releases.rollout import retries
from tests.support import branches
from tests.support.branches import BROKEN, document
from tiercast.api import base, holds
from tiercast_core.propagation import operations
from tiercast_core.propagation.protocol import messages

pytestmark = pytest.mark.anyio
NIGHT = {"window": "22:00-05:00"}
PILOT = {"stages": ("server:a1", "rest"), "stage_s": 10.0}


class Chain(branches.Chain):
    """A chain whose broken shops fall back to their earlier version."""

    shop_state = {"serves": True}  # noqa: RUF012 a test replaces it as a whole

    def _ack(self, agent):
        ack = super()._ack(agent)
        roles = (msgspec.structs.replace(one, **self.shop_state) if "shop" in one.role else one for one in ack.roles)
        return msgspec.structs.replace(ack, roles=tuple(roles))

    @property
    def orders(self):
        frames = (one.frame for one in self.tree.sent)
        return sum(isinstance(one, messages.Ask) and one.verb == operations.RESTART.name for one in frames)

    async def repeat(self, wanted, **options):
        """Apply a document again, and return the roles that start now, those that wait, and the warnings."""
        response = await self.change(wanted, **options)
        roles, waiting = (
            [one["role"] for one in response.get("retry", {}).get(key, ())] for key in ("roles", "waiting")
        )
        return roles, waiting, "\n".join(response["warnings"])


@pytest.fixture
async def chain(monkeypatch):
    monkeypatch.setattr(retries, "REPORT_S", 0.0)
    opened = await Chain().open()
    opened.tree.answers[operations.RESTART.name] = ("", b"")
    await opened.at_utc(11, 0)  # noon in Berlin, 20:00 in Tokyo
    return opened


def broken_at_a(**fields):
    return document(change=branches.with_shops(a=BROKEN), **fields)


async def test_replicas_that_serve_with_earlier_parameters_take_turns(chain):
    await chain.change(broken_at_a(), 10, at_once=True)
    assert (await chain.repeat(broken_at_a()))[:2] == (["shopa1"], ["shopa2"])
    assert chain.orders == 1


async def test_replicas_that_are_down_start_together(chain):
    chain.shop_state = {"health": "failed"}
    await chain.change(broken_at_a(), 10, at_once=True)
    assert (await chain.repeat(broken_at_a()))[:2] == (["shopa1", "shopa2"], [])


async def test_a_dry_run_names_the_roles_and_restarts_none(chain):
    await chain.change(broken_at_a(), 10, at_once=True)
    assert (await chain.repeat(broken_at_a(), dry_run=True))[0] == ["shopa1"]
    assert chain.orders == 0


async def test_another_change_and_a_healthy_release_restart_nothing(chain):
    await chain.change(document())
    await chain.change(broken_at_a(), 10, at_once=True)
    await chain.change(document(change=branches.with_shops(a=BROKEN, b="v2")), 10)
    assert chain.orders == 0


async def test_a_program_that_is_still_starting_is_not_interrupted(chain):
    chain.shop_state = {"health": "progressing", "code": "ready_timeout"}
    await chain.change(broken_at_a(), 10, at_once=True)
    assert "still starting" in (await chain.repeat(broken_at_a()))[2]
    assert chain.orders == 0


async def test_outside_the_window_only_an_urgent_request_interrupts_a_serving_program(chain):
    wanted = broken_at_a(rollout=NIGHT)
    await chain.change(wanted, 10, at_once=True)
    assert "--urgent" in (await chain.repeat(wanted))[2]
    assert ((await chain.steer("retry"))[0], chain.orders) == ("refused", 0)
    assert (await chain.repeat(wanted, urgent=True))[0] == ["shopa1"]


async def test_a_freeze_protects_a_serving_program(chain):
    await chain.change(broken_at_a(), 10, at_once=True)
    await chain.ask(base.Verb.FREEZE, holds.Freeze(seconds=1e5, site="a", message="stocktaking"))
    assert "freeze" in (await chain.repeat(broken_at_a(), urgent=True))[2]
    assert chain.orders == 0


async def test_rollout_retry_tries_a_release_that_has_reached_every_server(chain):
    assert (await chain.steer("retry"))[0] == "conflict"
    await chain.change(broken_at_a(), 10, at_once=True)
    code, view = await chain.steer("retry")
    assert (code, chain.orders) == ("", 1)
    assert "shopa2" in view["notes"][1]


@pytest.mark.parametrize("options", [PILOT, {"urgent": True}], ids=["same options", "urgent"])
async def test_repeating_a_stopped_release_continues_it_until_the_pilot_fails_again(chain, options):
    await chain.change(document(BROKEN), 20, **PILOT)
    assert chain.record.state == "stopped"
    assert (await chain.repeat(document(BROKEN), **options))[0] == ["shopa1"]
    assert chain.record.state == "running"
    await chain.run(20)
    assert (chain.record.state, chain.versions()) == ("stopped", "broken v1 v1 v1 v1 v1")


async def test_the_active_document_does_not_continue_a_stopped_release(chain):
    await chain.change(document(BROKEN), 20, **PILOT)
    await chain.apply(document())
    assert chain.orders == 0
    assert chain.record.state != "running"


@pytest.mark.parametrize("is_offline", [True, False], ids=["offline", "order rejected"])
async def test_a_release_stays_stopped_if_its_pilot_has_not_tried_again(chain, is_offline):
    await chain.change(document(BROKEN), 20, **PILOT)
    chain.tree.answers.pop(operations.RESTART.name)
    if is_offline:
        await chain.set_line("a", is_up=False)
    assert "shopa1" in (await chain.repeat(document(BROKEN), **PILOT))[2]
    assert chain.record.state == "stopped"
