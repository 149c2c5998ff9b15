"""Builds the response to etcd's `Range` request by filtering, sorting and limiting key-value pairs. This module
does no I/O.
"""

import bisect
import itertools
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

import grpc
from aetcd.rpc import kv_pb2, rpc_pb2

from coordinator.api.etcd import refusals, spans
from coordinator.store import port
from tiercast.common import key_names, limits

PAIR_BYTES: Final = 64  # the most that protobuf adds to a key and its value
_ORDERS: Final = frozenset(rpc_pb2.RangeRequest.SortOrder.values())
_SORTS: Final[dict[int, Callable[[port.KeyValue], Any]]] = {
    rpc_pb2.RangeRequest.KEY: lambda item: item.key,
    rpc_pb2.RangeRequest.VERSION: lambda item: item.version,
    rpc_pb2.RangeRequest.CREATE: lambda item: item.create_revision,
    rpc_pb2.RangeRequest.MOD: lambda item: item.mod_revision,
    rpc_pb2.RangeRequest.VALUE: lambda item: item.value,
}


def to_key_value(item: port.KeyValue, *, keys_only: bool = False) -> Any:
    return fill_key_value(kv_pb2.KeyValue(), item, keys_only=keys_only)


def fill_key_value(pair: Any, item: port.KeyValue, *, keys_only: bool = False) -> Any:
    """Fill in an empty `KeyValue` message, and return it. Assignments cost less than a constructor's keywords."""
    pair.key = spans.to_client_key(item.key)
    if not keys_only:
        pair.value = item.value
    pair.create_revision, pair.mod_revision, pair.version = item.create_revision, item.mod_revision, item.version
    if item.lease:
        pair.lease = item.lease
    return pair


def validate_range_request(request: Any) -> None:
    """Check that a range request has a key and supported sort options. Raises `EtcdError` otherwise."""
    if not request.key:
        raise refusals.etcd_error(grpc.StatusCode.INVALID_ARGUMENT, refusals.KEY_MISSING)
    if request.sort_target not in _SORTS or request.sort_order not in _ORDERS:
        raise refusals.etcd_error(grpc.StatusCode.INVALID_ARGUMENT, refusals.SORT)


def scan_limit(request: Any) -> int:
    """Return how many keys must be read from the store to answer a range request. Return 0 if all keys in the range
    must be read, for example to sort or filter them.
    """
    if request.count_only:
        return 1
    filtered = request.min_mod_revision or request.max_mod_revision
    filtered = filtered or request.min_create_revision or request.max_create_revision
    return 0 if filtered or not _in_key_order(request) else max(int(request.limit), 0)


def needs_all_keys(read: Iterable[bytes], omitted: int) -> bool:
    """Return whether hidden keys have used up a part of the limit, so that the response would be too short."""
    return omitted > 0 and any(map(key_names.is_type_marker, read))


def build_response(items: Sequence[port.KeyValue], request: Any, omitted: int = 0) -> Any:
    """Build the response to a range request. `omitted` is the number of further keys in the range that were not
    read into `items`.

    As in etcd, the response's `count` includes the keys that the request's limit leaves out. If the response would
    be too large and the request has a limit, the response is shortened and has `more` set. If the request has no
    limit, its client does not expect further pages, so this function raises `EtcdError` instead.
    """
    items = [item for item in items if item.value or not key_names.is_type_marker(item.key)]
    count = len(items) + omitted
    if request.count_only:
        return rpc_pb2.RangeResponse(count=count)
    matching = [item for item in items if _matches_revision_filters(item, request)]
    if not _in_key_order(request):
        descending = request.sort_order == rpc_pb2.RangeRequest.DESCEND
        matching.sort(key=_SORTS[request.sort_target], reverse=descending)
    page = matching[: request.limit] if request.limit > 0 else matching
    sizes = [len(item.key) + (0 if request.keys_only else len(item.value)) for item in page]
    if request.limit > 0:
        totals = list(itertools.accumulate(size + PAIR_BYTES for size in sizes))
        page = page[: max(1, bisect.bisect_right(totals, limits.KV_ETCD_ANSWER_BYTES - PAIR_BYTES))]
    else:
        check_response_size(sum(sizes))
    pairs = [to_key_value(item, keys_only=request.keys_only) for item in page]
    return rpc_pb2.RangeResponse(kvs=pairs, more=len(page) < len(matching) or omitted > 0, count=count)


def check_response_size(size: int) -> None:
    """Raise `EtcdError` if a response of `size` bytes is too large."""
    if size > limits.KV_ETCD_ANSWER_BYTES:
        raise refusals.etcd_error(
            grpc.StatusCode.RESOURCE_EXHAUSTED,
            f"tiercast: the response is too large: {size} bytes (limit {limits.KV_ETCD_ANSWER_BYTES}); "
            "set a limit to read the keys in pages",
        )


def _in_key_order(request: Any) -> bool:
    by_key: bool = request.sort_target == rpc_pb2.RangeRequest.KEY
    return by_key and request.sort_order != rpc_pb2.RangeRequest.DESCEND


def _matches_revision_filters(item: port.KeyValue, request: Any) -> bool:
    return (
        (not request.min_mod_revision or item.mod_revision >= request.min_mod_revision)
        and (not request.max_mod_revision or item.mod_revision <= request.max_mod_revision)
        and (not request.min_create_revision or item.create_revision >= request.min_create_revision)
        and (not request.max_create_revision or item.create_revision <= request.max_create_revision)
    )
