"""Sends small transactions to etcd over gRPC, which costs etcd about half the CPU time of its JSON gateway. This module
needs the extra `etcd-api`. The caller uses the gateway whenever `send` declines.

Invariant: a transaction is sent only after the endpoint has responded to an empty one, so an endpoint that serves only
HTTP never makes the outcome of a write unknown.
"""

import asyncio
import math
from typing import Any, Final

import grpc
import msgspec
from aetcd.rpc import rpc_pb2
from google.protobuf import message as protobuf

from coordinator.store.backends.etcd import access, members, messages
from tiercast import errors

PAUSE_S: Final = 60.0  # without gRPC after a failure, so that the gateway's errors can explain the cause
PROBE_S: Final = 5.0
_OPTIONS: Final = (("grpc.enable_http_proxy", 0), ("grpc.enable_retries", 0), ("grpc.max_receive_message_length", -1))


class Channel:
    """The gRPC connection to one etcd endpoint."""

    def __init__(self, used: access.Access, endpoint: str) -> None:
        self._endpoint, target = endpoint, f"dns:///{endpoint}"
        if used.ca_pem:
            pems = (pem.encode() or None for pem in (used.ca_pem, used.key_pem, used.cert_pem))
            self._channel = grpc.aio.secure_channel(target, grpc.ssl_channel_credentials(*pems), _OPTIONS)
        else:
            self._channel = grpc.aio.insecure_channel(target, _OPTIONS)
        codec = rpc_pb2.TxnRequest.SerializeToString, rpc_pb2.TxnResponse.FromString
        self._call = self._channel.unary_unary("/etcdserverpb.KV/Txn", *codec)
        self._probe: Any = None
        self._next_probe_at = -math.inf

    async def send(self, txn: messages.Message, headers: dict[str, str], limit_s: float) -> messages.Txn | None:
        """Send a transaction, or return None without sending it. Raises the errors of `Members.request`."""
        if any(one["request_range"].get("limit") != 1 for one in txn["success"] if "request_range" in one):
            return None  # a large response may outlast gRPC's deadline, whereas the gateway's timeout waits for it
        metadata = tuple((name.lower().removeprefix("grpc-metadata-"), value) for name, value in headers.items())
        now = asyncio.get_running_loop().time()
        if not (self._probe and self._probe.done() and await self._probe.code() is grpc.StatusCode.OK):
            if now >= self._next_probe_at:
                self._next_probe_at = now + PAUSE_S
                self._probe = self._call(rpc_pb2.TxnRequest(), metadata=metadata, timeout=PROBE_S)
            return None
        if self._channel.get_state(try_to_connect=True) is not grpc.ChannelConnectivity.READY:
            return None
        try:
            response = await self._call(rpc_pb2.TxnRequest(**txn), metadata=metadata, timeout=limit_s)
        except grpc.aio.AioRpcError as error:
            refusal = messages.ErrorResponse(error.code().value[0], error.details() or "")
            if refusal.text.startswith("etcdserver: "):
                raise members.RefusedError(refusal, self._endpoint, messages.TXN) from None
            self._probe, self._next_probe_at = None, now + PAUSE_S
            raise members.UnansweredError(errors.NoQuorumError(f"etcd at {self._endpoint} did not respond")) from error
        return msgspec.convert(_to_builtins(response), messages.Txn)

    async def close(self) -> None:
        await self._channel.close(PROBE_S)  # without this grace, gRPC would cancel the tasks that await a response


def _to_builtins(value: Any) -> object:  # noqa: ANN401 generated classes have no types
    if isinstance(value, protobuf.Message):
        return {
            field.name: _to_builtins(content) for field, content in value.ListFields() if field.name != "response_put"
        }
    return value if isinstance(value, int | bytes) else [_to_builtins(item) for item in value]
