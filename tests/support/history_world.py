"""A coordinator in the test's process that keeps the history of `flags/`, and a command line that talks to it."""

import contextlib
import pathlib
import tempfile

import anyio
import msgspec

from coordinator.keys import followers
from coordinator.state import key_history, keys
from coordinator.store import commands
from tests.support import conditions, mic_world, people_world, terminal
from tiercast import errors
from tiercast.api import base, kv
from tiercast.common import key_names
from tiercast_core.document import model

V = base.Verb


def document(*prefixes):
    return msgspec.structs.replace(mic_world.basic(), schema=model.SOURCE_SCHEMA, keys=model.Keys(history=prefixes))


class World(people_world.World):
    def __init__(self):
        super().__init__(document=document("flags/"))
        self._request_ids = terminal.Counting()

    @contextlib.asynccontextmanager
    async def leader(self):
        async with self.running() as (self.served, self.tree):
            self.index = self.served.ctx.kv.history.index
            yield

    async def call(self, verb, request, code="", **how):
        actual, answer = await self.ask(self.served, verb, request, **how)
        assert actual == code, answer
        return answer

    async def put(self, key, value="", token=None, **fields):
        how = {} if token is None else {"token": token}
        return (await self.call(V.KV_PUT, kv.Put(key=key, value=value, **fields), **how))["revision"]

    async def read(self, key, **fields):
        await anyio.wait_all_tasks_blocked()
        return msgspec.convert(await self.call(V.KV_HISTORY, kv.ReadHistory(key=key, **fields)), kv.History)

    async def changes(self, key):
        """Return the history, newest first, as the value or type of each entry with its account."""
        entries = (await self.read(key)).entries
        return [(entry.value if entry.type == "put" else entry.type, entry.account) for entry in entries]

    async def account(self, name, *allowed):
        await self.add(self.served, name, "operator")
        return await self.new_token(self.served, name, scopes=allowed)

    async def list_prefixes(self, *prefixes):
        code, answer = await self.apply(self.served, document(*prefixes))
        assert code == "", answer
        await conditions.eventually(lambda: len(self.served.ctx.kv.history.prefixes) == len(prefixes))

    async def stored(self):
        """Return the values of all records but the horizons, once nothing is left to write."""
        await anyio.wait_all_tasks_blocked()
        await conditions.eventually(lambda: not self.index.backlog)
        items = (await self.store.scan(keys.KV_HISTORY)).items
        return [item.value for item in items if not item.key.startswith(key_history.HORIZONS)]

    async def write_directly(self, *operations):
        return (await self.store.commit(commands.Txn((), operations))).revision

    def skips_wait(self):
        """The clock stands still, so a new leader would collect reports forever."""
        return followers.collecting_s(self.served.ctx)

    async def tiercast(self, *words, before_write=None, **how):
        """Run a command against the leader. `before_write` is awaited before each transaction."""
        is_write = words[0] == "kv" and words[1] in {"put", "del", "apply", "revert", "import"}
        if is_write and self.skips_wait():
            words = (*words[:2], "--no-wait", *words[2:])

        async def respond(route, request):
            if before_write is not None and route.verb in {V.KV_TXN, V.KV_STAGE}:
                await before_write()
            await anyio.wait_all_tasks_blocked()
            code, answer = await self.ask(self.served, route.verb, request)
            return base.Problem(code, answer["detail"], answer.get("hint", "")) if code else answer

        def call(ask):
            route, request = terminal.understood(ask)
            if route.verb is V.KV_STAGE:
                request = msgspec.structs.replace(request, request=ask.headers["Idempotency-Key"])
            cli.system.answers[route.verb] = anyio.from_thread.run(respond, route, request)
            return terminal.System.call(cli.system, ask)

        with tempfile.TemporaryDirectory() as folder:
            cli = terminal.Terminal(pathlib.Path(folder))
            cli.system.call, cli.random, cli.clock.wall = call, self._request_ids, self.clock.wall
            cli.environment |= how.pop("environment", {})
            return await anyio.to_thread.run_sync(lambda: cli.run(*words, **how))

    async def values(self, prefix="flags/"):
        items = (await self.store.scan(keys.KV + prefix.encode())).items
        items = [item for item in items if not key_names.is_type_marker(item.key)]
        return {item.key.decode().removeprefix("/kv/" + prefix): item.value.decode() for item in items}

    @contextlib.contextmanager
    def losing_background_writes(self):
        """Fail the writes that the coordinator makes after a change, as if it had stopped first."""

        def refuse(txn):
            if txn.success and all(one.key.startswith(keys.KV_HISTORY) for one in txn.success):
                raise errors.NoQuorumError("no quorum")

        self.store.before = refuse
        yield
        self.store.before = lambda _txn: None
