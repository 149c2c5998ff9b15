"""Describes the running system to the compiler, which takes the defaults of a document from it."""

import contextvars

import anyio.to_thread

from coordinator.config import model
from coordinator.config.compiler import running
from coordinator.host import compatibility
from coordinator.mic.request import context
from coordinator.mic.state import membership
from tiercast.api import base, kv

REQUESTED_MODE = contextvars.ContextVar("requested_mode", default=compatibility.OFF)
"""The compatibility mode that the current request asks for."""


class TemplateCompatibility:
    """The part of the system's compatibility mode that only the coordinator needs to know."""

    is_mode_0_3 = False


def recent_mode(ctx: context.RequestContext) -> str:
    """Return the compatibility mode 0.5 or 0.6 if the system, this server or the current request is in it."""
    target = ctx.state.content.target
    published = compatibility.OFF if target is None else target.content.recent_mode
    return compatibility.combined_recent_mode(published, REQUESTED_MODE.get(), ctx.deps.server_mode())


def has_commands_0_6(ctx: context.RequestContext) -> bool:
    """Return whether the system or this server is in the compatibility mode 0.6-commands."""
    target = ctx.state.content.target
    return (target is not None and target.content.commands_0_6) or ctx.deps.server_mode() == compatibility.COMMANDS_0_6


def follows_commands_0_6(ctx: context.RequestContext) -> bool:
    """Like `has_commands_0_6`, but the current request may select the mode too."""
    return has_commands_0_6(ctx) or REQUESTED_MODE.get() == compatibility.COMMANDS_0_6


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
    is_requested = compatibility.MODE_0_3 in {REQUESTED_MODE.get(), ctx.deps.server_mode()}
    is_mode_0_3 = is_requested or ctx.component(TemplateCompatibility).is_mode_0_3
    is_mode_0_5 = recent_mode(ctx) == compatibility.MODE_0_5
    return running.RunningSystem(body, frozenset(document.servers.keys() - joined), is_mode_0_3, is_mode_0_5)


async def show(ctx: context.RequestContext, _caller: context.Caller, _request: kv.Nothing) -> base.Basis:
    """Return what a client needs to compile a document in the same way as the coordinator."""
    system = await from_context(ctx)
    return base.Basis(system.body.decode(), tuple(sorted(system.absent)), system.is_mode_0_3, system.is_mode_0_5)
