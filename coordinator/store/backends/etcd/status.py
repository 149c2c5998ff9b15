"""Reads the status of a store in etcd. The status is available even without a quorum, but the etcd user's
permissions may hide parts of it.

Since versions 3.4.42, 3.5.28 and 3.6, etcd reports its status only to users with the root role. Some releases
restrict the member list too.
"""

import asyncio
from typing import Final

from coordinator.store import commands, port
from coordinator.store.backends.etcd import administration, gateway, keys, members, messages, transactions
from tiercast import errors

LOCAL_S: Final = 1.0
HIDDEN: Final = "etcd reports its size, log and leader only to users with the root role"


async def read(
    through: gateway.Gateway, location: transactions.DataLocation, compacted: int, known_keys: int = 0
) -> port.StoreStatus:
    """Return the store's status from the first etcd member that responds. If no member responds, raise the last
    member's error. With `known_keys`, the keys are not counted.
    """
    member = await _first_responding_member(through)
    start = location.keys.to_etcd_key(b"")
    data = {
        "key": start, "range_end": location.keys.range_end(b""), "count_only": True, "serializable": True,
    }  # fmt: skip
    guard = {"key": keys.guard_key(location.prefix), "serializable": True}
    try:
        counted, guard_range, status, group = await asyncio.gather(
            through.call_member(member, messages.RANGE, guard if known_keys else data, messages.Range),
            through.call_member(member, messages.RANGE, guard, messages.Range),
            _request_if_allowed(through, member, messages.STATUS, {}, messages.Status),
            _request_if_allowed(through, member, messages.MEMBERS, {}, messages.Members),
        )
        etcd_status = status or await _unprivileged_status(through, member, counted.header)
    except members.RequestError as error:
        raise error.error from None
    current_guard = administration.decode_guard(guard_range)
    return port.StoreStatus(
        backend="etcd",
        members=_member_statuses(group, member, counted.header),
        leader=f"{etcd_status.leader:x}" if etcd_status.leader else None,
        revision=location.keys.store_revision(counted.header.revision),
        compacted=max(compacted, location.revision_offset),
        size_bytes=etcd_status.db_size_in_use,
        keys=known_keys or counted.count,
        term=etcd_status.raft_term,
        committed=etcd_status.raft_index,
        applied=etcd_status.raft_applied_index,
        sealed=current_guard is None or current_guard.root != location.root,
        shared=True,
        alarms=etcd_status.errors,
        level=0 if current_guard is None else current_guard.level,
        next_level=0 if current_guard is None else max(current_guard.level, commands.LEVEL),
        hidden="" if status else HIDDEN,
    )


async def _first_responding_member(through: gateway.Gateway) -> members.Member:
    last: errors.TiercastError = errors.NoQuorumError("no request could be sent to etcd")
    for _ in range(len(through.members)):
        member = through.members.current
        try:
            await through.members.probe(member, through.timeout_s(LOCAL_S))
        except members.RequestError as error:
            last = error.error
            through.members.mark_failed(member)
        else:
            return member
    raise last


async def _request_if_allowed[A](
    through: gateway.Gateway, member: members.Member, path: str, request: messages.Message, answer: type[A]
) -> A | None:
    """Send a request to one member and return the response, or None if this user lacks the permission."""
    try:
        return await through.call_member(member, path, request, answer)
    except members.RefusedError as refused:
        if isinstance(refused.error, errors.NotAllowedError):
            return None
        raise


async def _unprivileged_status(
    through: gateway.Gateway, member: members.Member, header: messages.Header
) -> messages.Status:
    """Return the part of the status that a user without the root role can get: the term and the alarms."""
    alarms = await _request_if_allowed(through, member, messages.ALARMS, {"action": "GET"}, messages.Alarms)
    active_alarms = () if alarms is None else alarms.alarms
    return messages.Status(
        raft_term=header.raft_term,
        errors=tuple(f"memberID:{alarm.memberID} alarm:{alarm.alarm}" for alarm in active_alarms),
    )


def _member_statuses(
    group: messages.Members | None, responder: members.Member, header: messages.Header
) -> tuple[port.MemberStatus, ...]:
    """Return the status of each etcd member. If etcd did not provide the member list, return only the member that
    responded.
    """
    if group is None:
        return (port.MemberStatus(f"{header.member_id:x}", responder.endpoint),)
    return tuple(
        port.MemberStatus(f"{member.ID:x}", " ".join((member.name, *member.clientURLs))) for member in group.members
    )
