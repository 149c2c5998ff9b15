"""Implements the gRPC health service (`grpc.health.v1.Health`), which proxies and load balancers use. As in etcd, the
only known service name is the empty one, which stands for the whole port.

The service's two messages have one field each, so protobuf's standard wrapper types encode them.
"""

from collections.abc import Awaitable, Callable
from typing import Any, Final

import anyio
import grpc
from google.protobuf import wrappers_pb2

from coordinator.api.etcd import grpc_server, refusals

SERVING, NOT_SERVING, SERVICE_UNKNOWN = 1, 2, 3
POLL_S: Final = 2.0
_PATH: Final = "/grpc.health.v1.Health"
CHECK: Final = f"{_PATH}/Check"


def health_service_methods(is_serving: Callable[[Any], Awaitable[bool]]) -> dict[str, grpc_server.Method]:
    """Return the methods of the health service by path. `is_serving` takes a call and returns whether the port can
    serve keys. It raises `TiercastError` if the caller's certificate is not accepted.
    """

    async def status(request: Any, call: grpc_server.Call) -> int:
        state = SERVING if await is_serving(call) else NOT_SERVING
        return SERVICE_UNKNOWN if request.value else state

    async def check(request: Any, call: grpc_server.Call) -> Any:
        if (current := await status(request, call)) == SERVICE_UNKNOWN:
            raise refusals.etcd_error(grpc.StatusCode.NOT_FOUND, "tiercast: unknown service")
        return wrappers_pb2.Int32Value(value=current)

    async def watch(requests: Any, call: grpc_server.Call) -> None:
        async for request in requests:
            reported = None
            while True:
                if (current := await status(request, call)) != reported:
                    await call.write(wrappers_pb2.Int32Value(value=current))
                reported = current
                await anyio.sleep(POLL_S)

    parse = wrappers_pb2.StringValue.FromString
    return {
        CHECK: grpc_server.Method(parse, check, None),
        f"{_PATH}/Watch": grpc_server.Method(parse, watch, None, is_stream=True),
    }
