r"""Converts the key ranges of etcd requests to key ranges in the store, where a client's key `foo` is `/kv/foo`.

An empty `range_end` selects the single key. The value `\0` selects every key from `key` on. Any other value selects
the keys in [key, range_end).
"""

from collections.abc import Iterable
from typing import Final

import grpc
import msgspec

from coordinator.api.etcd import refusals
from coordinator.state import keys
from coordinator.store import commands, port
from tiercast.common import limits

FROM_KEY: Final = b"\0"
KEY_BYTES: Final = limits.STORE_KEY_BYTES - len(keys.KV)
_END: Final = commands.prefix_end(keys.KV)


class Span(msgspec.Struct, frozen=True):
    """A range of keys in the store, from `start` up to but not including `end`. If `end` is empty, the range
    contains only the key `start`.
    """

    start: bytes
    end: bytes = b""

    @property
    def common_prefix(self) -> bytes:
        """The longest prefix that all keys in this range share. The caller's permissions are checked against this
        prefix.
        """
        if not self.end or self.end == commands.prefix_end(self.start):
            return self.start
        length = len(keys.KV)
        while length < len(self.start) and self.end <= commands.prefix_end(self.start[: length + 1]):
            length += 1
        return self.start[:length]

    @property
    def bounds(self) -> port.KeyRange:
        return self.start, self.end or self.start + b"\0"

    def has(self, key: bytes) -> bool:
        return self.start <= key < self.end if self.end else key == self.start

    def select(self, items: Iterable[port.KeyValue]) -> list[port.KeyValue]:
        return [item for item in items if self.has(item.key)]


def to_store_key(key: bytes) -> bytes:
    """Convert an etcd client's key to the key in the store by adding the prefix `/kv/`. Raises `EtcdError` if the
    key is too long.
    """
    if len(key) > KEY_BYTES:
        message = f"tiercast: the key is too long: {len(key)} bytes (limit {KEY_BYTES})"
        raise refusals.etcd_error(grpc.StatusCode.INVALID_ARGUMENT, message)
    return keys.KV + key


def _to_store_bound(key: bytes) -> bytes:
    """Convert the start or the end of a range. One that is longer than any key, such as the start of the page after
    a very long key, is replaced by the next key that can exist.
    """
    return commands.prefix_end(keys.KV + key[:KEY_BYTES]) if len(key) > KEY_BYTES else keys.KV + key


def to_client_key(key: bytes) -> bytes:
    return key.removeprefix(keys.KV)


def from_single_key(key: bytes) -> bytes:
    """Return the store's key for a request without `range_end`. Raises `EtcdError` if the key is invalid."""
    if not key:
        raise refusals.etcd_error(grpc.StatusCode.INVALID_ARGUMENT, refusals.KEY_MISSING)
    return to_store_key(b"" if key == FROM_KEY else key)


def from_request_range(key: bytes, range_end: bytes) -> Span:
    """Return the key range that `key` and `range_end` of a request describe. Raises `EtcdError` if the range is
    invalid.
    """
    if not range_end:
        return Span(from_single_key(key))
    start = _to_store_bound(b"" if key == FROM_KEY else key)
    if start == _END:  # the range begins after the last possible key
        return Span(last := keys.KV + key[:KEY_BYTES], last)
    if range_end == FROM_KEY:
        return Span(start, _END)
    return Span(start, _to_store_bound(range_end)) if range_end > key else Span(start, start)


def is_empty(span: Span) -> bool:
    return bool(span.end) and span.end <= span.start
