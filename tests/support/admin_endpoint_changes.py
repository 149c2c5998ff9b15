"""Builds and applies documents that add or move an admin endpoint."""

from typing import Any

import msgspec

from coordinator.mic import service
from tests.support import builders, mic_world
from tiercast.api import base
from tiercast_core.document import document_pair, model
from tiercast_core.propagation.protocol import messages

Verb = base.Verb


def document(
    *, port: int = 8443, second: bool = False, override: bool = False, address: str = "10.1.0.11"
) -> model.Document:
    """The document of `init`, with a second ws, another port or another address."""
    plain = builders.written(mic_world.basic())
    plain["servers"]["c1"]["interfaces"]["lan"] = address
    plain["roles"]["ws1"]["params"] = {"port": port}
    if second:
        plain["roles"]["ws2"] = {"type": "ws", "params": {"port": 9443}}
        plain["structure"]["central"]["c1"].append("ws2")
    if override:
        plain["overrides"] = {"D12": {"reason": "r", "author": "ann", "expires": "2023-12-01"}}
    return builders.document(**plain)


async def apply_by(
    world: mic_world.World, served: service.Mic, wanted: model.Document, entry: document_pair.RequestOrigin
) -> tuple[str, Any]:
    request = base.Apply(source=base.Source(files=(mic_world.file(wanted),)))
    call = base.Call(
        world.token.text,
        "10.9.9.9",
        entry.through.role if entry.through else "",
        msgspec.json.encode(request),
    )
    code, data = await served.handle_request(Verb.APPLY, messages.ChildKind.WS, msgspec.msgpack.encode(call), entry)
    return code, msgspec.json.decode(data)
