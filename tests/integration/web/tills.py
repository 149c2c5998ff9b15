"""A simulated chain whose branches each run a till, which answers with the values that the coordinator publishes."""

import contextlib
import itertools
import json

import anyio
import msgspec
import pytest

from coordinator.keys import delivery, guarded, publishing
from coordinator.settings.staged import watching
from tests.integration.web import key_pages
from tests.support import conditions, simulated_chain
from tiercast.api import base, kv, people, readers, request_metrics, site_values
from tiercast_core.propagation import operations
from tiercast_core.propagation.keys import hash_tree, origin, reader_table

BRANCHES = ("b001", "b002", "b003")
WRONG = "13"
"""The tills reject this value for any key."""
REASON = f"13 is unlucky {key_pages.HOSTILE}"
WORSE = request_metrics.Summary(
    traffic=request_metrics.BUSY,
    is_worse=True,
    before=request_metrics.Figures(requests=1200, error_share=0.001, mean_s=0.02),
    after=request_metrics.Figures(requests=61, error_share=0.28, mean_s=0.035),
)
WORSE_REASON = "28% of 61 requests failed, against 0.1% before"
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
        self.is_worse_at = lambda _values: False
        """Whether a till rejects the values because of its metrics."""
        self.seen = {site: [] for site in BRANCHES}
        self._accepted, self._numbers = {}, itertools.count(1)

    def reconnect(self):
        for server in self.chain.ids.values():
            if server not in self.chain.tree.links:
                self.chain.tree.connect(server)
        self.chain.report()

    async def open_folder(self, sections=(), title=""):
        """Reconnect all servers, and let the tills read a new folder."""
        self.reconnect()
        self.folder, self.pauses_at = f"tills/{title or next(self._numbers)}/", lambda _values: False
        self.seen, self.is_worse_at = {site: [] for site in BRANCHES}, lambda _values: False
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
        is_worse = self.is_worse_at(values)
        state = readers.REJECTED if is_worse or WRONG in values.values() else readers.CURRENT
        state = readers.WAITING if self.pauses_at(values) else state
        if state == readers.CURRENT:
            self._accepted[site] = revision
        rejection = {"rejected": revision, "reason": REASON} if state == readers.REJECTED else {}
        rejection |= {"reason": WORSE_REASON, "metrics": WORSE} if is_worse else {}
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

    @contextlib.contextmanager
    def watching(self):
        """Give the changes that start in this block a watch, and the default stage time."""
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(self.ctx, "deps", msgspec.structs.replace(self.ctx.deps, is_quick=False))
            yield

    def fail_late(self, name, text):
        """Let all tills reject a value that has passed."""
        self.is_worse_at = lambda values: values[name] == text
        for site in BRANCHES:
            watching.notice_failure(self.ctx, site)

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
