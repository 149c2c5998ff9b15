"""Implements the methods Range, Put, DeleteRange and Compact of etcd's `KV` service. The module `transactions`
implements the method Txn.
"""

from typing import Any

import grpc
from aetcd.rpc import rpc_pb2

from coordinator.api.etcd import ranges, refusals, service, snapshot, spans, transactions
from coordinator.auth import accounts
from coordinator.keys import operations
from coordinator.keyspace import transactions as keyspace_transactions
from coordinator.state import keys
from coordinator.store import commands
from tiercast import errors

PLAIN_PUT_BYTES = 1024 * 1024  # a larger value may exceed a limit, which the transaction code checks


async def range_(call: service.Call) -> Any:
    """Handle etcd's `Range` request, which reads a key or a range of keys. Raises `TiercastError` if the request is
    invalid, the caller lacks permission, or the store cannot be read.
    """
    request = call.request
    ranges.validate_range_request(request)
    access = operations.Access(call.ctx, call.caller)
    wanted = spans.from_request_range(request.key, request.range_end)
    access.rights.check_read(wanted.common_prefix)
    limit = ranges.scan_limit(request)
    if request.revision > 0 or spans.is_empty(wanted):
        view = await snapshot.Snapshot.take(access)
        page, revision = await view.page(wanted, request.revision, limit), view.revision
    else:
        # Reading the caller's token has brought this member up to date, so no second round trip is needed.
        current = 0 if access.space.replica is None else access.space.replica.revision
        page = await snapshot.scan(access, wanted, current, limit)
        revision = page.revision
    if ranges.needs_all_keys((item.key for item in page.items), page.count - len(page.items)):
        page = await snapshot.scan(access, wanted, request.revision if request.revision > 0 else revision)
    response = ranges.build_response(page.items, request, omitted=page.count - len(page.items))
    await service.fill_header(call.ctx, response.header, revision)
    return response


async def put(call: service.Call) -> Any:
    """Handle etcd's `Put` request. Most puts do not need the key's previous value or lease. Such puts bypass the
    general transaction code, which is slower.
    """
    request = call.request
    if request.prev_kv or request.ignore_value or request.ignore_lease or len(request.value) > PLAIN_PUT_BYTES:
        return await transactions.execute_single(call, rpc_pb2.RequestOp(request_put=request))
    key = spans.from_request_range(request.key, b"").start
    access = operations.Access(call.ctx, call.caller)
    access.rights.check_write(key)
    operation = commands.Put(key, request.value, request.lease)
    branches = keyspace_transactions.Branches(success=(operation,), author=access.author)
    if request.lease:
        await operations.check_leases_and_deletes(access, branches)
    result = await access.space.commit(branches)
    response = rpc_pb2.PutResponse()
    await service.fill_header(call.ctx, response.header, result.revision)
    return response


async def delete_range(call: service.Call) -> Any:
    return await transactions.execute_single(call, rpc_pb2.RequestOp(request_delete_range=call.request))


async def compact(call: service.Call) -> Any:
    """Handle etcd's `Compact` request, which discards the history of keys before a given revision.

    If the caller is an administrator with access to all keys, the whole store is compacted, including Tiercast's
    internal keys. For any other caller, only the keys that the caller may write are compacted.
    """
    access, revision = operations.Access(call.ctx, call.caller), call.request.revision
    prefixes = access.rights.prefixes(writes=True)
    if not prefixes:
        raise errors.NotAllowedError("compaction requires permission to write keys")
    if revision > (await call.ctx.store.status()).revision:
        raise refusals.etcd_error(grpc.StatusCode.OUT_OF_RANGE, refusals.FUTURE)
    if prefixes == (keys.KV,) and call.caller.person.rank >= accounts.Rank.ADMINISTRATOR:
        try:
            await call.ctx.store.compact(revision)
        except errors.ConflictError as error:
            raise refusals.etcd_error(grpc.StatusCode.OUT_OF_RANGE, refusals.COMPACTED) from error
    elif not access.space.compactions.compact(prefixes, revision):
        raise refusals.etcd_error(grpc.StatusCode.OUT_OF_RANGE, refusals.COMPACTED)
    return rpc_pb2.CompactionResponse(header=await service.build_header(call.ctx, rpc_pb2.ResponseHeader))
