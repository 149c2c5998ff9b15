"""Implements one coordinator's part in moving the store to other members. The coordinator seals (permanently
closes) the old Raft group, serves copies of the store, and starts the new group.

`coordinator.servers.members` prepares a move, and a configuration revision makes the move final. From then on, every
coordinator of the old group runs this code, whether it is the leader or a standby, and also after a crash.

Invariants:

- The old group is sealed before any other step of the move.
- A member of the new group starts from exactly the old group's final state.
- The old group's last configuration document is not distributed until the new group can start.
"""

import contextlib
import functools
import typing
from collections.abc import AsyncIterator

import anyio
import anyio.to_thread

from coordinator.mic import passing_on
from coordinator.runtime import server_state
from coordinator.runtime.store import copies, engine, next_group
from coordinator.state import keys, moves, state
from coordinator.store import membership, port
from coordinator.store.backends.raft import store as raft
from tiercast import errors
from tiercast.common import settings
from tiercast_core import effects, names, role
from tiercast_core.host import logs
from tiercast_core.propagation import mirror
from tiercast_core.trust import signing

TIDY_S = 5.0
ALL_S = 3.0  # for the last new members, once a majority of them has everything

_LOG = logs.Log("store")


class StoreMove:
    """The state of a store move on this server. One instance exists for the lifetime of the role."""

    def __init__(
        self,
        local_state: server_state.ServerState,
        layout: settings.ServerDirectoryLayout,
        clock: effects.Clock,
    ) -> None:
        self.copies = copies.CopyServer(local_state.identity.cluster, local_state.own, clock, self._copy_source)
        self.copies.late = self._late_join_data
        self._local_state = local_state
        self._layout = layout
        self._clock = clock
        self._store: raft.RaftStore | None = None
        self._ended: next_group.SealedGroup | None = None
        """The final state of the previous Raft group, or of the current group after it has been sealed (closed
        for the move).
        """
        self._since = 0.0
        """The time at which a majority of the new members first had a complete copy."""
        self.waits = False
        """Whether the new Raft group cannot start yet, because its members are still copying the store."""
        self._over = False

    def _copy_source(self) -> copies.CopySource | None:
        """Return the state from which other servers copy the store. During a move, that is the old Raft group's
        final state, so that all new members start from the same state.
        """
        ended, store = self._ended, self._store
        if ended is None or store is None or store.next_members:
            return ended or store
        return ended if self._created_by_move(store) else store

    def _late_join_data(self, server: names.ServerId) -> copies.LateJoin | None:
        """Return the message with which `server` can join a new Raft group that has already started without it. The
        message contains the member list, and the CA and signing keys encrypted to that server. Return None if no
        store move is in progress.
        """
        store = self._store
        if store is None or not self._created_by_move(store):
            return None
        encrypted_keys = store.local(keys.encrypted_ca_keys_key(server))
        return copies.LateJoin(store.member_ids, b"" if encrypted_keys is None else encrypted_keys.value)

    async def _etcd_settings_message(self, store: engine.MicStore, server: names.ServerId) -> copies.EtcdStoreNotice:
        """Return the etcd settings and the encrypted authority keys that a new coordinator server needs. Raises
        `NotFoundError` if either is missing. Store errors are propagated.
        """
        etcd_access = engine.load_etcd_settings(self._local_state.root)
        encrypted_keys = await store.get(keys.encrypted_ca_keys_key(server))
        if etcd_access is None or encrypted_keys is None:
            raise errors.NotFoundError(
                "the store has no encrypted copy of the CA and signing keys for the new coordinator server"
            )
        return copies.EtcdStoreNotice(etcd_access, encrypted_keys.value)

    @property
    def has_missed_move(self) -> bool:
        """Return whether the running store member must be replaced because it missed the move to a new Raft
        group. The result is True only once the replacement member is ready on disk.
        """
        return self._store is not None and next_group.has_staged_replacement(self._layout, self._store.member)

    def adopt_late_member(self) -> None:
        """Replace this server's old store member on disk after the new Raft group has started without this server.
        The replacement is the member that was prepared for joining late.

        The old member must be closed. The call blocks, and raises `OSError` on failure.
        """
        next_group.install_late_member(self._layout)

    @staticmethod
    def _created_by_move(store: raft.RaftStore) -> bool:
        """Return whether the store's Raft group was created by a store move that is still in progress."""
        item = store.local(keys.MOVE)
        return item is not None and moves.MOVE.decode(item.value).has_begun(store.member_ids)

    @property
    def _own_server_id(self) -> names.ServerId:
        return self._local_state.identity.server_id

    def register_store(self, store: engine.MicStore) -> None:
        """Register the newly opened store, and load the previous Raft group's final state if its files are still on
        this server. The call blocks.
        """
        self._store = store if isinstance(store, raft.RaftStore) else None
        self.copies.reads = store.get
        if self._store is None:
            self.copies.external = functools.partial(self._etcd_settings_message, store)
        if self._ended is None and self._store is not None:
            self._ended = next_group.load_previous_group(self._layout, self._local_state.identity.cluster, store.member)

    def continue_history(self, previous: engine.MicStore) -> None:
        """Pass the recent changes of the closed store `previous` on to the open one, if that is its successor."""
        store = self._store
        if store is not None and isinstance(previous, raft.RaftStore) and previous.next_members == store.member_ids:
            store.inherit_history(previous)

    async def remove_old_group(self) -> None:
        """Wait until the store move is complete, and then remove the files of the previous Raft group."""
        store = self._store
        while store is not None and self._store is store and next_group.has_previous_group(self._layout, store.member):
            await anyio.sleep(TIDY_S)
            if not store.next_members and not self._created_by_move(store):
                self._ended = None
                await anyio.to_thread.run_sync(next_group.remove_previous_group, self._layout, store.member)

    async def seal_group(self) -> bool:
        """Permanently close (seal) the current Raft group if a configuration revision has moved the store to other
        members. Return True if the group is now closed for such a move. Store errors are propagated.
        """
        store = self._store
        if store is None:
            return False
        if not store.next_members:
            if self._created_by_move(store):
                return False  # also while there is no majority that could be queried
            item = await store.get(keys.MOVE)
            move = None if item is None else moves.MOVE.decode(item.value)
            if move is None or not move.decided or move.has_begun(store.member_ids):
                return False
            try:
                await store.seal(move.members)
            except errors.NoQuorumError:
                await store.get(keys.MOVE)  # what another member has ended is known here after that
                if not store.next_members:
                    raise
            _LOG.info("sealed the store for a move", following=len(move.members))
        source = store.source()
        item = source.state.keys.get(keys.MOVE)
        if item is None or not moves.MOVE.decode(item.value).has_begun(store.next_members):
            return False  # it was handed over by a file
        if self._ended is None or self._ended.members != store.next_members:
            self._ended, self._over, self._since = next_group.SealedGroup(source), False, 0.0
        return True

    def is_in_next_group(self) -> bool:
        """Return whether this server is a member of the new Raft group to which the store is moving."""
        return (
            self._ended is not None
            and next_group.member_on_server(self._ended.members, self._own_server_id) is not None
        )

    def create_member(self, random: effects.Random) -> None:
        """Create this server's member of the new Raft group, next to the old member's directory. The call blocks.
        Raises `OSError` on failure.
        """
        assert self._ended is not None
        cluster, ended = self._local_state.identity.cluster, self._ended.source().state
        next_group.stage_member(self._layout, cluster, self._own_server_id, ended, random)

    @contextlib.asynccontextmanager
    async def lock_directory(self) -> AsyncIterator[None]:
        """Hold the lock that prevents the coordinator and the store-copying process from replacing the store's
        directory at the same time.
        """
        with contextlib.ExitStack() as stack:
            await anyio.to_thread.run_sync(stack.enter_context, next_group.lock_directory(self._layout, wait=True))
            yield

    def install_member(self) -> None:
        """Replace this server's old store member on disk with its member of the new Raft group. The old member must
        be closed. The call blocks, and raises `OSError` on failure.
        """
        assert self._ended is not None
        next_group.install_member(self._layout, self._own_server_id, self._ended.source().state)

    def members_still_copying(self) -> tuple[names.ServerId, ...]:
        """Return the new members that have not yet reported a complete copy of the store. Return an empty tuple if
        the new Raft group can start.
        """
        servers = [member_id.server for member_id in self._next_members()]
        missing = tuple(
            server for server in servers if server != self._own_server_id and not self._has_complete_copy(server)
        )
        if 2 * (len(servers) - len(missing)) <= len(servers):
            self._since = 0.0
            return missing
        self._since = self._since or self._clock.monotonic()
        return missing if self._clock.monotonic() < self._since + ALL_S else ()

    def _next_members(self) -> tuple[membership.MemberId, ...]:
        return () if self._ended is None else membership.parse_members(self._ended.members)

    def _has_complete_copy(self, server: names.ServerId) -> bool:
        progress = self.copies.progress_of(server)
        return progress is not None and progress.whole

    def mark_complete(self) -> None:
        """Record that the new Raft group of a store move has an active coordinator. That coordinator distributes
        the configuration from now on.
        """
        self._over, self.waits = True, False

    async def interim_publisher(self, now: passing_on.HandoverServer | None) -> passing_on.HandoverServer | None:
        """Return the service that distributes the configuration while the store is moving, or None if no such
        service should run now. The service sends the last document of the old Raft group to connecting servers.

        The service is not created until the new group is able to start. `now` is the service that is already
        running, if any. Raises `DamagedError` or `SignatureError` if the old group's configuration cannot be
        verified.
        """
        if now is not None and not self._over:
            return now
        alone = self._ended is None or {member_id.server for member_id in self._next_members()} == {self._own_server_id}
        self.waits = not self._over and not alone and bool(self.members_still_copying())
        if self._over or alone or self.waits:
            return None
        reads = typing.cast("port.Store", self._ended)  # `load` only reads
        stored_state = await state.load(reads, self._local_state.identity.cluster)
        assert stored_state is not None, "a store cannot be moved before it has a document"
        return passing_on.HandoverServer(
            self._local_state.identity.cluster, self._own_server_id, stored_state, self._clock
        )

    def report(self) -> role.Report:
        """Return the health report for a coordinator that can no longer serve because the store is moving, or has
        moved, to other servers.
        """
        detail = "the store was handed over to other members, and the old Raft group has been shut down"
        missing = self.members_still_copying()
        if missing:
            server_names = ", ".join(self._name(server) for server in missing)
            detail = f"the store is moving; the copy of the store is not complete yet on {server_names}"
        return role.Report(role.Health.DEGRADED, "handed_over", detail)

    def _name(self, server: names.ServerId) -> str:
        assert self._ended is not None
        final_keys = self._ended.source().state.keys
        item, trust = final_keys.get(keys.admission(server)), final_keys.get(keys.TRUST)
        if item is None or trust is None:
            return server
        signed = mirror.verify(
            item.value, signing.Keyring.from_trusted_bundle(trust.value, self._local_state.identity.cluster)
        )
        return signed.content.name if isinstance(signed, mirror.SignedAdmission) else server
