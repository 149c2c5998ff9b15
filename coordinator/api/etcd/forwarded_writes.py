"""Carries a write from a site relay's etcd port to the coordinator. The write travels over the relay's own connection,
so it reaches whichever coordinator is the leader, and fails as soon as that connection is lost.

Invariants:

- The coordinator checks the client's token, as its own etcd port would. The relay has no rights of its own.
- However slow the line is, the writes in progress fit into the connection's buffers and leave half of its request
  slots free. A write counts until the coordinator has responded, even if the client has stopped waiting. The relay
  fetches a large response part by part.
"""

import contextlib
import secrets
from collections.abc import Awaitable, Callable, Iterator
from typing import TYPE_CHECKING, Any

import anyio
import grpc
from aetcd.rpc import rpc_pb2
from google.protobuf import message as protobuf

from coordinator.api.etcd import forms, listener, refusals, service, spans
from coordinator.keyspace import key_access, transactions
from tiercast import errors
from tiercast.api import base
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.hop import parent_requests
from tiercast_core.propagation import operations
from tiercast_core.propagation.keys import messages
from tiercast_core.propagation.parent import requests

if TYPE_CHECKING:  # a site relay would otherwise load the whole coordinator
    from coordinator.mic import service as mic_service

METHODS = ("Put", "DeleteRange", "Txn")
LARGE_AT_ONCE = 2  # of `limits.KV_FORWARDED_BYTES` each, which is below `limits.WRITE_BUFFER_BYTES`

_CODE = grpc.StatusCode
_NUMBERS = (rpc_pb2.Compare.MOD, rpc_pb2.Compare.CREATE, rpc_pb2.Compare.VERSION)
_EQUALITIES = (rpc_pb2.Compare.EQUAL, rpc_pb2.Compare.NOT_EQUAL)
_OFFLINE = "tiercast: this site cannot reach the coordinator, so its keys are read-only; nothing was written"
_NO_PORT = "tiercast: this site relay cannot forward writes, because the coordinator has no `etcd_port`"
_NO_RESPONSE = "tiercast: the coordinator did not respond; the write may or may not have been made"
_REST_LOST = "tiercast: the request was carried out, but its response was lost on the way to this site"
_BY_SITE = (
    "tiercast: this key has values by site, so only `tiercast kv apply --sites` can change it; nothing was written"
)
_FAILURES = {
    requests.UNREACHABLE: (_CODE.UNAVAILABLE, _OFFLINE),
    requests.BUSY: (_CODE.RESOURCE_EXHAUSTED, "etcdserver: too many requests"),
    errors.RefusedError.code: (_CODE.FAILED_PRECONDITION, _NO_PORT),
}


