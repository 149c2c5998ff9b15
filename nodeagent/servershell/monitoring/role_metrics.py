"""Reads the metrics of a standby coordinator and of a site relay on this server from the sockets of those roles."""

import contextlib

import anyio
import msgspec
from anyio.streams import buffered

from tiercast.api import measurements
from tiercast.common import settings

WITHIN_S = 1.0
RESPONSE_BYTES = 256 * 1024


class _Response(msgspec.Struct, frozen=True):
    metrics: tuple[measurements.Family, ...] = ()


async def read(layout: settings.ServerDirectoryLayout) -> tuple[measurements.Family, ...]:
    """Return the metrics of a standby that serves reads from etcd, and of a relay that has an etcd port."""
    return *await _request(layout.socket("store")), *await _request(layout.socket("relay"))


async def _request(path: str) -> tuple[measurements.Family, ...]:
    """Return the metrics of one role. There are none unless the role runs here and responds."""
    failures = OSError, anyio.BrokenResourceError, anyio.IncompleteRead, anyio.DelimiterNotFound
    with anyio.move_on_after(WITHIN_S), contextlib.suppress(*failures):
        async with await anyio.connect_unix(path) as stream:
            await stream.send(b'{"verb":"metrics"}\n')
            line = await buffered.BufferedByteReceiveStream(stream).receive_until(b"\n", RESPONSE_BYTES)
        return msgspec.json.decode(line, type=_Response).metrics
    return ()
