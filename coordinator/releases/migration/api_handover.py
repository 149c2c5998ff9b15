"""Delays a migration step that closes an address of the API until the connected clients have left that address.

The web roles announce the new address, and list the clients that still use a closing one. A client with a direct
connection sends nothing to a web role, so the coordinator asks it to connect again, which it does through a web role.
"""

import math
from collections.abc import Mapping

from coordinator.auth import accounts
from coordinator.keys import streams
from coordinator.releases.migration import admin_endpoints as endpoint_usage
from coordinator.releases.revisions import plan
from coordinator.request import context, server_requests
from coordinator.state import rollout_record
from tiercast.common import wording
from tiercast.connection import migration_text
from tiercast_core import names
from tiercast_core.document import admin_access, expansion
from tiercast_core.document.migration import admin_endpoints, kinds, steps
from tiercast_core.propagation import operations
from tiercast_core.propagation.protocol import api_clients, messages

WAIT_S = 30.0
QUIET_S = 3.0  # a client that is between two connections has opened the next one by then
RESPONSE_S = 2.0  # other changes wait for the web roles' responses
NAMED = 20

_Endpoint = admin_access.AdminEndpoint


class Handover:
    """The wait for the clients before one step."""

    def __init__(self, record: rollout_record.Record) -> None:
        self._position, self._may_pause = _position(record), not record.reverted_automatically
        self._started_at = self._in_use_at = math.inf
        self._was_paused = self._has_notified_direct_clients = False

    def is_for(self, record: rollout_record.Record) -> bool:
        return self._position == _position(record)

    def note_halt(self, record: rollout_record.Record) -> None:
        """Let the step pass once an operator has resumed the migration after the pause for its clients. After any
        other halt, the wait begins again.
        """
        self._started_at = self._in_use_at = math.inf
        self._was_paused |= migration_text.is_paused_for_clients(record.is_paused_for_clients, record.reason)

    async def delay(self, ctx: context.RequestContext, step: steps.Step) -> steps.Step | steps.Wait:
        """Return the step if it may be taken now, and otherwise what it waits for."""
        links = {
            (child.admit.server, child.hello.name): link
            for link, child in ctx.master.publisher.children.items()
            if child.hello.kind is messages.ChildKind.WS
        }
        if self._was_paused or step.action is not None or not links:
            return step
        after = await plan.run_in_thread_if_large(ctx.state, expansion.expand, step.document)
        move = admin_endpoints.find_move(
            ctx.state.expanded,
            after,
            ctx.component(endpoint_usage.EndpointUsage).endpoints,
            plan.offline_servers(ctx, ctx.state.document),
        )
        if move is None:
            return step
        remaining, now = await self._redirect(ctx, move, links), ctx.clock.monotonic()
        if self._started_at == math.inf:
            self._started_at = self._in_use_at = now
        if remaining:
            self._in_use_at = now
        elif now - self._in_use_at >= QUIET_S:
            return step
        text, listed = f"the connected clients have turned to {move.url}", wording.listing(remaining, NAMED)
        if remaining and now - self._started_at >= WAIT_S:
            if not self._may_pause:  # an automatic return must work without an operator
                return step
            reason = (
                f"clients still use an address of the API that the next step closes: {listed}; restart them with "
                f"TIERCAST_SERVER={move.url}, or they lose their connection"
            )
            return steps.Wait((kinds.Precondition(text, closed=reason, pauses=True),))
        return steps.Wait((kinds.Precondition(text, closed=listed or "no client remains"),))

    async def _redirect(
        self,
        ctx: context.RequestContext,
        move: admin_endpoints.Move,
        links: Mapping[tuple[names.ServerName, str], names.LinkId],
    ) -> list[str]:
        """Send the clients to the new address, and describe those that remain."""
        requests: dict[_Endpoint, tuple[server_requests.Peer, api_clients.Redirect]] = {
            one: (links[one.server, one.role], api_clients.Redirect(move.url if one in move.removed else ""))
            for one in admin_access.endpoints(
                ctx.state.expanded
            )  # the others may have a successor from before an abort
            if (one.server, one.role) in links
        }
        responses = await ctx.servers.call_each(operations.WS_REDIRECT, requests, RESPONSE_S)
        clients, unknown = set[api_clients.Client](), list[str]()
        for endpoint in move.closing:
            if isinstance(response := responses.get(endpoint), api_clients.Remaining):
                clients.update(response.clients)
            else:
                is_older = response is not None and response.is_unsupported
                cause = "runs an older version" if is_older else "does not respond"
                unknown.append(f"any clients of {endpoint.role} on {endpoint.server}, which {cause}")
        direct = ctx.component(streams.DirectService)
        if not unknown and not self._has_notified_direct_clients:
            self._has_notified_direct_clients = True
            direct.ask_to_reconnect()
        clients.update(direct.list_pending_clients())
        return [*unknown, *[await _describe(ctx, client) for client in sorted(clients)[: api_clients.LISTED]]]


def _position(record: rollout_record.Record) -> object:
    return record.id, record.migration and (record.migration.done, record.migration.back)


async def _describe(ctx: context.RequestContext, client: api_clients.Client) -> str:
    token = await accounts.find_token(ctx.store, client.token_id)
    return f"{'a client' if token is None else token.name} at {client.source} with token {client.token_id}"