class Forwarder:
    """Sends the writes of one site relay's etcd port to the coordinator."""

    def __init__(self, upward: parent_requests.PendingRequests) -> None:
        self._upward = upward
        self._slots = anyio.Semaphore(limits.REQUESTS_IN_FLIGHT // 2)
        self._large_slots = anyio.Semaphore(LARGE_AT_ONCE)

    async def forward(self, row: service.MethodSpec, request: Any, context: Any) -> Any:
        """Forward a write and return the response. The caller must cancel this call at the client's deadline. Raises
        `EtcdError` if the write fails.
        """
        data = request.SerializeToString()
        if len(data) > limits.KV_FORWARDED_BYTES:
            raise refusals.etcd_error(_CODE.INVALID_ARGUMENT, refusals.TOO_LARGE)
        is_large = len(data) > limits.ASK_WAITING_BYTES // 2 or _may_return_values(request)
        write = messages.Write(row.method, data, context.token, context.peer(), context.time_remaining())
        result = await self._send(write, is_large=is_large)
        parts = [result.response]
        while result.rest:
            result = await self._send(messages.Write("", b"", "", "", rest=result.rest), is_large=True)
            parts.append(result.response)
        return row.gives.FromString(b"".join(parts))

    async def _send(self, write: messages.Write, *, is_large: bool) -> messages.Written:
        with contextlib.ExitStack() as acquired:
            for slots in (self._large_slots, self._slots) if is_large else (self._slots,):
                await slots.acquire()
                acquired.callback(slots.release)
            encoded = operations.KV_WRITE.encode_request(write)
            code, response = await self._upward.ask(operations.KV_WRITE.name, encoded, acquired.pop_all().close)
        if code and write.rest:
            raise refusals.etcd_error(_CODE.UNAVAILABLE, _REST_LOST)
        if code:
            raise refusals.etcd_error(*_FAILURES.get(code, (_CODE.UNAVAILABLE, _NO_RESPONSE)))
        result = operations.KV_WRITE.decode_response(response)
        if result.status:
            raise refusals.etcd_error(_CODE.__members__.get(result.status, _CODE.UNKNOWN), result.message)
        return result


def _may_return_values(request: Any) -> bool:
    """Return whether the response to a write, or to one operation of a transaction, may contain values."""
    if hasattr(request, "success"):
        steps = (step for step in (*request.success, *request.failure) if step.WhichOneof("request"))
        return any(_may_return_values(getattr(step, step.WhichOneof("request"))) for step in steps)
    return bool(getattr(request, "prev_kv", True))


class UnsentResponseParts:
    """Keeps the unsent parts of large responses on the coordinator. If the parts exceed the port's budget, the
    response that has waited longest for its relay is dropped.
    """

    def __init__(self) -> None:
        self._kept: dict[str, bytes] = {}

    def first_part(self, response: bytes) -> messages.Written:
        part, rest = response[: limits.KV_FORWARDED_BYTES], response[limits.KV_FORWARDED_BYTES :]
        if not rest:
            return messages.Written(part)
        name = secrets.token_urlsafe()
        self._kept[name] = rest
        while sum(map(len, self._kept.values())) > limits.KV_ETCD_PORT_BYTES:
            del self._kept[next(iter(self._kept))]
        return messages.Written(part, rest=name)

    def next_part(self, name: str) -> messages.Written:
        if name not in self._kept:
            return messages.Written(status=_CODE.UNAVAILABLE.name, message=_REST_LOST)
        return self.first_part(self._kept.pop(name))


async def execute_write(
    served: mic_service.Mic, remainders: UnsentResponseParts, write: messages.Write, site: str = ""
) -> messages.Written:
    """On the coordinator, authorize and perform a write that the relay of a site has forwarded."""
    if write.rest:
        return remainders.next_part(write.rest)
    try:
        with anyio.move_on_after(write.within_s):
            return remainders.first_part(await _perform(served, names.SiteName(site), write))
        status, message = refusals.status_and_message(errors.TimedOutError("the client's deadline has passed"))
    except errors.TiercastError as error:
        status, message = refusals.status_and_message(error)
    return messages.Written(status=status.name, message=message)


async def _perform(served: mic_service.Mic, site: names.SiteName, write: messages.Write) -> bytes:
    row = next((row for row in listener.ROWS if row.method == write.method and row.method in METHODS), None)
    if row is None or row.verb is None or (act := row.unary) is None:
        raise refusals.unsupported_error(write.method[:64])
    try:
        request = row.takes.FromString(write.request)
    except protobuf.DecodeError as error:
        raise errors.UsageError("the forwarded request cannot be read") from error
    call = base.Call(write.token, write.source[: limits.NAME_CHARACTERS], "", b"")
    try:
        response = await served.run_authorized(
            call, row.verb, lambda ctx, caller: _act_on_base(act, site, service.Call(ctx, caller, request))
        )
    except errors.UnauthenticatedError as error:
        if write.token:
            raise
        raise refusals.etcd_error(_CODE.INVALID_ARGUMENT, refusals.USER_EMPTY) from error
    return bytes(response.SerializeToString())


async def _act_on_base(act: Callable[[service.Call], Awaitable[Any]], site: names.SiteName, call: service.Call) -> Any:
    """Reject a request for a key with values by site. The client has read its site's value at the relay, and would
    otherwise copy that value into the base, or wait in vain for its own write.
    """
    if (space := call.ctx.kv) is not None:
        await space.load_schemas()
        for part in _named_parts(call.request) if space.owned.sections else ():
            span = spans.from_request_range(part.key, getattr(part, "range_end", b""))
            if space.owned.overriding_sites(span.common_prefix, is_prefix=bool(span.end)):
                key_access.Rights(call.caller.person, call.ctx.master_domain).check_read(span.common_prefix)
                raise refusals.etcd_error(_CODE.FAILED_PRECONDITION, _BY_SITE)
        for part in _named_parts(call.request) if space.owned.site_folders else ():
            if isinstance(part, rpc_pb2.Compare) and part.target in _NUMBERS and part.result in _EQUALITIES:
                await _translate_condition(space, site, part)
    return await act(call)


async def _translate_condition(space: transactions.Keyspace, site: names.SiteName, condition: Any) -> None:
    """After a staged change or an override, a site has the value of the base under revisions of its own. Turn a
    condition on one of those numbers into the condition that the key of the base is unchanged.
    """
    key, field = spans.from_request_range(condition.key, b"").start, forms.TARGETS[condition.target][1]
    for folder in () if condition.range_end else filter(key.startswith, space.owned.site_folders):
        table = space.owned.table_of(folder)
        cell = table.cells_of(table.row(site)).get(key[len(folder) :])
        if cell is not None and getattr(cell, field) == getattr(condition, field):
            stored = await space.store.get(key)
            if stored is not None and stored.mod_revision == cell.base_revision:
                condition.target, condition.mod_revision = rpc_pb2.Compare.MOD, stored.mod_revision


def _named_parts(request: Any) -> Iterator[Any]:
    """Yield a write, or all conditions and operations of a transaction."""
    if not hasattr(request, "success"):
        yield request
        return
    steps = (step for step in (*request.success, *request.failure) if step.WhichOneof("request"))
    for part in (*request.compare, *(getattr(step, step.WhichOneof("request")) for step in steps)):
        yield from _named_parts(part)
