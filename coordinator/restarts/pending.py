"""Maintains the list of changes that servers still owe, with the conditions of their restarts. The signed target holds
the list, and `protocol.restarts` interprets it.

Invariants:

- A server stays in the list until it has acknowledged the change, whether or not it is connected.
- After an activation, the earlier changes of a server are combined into at most three entries, so the list does not
  grow while a site stays offline.
"""

import functools
from collections.abc import Iterable, Iterator, Mapping, Sequence

import msgspec

from coordinator.request import context, tracks
from coordinator.state import state as mic_state
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import maintenance_windows, model, topology
from tiercast_core.propagation.protocol import by_application, effective, messages, objects, restarts

_ORDER = tuple[int, int]
_SUSPENDED = "held "
_FIX = 0  # the first of the parts into which `compact_changes` divides a server's changes


class PendingChange(msgspec.Struct, frozen=True):
    """A pending change, with the servers that may not have started it."""

    change: objects.PendingChange
    servers: frozenset[names.ServerName]


class Restart(msgspec.Struct, frozen=True):
    """The restart that a server owes."""

    revision: int
    """The revision that the server will start."""
    conditions: objects.RestartConditions
    """The combined conditions, with the text of the server's own maintenance window."""
    changes: tuple[int, ...]
    """The revisions of the changes that the server owes."""
    fix: int = 0
    """The revision of an urgent fix that the offline server will start first, once it has received the target."""


class _DecodeCache:
    """Caches the decoded list of the most recent target, because every status request reads it."""

    is_per_track = True

    def __init__(self) -> None:
        self.key: object = None
        self.changes: tuple[PendingChange, ...] = ()
        self.by_server: Mapping[names.ServerName, Sequence[objects.PendingChange]] = {}
        self.restarts: dict[names.ServerId, tuple[object, Restart | None]] = {}
        """The restart of each server, with the running revisions for which it was computed."""
        self.site_windows: dict[names.SiteName, str] = {}


def _decode_cache(ctx: context.RequestContext, state: mic_state.State) -> _DecodeCache:
    cache, signed = ctx.component(_DecodeCache), state.content.target
    if cache.key is not signed:
        cache.key, cache.changes = signed, () if signed is None else _decode(signed.content, state.document)
        cache.by_server, cache.restarts, cache.site_windows = _by_server(cache.changes), {}, {}
    return cache


def _decode(target: objects.Target, document: model.Document) -> tuple[PendingChange, ...]:
    restart_policy = target.restart_policy
    if restart_policy is None:
        return ()
    if restart_policy.pending is None:  # a stored target of 0.3.0 has one window for all servers
        conditions = restart_policy.conditions_of_0_3
        pointers = filter(None, (target.active, target.prepared))
        return tuple(
            PendingChange(objects.PendingChange(one.revision, conditions), frozenset(document.servers))
            for one in pointers
        )
    ordered = sorted(document.servers)
    return tuple(_with_decoded_servers(one, ordered) for one in restart_policy.pending)


def _with_decoded_servers(change: objects.PendingChange, ordered: Sequence[names.ServerName]) -> PendingChange:
    servers = restarts.selected_servers(change, ordered)
    return PendingChange(msgspec.structs.replace(change, listed=b"", others=()), servers)


def _by_server(changes: Iterable[PendingChange]) -> dict[names.ServerName, list[objects.PendingChange]]:
    result: dict[names.ServerName, list[objects.PendingChange]] = {}
    for owed in changes:
        for server in owed.servers:
            result.setdefault(server, []).append(owed.change)
    return result


def by_server(
    target: objects.Target, active: model.Document
) -> Mapping[names.ServerName, Sequence[objects.PendingChange]]:
    """Return the pending changes of each server under a target whose active revision has this document."""
    return _by_server(_decode(target, active))


def changes_of(ctx: context.RequestContext, state: mic_state.State) -> tuple[PendingChange, ...]:
    """Return the pending changes in the target of `state`."""
    return _decode_cache(ctx, state).changes


def returns_of(state: mic_state.State) -> list[tuple[int, PendingChange]]:
    """Return the entries of `Target.returns`, each as the unconfirmed revision and the servers that would leave it."""
    returns = () if state.content.target is None else state.content.target.content.returns
    ordered = sorted(state.document.servers) if returns else []
    return [(one.unconfirmed, _with_decoded_servers(one.waiting, ordered)) for one in returns]


