"""Serves the etcd port of a coordinator, which may begin as a standby's port and then become the leader's.

A standby ends TLS and HTTP itself, because a TLS session with the leader would end with the leader. Its clients would
then move their streams to the only connection that still looks open, which is the one to the failed machine.

A standby connects to the leader's etcd port, and asks in ALPN for a protocol of its own. If the leader does not select
that protocol, the standby passes the bytes of new connections through instead.
"""

import socket
from collections.abc import Awaitable, Callable

from coordinator.api.etcd import json_gateway, leader_route, listener, service, standby_service
from coordinator.api.http import connections
from coordinator.mic import service as mic_service


class Port(listener.Listener):
    """One etcd port of a coordinator. It is a standby's port until `lead` is called."""

    def __init__(
        self,
        peering: leader_route.Peering,
        pass_through: Callable[[socket.socket], Awaitable[None]],
        *,
        certificates: bool = True,
    ) -> None:
        """Create the port. `pass_through` copies the bytes of a connection to and from the leader until it ends."""
        super().__init__(None, certificates=certificates)
        self._own, self._pass_through = peering.own, pass_through
        # The leader decides whether a client needs a certificate, so both must have the same setting.
        self._protocol = "tiercast-standby" if certificates else "tiercast-standby-tokens"
        self.route = leader_route.Route(peering, self._protocol, self)
        self._forwarder = standby_service.Forwarder(self.route)
        gateway = json_gateway.Gateway(self._forwarder, listener.ROWS)
        self.install(self._forwarder.grpc_methods(listener.ROWS), gateway.serve)

    def lead(self, served: mic_service.Mic) -> service.Service:
        own = super().lead(served)
        self._forwarder.take_over(own)
        return own

    async def divert(
        self, connected: socket.socket, client: connections.ClientConnection, protocols: tuple[bytes, ...]
    ) -> bool:
        if self._protocol.encode() in protocols:
            if self.route.is_closed:  # a standby never forwards the calls of another standby
                await self.http2.serve(connected, self._own.context_for(self._protocol, server_side=True), client)
            return True
        try:
            if self.route.is_closed or await self.route.can_forward():
                return False
        except TimeoutError:
            if protocols and b"http/1.1" not in protocols:
                raise  # a gRPC client then tries another coordinator
            return False  # `/livez` must succeed without a leader
        client.begun = True
        with self.http2.client_connections.mark_busy(client.inner):
            await self._pass_through(connected)
        return True

    def has_clients(self) -> bool:
        return bool(len(self.http2.client_connections))

    def disconnect_clients(self) -> None:
        """Close the connections whose calls this port serves or forwards."""
        for connection in tuple(self.http2.connections):
            connection.abort()
        self.http2.client_connections.abort_established()

    async def close(self) -> None:
        await super().close()
        self.route.close()
