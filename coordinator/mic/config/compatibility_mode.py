"""Determines, publishes and switches the system's compatibility mode (see `host.compatibility`).

The mode is part of the target, which is the signed message that tells servers which revision to run. A coordinator
of an older release omits the mode from its targets, so the mode is also stored under its own key. Mode 0.3 is only
stored, because no server needs to know it. The recent mode has its own field and key, because a system can be in an
earlier mode as well.
"""

from typing import NamedTuple

import msgspec

from coordinator.config import model, topology
from coordinator.host import compatibility
from coordinator.mic.config import compiling, kept_source, running_system
from coordinator.mic.request import context
from coordinator.mic.state import holds, keys, prefetch
from coordinator.propagation import signed_revision
from coordinator.store import commands, port
from tiercast import errors
from tiercast.api import compatibility as apitypes

_OF_0_2 = (keys.EVENTS, keys.TRACES, keys.HOLDS, keys.TRIES)
_OF_0_3 = (keys.ROLLOUT, keys.VOTES)
"""The keys that show that a coordinator of that release or a later one has used the store."""
_ACK_FIELDS_OF_0_5 = 16
"""The number of fields with which a coordinator of release 0.5.0 stores an ack. Later releases store more."""
_EVENT_FIELDS_OF_0_6 = 12
"""The number of fields with which a coordinator of release 0.6.0 stores an event. Later releases store more."""


class _Modes(NamedTuple):
    earlier: str
    recent: str
    commands: str


async def choose_mode(ctx: context.RequestContext) -> None:
    """Decide on the compatibility mode. This function runs when the coordinator becomes the leader. It publishes
    the mode, and the schema of the active revision's source, unless the target already has them.
    """
    if ctx.state.content.target is None:
        return
    target, published = ctx.state.content.target.content, ctx.state.content.target.published_mode
    published_recent = ctx.state.content.target.recent_mode
    reader = await prefetch.read(ctx.store, (keys.COMPATIBILITY, keys.RECENT_MODE, keys.COMMANDS_0_6))
    stored = await reader.get(keys.COMPATIBILITY)
    if stored is not None:
        mode = compatibility.parse_mode(stored.value.decode(errors="replace"))
    elif (
        published == compatibility.MODE_0_2 and not target.compatible_0_2 and await _has_keys_under(ctx.store, _OF_0_3)
    ):
        mode = compatibility.OFF  # 0.3.0 has run, but has not replaced the last target of 0.2.0
    elif published is not None:
        mode = published
    else:  # 0.2.0 writes its first key only after some seconds, so this server's own files count as well
        from_0_1 = ctx.deps.server_mode() == compatibility.MODE and not await _has_keys_under(ctx.store, _OF_0_2)
        mode = compatibility.MODE if from_0_1 else compatibility.MODE_0_2
    is_unmarked = not target.second_schema and bool(await kept_source.last_source_revision(ctx))
    if is_unmarked and not mode and ctx.state.content.target.is_from_0_3 and await _has_file_templates(ctx):
        mode = compatibility.MODE_0_3
    ctx.component(running_system.TemplateCompatibility).is_mode_0_3 = mode == compatibility.MODE_0_3
    stored_recent = await reader.get(keys.RECENT_MODE)
    if stored_recent is None:
        recent = await _initial_recent_mode(ctx, published_recent)
    else:
        recent = compatibility.combined_recent_mode(stored_recent.value.decode(errors="replace"))
    is_published = compatibility.oldest(mode) == published and recent == published_recent == target.recent_mode
    if (stored_commands := await reader.get(keys.COMMANDS_0_6)) is not None:
        is_from_0_6 = stored_commands.value == b"on"
    else:
        is_from_0_6 = target.commands_0_6 or (stored_recent is None and await _comes_from_0_6(ctx))
    is_published &= is_from_0_6 == ctx.state.content.target.commands_0_6 == target.commands_0_6
    is_unstored = (mode and stored is None) or (recent and stored_recent is None)
    if not is_published or is_unstored or is_unmarked:
        marked = (target.active.revision,) if is_unmarked else target.second_schema
        async with ctx.write_lock:
            await ctx.commit(_change(ctx, None, _Modes(mode, recent, _commands_mode(is_on=is_from_0_6)), marked))