def encode_changes(changes: Iterable[PendingChange], document: model.Document) -> tuple[objects.PendingChange, ...]:
    """Return the pending changes in the form for a target whose active revision has this document."""
    listed = [owed for owed in changes if owed.servers]
    ordered = sorted(document.servers) if listed else []
    return tuple(restarts.with_servers(owed.change, owed.servers, ordered) for owed in listed)


def group_by_conditions(
    revision: int, conditions: Mapping[names.ServerName, objects.RestartConditions], application: str = ""
) -> tuple[PendingChange, ...]:
    """Return the entries for one change, with one entry for all servers that have the same conditions."""
    groups: dict[objects.RestartConditions, set[names.ServerName]] = {}
    for server, own in sorted(conditions.items()):
        groups.setdefault(own, set()).add(server)
    return tuple(
        PendingChange(objects.PendingChange(revision, own, application=application), frozenset(servers))
        for own, servers in groups.items()
    )


def copy_for_application(owed: PendingChange, application: str) -> PendingChange:
    """Return a copy of an entry for another application."""
    return PendingChange(msgspec.structs.replace(owed.change, application=application), owed.servers)


def with_conditions(owed: PendingChange, **changes: object) -> PendingChange:
    """Return a copy of an entry with some of its conditions replaced."""
    conditions = msgspec.structs.replace(owed.change.conditions, **changes)
    return PendingChange(msgspec.structs.replace(owed.change, conditions=conditions), owed.servers)


def with_suspended_urgency(owed: PendingChange) -> PendingChange:
    """Return an urgent entry in a form that obeys a hold. A server agent treats an unknown kind as an
    immediate change.
    """
    return with_conditions(owed, kind=_SUSPENDED + owed.change.conditions.kind)


def is_suspended(conditions: objects.RestartConditions) -> bool:
    """Return whether these conditions come from `with_suspended_urgency`."""
    return conditions.kind.startswith(_SUSPENDED)


def with_restored_urgency(changes: Iterable[PendingChange]) -> tuple[PendingChange, ...]:
    """Undo `with_suspended_urgency` for all entries."""
    return tuple(
        with_conditions(owed, kind=owed.change.conditions.kind.removeprefix(_SUSPENDED))
        if is_suspended(owed.change.conditions)
        else owed
        for owed in changes
    )


# --- what one server owes ---------------------------------------------------------------------------------------------


def running_revision(ctx: context.RequestContext, server: names.ServerId, application: str = "") -> int:
    """Return the revision that a server last reported as running, or 0 if that is unknown. Until a new machine has
    reported, the server that it replaces counts. Without an `application`, the result is the oldest revision of the
    applications of `ctx`.
    """
    facts = ctx.convergence.facts[server]
    oldest = (facts.ack is None and _predecessor_version(ctx, server, application)) or facts.oldest
    if application and facts.ack is not None and facts.ack.applications and facts.ack.version == oldest:
        own = by_application.ack_for_applications(facts.ack, (application,))
        oldest = oldest if own.outcome is messages.Outcome.REFUSED else own.version
    return oldest.revision if oldest.generation == ctx.state.version.generation else 0


def last_version(ctx: context.RequestContext, server: names.ServerId) -> names.Version | None:
    """Return the version that a server, or the machine that it has replaced, last reported as running."""
    facts = ctx.convergence.facts.get(server)
    if facts is None or facts.ack is None:
        return _predecessor_version(ctx, server)
    return None if facts.oldest == names.NO_VERSION else facts.oldest


def is_last_version_lost(ctx: context.RequestContext, server: names.ServerId) -> bool:
    """Return whether a server may have run before the last recovery, and has not reported a revision of the present
    history. Until a new machine has reported, the server that it replaces counts.
    """
    generation = ctx.state.version.generation
    if (version := last_version(ctx, server)) is not None:
        return version.generation != generation
    is_older = ctx.state.content.admissions[server].content.serial.generation < generation
    return is_older or (generation > 1 and _predecessor(ctx, server) is not None)


class _Predecessors:
    """Caches the membership records of the revoked servers by name."""

    def __init__(self) -> None:
        self.admissions: object = None
        self.by_name: dict[names.ServerName, objects.Admission] = {}


def _predecessor(ctx: context.RequestContext, server: names.ServerId) -> objects.Admission | None:
    """Return the membership record of the revoked server whose name `server` has taken over."""
    cache, admissions = ctx.component(_Predecessors), ctx.state.content.admissions
    if cache.admissions is not admissions:
        records = (one.content for one in admissions.values() if one.content.state is objects.AdmissionState.EXPELLED)
        cache.admissions = admissions
        cache.by_name = {one.name: one for one in sorted(records, key=lambda one: one.serial)}
    entry = ctx.convergence.targets.get(server)
    return None if entry is None else cache.by_name.get(entry.name)


