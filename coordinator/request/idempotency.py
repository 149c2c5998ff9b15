"""Detects repeated requests, so that a retry does not make a change twice.

A request with the same caller, idempotency key and content gets the first response again. A request that reuses a
key with different content is rejected.
"""

import hashlib

import msgspec

from coordinator.request import context
from coordinator.state import digests, keys, records, state
from coordinator.store import commands
from tiercast import errors
from tiercast.api import base
from tiercast_core import names

PREPARATIONS_KEPT = 16
RESPONSES_KEPT = 4  # a retry follows within seconds, and a plan's text can have megabytes


class _Responses(dict[tuple[str, str], base.Applied]):
    """The responses to the last changes, by caller and idempotency key. The stored records lack the plan's text and
    its warnings.
    """


def cache_response(ctx: context.RequestContext, caller: context.Caller, response: base.Applied) -> None:
    """Keep the response to a committed change in memory, so that a retry gets all of it."""
    if caller.request:
        responses = ctx.component(_Responses)
        responses[caller.name, caller.request] = response
        if len(responses) > RESPONSES_KEPT:
            del responses[next(iter(responses))]


def cached_response(ctx: context.RequestContext, caller: context.Caller) -> base.Applied | None:
    """Return the whole first response to a request that is known to be a retry, if this coordinator has sent it."""
    return ctx.component(_Responses).get((caller.name, caller.request))


def digest(caller: context.Caller, request: msgspec.Struct) -> str:
    """Return a digest of the request's operation and content, for comparing a retry with the first attempt. Return
    an empty string if the request has no idempotency key.
    """
    if not caller.request:
        return ""
    return hashlib.sha256(digests.request(caller.verb, request)).hexdigest()


def reused_key_error(what: str) -> errors.ReusedKeyError:
    """Return the error for an idempotency key that was reused for a different request. `what` describes the effect
    of the first request.
    """
    return errors.ReusedKeyError(
        f"this idempotency key was already used for a different request ({what})",
        hint="use a new Idempotency-Key for each request",
    )


def earlier_activation(ctx: context.RequestContext, caller: context.Caller, request: str) -> records.Rollout | None:
    """Detect a retry of a request that activates a revision. Return the rollout that the earlier attempt started,
    or None if there was none. Raises `ReusedKeyError` if the same idempotency key was used for different content.
    """
    for rollout in ctx.state.rollouts.values():
        if not caller.request or (rollout.request, rollout.author) != (caller.request, caller.name):
            continue
        if rollout.request_digest not in {"", request}:
            raise reused_key_error(f"the earlier request created {rollout.version}")
        return rollout
    return None


def earlier_preparation(
    ctx: context.RequestContext, caller: context.Caller, request: str
) -> records.Preparation | None:
    """Detect a retry of a prepare or withdraw request. Return the stored result of the earlier attempt, or None if
    there was none. Raises `ReusedKeyError` if the same idempotency key was used for different content.
    """
    for earlier in ctx.state.preparations:
        if not caller.request or (earlier.request, earlier.author) != (caller.request, caller.name):
            continue
        if earlier.request_digest != request:
            raise reused_key_error(f"the earlier request prepared or withdrew {earlier.version}")
        return earlier
    return None


def record_request(
    current: state.State, caller: context.Caller, request: str, version: names.Version, digest: names.Digest
) -> tuple[tuple[commands.Operation, ...], state.State]:
    """Record a prepare or withdraw request, so that a retry can be recognised later. Return the store operations
    and the updated state.

    Only the last `PREPARATIONS_KEPT` requests are remembered.
    """
    if not request:
        return (), current
    entry = records.Preparation(caller.request, caller.name, request, version, digest, current.version)
    preparations = (*current.preparations, entry)[-PREPARATIONS_KEPT:]
    put = commands.put(keys.PREPARATIONS, msgspec.msgpack.encode(preparations))
    return (put,), msgspec.structs.replace(current, preparations=preparations)
