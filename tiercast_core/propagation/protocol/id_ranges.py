"""Encodes a large set of servers as ranges of their sorted IDs or names. The module is pure.

The encoding is the compressed list of the bounds at which a range begins or ends, and each bound is the shortest prefix
that separates two neighbouring IDs. Unlike the bitmap of a pending change, it needs no document, so it stays valid from
one revision to the next. It is exact for the servers that were known when it was encoded.
"""

import bisect
import functools
import itertools
import zlib
from collections.abc import Collection, Iterable


def encode(selected: Collection[str], known: Iterable[str]) -> bytes:
    """Return ranges that contain the `selected` servers and none of the other `known` ones."""
    chosen, bounds, previous = frozenset(selected), list[str](), ""
    for server in sorted(chosen.union(known)):
        if (server in chosen) != bool(len(bounds) % 2):
            bounds.append(next(prefix for prefix in itertools.accumulate(server) if prefix > previous))
        previous = server
    return _compress(bounds)


def contains(ranges: bytes, server: str) -> bool:
    """Return whether a server's ID lies within one of the ranges."""
    return bool(ranges) and bool(bisect.bisect_right(_bounds(ranges), server) % 2)


def union(first: bytes, second: bytes) -> bytes:
    """Return the ranges that contain the servers of both arguments."""
    if not (first and second) or first == second:
        return first or second
    bounds: list[str] = []
    for bound in sorted({*_bounds(first), *_bounds(second)}):
        if (contains(first, bound) or contains(second, bound)) != bool(len(bounds) % 2):
            bounds.append(bound)
    return _compress(bounds)


def _compress(bounds: Collection[str]) -> bytes:
    return zlib.compress("\n".join(bounds).encode()) if bounds else b""


@functools.lru_cache(maxsize=32)  # the coordinator looks up every server in the same few sets
def _bounds(ranges: bytes) -> tuple[str, ...]:
    return tuple(zlib.decompress(ranges).decode().split("\n"))
