"""Opens this server's member of the store, either as the only member or as part of a larger Raft group.

A new, empty store is created only on the server where `init` ran, and only if no other server runs the coordinator.
The `high_water_mark` module then decides whether the coordinator may issue revisions from the empty store. On every
other server a missing store is an error, because a member must not start from an empty disk.

Invariant: the journal lists the members, and a member accepts connections only from the servers on that list.
"""

import os
import pathlib
from collections.abc import Callable, Iterable

import anyio
import anyio.to_thread
import msgspec

from coordinator.runtime import server_state
from coordinator.state import bootstrap
from coordinator.store import membership
from coordinator.store.backends.raft import store as raft
from coordinator.store.backends.raft import transport
from coordinator.store.backends.raft.disk import files, journal
from tiercast import errors
from tiercast.common import limits
from tiercast_core import effects, names
from tiercast_core.hop import resolver
from tiercast_core.host import file_status
from tiercast_core.trust import signing, tls

WAIT_S = 15.0  # for the process that holds the directory: `store join` releases it once a revision places mic here
POLL_INTERVAL_S = 0.05


async def open_store(
    directory: pathlib.Path,
    local_state: server_state.ServerState,
    clock: effects.Clock,
    random: effects.Random,
    current_hosts: Callable[[], Iterable[str]] = tuple,
    *,
    defers_elections: bool = False,
) -> raft.RaftStore:
    """Open this server's store member. `current_hosts` returns the coordinators' addresses in the document.

    Raises `NotFoundError` if this server is not a member, `InUseError` if another process has the store open,
    `DamagedError` or `IdentityError` if the files are corrupt or belong elsewhere, and `NoSpaceError` or
    `OSError` if the disk fails.
    """
    await anyio.to_thread.run_sync(finish_interrupted_handover, directory)
    first = (
        local_state.root.read(bootstrap.FILE) is not None
        and len(server_state.coordinator_addresses(local_state, local_state.body or b"")) <= 1
    )
    identity = await _identity(directory)
    if identity is None and not first:
        raise errors.NotFoundError(
            "this server is not a member of the store, or has lost its store; to rebuild a lost store from the other "
            "members, run `tiercast store rejoin` here",
            hint="run `tiercast store members --set ...` on a current member, then `tiercast store join "
            "FILE` on this server",
        )
    group = None if identity is None or len(identity.members) == 1 else group_settings(identity, local_state, clock)
    group = group and msgspec.structs.replace(group, current_hosts=current_hosts, defers_elections=defers_elections)
    return await raft.open_store(
        directory, cluster=local_state.identity.cluster, clock=clock, random=random, create=first, group=group
    )


def finish_interrupted_handover(directory: pathlib.Path) -> bool:
    """Complete a store handover that crashed just before its last step. That step renames the new store to
    `directory`. Return whether a handover was completed.

    After such a crash, `directory` is missing, because the old store has already been moved aside. Without this
    repair, the first server (where `init` ran) would create a new, empty store there.
    """
    next_directory = staging_directory(directory)
    if file_status.exists(directory) or not file_status.exists(next_directory):
        return False
    store_files = files.DiskFiles(next_directory)
    try:
        is_complete = journal.exists(store_files)
    finally:
        store_files.close()
    if is_complete:
        rename_durably(next_directory, directory)
    return is_complete


def staging_directory(directory: pathlib.Path) -> pathlib.Path:
    """Return the directory in which the new Raft group's store is prepared before it replaces the store in
    `directory`.
    """
    return directory.with_name(f"{directory.name}.next")


def rename_durably(old: pathlib.Path, new: pathlib.Path) -> None:
    """Rename a directory durably."""
    old.rename(new)
    parent = os.open(new.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(parent)
    finally:
        os.close(parent)


async def _identity(directory: pathlib.Path) -> journal.Identity | None:
    """Read the store's identity, waiting briefly for another process to release the directory. Raises
    `InUseError` if the directory stays locked, and `DamagedError` if the journal is corrupt.
    """
    attempts_left = round(WAIT_S / POLL_INTERVAL_S)
    while True:
        attempts_left -= 1
        try:
            store_files = files.DiskFiles(directory)
        except errors.InUseError:
            if not attempts_left:
                raise
            await anyio.sleep(POLL_INTERVAL_S)
            continue
        try:
            return journal.read_identity(store_files)
        finally:
            store_files.close()


def group_settings(
    identity: journal.Identity, local_state: server_state.ServerState, clock: effects.Clock
) -> transport.GroupSettings:
    """Return the addresses and TLS settings for this store member's connections to the other members. Raises
    `DamagedError` if a member id is invalid, and `IdentityError` if the member belongs to another server.
    """
    member_ids = membership.parse_members(identity.members)
    own = membership.parse_member(identity.member)
    if own is None or own.server != local_state.identity.server_id:
        raise errors.IdentityError(
            f"the store member {identity.member} belongs to another server (this server is "
            f"{local_state.identity.server_id})"
        )
    return transport.GroupSettings(
        {member_id.member: (member_id.address, limits.PORT_RAFT) for member_id in member_ids},
        lambda: local_state.own.server_context,
        lambda: local_state.own.client,
        _make_peer_identifier(local_state, {member_id.server: member_id.member for member_id in member_ids}, clock),
        lambda: sum(entry.startswith(signing.REVOKED_KEY_PREFIX) for entry in local_state.own.revoked),
        connect=resolver.connect,
        track_handshake=resolver.track_handshake,
    )


def _make_peer_identifier(
    local_state: server_state.ServerState, members: dict[names.ServerId, str], clock: effects.Clock
) -> Callable[[bytes], str]:
    trust = local_state.content.trust.content  # from the start of the process, so `own` may know more revocations
    local_state.own.trust(trust.roots, local_state.own.revoked.union(trust.revoked))

    def identify(certificate: bytes) -> str:
        peer_identity = tls.identity_from_der(certificate, local_state.identity.cluster, clock.wall())
        peer, pinned = peer_identity.server_id, local_state.own.pins.get(peer_identity.server_id)
        if signing.revoked_key(peer_identity.key) in local_state.own.revoked:
            raise errors.IdentityError(f"another machine has replaced this machine of server {peer}")
        if pinned is not None and not pinned(peer_identity.key):
            raise errors.IdentityError(f"the key of server {peer} does not match its membership record")
        if not local_state.own.counts(peer_identity):
            raise errors.IdentityError(f"the certificate of server {peer} was issued by a retired CA")
        if peer in local_state.own.revoked or peer not in members:
            raise errors.IdentityError(f"server {peer} is not a member of the store")
        return members[peer]

    return identify
