"""Finds the problems that concern the whole system: its rollout, backups, certificate authority, store and
receivers.
"""

import functools
from collections.abc import Iterator

from coordinator.keys import limit_usage
from coordinator.keyspace import transactions
from coordinator.releases.backup import export, losses
from coordinator.releases.revisions import redundancy_warnings, reverts
from coordinator.request import context
from coordinator.restarts import urgent_fixes
from coordinator.servers.members import finish
from coordinator.state import rollout_record
from coordinator.status.problems import deferrals, of_sites, outbox
from coordinator.store import membership, port
from tiercast.api import problems
from tiercast.common import units, wording
from tiercast_core.trust import certificates

FIRST_BACKUP_S = 86400.0  # the time to set up a system
BACKUP_S = 2 * 86400.0  # a nightly backup may fail once
MEMBER_SILENT_S, MEMBER_LAG = 30.0, 1000
DATABASE_RATIO = 0.8  # a full etcd stops configuration changes too, so the warning comes earlier

_Problem = problems.OpenProblem
_validity = functools.lru_cache(maxsize=2)(certificates.validity)


def find_problems(ctx: context.RequestContext, store: port.StoreStatus | None) -> Iterator[_Problem]:
    """Yield the problems. `store` is the store's last known status."""
    wall = ctx.clock.wall()
    for record in ctx.state.unfinished_releases:
        yield from () if record.is_replaced else _of_rollout(record)
    yield from map(_of_revert, reverts.unsettled_reverts(ctx))
    yield from urgent_fixes.open_problems(ctx)
    yield from redundancy_warnings.open_problems(ctx)
    if (until := _validity(ctx.deps.authority.ca_pem)[1]) < wall + of_sites.CERTIFICATE_S:
        yield _Problem(
            problems.CERTIFICATE,
            problems.CERTIFICATE,
            of_sites.expiry_severity(until, wall),
            "the certificate authority must be rotated",
            f"its certificate is valid until {of_sites.format_date(until)}",
            "tiercast server rotation",
        )
    yield from _of_backups(ctx, wall)
    for name, box in ctx.component(outbox.Outboxes).items():
        queue = ctx.component(deferrals.Queues).get(name)
        if failure := box.failure or (queue and queue.failure):
            summary, command = f"the receiver {name} gets no notifications", f"tiercast notify test {name}"
            yield _Problem(
                f"{problems.RECEIVER}/{name}",
                problems.RECEIVER,
                problems.WARNING,
                summary,
                failure,
                command,
            )
    for part, severity, summary, cause, command in _of_store(ctx, store):
        yield _Problem(f"{problems.STORE}/{part}", problems.STORE, severity, summary, cause, command)


def _of_rollout(record: rollout_record.Record | None) -> Iterator[_Problem]:
    """Yield a stopped rollout, or a paused one whose servers would seem to wait only for their windows."""
    if record is not None and record.state is rollout_record.State.STOPPED:
        severity, state = problems.CRITICAL, "has stopped"
    elif record is not None and record.state is rollout_record.State.PAUSED and record.activated:
        severity, state = problems.INFO, "is paused"
    else:
        return
    yield _Problem(
        f"{problems.ROLLOUT}/{record.first_version.revision}",
        problems.ROLLOUT,
        severity,
        f"the rollout of {record.name} {state}",
        record.reason or "an operator must resume it",
        f"tiercast rollout{_app_option_text(record.applications)}",
        applications=record.applications,
    )


def _of_revert(revert: reverts.Revert) -> _Problem:
    reverted = f"revision {revert.revision} was reverted automatically"
    return _Problem(
        f"{problems.ROLLOUT}/{revert.revision}/reverted",
        problems.ROLLOUT,
        problems.CRITICAL,
        f"{reverted}; correct your document and apply it",
        revert.reason.removeprefix(f"{reverted}: "),
        f"tiercast history{_app_option_text(revert.applications)}",
        since=revert.time,
        applications=revert.applications,
    )


def _app_option_text(applications: tuple[str, ...]) -> str:
    return f" --app {applications[0]}" if len(applications) == 1 else ""


def _of_backups(ctx: context.RequestContext, wall: float) -> Iterator[_Problem]:
    last, records = ctx.component(export.Backups).last, ctx.state.records
    if last is None and records:
        since = records[min(records)].issued
        severity = problems.WARNING if abs(wall - since) > FIRST_BACKUP_S else problems.INFO
        summary, cause = "the system has no backup", "no backup has been completed yet"
    elif last is not None and wall > (since := last.created + BACKUP_S):
        severity, summary = problems.WARNING, "the last backup is old"
        cause = f"it was created on {of_sites.format_date(last.created)}"
    elif last is not None and last.created > wall + 3600:  # more than the skew between coordinators
        since, severity, summary = wall, problems.WARNING, "the age of the last backup is unknown"
        cause = f"it is dated {of_sites.format_date(last.created)}, so a clock is or was wrong"
    else:
        return
    command = "tiercast backup create -o backup.tcb"
    yield _Problem(problems.BACKUP, problems.BACKUP, severity, summary, cause, command, since=since)


