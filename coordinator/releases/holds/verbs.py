"""The API operations for maintenance and freezes, which are both called holds. A new hold replaces an existing hold
of the same kind for the same server or site.
"""

import math
from collections.abc import Iterable, Mapping

import msgspec

from coordinator.request import change_events, context, health
from coordinator.state import holds, keys, membership, records
from coordinator.store import commands
from tiercast import errors
from tiercast.api import findings
from tiercast.api import holds as api_holds
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import topology
from tiercast_core.propagation import mirror, signed_revision
from tiercast_core.support import name_lists

CHECK_INTERVAL_S = 1.0
KIND = "hold"
"""The event kind for maintenance periods and freezes."""
_Subject = tuple[str, str]
"""The server or site to which a hold applies, as a pair of names of which one is empty."""


async def list_holds(
    ctx: context.RequestContext, _caller: context.Caller, _request: api_holds.ListHolds
) -> api_holds.Holds:
    """Return all maintenance periods and freezes that are in force."""
    return api_holds.Holds(holds_in_force(ctx))


def holds_in_force(ctx: context.RequestContext) -> tuple[api_holds.Hold, ...]:
    """Return the maintenance periods and freezes that are in force, ordered by end time."""
    current = sorted(holds.unexpired_holds(ctx.state.holds, ctx.clock.wall()), key=lambda item: item.until)
    return tuple(msgspec.convert(msgspec.structs.asdict(item), api_holds.Hold) for item in current)


# --- maintenance ------------------------------------------------------------------------------------------------------


async def begin_maintenance(
    ctx: context.RequestContext, caller: context.Caller, request: api_holds.Maintain
) -> api_holds.Holds:
    """Begin or extend a maintenance period for servers and sites. Raises `UsageError` for an invalid request,
    `NotFoundError` for an unknown name, and `NoSpaceError` if no further period can be stored.
    """
    async with ctx.lock_for_change():
        until, message = _validate_end_and_reason(ctx, request.until, request.seconds, request.message)
        subjects = _resolve_names(ctx, request.names)
        new = [
            records.Hold(holds.MAINTENANCE, server, site, until, ctx.clock.wall(), caller.name, message=message)
            for server, site in subjects
        ]
        await _commit(ctx, caller, new, f"maintenance of {_format_subjects(subjects)} {holds.format_hold(new[0])}")
    return api_holds.Holds(holds_in_force(ctx))


async def end_maintenance(
    ctx: context.RequestContext, caller: context.Caller, request: api_holds.EndMaintenance
) -> api_holds.Holds:
    """End the maintenance period of servers or sites early. Raises `NotFoundError` if one of them is not in
    maintenance.
    """
    async with ctx.lock_for_change():
        current = {
            (item.server, item.site)
            for item in holds.unexpired_holds(ctx.state.holds, ctx.clock.wall(), holds.MAINTENANCE)
        }
        subjects = [_find_in_maintenance(name, current) for name in dict.fromkeys(request.names)]
        if not subjects:
            raise errors.UsageError("the request names no server or site", hint="name at least one server or site")
        ended = [(holds.MAINTENANCE, *subject) for subject in subjects]
        await _commit(ctx, caller, (), f"maintenance of {_format_subjects(subjects)} ended", ended)
    return api_holds.Holds(holds_in_force(ctx))


def _find_in_maintenance(name: str, current: Iterable[_Subject]) -> _Subject:
    """Find the server or site with this name among those that are in maintenance, or raise `NotFoundError`. The
    document is not consulted, because it may no longer list the name.
    """
    subjects = {word: item for item in current for word in (f"site:{item[1]}" if item[1] else f"server:{item[0]}",)}
    matches = [subjects[word] for word in (name, f"server:{name}", f"site:{name}") if word in subjects]
    if not matches:
        known = [item[0] or item[1] for item in subjects.values()]
        hint = findings.suggest(name[:64], known, "run `tiercast maintenance` to see what is in maintenance")
        raise errors.NotFoundError(f"{name[:64]} is not in maintenance", hint=hint)
    return matches[0]


def _resolve_names(ctx: context.RequestContext, words: Iterable[str]) -> list[_Subject]:
    """Resolve names to servers and sites. Raises `UsageError` if no name is given or a name is ambiguous, and
    `NotFoundError` if a name is unknown.
    """
    document = ctx.state.document
    servers = {*membership.by_name(ctx.state.content), *document.servers}
    known: Mapping[str, frozenset[str]] = {
        "server": frozenset(servers),
        "site": frozenset([*document.sites, *document.structure]),
    }
    result = []
    for word in dict.fromkeys(words):
        kind, colon, name = word.partition(":")
        kinds = [kind] if colon else list(known)
        name = name if colon else word
        matches = [item for item in kinds if name in known.get(item, ())]
        if len(matches) > 1:
            raise errors.UsageError(
                f"{name} is the name of both a server and a site", hint=f"write server:{name} or site:{name}"
            )
        if not matches:
            hint = findings.suggest(
                name[:64],
                [*servers, *known["site"]],
                "run `tiercast servers` or `tiercast sites` to see the existing names",
            )
            kind_text = " and no ".join(kinds if set(kinds) <= known.keys() else known)
            raise errors.NotFoundError(f"there is no {kind_text} {name[:64]}", hint=hint)
        result.append((name, "") if matches[0] == "server" else ("", name))
    if not result:
        raise errors.UsageError("the request names no server or site", hint="name at least one server or site")
    return result


