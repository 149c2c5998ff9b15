"""Implements etcd's `Lock` and `Election` services. As in etcd's client recipes, each contender creates the key
`NAME/LEASE`, and the oldest key under `NAME/` holds the lock or leads the election.

- A repeated call with the same lease keeps the contender's place, also at another coordinator.
- A waiter's key is deleted if its client gives up, but not if the port closes or the store fails.
- A call that gives up never deletes a key that another call is waiting with, or has acquired.
"""

import contextlib
import itertools
from collections.abc import AsyncGenerator, AsyncIterator, Iterable, Iterator
from typing import Any, Final

import anyio
import grpc
from aetcd.rpc import rpc_pb2

from coordinator.api.etcd import lock_messages, ranges, refusals, service, snapshot, spans, transactions
from coordinator.keys import leases, operations
from coordinator.keyspace import transactions as keyspace_transactions
from coordinator.request import context
from coordinator.state import keys as state_keys
from coordinator.store import commands, port
from tiercast import errors
from tiercast.api import kv
from tiercast_core.host import logs

DEFAULT_TTL_S: Final = 60.0  # of the lease that is granted for a request without one, as in etcd
EXPIRED: Final = "mutex: session is expired"
NOT_LEADER: Final = "election: not leader"
NO_LEADER: Final = "election: no leader"
LEADER_MISSING: Final = '"leader" field must be provided'
_LOG = logs.Log("etcd_api")


class _Contender:
    """The calls in progress for one key. There are several if a client has repeated its call."""

    def __init__(self) -> None:
        self.calls = 0
        self.is_waiter = False
        """Whether one of these calls has created the key, or has seen an older key. If not, it may hold the lock."""
        self.has_acquired = False
        self.writing = anyio.Lock()
        """Keeps a new call from adopting a key that is being deleted."""

    @contextlib.contextmanager
    def count_call(self) -> Iterator[None]:
        self.calls += 1
        try:
            yield
        finally:
            self.calls -= 1


class _Contenders(dict[bytes, _Contender]):
    """The contenders that have a call in progress at this coordinator, by their keys."""


async def lock(call: service.Call) -> Any:
    own, revision = await _acquire(call, None, EXPIRED)
    return await _with_header(call.ctx, lock_messages.LockResponse(key=spans.to_client_key(own.key)), revision)


async def unlock(call: service.Call) -> Any:
    done = await transactions.execute(call, rpc_pb2.TxnRequest(success=[_delete(call.request.key)]))
    return await _with_header(call.ctx, lock_messages.UnlockResponse(), done.header.revision)


async def campaign(call: service.Call) -> Any:
    own, revision = await _acquire(call, call.request.value, NOT_LEADER)
    leader_key = lock_messages.LeaderKey(
        name=call.request.name, key=spans.to_client_key(own.key), rev=own.create_revision, lease=own.lease
    )
    return await _with_header(call.ctx, lock_messages.CampaignResponse(leader=leader_key), revision)


async def proclaim(call: service.Call) -> Any:
    condition, held = _leader_condition(call.request), call.request.leader
    put = _put(held.key, call.request.value, await _lease_or_default(call, held.lease))
    done = await transactions.execute(call, rpc_pb2.TxnRequest(compare=[condition], success=[put]))
    if not done.succeeded:
        raise _recipe_error(NOT_LEADER)
    return await _with_header(call.ctx, lock_messages.ProclaimResponse(), done.header.revision)


async def resign(call: service.Call) -> Any:
    request = rpc_pb2.TxnRequest(compare=[_leader_condition(call.request)], success=[_delete(call.request.leader.key)])
    done = await transactions.execute(call, request)
    return await _with_header(call.ctx, lock_messages.ResignResponse(), done.header.revision)


async def leader(call: service.Call) -> Any:
    access = operations.Access(call.ctx, call.caller)
    queue, revision = await _read_queue(access, _readable_prefix(access, call.request.name))
    if not queue:
        raise _recipe_error(NO_LEADER)
    return await _leader_response(call.ctx, next(iter(queue.values())), revision)


async def observe(
    ctx: context.RequestContext,
    caller: context.Caller,
    requests: AsyncIterator[Any],
    write: service.Write,
    room: service.Room,
) -> None:
    """Send the current leader of an election, and then each new leader and each value that a leader proclaims."""
    async for request in requests:
        access, sent = operations.Access(ctx, caller), None
        async with contextlib.aclosing(_follow_leader(access, _readable_prefix(access, request.name))) as states:
            async for item, revision in states:
                if item is not None and item != sent:
                    await room(len(item.value))
                    await write(await _leader_response(ctx, item, revision))
                    sent = item


async def _follow_leader(access: operations.Access, prefix: bytes) -> AsyncGenerator[tuple[port.KeyValue | None, int]]:
    """Yield the oldest key with a prefix, if there is one, for the current revision and for each later change."""
    while True:
        queue, revision = await _read_queue(access, prefix)
        yield next(iter(queue.values()), None), revision
        with contextlib.closing(access.space.store.watch(prefix, revision + 1)) as changes:
            while (batch := await changes.next()).reset is None:
                for revision, events in itertools.groupby(batch.events, lambda event: event.item.mod_revision):
                    for event in events:
                        if event.deleted:
                            queue.pop(event.item.key, None)
                        else:
                            queue[event.item.key] = event.item
                    yield next(iter(queue.values()), None), revision