async def _initial_recent_mode(ctx: context.RequestContext, published: str) -> str:
    """Return the recent mode that keeps the behaviour of the release that the system has run last."""
    entries = sorted(ctx.state.rollouts.values(), key=lambda entry: entry.version)
    # Release 0.6.0 kept one rule of 0.5.0 for the systems that had run it, and recorded that in the history.
    if recorded := [entry.implies_keep for entry in entries if entry.implies_keep is not None]:
        return compatibility.MODE_0_6 if recorded[-1] else compatibility.OFF
    # A release may have run without changing the target or the history, but it has stored the servers' acks.
    fields = await _max_stored_ack_fields(ctx.store)
    if fields == _ACK_FIELDS_OF_0_5 or (fields < _ACK_FIELDS_OF_0_5 and published == compatibility.MODE_0_5):
        return compatibility.MODE_0_5
    if published == compatibility.MODE_0_6 or any(entry.was_scheduled is not None for entry in entries):
        return compatibility.MODE_0_6
    return compatibility.OFF


def _commands_mode(*, is_on: bool) -> str:
    return compatibility.COMMANDS_0_6 if is_on else compatibility.OFF


async def _comes_from_0_6(ctx: context.RequestContext) -> bool:
    """Return whether release 0.6.0 has led the system, and no later release has stored a target or an event."""
    target = ctx.state.content.target
    if target is None or not target.is_before_0_7:
        return False
    if not target.commands_0_6 and await _max_stored_ack_fields(ctx.store) <= _ACK_FIELDS_OF_0_5:
        return False
    batches = (msgspec.msgpack.decode(item.value) for item in (await ctx.store.scan(keys.EVENTS)).items)
    return all(len(event) <= _EVENT_FIELDS_OF_0_6 for batch in batches for event in batch)


async def _max_stored_ack_fields(store: port.Store) -> int:
    """Return the highest number of fields in a stored ack, which shows the newest release that has led the system."""
    sites = (msgspec.msgpack.decode(item.value)[0] for item in (await store.scan(keys.SEEN)).items)
    return max((len(seen[0] or ()) for servers in sites for seen in servers.values()), default=0)


async def _has_file_templates(ctx: context.RequestContext) -> bool:
    texts = await kept_source.files_of_revision(ctx, await kept_source.last_source_revision(ctx))
    return compiling.may_have_templates([(one.name, one.text.encode(errors="replace")) for one in texts])


def with_system_mode_0_3(ctx: context.RequestContext, mode: str) -> str:
    """Return mode 0.3 if the system is in it, unless `mode` is one of the other modes."""
    return mode or (compatibility.MODE_0_3 if ctx.component(running_system.TemplateCompatibility).is_mode_0_3 else "")


def active_modes(ctx: context.RequestContext) -> tuple[str, ...]:
    """Return the modes that are on, the earlier one first."""
    target = ctx.state.content.target
    recent = compatibility.combined_recent_mode(
        "" if target is None else target.content.recent_mode, ctx.deps.server_mode()
    )
    commands_mode = _commands_mode(is_on=running_system.has_commands_0_6(ctx))
    return tuple(filter(None, (with_system_mode_0_3(ctx, ctx.mode()), recent, commands_mode)))


def main_mode(ctx: context.RequestContext) -> str:
    """Return the earliest mode that is on. Mode 0.6-commands is left out, because release 0.6.0 reported no mode."""
    return next((mode for mode in active_modes(ctx) if mode != compatibility.COMMANDS_0_6), compatibility.OFF)


async def _has_keys_under(store: port.Store, prefixes: tuple[bytes, ...]) -> bool:
    for prefix in prefixes:
        if (await store.scan(prefix)).items:
            return True
    return False