def _quota_problems(space: transactions.Keyspace) -> Iterator[tuple[str, str, str, str, str]]:
    if space.usage.total_keys > limit_usage.WARNING_RATIO * space.usage.quota_keys:
        cause = f"the number of keys is above {limit_usage.WARNING_RATIO:.0%} of its limit of {space.usage.quota_keys}"
        yield "keys", problems.WARNING, "the key-value store has too many keys", cause, "tiercast kv usage"
    if space.usage.total_bytes > limit_usage.WARNING_RATIO * space.usage.quota_bytes:
        cause = f"the keys use more than {limit_usage.WARNING_RATIO:.0%} of their quota"
        yield "quota", problems.WARNING, "the key-value store is nearly full", cause, "tiercast kv usage"


def _of_store(ctx: context.RequestContext, store: port.StoreStatus | None) -> Iterator[tuple[str, str, str, str, str]]:
    status = "tiercast store status"
    if ctx.recovery:
        yield "recovery", problems.CRITICAL, "the store needs recovery", ctx.recovery, "tiercast store recover"
    if former := sorted(ctx.component(finish.FormerMembers)):
        cause = f"{wording.listing(former)} cannot delete it while offline, so a lost machine must be revoked"
        yield (
            "move",
            problems.WARNING,
            "a former coordinator has the store",
            cause,
            f"tiercast server expel {former[0]}",
        )
    if lost := ctx.component(losses.Losses).secrets:
        cause = f"{wording.listing(lost)} must be set again"
        yield (
            "secrets",
            problems.WARNING,
            "the store has lost secrets",
            cause,
            f"tiercast secret put {lost[0]}",
        )
    if ctx.kv is not None:
        yield from _quota_problems(ctx.kv)
    for usage in limit_usage.measure_coordinator(ctx):
        if usage.is_near_limit:
            part = usage.scope.problem_prefix + usage.noun.replace(" ", "-")
            yield part, problems.WARNING, usage.summary, usage.cause, usage.scope.command
    if store is None:
        return
    yield from _of_database(ctx, store)
    if store.alarms:
        yield "alarms", problems.CRITICAL, "the store reports an alarm", "; ".join(store.alarms), status
    yield from _of_members(ctx, store)


def _of_members(ctx: context.RequestContext, store: port.StoreStatus) -> Iterator[tuple[str, str, str, str, str]]:
    status = "tiercast store status"
    for one in store.members:
        if one.slow_s:
            server = member_server(ctx, one) or one.member
            cause = f"a sync of the store's journal on {server} takes {one.slow_s:.1f} s"
            yield f"disk/{server}", problems.WARNING, f"the disk of {server} is slow", cause, status
    behind = [
        (member_server(ctx, one) or one.address or one.member) + (f" ({one.note})" if one.note else "")
        for one in store.members
        if (one.silent_s or 0.0) > MEMBER_SILENT_S
        or one.is_receiving_snapshot
        or (one.matched is not None and store.committed - one.matched > MEMBER_LAG)
    ]
    if behind:
        cause = f"members that lag or do not respond: {wording.listing(behind)}"
        yield "members", problems.WARNING, "the store may not survive another failure", cause, status


def member_server(ctx: context.RequestContext, member: port.MemberStatus) -> str:
    """Return the server of a member. An ID without a server belongs to the only member, which runs in this process."""
    if isinstance(ctx.store, port.External):
        return ""
    parsed = membership.parse_member(member.member)
    target = ctx.convergence.targets.get(ctx.deps.server_id if parsed is None else parsed.server)
    return "" if target is None else target.name


def _of_database(ctx: context.RequestContext, store: port.StoreStatus) -> Iterator[tuple[str, str, str, str, str]]:
    """Yield a problem if the database of a store in etcd is nearly full, or if its size is unknown."""
    if not isinstance(ctx.store, port.External):
        return
    space, status = ctx.store.space, "tiercast store status"
    if space is None and store.members:
        cause = "etcd has no quota or does not serve /metrics at its client address, so no warning precedes a full etcd"
        yield "size", problems.INFO, "the free space of etcd is unknown", cause, status
    elif space is not None and space.file_bytes > DATABASE_RATIO * space.quota_bytes:
        is_fragmented = space.used_bytes <= DATABASE_RATIO * space.quota_bytes
        remedy = "defragment etcd" if is_fragmented else "compact and defragment etcd"
        cause = (
            f"its database has more than {DATABASE_RATIO:.0%} of its quota of {units.format_size(space.quota_bytes)}; "
            f"{remedy}, or raise its --quota-backend-bytes"
        )
        yield "database", problems.WARNING, "etcd is nearly full", cause, status
