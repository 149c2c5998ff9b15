"""A coordinator's etcd port, and a client that sends single gRPC calls to it."""

import struct

import anyio
import pytest
from aetcd.rpc import rpc_pb2

from coordinator.api.etcd import http2, listener
from coordinator.state import keys
from tests.contracts import backends
from tests.support import builders, conditions, http2_client, people_world

OK, DEADLINE, DENIED, EXHAUSTED, INTERNAL, UNAVAILABLE, UNAUTHENTICATED = "0", "4", "7", "8", "13", "14", "16"


def put(key=b"app/x", value=b"v", **more):
    return rpc_pb2.PutRequest(key=key, value=value, **more)


class Client(http2_client.Client):
    """A connection on which a call has been authorized, so that it may take the shortcut."""

    def __init__(self, port, token, **more):
        super().__init__(port, **more)
        self.token = token
        self.server.is_trusted = True

    def start(self, request, *, is_split=False, **headers):
        """Send a request. One that arrives in two parts takes the ordinary handler."""
        number, self._next, data = self._next, self._next + 2, request.SerializeToString()
        path = f"/etcdserverpb.KV/{type(request).__name__.removesuffix('Request')}"
        block = self.encoder.encode(http2_client.request_headers(path, token=self.token, **headers))
        parts = (
            http2.encode_frame(http2.HEADERS, http2.END_HEADERS, number, block),
            http2.encode_frame(http2.DATA, http2.END_STREAM, number, struct.pack(">BI", 0, len(data)) + data),
        )
        for part in parts if is_split else (b"".join(parts),):
            self.send(part)
        return number

    async def result(self, number):
        await conditions.eventually(lambda: self.status(number), pause_s=0.001)
        return self.status(number), self.headers[number].get("grpc-message"), bytes(self.data.get(number, b"")[5:])

    async def call(self, request, **more):
        return await self.result(self.start(request, **more))

    async def statuses(self, *requests):
        return [(await self.call(request))[0] for request in requests]


class System:
    """A coordinator on the built-in store. `handled` lists the operations that have reached an ordinary handler."""

    def __init__(self, world, mic):
        self.world, self.mic, self.space, self.handled = world, mic, mic.ctx.kv, []
        self.port = listener.Listener(mic, certificates=False)

    def client(self, token=None, **more):
        self.handled.clear()
        return Client(self.port, self.world.token.text if token is None else token, **more)

    async def new_token(self, role="operator", domain="", **more):
        await self.world.add(self.mic, "eve", role, domain=domain)
        return await self.world.new_token(self.mic, "eve", domain, **more)

    def stored(self, key=b"app/x"):
        return self.world.store.local(keys.KV + key)

    def hold_puts(self, monkeypatch):
        """Return a list of functions, each of which submits a put that has taken the shortcut."""
        held, submit = [], self.world.store.submit
        monkeypatch.setattr(self.world.store, "submit", lambda *given: held.append(lambda: submit(*given)))
        return held


@pytest.fixture
async def system(tmp_path, monkeypatch):
    world = people_world.World()
    async with backends.raft_store(tmp_path) as world.store, world.running() as (mic, _tree):
        assert (await world.apply(mic, builders.document()))[0] == ""
        mic.ctx.kv._turn = anyio.Lock()  # so that no controller's write makes the shortcut decline
        await mic.ctx.kv.usage.wait_until_counted()
        running, run = System(world, mic), mic.run_authorized

        def record(call, verb, *more, **named):
            running.handled.append(verb)
            return run(call, verb, *more, **named)

        monkeypatch.setattr(mic, "run_authorized", record)
        yield running
        await running.port.close()
        assert (running.port.http2.calls, running.space.started_puts) == ({}, 0)