def _change(
    ctx: context.RequestContext, caller: context.Caller | None, modes: _Modes, second_schema: tuple[int, ...]
) -> context.Change:
    """Build the change that stores a compatibility mode and announces it to the servers. The active revision stays
    the same.
    """
    current, mode = ctx.state, modes.earlier
    assert current.content.target is not None
    target = current.content.target.content
    target = msgspec.structs.replace(
        target,
        seq=target.seq + 1,
        term=ctx.require_writable().term,
        compatible=mode == compatibility.MODE,
        compatible_0_2=bool(compatibility.oldest(mode)),
        second_schema=second_schema,
        recent_mode=modes.recent,
        commands_0_6=bool(modes.commands),
    )
    signed = signed_revision.sign_target(ctx.signer, target, current.content.record)
    puts = [commands.put(keys.TARGET, signed.raw), commands.put(keys.COMPATIBILITY, (mode or "off").encode())]
    if modes.recent or current.content.target.recent_mode or caller is not None:
        puts.append(commands.put(keys.RECENT_MODE, (modes.recent or "off").encode()))
    if modes.commands or current.content.target.commands_0_6 or caller is not None:
        puts.append(commands.put(keys.COMMANDS_0_6, b"on" if modes.commands else b"off"))
    return context.Change(
        tuple(puts),
        msgspec.structs.replace(current, content=current.content.with_object(signed)),
        compare=(commands.compare_mod(keys.TARGET, current.target_mod),),
        caller=caller,
        detail=f"compatibility mode {' and '.join(filter(None, modes)) or 'off'}",
        publish=caller is not None,  # a new leader publishes when it starts to serve
    )


async def switch(
    ctx: context.RequestContext, caller: context.Caller, request: apitypes.SetCompatibility
) -> apitypes.CompatibilitySet:
    """Turn a compatibility mode on or off for the whole system. Selecting an earlier mode leaves the recent mode as it
    is.

    Raises `RefusedError` if the switch would restart roles during a freeze, or would change the meaning of a
    `tiercast/2` document.
    """
    async with ctx.lock_for_change():
        current = ctx.state
        assert current.content.target is not None
        target = current.content.target.content
        mode = request.release if request.enabled else compatibility.OFF
        earlier = with_system_mode_0_3(ctx, current.content.target.published_mode or compatibility.OFF)
        before = _Modes(earlier, target.recent_mode, _commands_mode(is_on=target.commands_0_6))
        modes = _select(before, mode)
        changed = modes != before
        restarts = target.compatible != (modes.earlier == compatibility.MODE)
        if restarts and not target.compatible:
            await _check_schema(ctx)
        nodes = (node for server in current.expanded.by_server for node in topology.nodes(current.expanded, server))
        affected = [role for node in nodes for role in compatibility.roles_restarted_by_switch(node.roles)]
        affected = [] if changed and not restarts else affected
        if changed and not request.dry_run:
            _check_freezes(ctx, {role.site or "" for role in affected})
            await ctx.commit(_change(ctx, caller, modes, target.second_schema))
            ctx.component(running_system.TemplateCompatibility).is_mode_0_3 = modes.earlier == compatibility.MODE_0_3
    return apitypes.CompatibilitySet(request.enabled, changed, tuple(sorted({role.name for role in affected})), mode)


def _select(before: _Modes, mode: str) -> _Modes:
    """Return the modes after a user has selected one, or `OFF`."""
    if not mode:
        return _Modes(compatibility.OFF, compatibility.OFF, compatibility.OFF)
    if mode == compatibility.COMMANDS_0_6:
        return before._replace(commands=mode)
    if mode in compatibility.RECENT_MODES:
        return before._replace(earlier=compatibility.OFF, recent=mode)
    return before._replace(earlier=mode)


async def _check_schema(ctx: context.RequestContext) -> None:
    """Raise `RefusedError` if mode 0.1 cannot be turned on, because the system runs a `tiercast/2`
    document or is about to run one.
    """
    prepared = ctx.state.prepared
    upcoming = [*await kept_source.migration_files(ctx)]
    if prepared is not None:
        upcoming.append(await kept_source.files_of_revision(ctx, prepared.record.revision))
    if await kept_source.last_source_revision(ctx) or any(map(kept_source.is_source, upcoming)):
        raise errors.RefusedError(
            f"the compatibility mode 0.1 cannot be turned on, because the system uses a {model.SOURCE_SCHEMA} document",
            hint=(
                "if only one script needs the behaviour of release 0.1.0, set "
                f"{compatibility.VARIABLE}={compatibility.MODE} for that script"
            ),
        )


def _check_freezes(ctx: context.RequestContext, sites: set[str]) -> None:
    for freeze in holds.unexpired_holds(ctx.state.holds, ctx.clock.wall(), holds.FREEZE):
        if not freeze.site or freeze.site in sites:
            raise errors.RefusedError(
                "the compatibility mode cannot be switched while "
                f"{f'site {freeze.site}' if freeze.site else 'the system'} is frozen",
                hint=f"wait until the freeze ends, or run `tiercast thaw{freeze.site and f' --site {freeze.site}'}`",
            )
