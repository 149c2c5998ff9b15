"""A simulated chain whose branches each run a till, which answers with the values that the coordinator publishes."""

import contextlib
import itertools
import json

import anyio
import pytest

from coordinator.keys import delivery, guarded, publishing
from tests.integration.web import key_pages
from tests.support import conditions, simulated_chain
from tiercast.api import base, kv, people, readers, site_values
from tiercast_core.propagation import operations
from tiercast_core.propagation.keys import hash_tree, origin, reader_table

BRANCHES = ("b001", "b002", "b003")
WRONG = "13"
"""The tills reject this value for any key."""
REASON = f"13 is unlucky {key_pages.HOSTILE}"
SCHEMA = {
    "properties": {"tax": {"type": "integer"}, "open": {"type": "boolean"}, "copies": {"type": "integer"}},
    "required": ["tax"],
}
_SIGNER = origin.Signer(1, 1, lambda _kind, _payload: b"")


class Tills:
    def __init__(self, chain):
        self.chain, self.ctx = chain, chain.mic.ctx
        self.publisher = publishing.Publisher(self.ctx, None)  # no server connects to it
        self.folder, self.token, self.queries = "", "", 0
        self.pauses_at = lambda _values: False
        """Whether a till has not answered yet."""
        self.seen = {site: [] for site in BRANCHES}
        self._accepted, self._numbers = {}, itertools.count(1)

    async def open_folder(self, sections=()):
        """Reconnect all servers, and let the tills read a new folder."""
        for server in self.chain.ids.values():
            if server not in self.chain.tree.links:
                self.chain.tree.connect(server)
        self.chain.report()
        self.folder, self.pauses_at = f"tills/{next(self._numbers)}/", lambda _values: False
        self.seen = {site: [] for site in BRANCHES}
        values = {"tax": "19", "open": "true", "copies": "1"}
        own = tuple(site_values.NewSection(selector=f"site:{site}", values=one) for site, one in dict(sections).items())
        request = kv.Txn(
            success=tuple(kv.Operation(op="put", key=self.folder + name, value=one) for name, one in values.items()),
            folder=kv.FolderGuard(prefix=self.folder, revision=1, count=0),
            schema=kv.SchemaChange(prefix=self.folder, text=json.dumps(SCHEMA)),
            **({"sections": site_values.SectionsChange(prefix=self.folder, sections=own)} if own else {}),
        )
        code, done = await self.chain.world.ask(self.chain.mic, base.Verb.KV_TXN, request, token=self.token)
        assert code == "", done
        await conditions.eventually(lambda: self.publisher.has_read(done["revision"]))
        self._list_all()

    def _list(self, site):
        revision, prefix = self.publisher.origin.revisions[site], f"/kv/{self.folder}"
        trees = self.publisher.origin.snapshot(site, _SIGNER, 0.0).trees.values()
        entries = (one for tree in trees for _, one in hash_tree.difference(hash_tree.EMPTY, tree))
        values = {
            one.key[len(prefix) :].decode(): one.value.decode()
            for one in entries
            if one.key.startswith(prefix.encode())
        }
        self.seen[site].append(values)
        state = readers.REJECTED if WRONG in values.values() else readers.CURRENT
        state = readers.WAITING if self.pauses_at(values) else state
        if state == readers.CURRENT:
            self._accepted[site] = revision
        rejection = {"rejected": revision, "reason": REASON} if state == readers.REJECTED else {}
        return readers.Reader(
            prefix=prefix, host="", program="till", pid=1, state=state, revision=self._accepted.get(site, 0),
            running_s=1000.0, **rejection,
        )  # fmt: skip

    def _list_all(self):
        """Let each connected server store the keys of its site, and return its response to a query."""
        generation, responses = self.ctx.state.version.generation, {}
        for server, target in self.ctx.convergence.targets.items():
            if server in self.chain.tree.links:
                stored = self.publisher.service.stored[target.name] = (
                    generation,
                    self.publisher.origin.revisions[target.site],
                )
                listed = (self._list(target.site),) if target.name == f"{target.site}-a" else ()
                responses[server] = reader_table.ServerReaders(*stored, {one.state: 1 for one in listed}, listed)
        return responses

    def replace_servers(self, patch):
        ask = self.ctx.servers.call_each

        async def call_each(operation, targets, within_s=None, times=None):
            if operation is not operations.READERS:
                return await ask(operation, targets, within_s, times)
            await anyio.sleep(0.02)
            self.queries += 1
            times.update(dict.fromkeys(targets, (self.ctx.clock.monotonic(),) * 2))
            return {server: one for server, one in self._list_all().items() if server in targets}

        patch.setattr(self.ctx.servers, "call_each", call_each)


@contextlib.asynccontextmanager
async def running():
    text = simulated_chain.source(len(BRANCHES)) + "keys: {publish: [tills/]}\n"
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(delivery, "SETTLE_S", 0.0)  # the coordinator's clock stands still
        patch.setattr(guarded, "SCHEMA_COST", 0)
        async with simulated_chain.running(len(BRANCHES), text) as chain, anyio.create_task_group() as tasks:
            tills = Tills(chain)
            tills.replace_servers(patch)
            tasks.start_soon(tills.publisher._follow_store, tills.publisher.sites())
            await chain.call(
                base.Verb.PERSON_ADD, people.AddPerson(name="bob", role="operator", password="other words")
            )
            request = people.CreateToken(name="bob", scopes=("schema:tills/", "kv"))
            tills.token = (await chain.call(base.Verb.TOKEN_CREATE, request))["token"]
            yield tills
            tasks.cancel_scope.cancel()
