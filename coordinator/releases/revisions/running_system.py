"""Describes the running system to the compiler, which takes the defaults of a document from it."""

import anyio.to_thread

from coordinator.request import context
from coordinator.state import membership
from tiercast.api import base, kv
from tiercast_core.document import model
from tiercast_core.document.compiler import running


async def from_context(ctx: context.RequestContext) -> running.RunningSystem:
    """Return the active document. During a migration, return its destination, because the steps have
    temporary roles.
    """
    state = ctx.state
    document, body, latest = state.document, state.body, state.latest_rollout
    if latest.in_progress is not None and latest.migration is not None and latest.documents is not None:
        document = latest.documents.ends(latest.migration)[1]
        body = await anyio.to_thread.run_sync(model.canonical, document)
    members = membership.by_name(state.content)
    joined = {name for name, admission in members.items() if membership.is_enrolled(admission.server_id)}
    return running.RunningSystem(body, frozenset(document.servers.keys() - joined))


async def show(ctx: context.RequestContext, _caller: context.Caller, _request: kv.Nothing) -> base.Basis:
    """Return what a client needs to compile a document in the same way as the coordinator."""
    system = await from_context(ctx)
    return base.Basis(system.body.decode(), tuple(sorted(system.absent)))
