"""Maps each API operation to its handler function, as listed in the route table `tiercast.api.routes`."""

import importlib
from collections.abc import Awaitable, Callable, Iterator, Mapping

import msgspec

from coordinator.mic import deploy_scope
from coordinator.releases.recovery import last_revision
from coordinator.releases.revisions import returning
from coordinator.releases.upgrades import installs
from coordinator.request import context, permissions, program_output
from coordinator.secrets import delivery
from coordinator.servers import expel, join, renew_certificate
from tiercast import errors
from tiercast.api import base, readers, routes, staged_changes
from tiercast.common import redaction

MOST = 2**63  # the largest number that store and links can encode
SEARCHED_BYTES = 4096  # in a body up to this size, a search for digits is faster than a walk through the request
_MANY_PARTS = 100  # at the start of a larger body; with so many, the search is faster there too
_DIGITS_TO_ZERO = bytes.maketrans(b"123456789", b"0" * 9)  # several times faster than a regular expression
_LONG_NUMBER = b"0" * 19
_SHOW_PRESENCE = frozenset({
    base.Verb.STATUS, base.Verb.ROLLOUT, base.Verb.APPLICATIONS, base.Verb.UPGRADE_STATUS, base.Verb.SERVERS,
    base.Verb.DESCRIBE, base.Verb.NODES, base.Verb.ROLES, base.Verb.ROLE, base.Verb.JOBS, base.Verb.EXEC_TARGETS,
})  # fmt: skip
"""The views that show servers as offline. The metrics are not among them, because a slow scrape counts as an outage."""

Verb = Callable[[context.RequestContext, context.Caller, bytes], Awaitable[msgspec.Struct]]
"""A handler that takes the request as JSON and returns the response, or raises `TiercastError`."""
Handler = Callable[[context.RequestContext, context.Caller, msgspec.Struct], Awaitable[msgspec.Struct]]


def handler(route: routes.Route) -> Handler:
    module, _, name = route.handler.partition(":")
    result: Handler = getattr(importlib.import_module(f"coordinator.{module}"), name)
    return result


def _verb(route: routes.Route) -> Verb:
    act = handler(route)
    is_kv = permissions.area(route.verb) == permissions.area(base.Verb.KV_GET)
    may_quote_log = not is_kv or route.answer in {readers.Readers, staged_changes.Found}
    may_wait = "wait_s" in route.request.__struct_fields__ and route.verb is not base.Verb.KV_WATCH

    async def done(ctx: context.RequestContext, caller: context.Caller, body: bytes) -> msgspec.Struct:
        request = decode(body, route.request)
        caller = await deploy_scope.authorize(ctx, caller, route, request)
        if route.verb in _SHOW_PRESENCE:
            await returning.wait_for_first_reports(ctx)
        if may_wait and ctx.kv is not None and request.wait_s > 0:  # type: ignore[attr-defined]  # checked above
            with ctx.kv.ceilings.waits.hold(caller.name):
                response = await act(ctx, caller, request)
        else:
            response = await act(ctx, caller, request)
        return program_output.visible_part(ctx, caller, response) if may_quote_log else response

    return done


def decode[Request: msgspec.Struct](body: bytes, kind: type[Request]) -> Request:
    """Decode the JSON of a request. Raises `UsageError` if it is invalid."""
    try:
        request = msgspec.json.decode(body, type=kind)
    except msgspec.DecodeError as error:
        raise errors.UsageError(f"invalid request: {redaction.reason(error)}") from error
    has_few_parts = len(body) > SEARCHED_BYTES and body.count(b",", 0, SEARCHED_BYTES) < _MANY_PARTS
    is_suspect = has_few_parts or _LONG_NUMBER in body.translate(_DIGITS_TO_ZERO)
    if is_suspect and not all(-MOST <= number < MOST for number in _numbers(request)):
        raise errors.UsageError("a number in the request is too large", hint=f"use numbers from {-MOST} to {MOST - 1}")
    return request


def _numbers(value: object) -> Iterator[int]:
    """Yield all integers in a request."""
    if isinstance(value, int):
        yield value
    elif isinstance(value, msgspec.Struct):
        for name in value.__struct_fields__:
            yield from _numbers(getattr(value, name))
    elif isinstance(value, tuple):
        for item in value:
            yield from _numbers(item)


VERBS: Mapping[base.Verb, Verb] = {verb: _verb(route) for verb, route in routes.BY_VERB.items()}

PROVEN: Mapping[permissions.SignedOperation, Verb] = {
    permissions.SignedOperation.JOIN: join.join,
    permissions.SignedOperation.INSTALL: installs.permit,
    permissions.SignedOperation.LEAVE: expel.leave,
    permissions.SignedOperation.RENEW: renew_certificate.renew,
    permissions.SignedOperation.SECRET: delivery.deliver,
    permissions.SignedOperation.SITE_REVISION: last_revision.deliver,
}
"""The handlers of requests that authenticate themselves without a user's token. Each handler decodes the request
body itself.
"""
