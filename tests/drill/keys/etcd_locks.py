"""Contenders for one lock of etcd's Lock service. `etcd_program` runs one on its connection to each coordinator.

The leases outlast the drill, so a key that disappears while its owner waits or holds the lock is a violation.
"""

import asyncio  # noqa: TID251 gRPC's client needs it
import contextlib

import grpc
import grpc.aio
from aetcd.rpc import rpc_pb2

from coordinator.api.etcd import listener

NAME = b"locks/etcd"
LEASES = 4  # used in turn, so that a delayed request to unlock cannot release a later hold
LEASE_TTL_S = 3600
HOLD_S = PAUSE_S = 0.2
_ROWS = {row.method: row for row in listener.ROWS}
_OUTAGES = {grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.INTERNAL}


class Lock:
    """What the contenders know together."""

    def __init__(self):
        self.holder, self.fencing_token, self.rounds, self.violations = None, 0, {}, []

    def report(self, contender, text):
        self.violations = [*self.violations, f"the contender for the etcd lock at {contender} {text}"][:3]


class Contender:
    def __init__(self, lock, name, channel, token):
        self._lock, self._name, self._channel, self._metadata = lock, name, channel, (("token", token),)
        self._leases, self._label = [], f"lock at {name}"

    async def _call(self, method, **fields):
        """Repeat a call until a coordinator answers it."""
        row = _ROWS[method]
        call = self._channel.unary_unary(row.path, row.takes.SerializeToString, row.gives.FromString)
        while True:
            try:
                return await call(row.takes(**fields), metadata=self._metadata)
            except grpc.aio.AioRpcError as error:
                if error.code() not in _OUTAGES:
                    raise
            await asyncio.sleep(PAUSE_S)

    async def start(self):
        self._leases = [(await self._call("LeaseGrant", TTL=LEASE_TTL_S)).ID for _ in range(LEASES)]
        self._lock.rounds[self._label] = 0

    async def revoke(self):
        for lease in self._leases:
            with contextlib.suppress(grpc.aio.AioRpcError):  # an earlier attempt has succeeded
                await self._call("LeaseRevoke", ID=lease)

    async def run(self):
        try:
            while True:
                await self._hold(self._leases[self._lock.rounds[self._label] % LEASES])
                self._lock.rounds[self._label] += 1
        except grpc.aio.AioRpcError as error:
            self._lock.report(self._name, f"failed with {error.code().name}: {error.details()}")

    async def _hold(self, lease):
        lock, held = self._lock, await self._call("Lock", name=NAME, lease=lease)
        if lock.holder is not None:
            lock.report(self._name, f"got the lock while {lock.holder} held it")
        if held.header.revision <= lock.fencing_token:
            lock.report(self._name, f"got the revision {held.header.revision} after {lock.fencing_token}")
        lock.holder, lock.fencing_token = self._name, held.header.revision
        await asyncio.sleep(HOLD_S)
        queue = await self._call(
            "Range", key=NAME + b"/", range_end=NAME + b"0", sort_target=rpc_pb2.RangeRequest.CREATE
        )
        if [pair.key for pair in queue.kvs[:1]] != [held.key]:
            lock.report(self._name, "held the lock without the oldest key")
        lock.holder = None
        await self._call("Unlock", key=held.key)
