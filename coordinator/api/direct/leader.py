"""Executes the requests of direct connections on the active coordinator, through the same authentication, route table
and handlers as the requests of the web role.
"""

from typing import Final

import msgspec

from coordinator.api.direct import backend, shortcut
from coordinator.keys import followers, single_keys, streams
from coordinator.mic import dispatch, service
from coordinator.request import context
from coordinator.settings import readers as kv_readers
from tiercast import errors
from tiercast.api import base, frames, kv, readers, routes
from tiercast_core.support import connection_errors

_V = base.Verb
VERBS: Final = frozenset(
    {_V.KV_GET, _V.KV_WATCH, _V.KV_PUT, _V.KV_DELETE, _V.KV_TXN, _V.KV_GRANT, _V.KV_KEEPALIVE, _V.KV_REVOKE, _V.KV_ACK}
)
"""The operations of the route table that a direct connection offers. Every web role offers them too."""
assert all(routes.BY_VERB[verb].path.startswith(routes.KV) for verb in VERBS)
_ORDERED: Final = frozenset({_V.KV_PUT, _V.KV_DELETE, _V.KV_TXN, _V.KV_GRANT, _V.KV_REVOKE})
"""The operations that succeed only through a command that is conditional on the coordinator's term."""
_COUNTED: Final = VERBS | {frames.STREAM, frames.TURN}


class Leader:
    """The `backend.Backend` of the active coordinator."""

    def __init__(self, served: service.Mic) -> None:
        self._ctx, self._run = served.ctx, served.run_authorized
        self._requests = served.ctx.component(streams.DirectService).requests

    async def identify(self, call: base.Call) -> object:
        return await self._run(call, _V.KV_ENDPOINTS, _rights, is_ordered=True)

    async def respond(self, verb: str, call: base.Call) -> msgspec.Struct:
        if verb in VERBS:
            handle = dispatch.VERBS[_V(verb)]
            return await self._run(
                call,
                verb,
                lambda ctx, caller: handle(ctx, caller, call.body),
                is_ordered=verb in _ORDERED,
                may_presume=True,
            )
        if verb != frames.TURN:
            raise errors.NotFoundError(f"a direct connection has no operation {verb!r}", hint="use HTTPS")
        return await self._run(
            call,
            _V.KV_WATCH,
            lambda ctx, caller: streams.wait_for_turn(ctx, caller, dispatch.decode(call.body, kv.AwaitTurn)),
        )

    async def watch(self, call: base.Call) -> backend.Feed:
        async def start(ctx: context.RequestContext, caller: context.Caller) -> backend.Feed:
            return streams.open_feed(ctx, caller, dispatch.decode(call.body, kv.Watch))

        return await self._run(call, _V.KV_WATCH, start)

    def open_shortcut(self, token: str) -> backend.Shortcut | None:
        if self._ctx.kv is None or self._ctx.kv.replica is None:
            return None
        return shortcut.Shortcut(self._ctx, single_keys.Shortcut(self._ctx, connection_errors.Listener.DIRECT, token))

    def try_acknowledge(self, token: str, body: bytes, connection: str) -> bool:
        try:
            return kv_readers.try_record(self._ctx, token, dispatch.decode(body, readers.Ack), connection)
        except errors.TiercastError:
            return False

    def disconnect(self, connection: str, *, by_client: bool) -> None:
        table = self._ctx.component(followers.Reports).table
        table.disconnect(connection, by_client=by_client, now=self._ctx.clock.monotonic())

    def count(self, verb: str, code: str) -> None:
        self._requests[verb if verb in _COUNTED else "unknown", code] += 1


async def _rights(ctx: context.RequestContext, caller: context.Caller) -> object:
    return caller.person, ctx.master_domain
