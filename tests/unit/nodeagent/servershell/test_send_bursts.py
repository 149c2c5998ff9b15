"""The requests that the disk thread serves on a kept connection pass the same checks as any other."""

import json
import types

import anyio
import pytest
from anyio.streams import buffered

from nodeagent.servershell.local import send_bursts, view_socket
from tests.support import conditions
from tests.unit.nodeagent.servershell import writing_server
from tiercast.common import limits

pytestmark = pytest.mark.anyio
OTHER_UID = 4242


class Sender:
    """A program of another user, with one connection."""

    def __init__(self, stream, writes, granted):
        self.stream, self.writes, self.granted = stream, writes, granted
        self._lines = buffered.BufferedByteReceiveStream(stream)

    async def receive(self):
        return json.loads(await self._lines.receive_until(b"\n", 10_000))

    async def send(self, **fields):
        await self.stream.send(encode(**fields))
        return await self.receive()


def encode(**fields):
    return json.dumps({"write": "send", "key": "sales/", "value": "sale", "keep": True} | fields).encode() + b"\n"


@pytest.fixture
async def sender(tmp_path_factory, monkeypatch):
    """Return a sender whose burst has begun, and which only an interruption can end."""
    monkeypatch.setattr(send_bursts, "LONGEST_S", 3600)
    monkeypatch.setattr(view_socket, "_peer_of", lambda _connection: (0, OTHER_UID))
    root, granted = tmp_path_factory.mktemp("s"), [b"/kv/sales/"]
    writes = writing_server.server(root)
    writes._outboxes |= {b"/kv/logs/a1/": "/kv/logs/{server}/"}
    keys = types.SimpleNamespace(granted_prefixes=lambda _uid: tuple(granted))
    server = view_socket.LocalViewServer(None, keys, writes)
    async with anyio.create_task_group() as tasks:
        await tasks.start(server.serve, str(root / "s"))
        async with await anyio.connect_unix(root / "s") as stream:
            program = Sender(stream, writes, granted)
            await program.send(id="1")
            await program.send(id="2")
            assert writes._spool._interruption is not None
            yield program
        await conditions.eventually(lambda: not server._open)
        tasks.cancel_scope.cancel()


async def test_an_entry_without_a_value_is_rejected(sender):
    assert "no value" in str(await sender.send(id="3", value=None))


async def test_a_burst_appends_in_order_and_recognises_a_repetition(sender):
    responses = [await sender.send(id=sender_id) for sender_id in "3413"]
    assert [(int(one["id"][-10:]), one["repeated"]) for one in responses] == [
        (3, False),
        (4, False),
        (1, True),
        (3, True),
    ]
    assert responses[0]["key"] == f"/kv/sales/a1/{responses[0]['id']}"


@pytest.mark.parametrize(
    ("fields", "code"),
    [
        ({"key": "logs/"}, "not_allowed"),
        ({"key": "unknown/"}, "usage"),
        ({"id": "1", "value": "other"}, "conflict"),
        ({"id": "x" * 201}, "usage"),
        ({"value": "x" * 1001}, "too_large"),
        ({"value": "x" * 1000}, "no_space"),
        ({"value": "?", "encoding": "base64"}, "usage"),
        ({"get": "view"}, "usage"),
        ({"unknown": 1}, "usage"),
    ],
)
async def test_a_burst_rejects_what_a_first_request_may_not_do(sender, monkeypatch, fields, code):
    monkeypatch.setattr(limits, "OUTBOX_ENTRY_BYTES", 1000)
    monkeypatch.setattr(limits, "OUTBOX_BYTES", 1000)
    assert (await sender.send(**fields))["code"] == code
    assert [one.pending.entries for one in sender.writes._spool.logs.values()] == [2]


async def test_a_withdrawn_permission_ends_a_burst(sender):
    sender.granted[:] = [b"/kv/logs/"]
    outboxes, shell = sender.writes._outboxes, sender.writes._shell
    shell.content.admissions, shell.me, shell.expanded = {}, types.SimpleNamespace(server_id="a1"), None
    sender.writes.notify()
    sender.writes._outboxes = outboxes
    assert (await sender.send(id="3"))["code"] == "not_allowed"


async def test_other_work_and_a_request_in_several_parts_interrupt_a_burst(sender):
    written, _is_committed = await sender.writes.write("send", "sales/", b"other", writing_server.EVERYTHING)
    assert int(written.id[-10:]) == 3
    assert int((await sender.send())["id"][-10:]) == 4
    assert (await sender.writes.backlog()).entries == 4
    assert int((await sender.send())["id"][-10:]) == 5
    assert int((await sender.send(value="x" * 200_000))["id"][-10:]) == 6
