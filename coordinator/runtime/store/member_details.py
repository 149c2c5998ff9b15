"""Tells a coordinator that has lost its files what it needs to start again: the list of the store's members or the
settings of etcd, and the authority keys. The module has both sides of that exchange.

Invariant: only a server that runs a coordinator, and has the key in its membership record, gets a response.
"""

import anyio
import anyio.to_thread
import msgspec

from coordinator.request import context
from coordinator.runtime import server_state
from coordinator.runtime.store import copies, engine, handover, next_group
from coordinator.state import keys
from coordinator.store.backends.raft.disk import journal
from tiercast import errors
from tiercast.common import redaction, settings
from tiercast_core import effects
from tiercast_core.document import topology
from tiercast_core.hop import streams
from tiercast_core.trust import authority, peers, sealing

Details = copies.LateJoin | copies.EtcdStoreNotice


async def describe(ctx: context.RequestContext, root: effects.Disk, peer: peers.PeerIdentity) -> copies.Frame:
    """Return the active coordinator's response to `fetch`. Store errors are propagated."""
    try:
        name = streams.authorize(ctx.state.content, peer, b"").name
    except errors.NotAllowedError as problem:
        return copies.CopyRefused(problem.message)
    if all(one.server != name for one in topology.master_site_coordinators(ctx.state.expanded)):
        return copies.CopyRefused(f"{name} runs no coordinator")
    item = await ctx.store.get(keys.encrypted_ca_keys_key(peer.server_id))
    encrypted_keys = b"" if item is None else item.value
    if (etcd_access := engine.load_etcd_settings(root)) is not None:
        return copies.EtcdStoreNotice(etcd_access, encrypted_keys)
    return copies.LateJoin(tuple(one.member for one in (await ctx.store.status()).members), encrypted_keys)


async def fetch(local_state: server_state.ServerState) -> Details:
    """Ask each other coordinator once. Raises `NotFoundError` if none responds with the details."""
    admission = local_state.content.admissions.get(local_state.identity.server_id)
    name, reasons = None if admission is None else admission.content.name, []
    for other in server_state.coordinator_addresses(local_state, local_state.body or b""):
        if other.server == name:
            continue
        try:
            return await _ask(local_state, other.address, other.port)
        except (errors.TiercastError, msgspec.MsgspecError) as problem:
            reasons.append(f"{other.server}: {redaction.reason(problem)}")
    raise errors.NotFoundError(
        f"no other coordinator has sent the list of the store's members ({'; '.join(reasons) or 'none is known'})",
        hint="one of the other coordinators must be active; if there is none, run `tiercast store recover`",
    )


async def _ask(local_state: server_state.ServerState, address: str, port: int) -> Details:
    stream = await streams.dial(address, port, local_state.own)
    try:
        await stream.send(msgspec.msgpack.encode(copies.CopyProgress(rejoins=True)))
        response = copies.FRAME.decode(await stream.receive())
    finally:
        stream.close()
    if isinstance(response, copies.LateJoin | copies.EtcdStoreNotice):
        return response
    raise errors.RefusedError(response.reason if isinstance(response, copies.CopyRefused) else "the store is moving")


def identity(local_state: server_state.ServerState, details: copies.LateJoin) -> journal.Identity:
    """Return the identity of this server's member. Raises `IdentityError` if the store has no member here."""
    own = next_group.member_on_server(details.members, local_state.identity.server_id)
    if own is None:
        raise errors.IdentityError("the store has no member on this server")
    return journal.Identity(local_state.identity.cluster, own.member, details.members)


async def equip_new_machine(
    layout: settings.ServerDirectoryLayout, local_state: server_state.ServerState, random: effects.Random
) -> None:
    """Give a machine that has replaced a coordinator's machine an empty member and the authority keys. Do nothing if
    the machine has the keys. Raises the errors of `fetch`, and `OSError`.
    """
    try:
        authority.Authority.load(local_state.root)
    except errors.NotFoundError:
        if len(server_state.coordinator_addresses(local_state, local_state.body or b"")) > 1:
            await anyio.to_thread.run_sync(save, layout, local_state, await fetch(local_state), random)


def save(
    layout: settings.ServerDirectoryLayout,
    local_state: server_state.ServerState,
    details: Details,
    random: effects.Random,
) -> None:
    """Create the member or store the settings of etcd. The keys are written last, so they show that all is complete."""
    if isinstance(details, copies.LateJoin):
        with next_group.lock_directory(layout, wait=False):
            next_group.stage_late_member(layout, identity(local_state, details), random)
    else:
        engine.save_etcd_settings(local_state.root, details.etcd)
    if details.authority:
        own = local_state.own.identity
        opened = sealing.decrypt(own.key_pem, details.authority, own.server_id)
        handover.save_authority(local_state, authority.Authority.decode(opened))
