"""The etcd port cannot bypass the schema of an owned folder, with or without its shortcut."""

import pytest
from aetcd.rpc import rpc_pb2

from tests.security import etcd_port_calls
from tests.support import owned_world
from tiercast.api import base, kv

pytestmark = pytest.mark.anyio
system = etcd_port_calls.system
INVALID_ARGUMENT = "3"


async def test_every_kind_of_write_is_checked(system):
    guard = kv.FolderGuard(prefix="shop/", revision=system.world.store.revision, count=0)
    schema, values = owned_world.change(owned_world.SHOP), owned_world.operations({"port": "80"})
    await system.world.ask(system.mic, base.Verb.KV_TXN, kv.Txn(folder=guard, schema=schema, success=values))
    client, invalid = system.client(), etcd_port_calls.put(b"shop/port", b"x")
    assert await client.statuses(*[etcd_port_calls.put(b"shop/port", b"81")] * 2) == [etcd_port_calls.OK] * 2
    assert len(system.handled) <= 1  # the first put prepares the schema, and the second takes the shortcut
    whole_folder = rpc_pb2.Compare(key=b"shop/", range_end=b"shop0", result=rpc_pb2.Compare.GREATER, version=0)
    success = [rpc_pb2.RequestOp(request_put=invalid)]
    requests = invalid, rpc_pb2.TxnRequest(success=success), rpc_pb2.TxnRequest(compare=[whole_folder], success=success)
    assert await client.statuses(*requests) == [INVALID_ARGUMENT] * 3
    assert system.stored(b"shop/port").value == b"81"
