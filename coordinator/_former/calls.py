"""Implements released functions whose successors take other arguments or return something else.

`names.txt` offers each function under its released name. Tiercast itself must not import this module.
"""

import datetime as dt
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from typing import Any

import msgspec

from coordinator import names
from coordinator.config import expansion, maintenance_windows, model, replica_sets, rollout_settings, standby
from coordinator.config.changes import diff
from coordinator.config.rules import change_rules
from coordinator.mic.config import document_source, plan
from coordinator.mic.request import context
from coordinator.mic.restarts import pending, restart_status
from coordinator.mic.rollout.planning import conditions, policy_inputs, restart_queue
from coordinator.mic.rollout.rules import policy as policies
from coordinator.mic.rollout.tracks.request import ChangeRequest
from coordinator.mic.state import holds
from coordinator.mic.state import state as mic_state
from coordinator.mic.state.rollout_record import Policy, Record
from coordinator.propagation.protocol import messages, objects
from tiercast.common import wording

# --- policies ---------------------------------------------------------------------------------------------------------


def check_options(request: ChangeRequest) -> None:
    """Raise `UsageError` if the rollout options of a request are invalid."""
    policies.check_options(request.kind, request.options)


def policy_of(request: ChangeRequest, document: document_source.Prepared) -> Policy:
    """Combine the options of a request with the `rollout` section of its document."""
    kind = policies.Kind.SOURCE if document.has_new_source else request.kind
    return policies.resolve(kind, request.options, document.document)


def policy_of_0_2(policy: Policy, *, is_migration: bool) -> Policy:
    """Return the policy that a compatibility mode makes of `policy`."""
    if policy.by_site or policy.window:
        return policy
    stages = () if policy.lenient and (policy.confirm_s or is_migration) else policy.stages
    return msgspec.structs.replace(policy, stages=stages, keep_per=policy.keep_per or replica_sets.SYSTEM)


def for_undo(ctx: context.RequestContext, document: model.Document, since: int) -> Policy:
    """Return how many replicas stay up while `document` replaces the revisions after `since`."""
    undone = policy_inputs.undone_keep(ctx, since)
    keep = undone if undone.replicas else policies.keep_of(document)
    return Policy(keep=keep.replicas, keep_per=keep.per)


def with_site_windows(
    ctx: context.RequestContext, policy: Policy, document: model.Document, difference: diff.Difference
) -> Policy:
    """Return the policy of a change, after adding the windows that the affected sites set."""
    if policy_inputs.site_windows(ctx, document, difference) - {policy.window}:
        return msgspec.structs.replace(policy, from_document=True, window=maintenance_windows.PER_SITE)
    respects_windows = policy.respects_windows or maintenance_windows.has_site_windows(document)
    return msgspec.structs.replace(policy, respects_windows=respects_windows)


# --- replicas and their turns -----------------------------------------------------------------------------------------


def on_server(
    expanded: expansion.Expanded,
    server: names.ServerName,
    not_ready: Collection[str] | None,
    sets: Collection[str],
) -> tuple[Counter[str], Counter[str]]:
    """Count the ready replicas and all replicas that a server has in each of `sets`. If `not_ready` is None, no role
    is ready.
    """
    up, total = Counter[str](), Counter[str]()
    for role in (one for one in expanded.by_server.get(server, ()) if one.running):
        by_type = () if expanded.document.roles[role.name].like else (role.type,)
        for name in {replica_sets.name_of(expanded, role), *by_type}.intersection(sets):
            total[name] += 1
            up[name] += not_ready is not None and role.name not in not_ready
    return up, total


async def turns(ctx: context.RequestContext, record: Record) -> dict[names.ServerName, int]:
    """Return the order in which the servers restart in the maintenance window of a rollout."""
    document = await ctx.document(record.version.revision) if record.policy.window else None
    if document is None:
        return {}
    target, keep = ctx.state.content.target, 0 if record.restarts_together else record.policy.keep
    promoted = target.content.restart_policy.promoted if target and target.content.restart_policy else record.promoted
    return await plan.run_in_thread_if_large(
        ctx.state,
        lambda: replica_sets.restart_order(expansion.expand(document), keep, record.policy.keep_per, promoted),
    )


async def delays(
    ctx: context.RequestContext, state: mic_state.State, restart_policy: objects.RestartPolicy
) -> tuple[tuple[names.ServerId, ...], tuple[objects.Freeze, ...]]:
    """Return the queued servers and the freezes for the restart policy of `state`."""
    updated = await restart_queue.update_restart_policy(ctx, state, restart_policy)
    return tuple(sorted(filter(updated.is_queued, ctx.convergence.targets))), updated.frozen


def standby_obstacles(old: expansion.Expanded, new: expansion.Expanded) -> Iterator[change_rules.Obstacle]:
    """Yield an obstacle for each standby group that combines instances with independent data (rule D14)."""
    for standby_group in standby.groups(new).values():
        roles = {str(one): role for one in standby_group.instances if (role := standby.role_of(old, one))}
        if len({role.contest or role.name for role in roles.values()}) > 1:
            title = standby.display_name(standby_group.name)
            message = (
                f"{wording.listing(roles)} would form the group {title}, but they have not been "
                "replicating each other's data"
            )
            step = "set `enabled: false` for the roles whose data may be replaced, and apply that change first"
            yield change_rules.Obstacle("D14", title, message, (step,))


