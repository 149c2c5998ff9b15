"""An urgent change of the coordinators passes a release, and copies the store only once nothing else rejects it."""

from typing import Any

import pytest

from coordinator.mic import service
from coordinator.releases.rollout import repairs
from coordinator.servers.members import finish, prepare
from tests.support import builders, mic_world
from tiercast_core import names
from tiercast_core.document import model
from tiercast_core.propagation import operations
from tiercast_core.propagation.protocol import messages

pytestmark = pytest.mark.anyio


def system(version: str, coordinators: int = 1) -> model.Document:
    def change(plain: Any) -> None:
        plain["roles"]["web1"]["params"]["environment"] = {"VERSION": version}
        for order in (2, 3):
            plain["servers"][f"c{order}"] = {"interfaces": {"lan": f"10.1.0.1{order}"}}
            plain["structure"]["central"][f"c{order}"] = [f"mic{order}"] if order <= coordinators else []
            if order <= coordinators:
                plain["roles"][f"mic{order}"] = {"type": "mic", "order": order}

    return builders.modify(change)


async def with_waiting_release(world: mic_world.World) -> service.Mic:
    served, tree = await world.open()
    served.ctx.settled = True
    assert (await world.apply(served, system("1")))[0] == ""
    tree.answers[operations.STORE.name] = ("", b"")
    for server in (mic_world.FIRST, *[await world.enroll(served, name) for name in ("n1", "c2", "c3")]):
        tree.connect(server)
        content, ready = served.ctx.state.content, (messages.Level.READY, messages.Outcome.OK)
        ack = messages.AckState(
            content.version, content.digest, *ready, names.Epoch(1, 1), max_protocol=messages.PROTOCOL
        )
        tree.say(server, ack)
    code, answer = await world.apply(served, system("2"), window="03:00-04:00")
    assert code == "", answer
    return served


async def test_a_dry_run_and_a_rejected_repair_copy_nothing() -> None:
    served = await with_waiting_release(world := mic_world.World())
    code, answer = await world.apply(served, system("2", 3), urgent=True, dry_run=True)
    assert code == "", answer
    assert (await world.apply(served, system("2", 3), urgent=True, if_revision=1))[0] == "conflict"
    assert await prepare.move_in_progress(served.ctx) is None


async def test_a_change_that_also_alters_a_branch_is_no_repair() -> None:
    served = await with_waiting_release(world := mic_world.World())
    code, answer = await world.apply(served, system("3", 3), urgent=True, steps=-1)
    assert code == "conflict"
    assert "--urgent" not in answer["hint"]
    assert await prepare.move_in_progress(served.ctx) is None


async def test_the_copies_are_deleted_a_minute_after_the_last_attempt(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(repairs, "COPY_S", 0.0)
    served = await with_waiting_release(world := mic_world.World())
    version = served.ctx.state.version
    assert (await world.apply(served, system("2", 3), urgent=True))[0] == "busy"
    await finish.reconcile(served.ctx)
    assert await prepare.move_in_progress(served.ctx) is not None
    served.ctx.component(prepare._Preparation).needed_until -= prepare.REPAIR_S
    await finish.reconcile(served.ctx)
    assert await prepare.move_in_progress(served.ctx) is None
    assert served.ctx.state.version == version
