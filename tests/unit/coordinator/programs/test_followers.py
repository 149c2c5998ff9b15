"""Which instance the coordinator names to servers whose programs refer to a group, and which name a server keeps."""

import pathlib
import types
from typing import Any

import pytest

from coordinator.programs import followers
from nodeagent.supervision import active_state
from tests.support import standby_documents
from tiercast_core.document import expansion, standby
from tiercast_core.propagation.failover import records
from tiercast_core.propagation.protocol import activity, objects, orders


@pytest.mark.anyio
async def test_a_server_is_notified_of_a_started_holder_until_it_has_stored_the_notice() -> None:
    received, link, now = [], types.SimpleNamespace(is_up=True), [0.0]

    async def call_each(_operation: Any, targets: Any, _within_s: float) -> Any:
        if not link.is_up:
            return dict.fromkeys(targets, "lost")
        for _server, unsigned in targets.values():
            received.extend(one.server for one in unsigned.keywords["followed"])
        return dict.fromkeys(targets, activity.Answer(0.0, (), follows=True))

    admission = types.SimpleNamespace(name="c1", server_id="c1", state=objects.AdmissionState.PLACED)
    ctx: Any = types.SimpleNamespace(
        convergence=types.SimpleNamespace(targets={}),
        state=types.SimpleNamespace(
            version=types.SimpleNamespace(revision=1),
            prepared=None,
            expanded=expansion.expand(standby_documents.document("n1", standby_on="n2")),
            content=types.SimpleNamespace(admissions={"c1": types.SimpleNamespace(content=admission)}),
        ),
        clock=types.SimpleNamespace(monotonic=lambda: now[0]),
        office=types.SimpleNamespace(left_s=1.0),
        servers=types.SimpleNamespace(call_each=call_each),
    )
    deciding: Any = types.SimpleNamespace(recalled=True, number=lambda _leadership: orders.CommandSequenceNumber())
    telling: Any = followers.Followers(ctx, deciding)
    telling._boot = lambda _server: 1
    for server, started, link.is_up, expected in (
        ("n1", True, True, ["n1"]),
        ("n2", False, True, ["n1"]),
        ("n2", True, False, ["n1"]),
        ("n2", True, True, ["n1", "n2"]),
        ("n2", True, True, ["n1", "n2"]),
    ):
        now[0] += followers.AGAIN_S
        deciding.stored_records = {
            "redis1": records.Record("redis1", holder=standby.Instance(server, "redis1"), started=started)
        }
        await telling.send_updates()
        assert received == expected


def test_a_server_keeps_the_instance_with_the_higher_fencing_number(tmp_path: pathlib.Path) -> None:
    for server, fence in (("n2", 5), ("n1", 4)):
        active_state.merge_active_instances(
            tmp_path, {"g": active_state.ActiveEntry(server, "r", fence)}, complete=True
        )
    assert active_state.read_followed(tmp_path) == {"g": standby.Instance("n2", "r")}