# --- lines of a plan --------------------------------------------------------------------------------------------------


def named(ctx: context.RequestContext, servers: Collection[names.ServerId]) -> str:
    """List all these servers by name, with the offline ones last."""
    view = ctx.convergence
    online = sorted(view.targets[one].name for one in servers if view.facts[one].links)
    offline = sorted(view.targets[one].name for one in servers if not view.facts[one].links)
    parts = (", ".join(online), f"{', '.join(offline)} (offline, on reconnecting)" if offline else "")
    return "; ".join(filter(None, parts))


def opening(ctx: context.RequestContext) -> Iterator[str]:
    """Yield a line with the servers that `--now` would restart, if any server waits for a window."""
    if waiting := restart_status.waiting_for_windows(ctx):
        yield (
            f"with --now, the servers that wait for the maintenance window restart now, in turn: {named(ctx, waiting)}"
        )


def urgent(ctx: context.RequestContext, servers: Collection[names.ServerId]) -> Iterator[str]:
    """Yield the lines that say which waiting changes the `servers` of an urgent change also start."""
    owing = {server: restart for server, restart in pending.restarts_by_server(ctx).items() if server in servers}
    if servers:
        yield f"urgent: these servers start the change now: {named(ctx, servers)}"
    for revision in sorted({number for restart in owing.values() for number in restart.changes}):
        carriers = named(ctx, [server for server, restart in owing.items() if revision in restart.changes])
        record = ctx.state.records.get(revision)
        message = f" ({record.message})" if record is not None and record.message else ""
        yield f"these servers take along the changes that they owe up to revision {revision}{message}: {carriers}"
    if others := len(set(restart_status.waiting_for_windows(ctx)).difference(servers)):
        yield f"the maintenance window stays in force for {wording.count(others, 'other server')}"
    if (running := ctx.state.latest_rollout.in_progress) is not None and not running.activated:
        yield (
            f"the staged rollout of revision {running.version.revision} continues under a new number, "
            "and includes this change"
        )


def next_restarts(
    ctx: context.RequestContext,
    windows: Mapping[names.SiteName, Collection[str]],
    document: model.Document,
    *,
    is_staged: bool,
) -> Iterator[str]:
    """Yield the lines that say when each site restarts next. An empty string in `windows` stands for no window."""
    wall, by_time = ctx.clock.wall(), dict[tuple[float, str], set[str]]()
    thaws = {hold.site: hold.until for hold in holds.unexpired_holds(ctx.state.holds, wall, holds.FREEZE)}
    for site, period in ((site, period) for site, periods in windows.items() for period in periods):
        known = document if site in document.sites else ctx.state.document
        zone, earliest = rollout_settings.timezone(known, site), max(wall, thaws.get(site, wall))
        at = dt.datetime.fromtimestamp(earliest, zone)
        at = maintenance_windows.Window.parse(period).next_opening(earliest, zone) if period else at
        later = (at.timestamp(), f"{at:%a %Y-%m-%d %H:%M} {rollout_settings.zone_name(known, site)}")
        by_time.setdefault((0.0, "now") if later[0] < wall + 1 else later, set()).add(site)
    for (_, text), sites in sorted(by_time.items()):
        yield f"{'earliest' if is_staged else 'next'} restart {text}: {', '.join(sorted(sites))}"


def describe(
    ctx: context.RequestContext,
    record: Record,
    document: model.Document,
    difference: diff.Difference | None = None,
) -> str:
    """Return the lines that explain how a change is rolled out: its stages, its settings and its next restarts."""
    known, policy = ctx.convergence.targets, record.policy
    lines = [
        f"stage {step.stage}: {wording.listing(known[one].name for one in step.servers) or 'no server'}"
        for step in (record.steps if any(step.is_gradual for step in record.steps) else ())
    ]
    if policy.window:
        lines.append(f"maintenance window: {policy.window}; --now overrides it")
    if policy.auto_revert:
        lines.append("auto-revert: the change is reverted if a server fails")
    if policy.confirm_s:
        lines.append(f"confirmation: the change is reverted unless it is confirmed within {policy.confirm_s:g} s")
    if policy.window and difference is not None:
        sites = {entry.site for entry in known.values() if entry.name in difference.affected_servers}
        windows = {site: (conditions.window_of(ctx, policy, document, site),) for site in sites}
        lines += next_restarts(ctx, windows, document, is_staged=len(record.steps) > 1)
    return "\n".join(lines)


# --- acks -------------------------------------------------------------------------------------------------------------


class Verdict:
    """Constructs an `AckState` from the released arguments, which lack the epoch and the sender's versions."""

    _OPTIONAL = (
        *("code", "detail", "roles", "holds", "issuer", "workers", "platform"),
        *("awaited_revision", "wait_reason", "masked_code"),
    )
    state = messages.AckState.for_sending

    def __new__(  # type: ignore[misc]  # callers get the successor
        cls,
        version: names.Version,
        digest: names.Digest,
        level: messages.Level,
        outcome: messages.Outcome,
        *optional: Any,  # noqa: ANN401 the types are those of the fields
        **named: Any,  # noqa: ANN401 as above
    ) -> messages.AckState:
        named.update(zip(cls._OPTIONAL[: len(optional)], optional, strict=True))
        if "holds" in named:
            named["stored_serials"] = named.pop("holds")
        return messages.AckState(version, digest, level, outcome, messages.NO_EPOCH, **named)