def _format_subjects(subjects: Iterable[_Subject]) -> str:
    return ", ".join(f"site {site}" if site else f"server {server}" for server, site in subjects)


# --- freezes ----------------------------------------------------------------------------------------------------------


async def freeze(ctx: context.RequestContext, caller: context.Caller, request: api_holds.Freeze) -> api_holds.Holds:
    """Freeze sites or the whole system until a given time. Raises `UsageError` for an invalid end time or
    reason, `NotFoundError` for an unknown site, and `NoSpaceError` if no further freeze can be stored.
    """
    async with ctx.lock_for_change():
        until, message = _validate_end_and_reason(ctx, request.until, request.seconds, request.message)
        if not message:
            raise errors.UsageError(
                "a freeze needs a reason, but none was given",
                hint="add -m REASON; users see the reason when the freeze blocks their change",
            )
        sites = name_lists.split(request.site)
        if sites:
            _resolve_names(ctx, tuple(f"site:{site}" for site in sites))
        new = [
            records.Hold(holds.FREEZE, "", site, until, ctx.clock.wall(), caller.name, message=message)
            for site in sites or ("",)
        ]
        await _commit(ctx, caller, new, f"{_describe_freeze_scope(request.site)} frozen {holds.format_hold(new[0])}")
    return api_holds.Holds(
        holds_in_force(ctx), tuple(site for site in _offline_sites(ctx) if site in (sites or (site,)))
    )


def _offline_sites(ctx: context.RequestContext) -> list[str]:
    view = ctx.convergence
    offline = (
        server for server in view.targets if not view.facts[server].links and health.has_ever_connected(ctx, server)
    )
    return sorted({view.targets[server].site for server in offline})


async def thaw(ctx: context.RequestContext, caller: context.Caller, request: api_holds.Thaw) -> api_holds.Holds:
    """End a freeze early. Raises `NotFoundError` if the site or the system is not frozen."""
    async with ctx.lock_for_change():
        current = holds.unexpired_holds(ctx.state.holds, ctx.clock.wall(), holds.FREEZE)
        wanted = name_lists.split(request.site) or ("",)
        if not_frozen := [site for site in wanted if not any(item.site == site for item in current)]:
            sites = [item.site for item in current if item.site]
            hint = (
                f"to end the freeze of site {sites[0]}, run `tiercast thaw --site {sites[0]}`"
                if sites
                else "run `tiercast freeze` to see the current freezes"
            )
            raise errors.NotFoundError(f"{_describe_freeze_scope(not_frozen[0][:64])} is not frozen", hint=hint)
        await _commit(
            ctx,
            caller,
            (),
            f"{_describe_freeze_scope(request.site)} thawed",
            [(holds.FREEZE, "", site) for site in wanted],
        )
    return api_holds.Holds(holds_in_force(ctx))


async def restore(ctx: context.RequestContext, found: Iterable[records.Hold]) -> None:
    """Store the freezes that a site has kept through a recovery, unless the same site is already frozen for as long or
    an operator has ended the freeze since.
    """
    async with ctx.write_lock:
        ends = {one.subject: one.until for one in ctx.state.holds}
        ended = {(one.subject, one.until) for one in await _load_ended_freezes(ctx)}
        missing = (one for one in found if one.until > ends.get(one.subject, 0.0))
        if lost := [one for one in missing if (one.subject, one.until) not in ended]:
            await _commit(ctx, None, lost, "")


async def _load_ended_freezes(ctx: context.RequestContext) -> tuple[records.Hold, ...]:
    item = await ctx.store.get(keys.ENDED_FREEZES)
    return () if item is None else holds.unexpired_holds(records.HOLDS.decode(item.value), ctx.clock.wall())


async def _record_ended_freezes(
    ctx: context.RequestContext, removed: Iterable[records.Hold]
) -> tuple[commands.Operation, ...]:
    """Return the write that keeps a site which returns after a recovery from bringing back the `removed` freezes."""
    target, ended = ctx.state.content.target, holds.unexpired_holds(removed, ctx.clock.wall(), holds.FREEZE)
    if not (ended and target is not None and target.content.recovered):
        return ()
    listed = (*await _load_ended_freezes(ctx), *ended)[-limits.HOLDS :]
    return (commands.put(keys.ENDED_FREEZES, msgspec.msgpack.encode(listed)),)


