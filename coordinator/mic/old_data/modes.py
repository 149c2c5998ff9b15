"""Ends the compatibility modes of releases up to 0.12.0, and completes the target of an old store.

The modes are stored as `off`, because 0.12.0 would otherwise infer one after a downgrade. Its agents follow the mode in
the target. A mode therefore stays there while one of them runs a role that would change without notice.
"""

import msgspec

from coordinator.releases.revisions import kept_source
from coordinator.request import change_events, context
from coordinator.state import keys, membership, prefetch, records
from coordinator.store import commands
from tiercast.common import wording
from tiercast_core.document import changed_behaviour, topology
from tiercast_core.propagation import mirror, signed_revision
from tiercast_core.propagation.protocol import messages
from tiercast_core.trust import signing

CHECK_S = 2.0
_KEYS = (keys.COMPATIBILITY, keys.RECENT_MODE, keys.COMMANDS_0_6)
_IMPLIED = {9: "0.2", 11: "0.3", 15: "0.5", 16: "0.6-commands"}
"""The mode that a target implies by its number of fields, which shows the release that has signed it."""
_FIELDS_WITH_MODES = 19


async def reconcile(ctx: context.RequestContext) -> float | None:
    """End the modes that were kept for servers of an earlier release."""
    target = ctx.state.content.target
    if target is None or not (target.content.compatible or target.content.recent_mode):
        return None
    await end(ctx, publish=True)
    return CHECK_S


async def end(ctx: context.RequestContext, *, publish: bool) -> None:
    """End every mode that no server needs, and mark the active revision if its source is a `tiercast/2` document."""
    async with ctx.lock_for_change():
        if (signed := ctx.state.content.target) is None:
            return
        target, fields = signed.content, len(msgspec.msgpack.decode(signing.decode_envelope(signed.raw).payload))
        modes = await _stored_modes(ctx, signed, fields)
        kept = modes & _needed_modes(ctx) if modes else modes
        is_unmarked = not target.second_schema and bool(await kept_source.last_source_revision(ctx))
        if modes == kept and fields >= _FIELDS_WITH_MODES and not is_unmarked:
            return
        target = msgspec.structs.replace(
            target,
            seq=target.seq + 1,
            term=ctx.require_writable().term,
            second_schema=(target.active.revision,) if is_unmarked else target.second_schema,
            compatible="0.1" in kept,
            compatible_0_2="0.1" in kept,
            recent_mode="0.5" if "0.5" in kept else "",
            commands_0_6=False,
        )
        signed = signed_revision.sign_target(ctx.signer, target, ctx.state.content.record)
        values = (b"0.1" if target.compatible else b"off", target.recent_mode.encode() or b"off", b"off")
        change = context.Change(
            (commands.put(keys.TARGET, signed.raw), *map(commands.put, _KEYS, values, strict=False)),
            msgspec.structs.replace(ctx.state, content=ctx.state.content.with_object(signed)),
            compare=(commands.compare_mod(keys.TARGET, ctx.state.target_mod),),
            publish=publish,
        )
        reason = f"ended the compatibility mode {wording.listing(sorted(modes - kept))}"
        event = records.Event(ctx.clock.wall(), "upgrade", target.version, reason=reason)
        await change_events.load_log(ctx)
        await change_events.commit(ctx, change, (event,) if modes - kept else ())


async def _stored_modes(ctx: context.RequestContext, signed: mirror.SignedTarget, fields: int) -> set[str]:
    """Return the modes that the system is in. For each of the keys, the target decides if the store lacks it."""
    target, reader = signed.content, await prefetch.read(ctx.store, _KEYS)
    earlier = "0.1" if signed.has_first_release_rules else "0.2" if target.compatible_0_2 else _IMPLIED.get(fields, "")
    published = (earlier, target.recent_mode, "on" if target.commands_0_6 else "")
    modes = set(published) if fields >= _FIELDS_WITH_MODES else set()
    for key, default in zip(_KEYS, published, strict=True):
        item = await reader.get(key)
        modes.add(default if item is None else item.value.decode(errors="replace"))
    return {"0.6-commands" if mode == "on" else mode for mode in modes} - {"", "off"}


def _needed_modes(ctx: context.RequestContext) -> set[str]:
    """Return the modes on which a role depends whose server has not completed its upgrade."""
    expanded, needed = ctx.state.expanded, set()
    for name, admission in membership.by_name(ctx.state.content).items():
        facts = ctx.convergence.facts.get(admission.server_id)
        if not membership.is_enrolled(admission.server_id) or _is_upgraded(facts.ack if facts else None):
            continue
        for node in topology.nodes(expanded, name):
            if changed_behaviour.programs_of_first_release(node.roles):
                needed.add("0.1")
            if any(role.lease and not role.params.get("synced") for role in node.roles):
                needed.add("0.5")
    return needed


def _is_upgraded(ack: messages.AckState | None) -> bool:
    if ack is None or ack.code == messages.UPGRADE_PENDING:
        return False
    return not changed_behaviour.is_earlier_release(ack.program)
