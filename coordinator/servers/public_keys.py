"""Stores each server's public key, so that a bundle can carry secrets to the server while it is offline.

A key is stored when its server enrols or joins. If the key is missing or has changed since, the coordinator asks the
server for it as soon as the server is connected.

Invariant: a stored key is used only while it matches the server's membership record.
"""

import contextlib
import itertools
import math

from coordinator.request import context, server_requests
from coordinator.state import keys
from coordinator.store import commands
from tiercast import errors
from tiercast_core import names
from tiercast_core.propagation import operations
from tiercast_core.trust import certificates

TICK_S = 5.0
RETRY_S = 120.0  # for a server that has not reported its current key, which may be on a metered line
AT_ONCE = 200  # servers in one pass, and in one transaction
WITHIN_S = 10.0


class _Checks:
    def __init__(self) -> None:
        self.next_at: dict[str, float] = {}
        """For the digest of each server's key, the time from which to look for that key again."""


def put(server: names.ServerId, public_pem: bytes) -> commands.Put:
    return commands.put(keys.public_key(server), public_pem)


async def read(ctx: context.RequestContext, server: names.ServerId) -> bytes:
    """Return a server's current public key, or empty bytes if it is not stored or the server has been revoked."""
    item = await ctx.store.get(keys.public_key(server))
    return item.value if item is not None and _is_current(ctx, server, item.value) else b""


async def reconcile(ctx: context.RequestContext) -> float:
    """Store the missing keys of the connected servers, and return the seconds until the next pass."""
    next_at, now = ctx.component(_Checks).next_at, ctx.clock.monotonic()
    candidates = (
        (server, digest)
        for server, signed in ctx.state.content.admissions.items()
        if (digest := signed.content.key_digest)
        and next_at.get(digest, now) <= now
        and (facts := ctx.convergence.facts.get(server))
        and facts.links
    )
    due = dict(itertools.islice(candidates, AT_ONCE))
    missing = {server: (server, None) for server in due if not await read(ctx, server)}
    found = {
        server: status.public_key.encode()
        for server, status in (await ctx.servers.call_each(operations.STATUS, missing, WITHIN_S)).items()
        if not isinstance(status, server_requests.Failure) and _is_current(ctx, server, status.public_key.encode())
    }
    if found:
        async with ctx.write_lock:
            await ctx.commit(context.Change(tuple(itertools.starmap(put, found.items())), ctx.state))
    for server, digest in due.items():
        next_at[digest] = now + RETRY_S if server in missing and server not in found else math.inf
    return TICK_S


def _is_current(ctx: context.RequestContext, server: names.ServerId, public_pem: bytes) -> bool:
    content = ctx.state.content
    with contextlib.suppress(errors.IdentityError):
        digest = certificates.key_digest(certificates.public_key(public_pem))
        return digest == content.admissions[server].content.key_digest and server not in content.trust.content.revoked
    return False
