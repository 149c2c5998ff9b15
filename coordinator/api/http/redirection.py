"""Sends clients away from the addresses of a web role that are about to close, and finds those that remain.

A client counts while it has a request with a token in progress. A client of the key-value API also counts while it
keeps an idle connection, as it does between the renewals of a lease. The web UI does not count.
"""

import dataclasses
import math
from collections.abc import Awaitable, Callable

from aiohttp import hdrs, web

from coordinator.api.http import forwarding
from tiercast.api import routes
from tiercast.connection import api_client
from tiercast_core import effects
from tiercast_core.propagation.protocol import api_clients
from tiercast_core.trust import tokens

INTERRUPT_S = 5.0  # between the interruptions of watches, each of which lets a client try the new address
_SWEEP_CONNECTIONS = 64  # closed connections are forgotten once they may be half of at least this many


@dataclasses.dataclass(slots=True)
class _Use:
    """The current or last request of a connection."""

    client: api_clients.Client
    local_address: str
    is_stream: bool = False


class Redirection:
    """The closing addresses of one web role, and their clients."""

    def __init__(self, clock: effects.Clock, replacement: Callable[[str], str]) -> None:
        """`replacement` returns the role's URL for one of its former addresses, and an empty string for any other."""
        self._clock, self._replacement = clock, replacement
        self.successor = ""
        """The URL that replaces all addresses of the role, if there is one."""
        self._uses: dict[web.RequestHandler, _Use] = {}
        self._sweep_at = _SWEEP_CONNECTIONS
        self._recent: set[api_clients.Client] = set()
        self._interrupted_at = -math.inf

    def attach(self, app: web.Application) -> None:
        app.middlewares.insert(0, self._track)
        app.on_response_prepare.append(self._add_header)

    def redirect(self, request: api_clients.Redirect, forwarder: forwarding.Forwarder) -> api_clients.Remaining:
        """Announce the successor from now on, and return the remaining clients."""
        self.successor = request.successor
        self._forget_closed()
        uses = {protocol: use for protocol, use in self._uses.items() if self._new_url(use.local_address)}
        for protocol in uses:
            protocol.keep_alive(True)
        if uses and self._clock.monotonic() - self._interrupted_at >= INTERRUPT_S:
            self._interrupted_at = self._clock.monotonic()
            forwarder.end_watches()
            for protocol, use in uses.items():
                if use.is_stream and protocol.transport is not None:
                    protocol.transport.close()
        clients, self._recent = self._recent.union(use.client for use in uses.values()), set()
        return api_clients.Remaining(tuple(sorted(clients)[: api_clients.LISTED]))

    def _new_url(self, local_address: str) -> str:
        return self.successor or self._replacement(local_address)

    def _forget_closed(self) -> None:
        self._uses = {protocol: use for protocol, use in self._uses.items() if protocol.transport is not None}
        self._sweep_at = max(_SWEEP_CONNECTIONS, 2 * len(self._uses))

    @web.middleware
    async def _track(
        self, request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
    ) -> web.StreamResponse:
        token_id = tokens.public_id(request.headers.get(hdrs.AUTHORIZATION, "").partition(" ")[2].strip())
        if token_id is None:
            return await handler(request)
        if len(self._uses) >= self._sweep_at:
            self._forget_closed()
        use = _Use(api_clients.Client(request.remote or "", token_id), _local_address(request))
        self._uses[request.protocol] = use
        response = await handler(request)
        is_authenticated = response.status != web.HTTPUnauthorized.status_code
        if not (is_authenticated and request.path.startswith(routes.KV)):
            self._uses.pop(request.protocol, None)
        if is_authenticated and self._new_url(use.local_address) and len(self._recent) < api_clients.LISTED:
            self._recent.add(use.client)
        return response

    async def _add_header(self, request: web.Request, response: web.StreamResponse) -> None:
        if url := self._new_url(_local_address(request)):
            response.headers[api_client.MOVED] = url
        if (use := self._uses.get(request.protocol)) is not None:
            use.is_stream = not isinstance(response, web.Response)


def _local_address(request: web.Request) -> str:
    name = None if request.transport is None else request.transport.get_extra_info("sockname")
    return name[0] if name else ""
