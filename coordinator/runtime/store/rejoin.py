"""Implements `tiercast store rejoin`, which empties this server's store member so that it catches up from the other
members.

Use the command when the member's disk is damaged, lost or restored to an older state.

Invariants:

- The member remains in the Raft group, but does not vote until it has caught up. The entries that the
  member had acknowledged are therefore safe, provided that the other members still have them.
- The member's old files are moved aside.
"""

import contextlib
import shutil
from collections.abc import Iterator

import anyio

from coordinator.runtime import server_state
from coordinator.runtime.store import control_socket, copies, files, handover, member_details, member_setup
from coordinator.store import membership
from coordinator.store.backends.raft import catching_up
from coordinator.store.backends.raft.disk import journal
from tiercast import errors
from tiercast_core.host import file_status


def rejoin(at: handover.StoreEnv) -> Iterator[str]:
    """Replace this server's store member with an empty one that catches up from the other members, and yield the
    output lines.

    Raises `NotFoundError` if the list of members cannot be obtained, `RefusedError` if the store has only one member,
    `IdentityError` if this server is not a member, `DamagedError` if a file is corrupt, and `InUseError` if the
    coordinator is running.
    """
    local_state = server_state.load(at.layout, at.clock)
    if control_socket.send_request(at.layout.socket(control_socket.NAME), control_socket.ControlRequest("status")):
        raise errors.InUseError(  # it would not hold the lock of a directory that was deleted
            "the coordinator on this server has its store open", hint="stop it first with `tiercast server stop`"
        )
    member_setup.finish_interrupted_handover(at.layout.store)
    identity = _identity(at, local_state)
    if len(identity.members) == 1:
        raise errors.RefusedError(
            "the store has only one member, so there is no other member to copy from",
            hint="run `tiercast store recover` to rebuild the store from the running servers",
        )
    shutil.rmtree(at.staging_directory, ignore_errors=True)
    at.staging_directory.mkdir(mode=0o700, parents=True)
    with files.lock_directory(at.staging_directory) as store_files:
        catching_up.recreate_member(store_files, identity, at.random)
    if file_status.exists(at.layout.store):
        aside = at.layout.root / f"store.before-{at.random.token(membership.TOKEN_BYTES)}"
        with files.lock_directory(at.layout.store):
            member_setup.rename_durably(at.layout.store, aside)
        yield f"kept      the old files in {aside}"
    member_setup.rename_durably(at.staging_directory, at.layout.store)
    yield f"member    {identity.member} of {len(identity.members)}, without a vote until it has caught up"


def _identity(at: handover.StoreEnv, local_state: server_state.ServerState) -> journal.Identity:
    """Read the member's identity from the local store files, or else ask the active coordinator."""
    with contextlib.suppress(errors.DamagedError, errors.NotFoundError), files.lock_directory(at.layout.store) as local:
        if (identity := journal.read_identity(local)) is not None:
            return identity
    details = anyio.run(member_details.fetch, local_state)
    if not isinstance(details, copies.LateJoin):
        raise errors.RefusedError("the store is in etcd, so this server has no member to rebuild")
    return member_details.identity(local_state, details)
