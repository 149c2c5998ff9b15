"""Describes the store's members and the use of its quota."""

from typing import Final

from coordinator.keys import operations
from coordinator.request import context
from coordinator.status.problems import of_system
from coordinator.store import port
from tiercast.api import browsing, kv

SILENT_S: Final = 5.0  # many heartbeats; a problem opens only if the silence lasts


async def describe(ctx: context.RequestContext, caller: context.Caller, request: kv.Nothing) -> browsing.StoreView:
    """Describe the store. Raises `NeedsRecoveryError` if the store needs recovery, or any error of the store."""
    usage, status = await operations.usage(ctx, caller, request), await ctx.store.status()
    members = (_member(ctx, status, member) for member in status.members)
    return browsing.StoreView(
        backend=status.backend,
        members=tuple(sorted(members, key=lambda member: member.name)),
        keys=usage.keys,
        size_bytes=usage.size_bytes,
        quota_keys=usage.quota_keys,
        quota_bytes=usage.quota_bytes,
        history_entries=usage.history_entries,
        history_bytes=usage.history_bytes,
    )


def _member(ctx: context.RequestContext, status: port.StoreStatus, member: port.MemberStatus) -> browsing.StoreMember:
    server = of_system.member_server(ctx, member)
    return browsing.StoreMember(
        name=server or member.address or member.member,
        state=member_state(status, member),
        server=server,
        silent_s=member.silent_s,
        note=member.note,
    )


def member_state(status: port.StoreStatus, member: port.MemberStatus) -> str:
    """Return the value of `StoreMember.state`."""
    if member.member == status.leader:
        return "leader"
    if member.silent_s is None or member.matched is None:
        return "unknown"
    if member.silent_s > SILENT_S:
        return "silent"
    return "lagging" if status.committed - member.matched > of_system.MEMBER_LAG else "follower"
