"""Defines how a standby coordinator passes on a client's identity, and accepts that identity at the active coordinator.

A forwarded call is an ordinary gRPC call with two more headers: the client's address and certificate.

Invariant: the headers count only if the connection's own certificate belongs to a server with a `mic` role.
"""

import functools
import urllib.parse
from collections.abc import Mapping
from typing import Any, Final

import grpc
from google.protobuf import empty_pb2

from coordinator.api.etcd import (
    client_certificates,
    grpc_server,
    http2,
    http2_headers,
    http2_server,
    refusals,
    service,
)
from coordinator.request import context as request_context
from tiercast import errors
from tiercast_core.document import core_params, topology

CLIENT: Final = b"tiercast-client"
CERTIFICATE: Final = b"tiercast-certificate"
PLAIN: Final = b"plain"
"""The value of the header `CERTIFICATE` for a client of the plain-text port."""
CHECK: Final = "/check"
"""The suffix of a method's path that only checks the caller's permission for the method."""
TOKEN_CHARACTERS: Final = 4096  # no valid token is as long


def headers(path: str, context: Any) -> bytes:
    """Return the header block that forwards a client's call to the method with this path."""
    absent = PLAIN if client_certificates.is_plain(context) else b""
    certificate = next(iter(context.auth_context().get(client_certificates.AUTH_PROPERTY, ())), absent)
    return _encode_headers(path, context.peer(), certificate, context.token[:TOKEN_CHARACTERS])


@functools.lru_cache(maxsize=1024)
def _encode_headers(path: str, client: str, certificate: bytes, token: str) -> bytes:
    return http2_headers.encode_headers(
        (":method", "POST"),
        (":scheme", "https"),
        (":path", path),
        ("content-type", "application/grpc"),
        (CLIENT.decode(), client),
        (CERTIFICATE.decode(), certificate.decode().replace("\n", ",")),
        (service.TOKEN, urllib.parse.quote(token, errors="replace")[:TOKEN_CHARACTERS]),
    )


class Receiver:
    """Serves the forwarded calls at one port of the active coordinator."""

    def __init__(self, ctx: request_context.RequestContext, methods: Mapping[str, grpc_server.Method]) -> None:
        self._ctx = ctx
        self._certificates = client_certificates.ClientCertificateChecker(ctx)
        self._accepted: tuple[object, set[bytes]] = None, set()
        """The (immutable) state of the last check, and the coordinators' certificates that it has accepted."""
        self._methods = {path.encode(): method for path, method in methods.items()}
        for path, method in methods.items():
            if method.authorize is not None:
                check = functools.partial(_check_only, method.authorize)
                self._methods[f"{path}{CHECK}".encode()] = grpc_server.Method(bytes, check, method.authorize)

    def begin(self, connection: http2_server.Connection, stream: http2.Stream) -> grpc_server.Call:
        return _Call(connection, stream, self._methods, self)

    def check_sender(self, connection: http2_server.Connection) -> None:
        """Raise `EtcdError` unless the connection comes from a coordinator."""
        state = self._ctx.state
        pem = next(iter(connection.auth_context.get(client_certificates.AUTH_PROPERTY, ())), b"")
        if self._accepted[0] is not state:
            self._accepted = state, set()
        if pem not in self._accepted[1]:
            try:
                name = self._certificates.server_name(pem)
            except errors.IdentityError, errors.NotAllowedError:
                name = ""
            if not any(one.server == name for one in topology.roles_of_type(state.expanded, core_params.MIC)):
                raise refusals.etcd_error(grpc.StatusCode.PERMISSION_DENIED, refusals.NOT_COORDINATOR)
            self._accepted[1].add(pem)


class _Call(grpc_server.Call):
    """A call that a standby makes for its client."""

    def __init__(
        self,
        connection: http2_server.Connection,
        stream: http2.Stream,
        methods: Mapping[bytes, grpc_server.Method],
        receiver: Receiver,
    ) -> None:
        super().__init__(connection, stream, methods)
        self._receiver = receiver

    def start(self) -> None:
        try:
            self._receiver.check_sender(self.connection)
        except errors.TiercastError as error:
            self.reject(error)
        else:
            self.connection.trust()  # the standby limits its clients without credentials
        super().start()

    def peer(self) -> str:
        self._receiver.check_sender(self.connection)  # a stream asks again whenever it rechecks its permission
        return self.stream.headers[CLIENT].decode("latin-1")

    def auth_context(self) -> dict[str, list[bytes]]:
        certificate = self.stream.headers.get(CERTIFICATE)
        if certificate == PLAIN:
            return client_certificates.PLAIN_CONTEXT
        return {client_certificates.AUTH_PROPERTY: [certificate.replace(b",", b"\n")]} if certificate else {}


async def _check_only(authorize: http2_server.Authorize, _request: bytes, call: grpc_server.Call) -> Any:
    await authorize(call)
    return empty_pb2.Empty()
