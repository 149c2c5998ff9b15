"""A coordinator in the test's process, with requests for guarded transactions and owned folders."""

import contextlib
import json

import anyio
import msgspec

from coordinator.state import keys
from tests.support import history_world
from tiercast import errors
from tiercast.api import base, kv

V = base.Verb
SHOP = {"properties": {"port": {"type": "integer"}, "name": {"type": "string"}}, "required": ["port"]}


def operations(values, prefix="shop/"):
    """None stands for a deletion."""
    return tuple(
        kv.Operation(op="delete" if value is None else "put", key=prefix + name, value=value or "")
        for name, value in values.items()
    )


def change(schema, prefix="shop/"):
    return kv.SchemaChange(prefix=prefix, text=None if schema is None else json.dumps(schema))


class World(history_world.World):
    async def guard(self, prefix="shop/", **fields):
        found = await self.store.scan(keys.KV + prefix.encode())
        count = sum(not item.lease for item in found.items)
        return kv.FolderGuard(prefix=prefix, revision=found.revision, count=count, **fields)

    async def write(self, guard, values, code="", **how):
        return await self.call(V.KV_TXN, kv.Txn(folder=guard, success=operations(values, guard.prefix)), code, **how)

    async def own(self, schema, values, code="", prefix="shop/", **how):
        """Set a folder's schema together with some of its values."""
        guard = await self.guard(prefix)
        request = kv.Txn(folder=guard, schema=change(schema, prefix), success=operations(values, prefix))
        answer = await self.call(V.KV_TXN, request, code, **how)
        assert code or answer["succeeded"]
        return answer

    async def schemas(self, key=""):
        found = msgspec.convert(await self.call(V.KV_SCHEMAS, kv.ReadSchemas(key=key)), kv.FolderSchemas)
        return {one.prefix: json.loads(one.text) for one in found.schemas if one.owned}

    async def past(self, key="shop/", **moment):
        await anyio.wait_all_tasks_blocked()
        return msgspec.convert(await self.call(V.KV_PAST, kv.ReadPast(key=key, prefix=True, **moment)), kv.Past)

    @contextlib.contextmanager
    def delaying_commits(self):
        """Report an unknown outcome for each transaction, and yield them, so that the test can commit them later."""
        delayed = []

        def delay(txn):
            if any(one.key.startswith((keys.KV, keys.KV_SCHEMAS)) for one in txn.success):
                delayed.append(txn)
                raise errors.UnknownOutcomeError("no response")

        self.store.before = delay
        yield delayed
        self.store.before = lambda _txn: None
