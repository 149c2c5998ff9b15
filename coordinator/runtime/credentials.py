"""Keeps the certificate, trusted CAs and authority keys of the core roles up to date without a restart.

The server agent, which is another process, writes the identity and the local configuration cache. This module polls
those files and rereads them when they change.

Invariants:

- Newer authority keys are durable on this machine before they are used.
- Older authority keys never replace newer ones.
"""

import contextlib
import pathlib
from collections.abc import Callable

import anyio
import anyio.to_thread
import msgspec

from coordinator import effects, errors
from coordinator.config import core_params, topology
from coordinator.hop import ledger, mic_client
from coordinator.host import disk, logs, settings, ticks
from coordinator.mic.request import context
from coordinator.mic.servers import rotate_keys
from coordinator.mic.state import keys
from coordinator.mic.state import membership as state_membership
from coordinator.propagation import mirror
from coordinator.runtime import server_state
from coordinator.store import membership, port
from coordinator.trust import authority, certificates, sealing, signing

LOOK_S = 2.0  # shorter than the time after which a server reports the use of its new key
PIN_S = 2.0  # shorter than the time after which a server reports the use of its new key

_LOG = logs.Log("runtime")
_UNOPENED: set[int] = set()


class Papers(msgspec.Struct, frozen=True):
    """The server's current identity, trust bundle and membership record."""

    identity: authority.Identity
    trust: mirror.SignedTrust
    admission: bytes
    """The server's signed membership record, or empty bytes if it has none."""
    returned: bool = False
    """Whether the server's previous certificate had expired or came from an older CA. If so, the role should
    reconnect, because connections that were opened with that certificate are restricted or soon will be.
    """


def _ignore_change(_held: Papers) -> None:
    """Do nothing. This function is the default callback for changed credentials. Most roles need no callback,
    because they receive a new trust bundle over their own connection.
    """


async def follow(
    here: server_state.Home, layout: settings.Layout, on_change: Callable[[Papers], None] = _ignore_change
) -> None:
    """Poll the server's credential files until cancelled. Changed credentials are used from the next TLS handshake
    on, and are passed to `on_change`.
    """
    seen: object = None
    paths = (layout.root / authority.CURRENT_FILE, layout.ledger / ledger.HEAD)

    def have_changed() -> bool:
        return _file_stamps(paths) != seen

    while True:
        stamps = _file_stamps(paths)  # not in a thread, which would cost several wake-ups
        if stamps != seen:
            with contextlib.suppress(
                OSError, errors.TiercastError
            ):  # the files are being written: read again at the next poll
                current = await anyio.to_thread.run_sync(read, layout)
                seen = stamps
                if here.own.identity != current.identity:
                    must_reconnect = here.own.expired or here.own.identity.ca_pem != current.identity.ca_pem
                    current = msgspec.structs.replace(current, returned=must_reconnect)
                    here.own.renew(current.identity)
                here.own.trust(current.trust.content.roots, current.trust.content.revoked)
                on_change(current)
        await ticks.until(have_changed, LOOK_S)


def _file_stamps(paths: tuple[pathlib.Path, ...]) -> object:
    result: list[tuple[int, int, int] | None] = []
    for path in paths:
        try:
            stat = path.stat()
        except OSError:
            result.append(None)
        else:
            result.append((stat.st_ino, stat.st_mtime_ns, stat.st_size))
    return result


def read(layout: settings.Layout) -> Papers:
    """Read the server's credentials from disk. Raises `NotFoundError` if the server has no identity,
    `DamagedError` or `SignatureError` if a file is corrupt, and `OSError` if one cannot be read.
    """
    root = disk.DirectoryDisk(layout.root)
    identity = authority.Identity.load(root)
    first = root.read(authority.TRUST_FILE)
    if first is None:
        raise errors.DamagedError(f"{authority.TRUST_FILE} is missing", hint="enroll this server again")
    ring = signing.Keyring.trusting(first, identity.cluster)
    stored = ledger.Ledger(server_state.Untouched(disk.DirectoryDisk(layout.ledger))).load().objects
    trust = mirror.stored_trust({mirror.TRUST_KEY: first, **stored}, ring)
    return Papers(identity, trust, stored.get(mirror.ADMISSION_PREFIX + identity.server_id, b""))


def pass_on(link: mic_client.Upstream, held: Papers) -> None:
    """Update the credentials of `link`, the client through which a role talks to the coordinator. `held` contains
    the server's current trust bundle and membership record. If the server's previous certificate had expired or
    came from an older CA, the client also reconnects.

    Some roles receive no trust bundle over their own connection. Without this call, such a role could not verify
    the coordinator after a key rotation.
    """
    link.learn(tuple(raw for raw in (held.trust.raw, held.admission) if raw))
    if held.returned:
        link.redial()


# --- the authority ------------------------------------------------------------------------------------------------------


async def newest(
    store: port.Store, root: effects.Disk, identity: authority.Identity, held: authority.Authority
) -> authority.Authority:
    """Return the newest authority keys (the CA and signing keys). `held` is the set of keys that this server
    already has. If the store has newer keys, they are saved locally and returned.

    The keys in the store are ignored if they are encrypted to a previous key of this server, for example after the
    server's directory was restored from a backup. The `leadership` module then decides whether the local keys are
    still valid. Store errors are propagated.
    """
    item = await store.get(keys.sealed(identity.server_id))
    if item is None:
        return held
    try:
        opened = sealing.opened(identity.key_pem, item.value, identity.server_id)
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


async def pin(here: server_state.Home, store: port.Store) -> None:
    """Periodically reload the pinned public keys of the store members, until cancelled. A member must present its
    pinned key when it connects. The key comes from the membership record of the member's server.
    """
    while True:
        with contextlib.suppress(errors.TiercastError):  # no quorum, or no admission yet: tried again
            seats = [membership.seat(member.member) for member in (await store.status()).members]
            trust = await store.get(keys.TRUST)
            for seat in seats:
                item = None if seat is None else await store.get(keys.admission(seat.server))
                if seat is not None and item is not None and trust is not None:
                    ring = signing.Keyring.trusting(trust.value, here.identity.cluster)
                    admission = mirror.verify(item.value, ring)
                    assert isinstance(admission, mirror.SignedAdmission)
                    here.own.pins[seat.server] = admission.content.names_key
        await anyio.sleep(PIN_S)


async def rotated(
    ctx: context.RequestContext, what: str, store: port.Store, identity: authority.Identity
) -> rotate_keys.Progress:
    """Start a rotation of the CA (`what` is `rotate-ca`) or of the signing key (`rotate-keys`), and return the
    rotation's progress. If `what` is `rotation`, start nothing and only return the progress.
    """
    caller = context.Caller("root", f"{ctx.deps.server}, local", f"server.{what}", "")
    if what == "rotation":
        return rotate_keys.progress(ctx)
    seats = [membership.seat(member.member) for member in (await store.status()).members]
    members = [seat.server for seat in seats if seat is not None]
    admissions = state_membership.by_name(ctx.state.content)
    coordinator_names = (parent.server for parent in topology.services(ctx.state.expanded, core_params.MIC))
    members += [admissions[name].server_id for name in coordinator_names if name in admissions]
    publics = await rotate_keys.publics(ctx, members, certificates.public_pem(identity.key_pem))
    act = rotate_keys.rotate_ca if what == "rotate-ca" else rotate_keys.rotate_keys
    await act(ctx, publics, caller)
    return rotate_keys.progress(ctx)