def _describe_freeze_scope(site: str) -> str:
    return f"site{'s' * (',' in site)} {site}" if site else "the whole system"


# --- both -------------------------------------------------------------------------------------------------------------


def _validate_end_and_reason(
    ctx: context.RequestContext, until: float, seconds: float, message: str
) -> tuple[float, str]:
    """Validate and return the end time and the reason of a maintenance period or freeze. Raises `UsageError` if
    either is invalid.
    """
    wall = ctx.clock.wall()
    if bool(until) == bool(seconds) or not math.isfinite(until + seconds):
        raise errors.UsageError(
            "a maintenance period or freeze needs either an end time or a duration, but not both",
            hint="add --until 2h or --until 18:00",
        )
    end = until or wall + seconds
    if end <= wall:
        raise errors.UsageError("the end time is in the past, according to the coordinator's clock")
    if end > wall + limits.HOLD_S:
        raise errors.UsageError(f"the end time is more than {limits.HOLD_S / 86400:.0f} days away")
    if len(message) > limits.NOTE_CHARACTERS or not message.isprintable():
        raise errors.UsageError(
            "the reason is too long or contains unprintable characters: it must be one line of at most "
            f"{limits.NOTE_CHARACTERS} characters"
        )
    return end, message


async def _commit(
    ctx: context.RequestContext,
    caller: context.Caller | None,
    new: Iterable[records.Hold],
    detail: str,
    ended: Iterable[tuple[str, str, str]] = (),
) -> None:
    """Store the new set of maintenance periods and freezes. The caller must hold `write_lock`.

    Raises `NoSpaceError` or the error of a failed commit.
    """
    added = tuple(new)
    replaced = {*ended, *(item.subject for item in added)}
    current = holds.unexpired_holds(ctx.state.holds, ctx.clock.wall())
    remaining = (*(item for item in current if item.subject not in replaced), *added)
    if len(remaining) > limits.HOLDS:
        raise errors.NoSpaceError(f"too many maintenance periods and freezes: {len(remaining)} (limit {limits.HOLDS})")
    put = commands.put(keys.HOLDS, msgspec.msgpack.encode(remaining)) if remaining else commands.delete(keys.HOLDS)
    after = msgspec.structs.replace(ctx.state, holds=remaining)
    operations = [put, *await _record_ended_freezes(ctx, (one for one in current if one.subject in replaced))]
    if (target := _target_with_freezes(ctx, remaining)) is not None:
        after = msgspec.structs.replace(after, content=after.content.with_object(target))
        operations.append(commands.put(keys.TARGET, target.raw))
    change = context.Change(tuple(operations), after, caller=caller, detail=detail, publish=True)
    by = "" if caller is None else caller.name
    announcements = [(item.subject, f"{_describe_start(item)} {holds.format_hold(item)}") for item in added]
    announcements += [(item, f"{_describe_end(*item)} by {by}") for item in ended]
    await change_events.commit(ctx, change, tuple(_event(ctx, by, *item) for item in announcements))


def _target_with_freezes(ctx: context.RequestContext, remaining: Iterable[records.Hold]) -> mirror.SignedTarget | None:
    """Return a target that lists the freezes among `remaining`, or None if they have not changed. The sites keep the
    target, so a freeze outlasts the loss of the store.
    """
    content, wall = ctx.state.content, ctx.clock.wall()
    assert content.target is not None
    listed, current = holds.freezes_for_target(remaining, wall), content.target.content
    if listed == holds.freezes_for_target(ctx.state.holds, wall):
        return None
    target = msgspec.structs.replace(current, seq=current.seq + 1, term=ctx.require_writable().term, freezes=listed)
    return signed_revision.sign_target(ctx.signer, target, content.record)


def _describe_start(item: records.Hold) -> str:
    if item.kind == holds.FREEZE:
        return f"{_describe_freeze_scope(item.site)} frozen"
    return f"maintenance of {_format_subjects([(item.server, item.site)])}"


def _describe_end(kind: str, server: str, site: str) -> str:
    if kind == holds.FREEZE:
        return f"{_describe_freeze_scope(site)} thawed"
    return f"maintenance of {_format_subjects([(server, site)])} ended"


def _event(ctx: context.RequestContext, author: str, subject: tuple[str, str, str], reason: str) -> records.Event:
    _, server, site = subject
    known = topology.site_by_server(ctx.state.document) if server else {}
    site = site or known.get(names.ServerName(server), "")
    return records.Event(
        ctx.clock.wall(), KIND, ctx.state.version, site=site, server=server, reason=reason, author=author
    )


async def expire(ctx: context.RequestContext) -> float:
    """Remove the maintenance periods and freezes that have expired, so that their servers are treated normally
    again.
    """
    if len(holds.unexpired_holds(ctx.state.holds, ctx.clock.wall())) != len(ctx.state.holds):
        async with ctx.write_lock:
            await _commit(ctx, None, (), "")
    return CHECK_INTERVAL_S