def _predecessor_version(
    ctx: context.RequestContext, server: names.ServerId, application: str = ""
) -> names.Version | None:
    """Return the last version of the revoked server whose name `server` has taken over."""
    revoked = _predecessor(ctx, server)
    if revoked is None or revoked.last_ran is None:
        return None
    wanted = (application,) if application else ctx.applications
    return min((revoked.applications_ran.get(name, revoked.last_ran) for name in wanted), default=revoked.last_ran)


def earlier_running_revisions(ctx: context.RequestContext) -> dict[int, set[names.ServerId]]:
    """Return the earlier revisions that servers keep running while they wait for a change, each with its servers."""
    result: dict[int, set[names.ServerId]] = {}
    ctx = ctx.root
    for server in restarts_by_server(ctx):
        changes = _decode_cache(ctx, ctx.state).by_server[ctx.convergence.targets[server].name]
        for application in {change.application for change in changes}:
            if (revision := running_revision(ctx, server, application)) in ctx.state.records:
                result.setdefault(revision, set()).add(server)
    return result


def has_pending_restarts(ctx: context.RequestContext) -> bool:
    """Return whether any server may owe a restart with conditions."""
    return bool(_decode_cache(ctx, ctx.state).by_server)


def restart_of(
    ctx: context.RequestContext, server: names.ServerId, state: mic_state.State | None = None
) -> Restart | None:
    """Return the restart that a server owes under `state`, or None if the server owes no restart with conditions. The
    default is the committed state. If several applications owe a restart, one that waits for a window is returned.
    """
    state = state or ctx.state
    return _restart_of(ctx, server, state, _decode_cache(ctx, state))


def has_conditions(
    ctx: context.RequestContext, server: names.ServerId, state: mic_state.State, application: str = ""
) -> bool:
    """Return whether a server owes a restart with conditions under `state`, for one `application` or for any."""
    if not application:
        return restart_of(ctx, server, state) is not None
    entry, target = ctx.convergence.targets[server], state.target
    own = by_application.target_for_application(target, application)
    wanted = effective.running_revision(own, server, entry.site).revision
    running = running_revision(ctx, server, application)
    return any(
        one.application in {"", application} and restarts.applies_to_switch(one, running, wanted)
        for one in _decode_cache(ctx, state).by_server.get(entry.name, ())
    )


def _restart_of(
    ctx: context.RequestContext, server: names.ServerId, state: mic_state.State, cache: _DecodeCache
) -> Restart | None:
    entry, target = ctx.convergence.targets.get(server), state.content.target
    if entry is None or target is None or entry.name not in cache.by_server:
        return None
    listed = cache.by_server[entry.name]
    since = {change.application: running_revision(ctx, server, change.application) for change in listed}
    facts = ctx.convergence.facts[server]
    key = since, target.content.earlier_revisions and (bool(facts.links), facts.ack)
    if (known := cache.restarts.get(server)) is not None and known[0] == key:
        return known[1]
    found = []
    for application, running in since.items():
        own = by_application.target_for_application(target.content, application) if application else target.content
        wanted = effective.running_revision(own, server, entry.site).revision
        changes = [
            one for one in listed if one.application == application and restarts.applies_to_switch(one, running, wanted)
        ]
        named = [one.revision for one in effective.earlier_revisions(own, entry.site)]
        fix = restarts.return_before_delay(own, changes, entry.site)
        fix = fix or (postponed_fix(ctx, server, own, changes) if named else 0)
        fix = fix if fix in named else 0
        if fix and (facts.links or (facts.ack and restarts.awaited_revision(facts.ack) == fix)):
            wanted, fix = fix, 0
            changes = [one for one in changes if restarts.applies_to_switch(one, running, wanted)]
        if (conditions := restarts.combine_conditions(change.conditions for change in changes)) is None:
            continue
        if conditions.period == restarts.DOCUMENT:
            if entry.site not in cache.site_windows:
                cache.site_windows[entry.site] = restarts.maintenance_window_text(
                    conditions, entry.site, state.document
                )
            conditions = msgspec.structs.replace(conditions, period=cache.site_windows[entry.site])
        found.append(Restart(wanted, conditions, tuple(sorted({change.revision for change in changes})), fix))
    restart = max(found, key=lambda one: bool(one.conditions.period), default=None)
    cache.restarts[server] = key, restart
    return restart


