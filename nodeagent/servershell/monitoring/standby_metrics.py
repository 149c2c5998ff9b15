"""Reads the metrics of a standby coordinator on this server from the coordinator's control socket."""

import contextlib

import anyio
import msgspec
from anyio.streams import buffered

from coordinator.host import settings
from coordinator.support import measurements

WITHIN_S = 1.0
RESPONSE_BYTES = 256 * 1024


class _Response(msgspec.Struct, frozen=True):
    metrics: tuple[measurements.Family, ...] = ()


async def read(layout: settings.ServerDirectoryLayout) -> tuple[measurements.Family, ...]:
    """Return the metrics. There are none unless a standby runs here, serves reads from etcd and responds."""
    failures = OSError, anyio.BrokenResourceError, anyio.IncompleteRead, anyio.DelimiterNotFound
    with anyio.move_on_after(WITHIN_S), contextlib.suppress(*failures):
        async with await anyio.connect_unix(layout.socket("store")) as stream:
            await stream.send(b'{"verb":"metrics"}\n')
            line = await buffered.BufferedByteReceiveStream(stream).receive_until(b"\n", RESPONSE_BYTES)
        return msgspec.json.decode(line, type=_Response).metrics
    return ()
