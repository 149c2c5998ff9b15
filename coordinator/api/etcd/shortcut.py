"""Translates the etcd port's plain puts and gets of one key for `single_keys`, which executes them without a task."""

import functools
from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec
from aetcd.rpc import rpc_pb2

from coordinator.api.etcd import client_certificates, grpc_server, ranges, service, spans
from coordinator.keys import single_keys
from coordinator.store import commands, port
from tiercast import errors
from tiercast_core.support import connection_errors

CREDENTIALS: Final = 256  # whose shortcuts are kept


class _Shortcuts:
    """The shortcuts of one port. `grpc_server.Method.shortcut` describes their contract."""

    def __init__(self, served: service.Service, replica: port.Replicated) -> None:
        self._ctx, self._certificates, self._replica = served.ctx, served.certificates, replica
        self._open = functools.lru_cache(CREDENTIALS)(
            functools.partial(single_keys.Shortcut, served.ctx, connection_errors.Listener.ETCD)
        )

    def by_path(self) -> dict[str, Callable[[Any, grpc_server.Call], bool]]:
        return {"/etcdserverpb.KV/Put": self._start_put, "/etcdserverpb.KV/Range": self._start_range}

    def _of_caller(self, call: grpc_server.Call) -> single_keys.Shortcut | None:
        if client_certificates.is_plain(call):  # only the ordinary handler checks that the token is limited to keys
            return None
        token, certified = call.token, self._certificates.unverified_token_id(call)
        return None if client_certificates.needs_own_check(certified, token) else self._open(token, certified)

    def _start_put(self, request: Any, call: grpc_server.Call) -> bool:
        if request.prev_kv or request.ignore_value or request.ignore_lease or (keys := self._of_caller(call)) is None:
            return False

        put = commands.Put(spans.from_single_key(request.key), request.value, request.lease)
        return keys.start_put(put, "", functools.partial(call.end_shortcut, self._to_put_response))

    def _start_range(self, request: Any, call: grpc_server.Call) -> bool:
        if not _is_plain_get(request) or (keys := self._of_caller(call)) is None:
            return False
        key = spans.from_single_key(request.key)
        keys.start_get(key, functools.partial(call.end_shortcut, self._to_range_response))
        return True

    def _to_put_response(self, revision: int | None) -> Any:
        if revision is None:
            raise errors.UnknownOutcomeError("the store did not confirm whether the put was committed")
        if not revision:
            return None
        response = rpc_pb2.PutResponse()
        service.set_header(self._ctx, response.header, revision, self._replica.term)
        return response

    def _to_range_response(self, items: single_keys.Items | None) -> Any:
        if items is None:
            return None
        response = rpc_pb2.RangeResponse()
        for item in items:
            response.count = 1
            ranges.fill_key_value(response.kvs.add(), item)
        service.set_header(self._ctx, response.header, self._replica.revision, self._replica.term)
        return response


def add_shortcuts(served: service.Service, methods: Mapping[str, grpc_server.Method]) -> dict[str, grpc_server.Method]:
    """Return the methods of a port, which have shortcuts if the store has a member in this process."""
    replica = None if served.ctx.kv is None else served.ctx.kv.replica
    shortcuts = {} if replica is None else _Shortcuts(served, replica).by_path()
    return {path: msgspec.structs.replace(method, shortcut=shortcuts.get(path)) for path, method in methods.items()}


def _is_plain_get(request: Any) -> bool:
    """Return whether a range request sets nothing but its key."""
    return bool(request.key) and len(request.ListFields()) == 1
