"""`python etcd_program.py SETTINGS` runs one etcd client without keep-alive pings at each coordinator.

Each client writes, watches the writes of all clients, and renews a lease. A stream has survived a failover if its
responses come from more than one member. When the file `etcd-stop` appears, the program revokes its leases and exits.
"""

import asyncio  # noqa: TID251 gRPC's client needs it
import collections
import contextlib
import itertools
import json
import pathlib
import sys

import etcd_locks
import grpc
import grpc.aio
from aetcd.rpc import rpc_pb2, rpc_pb2_grpc

KEY = b"work/etcd"
PAUSE_S = 0.2
CALL_S = 20.0
LEASE_TTL_S = 3600
_OPTIONS = (("grpc.enable_http_proxy", 0), ("grpc.max_reconnect_backoff_ms", 1000))
_OUTAGES = {grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.INTERNAL}


class Client:
    def __init__(self, name, channel, token):
        self.name, self._channel, self._metadata = name, channel, (("token", token),)
        self._leases = rpc_pb2_grpc.LeaseStub(channel)
        self.rounds, self.survived, self.violations = collections.Counter(), collections.Counter(), []
        self._lease = self._revision = self._version = 0
        self._values, self._acknowledged = set(), {}

    async def start(self):
        request = rpc_pb2.LeaseGrantRequest(TTL=LEASE_TTL_S)
        granted = await self._leases.LeaseGrant(request, metadata=self._metadata, wait_for_ready=True)
        self._lease, self._revision = granted.ID, granted.header.revision

    async def revoke(self):
        while True:
            try:
                return await self._leases.LeaseRevoke(
                    rpc_pb2.LeaseRevokeRequest(ID=self._lease), metadata=self._metadata
                )
            except grpc.aio.AioRpcError as error:
                if error.code() not in _OUTAGES:
                    return None  # an earlier attempt has succeeded
            await asyncio.sleep(PAUSE_S)

    async def repeat(self, workload):
        for number in itertools.count():
            try:
                await workload(number)
            except grpc.aio.AioRpcError as error:
                if error.code() not in _OUTAGES:
                    self._report(f"failed in `{workload.__name__}` with {error.code().name}: {error.details()}")
                    return
            await asyncio.sleep(PAUSE_S)

    def _report(self, text):
        self.violations = [*self.violations, f"the etcd client at {self.name} {text}"][:3]

    async def write(self, number):
        request = rpc_pb2.PutRequest(key=KEY, value=f"{self.name} {number}".encode())
        response = await rpc_pb2_grpc.KVStub(self._channel).Put(request, metadata=self._metadata, timeout=CALL_S)
        self._acknowledged[request.value] = response.header.revision
        self.rounds["write"] += 1

    async def watch(self, _number):
        request = rpc_pb2.WatchRequest(create_request={"key": KEY, "start_revision": self._revision + 1})
        stream = rpc_pb2_grpc.WatchStub(self._channel).Watch([request], metadata=self._metadata)
        async for count, response in self._responses("watch", stream):
            if response.canceled or response.created != (count == 0):
                self._report(f"got an unexpected response to its watch: {response}")
            for pair in (event.kv for event in response.events):
                if pair.version != self._version + 1:
                    self._report(f"saw version {pair.version} after {self._version}")
                if pair.value in self._values:
                    self._report(f"saw the write of `{pair.value.decode()}` twice")
                self._values.add(pair.value)
                self._version, self._revision = pair.version, pair.mod_revision
            for value, revision in tuple(self._acknowledged.items()):
                if revision <= self._revision and self._acknowledged.pop(value) and value not in self._values:
                    self._report(f"missed its write at revision {revision}")

    async def renew(self, _number):
        async def requests():
            while not stream.done():
                yield rpc_pb2.LeaseKeepAliveRequest(ID=self._lease)
                await asyncio.sleep(PAUSE_S)

        stream = self._leases.LeaseKeepAlive(requests(), metadata=self._metadata)
        async for _count, response in self._responses("renewal", stream):
            if response.TTL != LEASE_TTL_S:
                self._report(f"renewed its lease for {response.TTL} s")

    async def _responses(self, kind, stream):
        count, member = 0, None
        async for response in stream:
            self.rounds[kind] += 1
            self.survived[kind] += member not in {None, response.header.member_id}
            member = response.header.member_id
            yield count, response
            count += 1


async def run(settings):
    folder, credentials = pathlib.Path(settings["folder"]), grpc.ssl_channel_credentials(settings["ca"].encode())
    async with contextlib.AsyncExitStack() as stack:
        clients, contenders, lock = [], [], etcd_locks.Lock()
        for name, address in settings["endpoints"].items():
            channel = await stack.enter_async_context(grpc.aio.secure_channel(address, credentials, _OPTIONS))
            clients.append(Client(name, channel, settings["token"]))
            await clients[-1].start()
            contenders.append(etcd_locks.Contender(lock, name, channel, settings["token"]))
            await contenders[-1].start()
        tasks = [asyncio.create_task(one.repeat(work)) for one in clients for work in (one.write, one.watch, one.renew)]
        tasks += [asyncio.create_task(one.run()) for one in contenders]
        while not (folder / "etcd-stop").exists():
            rounds = {
                f"{kind} at {one.name}": one.rounds[kind] for one in clients for kind in ("write", "watch", "renewal")
            }
            status = {
                "rounds": rounds | lock.rounds,
                "survived": sum((one.survived for one in clients), collections.Counter()),
                "violations": [violation for one in (*clients, lock) for violation in one.violations],
            }
            (draft := folder / "etcd.draft").write_text(json.dumps(status), encoding="utf-8")
            draft.replace(draft.with_suffix(".status"))
            await asyncio.sleep(PAUSE_S)
        for task in tasks:
            task.cancel()
        for client in (*clients, *contenders):
            await client.revoke()


if __name__ == "__main__":
    asyncio.run(run(json.loads(pathlib.Path(sys.argv[1]).read_bytes())))
