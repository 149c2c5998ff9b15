"""Gives the name and the id of a dead coordinator's server to a new machine.

The id is part of the store's member list, so keeping it spares the store a switchover. Only the key changes.

Invariants:

- One transaction revokes the old machine's keys, and records the new key.
- A replacement never takes away a member that the store needs for its majority.
"""

import msgspec

from coordinator.keys.outbox import backlogs
from coordinator.request import context
from coordinator.servers import admissions, revoke
from coordinator.state import failover, keys, membership
from coordinator.store import commands
from tiercast import errors
from tiercast.common import wording
from tiercast_core import names
from tiercast_core.document import core_params, standby, topology
from tiercast_core.propagation import mirror
from tiercast_core.propagation.protocol import messages, objects
from tiercast_core.trust import sealing, signing

LISTED_MEMBER = "listed member"
"""The author of a join token for a member that knows its cluster's shared secret. No account can have this name."""


async def check(ctx: context.RequestContext, name: names.ServerName, author: str = "") -> objects.Admission:
    """Return the membership record of a coordinator's server whose machine can be replaced now. Raises
    `NotFoundError` for an unknown server, `ConflictError` for an obstacle that may end soon, and
    `RefusedError` for any other. A `LISTED_MEMBER` can also be replaced before it runs a coordinator.
    """
    servers = membership.by_name(ctx.state.content)
    coordinators = {one.server for one in topology.master_site_coordinators(ctx.state.expanded)}
    admission = servers.get(name)
    if admission is None:
        raise errors.NotFoundError(
            f"no server named {name[:64]!r} has joined", hint="run `tiercast servers` to see the names"
        )
    if name not in coordinators and author != LISTED_MEMBER:
        raise errors.RefusedError(
            f"--replace is only for the server of a coordinator, and {name} runs none",
            hint=f"run `tiercast server expel {name}`, and then `tiercast token create --server {name}`",
        )
    if admission.server_id == ctx.deps.server_id or backlogs.is_online(ctx, admission.server_id):
        raise errors.ConflictError(
            f"cannot replace {name}, because it is still connected",
            hint="switch off the old machine; if only its store is lost, run `tiercast store rejoin` there instead",
        )
    if not admission.key_digest:
        raise errors.RefusedError(
            f"cannot revoke the key of {name}, because its membership record lists none",
            hint="apply a document that places the mic role on another server",
        )
    if not (await ctx.store.status()).shared:
        _check_majority(ctx, name, {one: servers[one].server_id for one in coordinators - {name} if one in servers})
    _check_not_voter(ctx, name, admission.site)
    return admission


def _check_majority(
    ctx: context.RequestContext, name: names.ServerName, others: dict[names.ServerName, names.ServerId]
) -> None:
    missing = sorted(
        other
        for other, server in others.items()
        if server != ctx.deps.server_id and not (backlogs.is_online(ctx, server) and runs_mic(ctx, server))
    )
    if 2 * len(missing) >= len(others):
        raise errors.ConflictError(
            f"cannot replace {name}, because the store needs a majority without it, and no healthy coordinator is "
            f"known on {wording.listing(missing)}",
            hint="run `tiercast status`, and try again when the other coordinators are healthy",
        )


def runs_mic(ctx: context.RequestContext, server: names.ServerId) -> bool:
    """Return whether the server's ack reports a healthy coordinator on that server.

    A coordinator is healthy only if a majority of the store's members is running. The ack can therefore show that a
    majority exists even if only the store's leader knows this, and this coordinator does not.
    """
    ack = ctx.servers.ack(server)
    if ack is None or ack.version != ctx.state.version or ack.level < messages.Level.ACCEPTED:
        return False
    mics = {placed.name for placed in topology.roles_of_type(ctx.state.expanded, core_params.MIC)}
    return ack.level >= messages.Level.READY or (bool(ack.roles) and mics.isdisjoint(role.role for role in ack.roles))


def _check_not_voter(ctx: context.RequestContext, name: names.ServerName, site: names.SiteName) -> None:
    """The new machine does not know the old machine's promises, and the other voters could not tell the two apart."""
    sets = ctx.component(failover.FailoverState).sets
    groups = [group for group, (record, _view) in sets.items() if name in record.settings.voters]
    # A new leader may not have read the votes yet.
    groups += (key for key, one in standby.groups(ctx.state.expanded).items() if one.site == site and key not in sets)
    if groups:
        raise errors.ConflictError(
            f"cannot replace {name} yet, because it may still be a voter of the standby group "
            f"{standby.display_name(min(groups))}",
            hint="try again in a minute; if the group has no active instance, run `tiercast switchover --force` first",
        )


def change(ctx: context.RequestContext, old: objects.Admission, public_pem: bytes, key_digest: str) -> context.Change:
    """Build the change that gives a server a new key. Hold `ctx.write_lock` until the change is committed."""
    content, server = ctx.state.content, old.server_id
    old_keys = (signing.revoked_key(digest) for digest in (old.former, old.key_digest) if digest)
    trust = msgspec.structs.replace(content.trust.content, revoked=(*content.trust.content.revoked, *old_keys))
    new = membership.assign_serials(content, (msgspec.structs.replace(old, key_digest=key_digest, former=""),))
    signed: list[mirror.AnySigned] = [revoke.sign_trust_bundle(ctx, trust), *admissions.sign_all(ctx, new)]
    authority_keys = sealing.encrypt(public_pem, ctx.deps.authority.encode(), server)
    operations = (*revoke.put_operations(signed), commands.put(keys.encrypted_ca_keys_key(server), authority_keys))
    after = msgspec.structs.replace(ctx.state, content=content.with_objects(tuple(signed)))
    return context.Change(operations, after, publish=True)
