"""Keeps a coordinator's authority keys and the pinned keys of the store members up to date, and starts key rotations.

Invariants:

- Newer authority keys are durable on this machine before they are used.
- Older authority keys never replace newer ones.
"""

import contextlib
import functools

import anyio
import anyio.to_thread

from coordinator.request import context
from coordinator.runtime import server_state
from coordinator.servers import rotate_keys
from coordinator.state import keys
from coordinator.state import membership as state_membership
from coordinator.store import membership, port
from tiercast import errors
from tiercast_core import effects, names
from tiercast_core.document import core_params, topology
from tiercast_core.host import logs
from tiercast_core.propagation import mirror
from tiercast_core.propagation.parent import authorization
from tiercast_core.trust import authority, certificates, sealing, signing

PIN_S = 2.0  # shorter than the time after which a server reports the use of its new key

_LOG = logs.Log("runtime")
_UNOPENED: set[int] = set()


async def load_newest(
    store: port.Store, root: effects.Disk, identity: authority.Identity, held: authority.Authority
) -> authority.Authority:
    """Return the newest authority keys (the CA and signing keys). `held` is the set of keys that this server
    already has. If the store has newer keys, they are saved locally and returned.

    The keys in the store are ignored if they are encrypted to a previous key of this server, for example after the
    server's directory was restored from a backup. The `leadership` module then decides whether the local keys are
    still valid. Store errors are propagated.
    """
    item = await store.get(keys.encrypted_ca_keys_key(identity.server_id))
    if item is None:
        return held
    try:
        opened = sealing.decrypt(identity.key_pem, item.value, identity.server_id)
        result = authority.Authority.decode(opened)
    except errors.DamagedError as problem:
        if item.mod_revision not in _UNOPENED:  # a standby MIC polls twice a second
            _UNOPENED.add(item.mod_revision)
            _LOG.warning("cannot decrypt the newest authority keys on this server", reason=problem.message)
        return held
    if result.number <= held.number:
        return held
    await anyio.to_thread.run_sync(result.save, root)
    _LOG.info("loaded newer authority keys from the store", number=result.number)
    return result


async def check_not_replaced(store: port.Store, identity: authority.Identity) -> None:
    """Raise `IdentityError` if the store has revoked this machine's key. Store errors are propagated."""
    trust = await store.get(keys.TRUST)
    if trust is not None and _is_revoked(trust.value, identity.cluster, identity.key_digest):
        raise errors.IdentityError(authorization.REPLACED)


@functools.lru_cache(maxsize=1)  # a standby asks twice a second
def _is_revoked(trust: bytes, cluster: names.ClusterId, key_digest: str) -> bool:
    return signing.revoked_key(key_digest) in signing.Keyring.from_trusted_bundle(trust, cluster).revoked


async def refresh_pinned_keys(local_state: server_state.ServerState, store: port.Store) -> None:
    """Periodically reload the pinned public keys of the store members, until cancelled. A member must present its
    pinned key when it connects. The key comes from the membership record of the member's server.
    """
    while True:
        with contextlib.suppress(errors.TiercastError):  # no quorum, or no admission yet: tried again
            member_ids = [membership.parse_member(member.member) for member in (await store.status()).members]
            trust = await store.get(keys.TRUST)
            for member_id in member_ids:
                item = None if member_id is None else await store.get(keys.admission(member_id.server))
                if member_id is not None and item is not None and trust is not None:
                    ring = signing.Keyring.from_trusted_bundle(trust.value, local_state.identity.cluster)
                    admission = mirror.verify(item.value, ring)
                    assert isinstance(admission, mirror.SignedAdmission)
                    local_state.own.pins[member_id.server] = admission.content.accepts_key
        await anyio.sleep(PIN_S)


async def start_rotation(
    ctx: context.RequestContext, what: str, store: port.Store, identity: authority.Identity
) -> rotate_keys.RotationProgress:
    """Start a rotation of the CA (`what` is `rotate-ca`) or of the signing key (`rotate-keys`), and return the
    rotation's progress. If `what` is `rotation`, start nothing and only return the progress.
    """
    caller = context.Caller("root", f"{ctx.deps.server}, local", f"server.{what}", "")
    if what == "rotation":
        return rotate_keys.progress(ctx)
    member_ids = [membership.parse_member(member.member) for member in (await store.status()).members]
    members = [member_id.server for member_id in member_ids if member_id is not None]
    admissions = state_membership.by_name(ctx.state.content)
    coordinator_names = (parent.server for parent in topology.services(ctx.state.expanded, core_params.MIC))
    members += [admissions[name].server_id for name in coordinator_names if name in admissions]
    publics = await rotate_keys.fetch_public_keys(ctx, members, certificates.public_pem(identity.key_pem))
    act = rotate_keys.rotate_ca if what == "rotate-ca" else rotate_keys.rotate_signing_key
    await act(ctx, publics, caller)
    return rotate_keys.progress(ctx)
