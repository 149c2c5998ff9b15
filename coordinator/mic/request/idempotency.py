"""Detects repeated requests by their id and a digest of their content, so that a change is made once.

Law: the same caller, id and content get the first answer again; the same id with other content is refused.
"""

import hashlib

import msgspec

from coordinator import errors, names
from coordinator.apitypes import digests
from coordinator.mic.request import context
from coordinator.mic.state import keys, records, state
from coordinator.store import commands

PREPARATIONS_KEPT = 16


def digest(caller: context.Caller, request: msgspec.Struct) -> str:
    """Digest of verb and content; empty where the request has no id."""
    if not caller.request:
        return ""
    return hashlib.sha256(digests.request(caller.verb, request)).hexdigest()


def reused(what: str) -> errors.ReusedKeyError:
    """`what` names the first request's effect."""
    return errors.ReusedKeyError(
        f"this idempotency key was already used for a different request ({what})",
        hint="use a new Idempotency-Key for each request",
    )


def activation(ctx: context.RequestContext, caller: context.Caller, request: str) -> records.Rollout | None:
    """The rollout that the same request of the same caller started before. Raises `ReusedKeyError` where it was
    another request.
    """
    for rollout in ctx.state.rollouts.values():
        if not caller.request or (rollout.request, rollout.author) != (caller.request, caller.name):
            continue
        if rollout.request_digest not in {"", request}:
            raise reused(f"it created {rollout.version}")
        return rollout
    return None


def preparation(
    ctx: context.RequestContext, caller: context.Caller, request: str
) -> records.Preparation | None:
    """What the same request prepared or withdrew before. Raises as `activation` does."""
    for earlier in ctx.state.preparations:
        if not caller.request or (earlier.request, earlier.author) != (caller.request, caller.name):
            continue
        if earlier.request_digest != request:
            raise reused(f"it prepared or withdrew {earlier.version}")
        return earlier
    return None


def remembered(
    current: state.State, caller: context.Caller, request: str, version: names.Version, digest: names.Digest
) -> tuple[tuple[commands.Operation, ...], state.State]:
    """The record that `preparation` finds later; the last `PREPARATIONS_KEPT` stay. `past` is the state before the
    change.
    """
    if not request:
        return (), current
    earlier = records.Preparation(caller.request, caller.name, request, version, digest, current.version)
    kept = (*current.preparations, earlier)[-PREPARATIONS_KEPT:]
    put = commands.put(keys.PREPARATIONS, msgspec.msgpack.encode(kept))
    return (put,), msgspec.structs.replace(current, preparations=kept)