async def _acquire(call: service.Call, value: bytes | None, lost: str) -> tuple[port.KeyValue, int]:
    """Create the caller's key unless it exists, and wait until it is the oldest. Return the key, and a revision at
    which it was the oldest. A `value` of None keeps the value of an existing key. Raises `EtcdError` with the message
    `lost` if the key is deleted first.
    """
    access = operations.Access(call.ctx, call.caller)
    prefix = _readable_prefix(access, call.request.name)
    access.rights.check_write(prefix)
    lease = await _lease_or_default(call, call.request.lease)
    key = spans.to_store_key(b"%s/%x" % (call.request.name, lease))
    contenders = call.ctx.component(_Contenders)
    contender = contenders.setdefault(key, _Contender())
    try:
        with contender.count_call():
            async with contender.writing:
                existing = await access.space.store.get(key)
                contender.is_waiter |= existing is None
                if existing is None or value not in {None, existing.value}:
                    put = _put(spans.to_client_key(key), value or b"", lease)
                    await transactions.execute(call, rpc_pb2.TxnRequest(success=[put]))
            while True:
                own, predecessor, revision = await _find_place(access, prefix, key)
                if own is None:
                    raise _recipe_error(lost)
                if not predecessor:
                    contender.has_acquired = True
                    return own, revision
                contender.is_waiter = True
                await _wait_for_change(access.space.store, (predecessor, key), revision)
    except anyio.get_cancelled_exc_class():
        if not call.is_closing():
            with anyio.CancelScope(shield=True):
                await _withdraw(access, key, contender)
        raise
    finally:
        if not contender.calls and not contender.writing.locked() and contenders.get(key) is contender:
            del contenders[key]


async def _find_place(access: operations.Access, prefix: bytes, key: bytes) -> tuple[port.KeyValue | None, bytes, int]:
    """Return a contender's key if it exists, the name of the next older key if there is one, and the revision."""
    queue, revision = await _read_queue(access, prefix)
    return queue.get(key), [b"", *itertools.takewhile(key.__ne__, queue)][-1], revision


async def _withdraw(access: operations.Access, key: bytes, contender: _Contender) -> None:
    """Delete the key of a waiter whose last call has been cancelled. The standbys also cancel their calls when this
    coordinator loses its lease, so the key stays in that case.
    """
    async with contender.writing:
        if contender.is_waiter and not contender.has_acquired and not contender.calls:
            try:
                is_leading = commands.Compare(state_keys.LEASE, commands.Target.CREATE, commands.Relation.GREATER, 0)
                deletion = keyspace_transactions.Branches((is_leading,), (commands.delete(key),), author=access.author)
                await access.space.commit(deletion)
            except errors.TiercastError as error:
                _LOG.warning("the key of a cancelled lock request stays until its lease ends", reason=error.message)


async def _wait_for_change(store: port.Store, keys: Iterable[bytes], revision: int) -> None:
    """Wait until one of the keys may have changed after `revision`."""

    async def watch(key: bytes) -> None:
        with contextlib.closing(store.watch(key, revision + 1, exact=True)) as changes:
            while not (batch := await changes.next()).events and batch.reset is None:
                pass
        tasks.cancel_scope.cancel()

    try:
        async with anyio.create_task_group() as tasks:
            for key in keys:
                tasks.start_soon(watch, key)
    except BaseExceptionGroup as several:
        raise service.first_error(several) from several


async def _read_queue(access: operations.Access, prefix: bytes) -> tuple[dict[bytes, port.KeyValue], int]:
    """Return the keys with a prefix from the oldest to the newest, and the store's revision."""
    page = await snapshot.scan(access, spans.Span(prefix, commands.prefix_end(prefix)))
    return {item.key: item for item in sorted(page.items, key=lambda item: item.create_revision)}, page.revision


def _readable_prefix(access: operations.Access, name: bytes) -> bytes:
    prefix = spans.to_store_key(name + b"/")
    access.rights.check_read(prefix)
    return prefix


async def _lease_or_default(call: service.Call, lease: int) -> int:
    return lease or (await leases.grant(call.ctx, call.caller, kv.Grant(ttl_s=DEFAULT_TTL_S))).lease


def _leader_condition(request: Any) -> Any:
    """Return the condition that the key in the request's field `leader` has not been deleted since its campaign."""
    if not request.HasField("leader"):
        raise _recipe_error(LEADER_MISSING)
    return rpc_pb2.Compare(key=request.leader.key, target=rpc_pb2.Compare.CREATE, create_revision=request.leader.rev)


def _put(key: bytes, value: bytes, lease: int) -> Any:
    return rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=value, lease=lease))


def _delete(key: bytes) -> Any:
    return rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=key))


async def _leader_response(ctx: context.RequestContext, item: port.KeyValue, revision: int) -> Any:
    return await _with_header(ctx, lock_messages.LeaderResponse(kv=ranges.to_key_value(item)), revision)


async def _with_header(ctx: context.RequestContext, response: Any, revision: int) -> Any:
    await service.fill_header(ctx, response.header, revision)
    return response


def _recipe_error(message: str) -> refusals.EtcdError:
    return refusals.etcd_error(grpc.StatusCode.UNKNOWN, message)