def postponed_fix(
    ctx: context.RequestContext,
    server: names.ServerId,
    target: objects.Target,
    changes: Sequence[objects.PendingChange],
) -> int:
    """Return the revision of the urgent fix that would wait for the later of a server's `changes`, or 0."""
    restart_policy = target.restart_policy or objects.RestartPolicy("")
    site = ctx.convergence.targets[server].site
    fix = restarts.postponed_fix(
        changes,
        is_halted=tracks.held_by_other_track(ctx).halts(server) or restart_policy.hold.halts(server),
        is_frozen=bool(restarts.frozen_until(restart_policy, objects.RestartConditions(), site)),
    )
    # After a recovery, a server owes all changes, although it may be past the fix.
    return fix if fix > (last_version(ctx, server) or names.NO_VERSION).revision else 0


def restarts_by_server(
    ctx: context.RequestContext, state: mic_state.State | None = None
) -> dict[names.ServerId, Restart]:
    """Return every server that owes a restart with conditions, whether or not the server is connected."""
    state = state or ctx.state
    cache = _decode_cache(ctx, state)
    servers = ctx.convergence.targets if cache.by_server else ()
    found = ((server, _restart_of(ctx, server, state, cache)) for server in servers)
    return {server: restart for server, restart in found if restart is not None}


# --- an activation ----------------------------------------------------------------------------------------------------


def drop_started(ctx: context.RequestContext, changes: Sequence[PendingChange]) -> tuple[PendingChange, ...]:
    """Remove the servers that have started a change, or that have left the system."""
    if not changes:
        return ()
    view = ctx.convergence
    known = {entry.name: server for server, entry in view.targets.items()}
    returning = {  # these servers will run an earlier revision again, of which the oldest counts
        (server, unconfirmed): owed.change.revision
        for unconfirmed, owed in sorted(returns_of(ctx.root.state), key=lambda one: -one[1].change.revision)
        for server in owed.servers
    }

    def owes(server: names.ServerName, change: objects.PendingChange) -> bool:
        revision = running_revision(ctx, known[server], change.application)
        links = view.facts[known[server]].links
        if change.withdrawn:  # an offline canary may have started the revision without reporting it
            return revision == change.revision or (revision < change.revision and not links)
        return returning.get((server, revision), revision) < change.revision

    remaining = (
        PendingChange(
            owed.change,
            frozenset(server for server in owed.servers & known.keys() if owes(server, owed.change)),
        )
        for owed in changes
    )
    return tuple(owed for owed in remaining if owed.servers)


def carry_over(ctx: context.RequestContext, changes: Sequence[PendingChange]) -> tuple[PendingChange, ...]:
    """Return the entries that outlast an activation. They are those of `drop_started`, except that a canary stays in an
    entry with a window: its staged revision may have withdrawn that change, which the canary then has never started.
    """
    state, known = ctx.root.state, {entry.name: server for server, entry in ctx.convergence.targets.items()}
    is_staged = functools.cache(functools.partial(was_only_staged, state))
    result = []
    for owed in changes:
        change = owed.change
        canaries = frozenset(
            server
            for server in (owed.servers & known.keys() if change.conditions.period else ())
            if (runs := running_revision(ctx, known[server], change.application)) > change.revision and is_staged(runs)
        )
        if servers := canaries.union(*(one.servers for one in drop_started(ctx, (owed,)))):
            result.append(PendingChange(change, servers))
    return tuple(result)


def drop_ended_waits(ctx: context.RequestContext, state: mic_state.State) -> tuple[PendingChange, ...]:
    """Return the pending changes of `state` without the servers that have started an active change in its window. Call
    this function before servers become canaries, because their revision then no longer shows what they have started.
    """
    result: list[PendingChange] = []
    for owed in changes_of(ctx, state):
        is_wait = owed.change.conditions.period and owed.change.revision <= state.version.revision
        result += carry_over(ctx, (owed,)) if is_wait else (owed,)
    return tuple(result)


def was_only_staged(state: mic_state.State, revision: int) -> bool:
    """Return whether a stored revision has never been active, so that no later revision is based on it."""
    if (record := state.records.get(revision)) is None or revision == state.version.revision:
        return False
    return not any(one.revision > revision and one.parent == record.digest for one in state.records.values())


def compact_changes(changes: Sequence[PendingChange]) -> tuple[PendingChange, ...]:
    """Combine changes that can no longer be reverted. Each server keeps one entry for the changes up to the last one
    that decides its window, and one entry for the later changes. An urgent change that precedes another change stays
    apart, because the server starts it alone if the other one has to wait.

    If that leaves too many entries, those with equal conditions are merged under the highest of their revisions. A
    server that has started its own change without reporting it then applies the same conditions to its next restart.
    """
    changes = with_restored_urgency(changes)  # the commit suspends it again
    applications = sorted({owed.change.application for owed in changes})
    return tuple(
        owed
        for name in applications
        for owed in _compact_application([one for one in changes if one.change.application == name], name)
    )


