"""Ends the compatibility modes of releases up to 0.12.0, and completes the target of an old store.

The modes are stored as `off`, because a missing key would let a later leader infer a mode from the target.
"""

import msgspec

from coordinator.releases.revisions import kept_source
from coordinator.request import change_events, context
from coordinator.state import keys, prefetch, records
from coordinator.store import commands
from tiercast.common import wording
from tiercast_core.propagation import mirror, signed_revision
from tiercast_core.trust import signing

_KEYS = (keys.COMPATIBILITY, keys.RECENT_MODE, keys.COMMANDS_0_6)
_IMPLIED = {9: "0.2", 11: "0.3", 15: "0.5", 16: "0.6-commands"}
"""The mode that a target implies by its number of fields, which shows the release that has signed it."""
_FIELDS_WITH_MODES = 19


async def end(ctx: context.RequestContext) -> None:
    """End every mode, and mark the active revision if its source is a `tiercast/2` document."""
    async with ctx.lock_for_change():
        if (signed := ctx.state.content.target) is None:
            return
        target, fields = signed.content, len(msgspec.msgpack.decode(signing.decode_envelope(signed.raw).payload))
        modes = await _stored_modes(ctx, signed, fields)
        is_unmarked = not target.second_schema and bool(await kept_source.last_source_revision(ctx))
        if not modes and fields >= _FIELDS_WITH_MODES and not is_unmarked:
            return
        target = msgspec.structs.replace(
            target,
            seq=target.seq + 1,
            term=ctx.require_writable().term,
            second_schema=(target.active.revision,) if is_unmarked else target.second_schema,
            compatible=False,
            compatible_0_2=False,
            recent_mode="",
            commands_0_6=False,
        )
        signed = signed_revision.sign_target(ctx.signer, target, ctx.state.content.record)
        change = context.Change(
            (commands.put(keys.TARGET, signed.raw), *(commands.put(key, b"off") for key in _KEYS)),
            msgspec.structs.replace(ctx.state, content=ctx.state.content.with_object(signed)),
            compare=(commands.compare_mod(keys.TARGET, ctx.state.target_mod),),
            publish=False,  # a new leader publishes when it starts to serve
        )
        reason = f"ended the compatibility mode {wording.listing(sorted(modes))}"
        event = records.Event(ctx.clock.wall(), "upgrade", target.version, reason=reason)
        await change_events.load_log(ctx)
        await change_events.commit(ctx, change, (event,) if modes else ())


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