def _compact_application(changes: Sequence[PendingChange], application: str) -> tuple[PendingChange, ...]:
    ordered = sorted((owed for owed in changes if not owed.change.withdrawn), key=lambda owed: owed.change.revision)
    groups: dict[tuple[_ORDER, objects.RestartConditions], set[names.ServerName]] = {}
    for server, own in _by_server(ordered).items():
        for part, revision, conditions in _split_at_window_decision(own):
            groups.setdefault(((part, revision), conditions), set()).add(server)
    if len(groups) > limits.PENDING_CHANGES:
        newest = {(part, conditions): revision for (part, revision), conditions in sorted(groups, key=_order)}
        separate, groups = groups, {}
        for ((part, revision), conditions), servers in separate.items():
            merged = revision if part == _FIX else newest[part, conditions]
            groups.setdefault(((part, merged), conditions), set()).update(servers)
    combined = (
        PendingChange(objects.PendingChange(key[0][1], key[1], application=application), frozenset(groups[key]))
        for key in sorted(groups, key=_order)
    )
    withdrawn = [owed for owed in changes if owed.change.withdrawn]
    return (*withdrawn[-limits.PENDING_CHANGES :], *combined)


def _order(key: tuple[_ORDER, objects.RestartConditions]) -> tuple[_ORDER, tuple[object, ...]]:
    return key[0], msgspec.structs.astuple(key[1])


def _split_at_window_decision(
    changes: Sequence[objects.PendingChange],
) -> Iterator[tuple[int, int, objects.RestartConditions]]:
    deciding = (number for number, change in enumerate(changes, 1) if restarts.decides_window(change.conditions))
    split = max(deciding, default=0)
    may_wait = split and not restarts.overrides_halt(changes[split - 1].conditions)
    fixed = restarts.urgent_prefix_length(changes[: split - 1]) if may_wait else 0
    fixed = fixed or restarts.undo_prefix_length(changes)  # a freeze would delay only the later changes
    split = max(split, fixed)
    for part, members in enumerate((changes[:fixed], changes[fixed:split], changes[split:])):
        if (conditions := restarts.combine_conditions(change.conditions for change in members)) is not None:
            yield part, members[-1].revision, conditions


def with_edited_window(
    changes: Sequence[PendingChange], application: str, old: model.Document, new: model.Document
) -> Sequence[PendingChange]:
    """Let the changes that wait for an application's window follow an edit of that window, as they do for a site's. The
    changes stay in a window that is removed, unless each waiting site has a window to take its place.
    """
    before, after = (document.applications.get(application) for document in (old, new))
    if before is None or after is None or before.window == after.window:
        return changes
    if not (after.window or all(maintenance_windows.of_site(new, site) for site in _sites_of(changes, new))):
        return changes
    earlier, period = (one.window or restarts.DOCUMENT for one in (before, after))
    return [
        with_conditions(owed, period=period) if owed.change.conditions.period == earlier else owed for owed in changes
    ]


def _sites_of(changes: Sequence[PendingChange], document: model.Document) -> set[names.SiteName]:
    sites = topology.site_by_server(document)
    return {sites[server] for owed in changes for server in owed.servers if server in sites}


def inline_removed_windows(
    ctx: context.RequestContext, changes: Sequence[PendingChange], old: model.Document, new: model.Document
) -> tuple[PendingChange, ...]:
    """Write a site's window into the entries that refer to the document, if the `new` document has no window for the
    site or no longer contains the site.
    """
    sites = {entry.name: entry.site for entry in ctx.convergence.targets.values()} if changes else {}
    vanishing = {
        site: maintenance_windows.of_site(old, site)
        for site in set(sites.values())
        if site not in new.sites or not maintenance_windows.of_site(new, site)
    }
    result: list[PendingChange] = []
    for owed in changes:
        conditions = owed.change.conditions
        if conditions.period != restarts.DOCUMENT:
            result.append(owed)
            continue
        periods = {server: vanishing.get(sites[server], restarts.DOCUMENT) for server in owed.servers}
        own = {server: msgspec.structs.replace(conditions, period=period) for server, period in periods.items()}
        result += group_by_conditions(owed.change.revision, own, owed.change.application)
    return tuple(result)
