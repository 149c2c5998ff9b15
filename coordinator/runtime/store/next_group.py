"""Creates a server's member of the new Raft group after a store move, and reads the old group's remaining files.

All functions block, except for the methods of `SealedGroup`.

Invariants:

- A directory is renamed into place only when it is complete.
- The old group's files are kept until every new member has a complete copy.
"""

import contextlib
import fcntl
import os
import pathlib
import shutil
from collections.abc import Iterable, Iterator
from typing import Final

import anyio

from coordinator.runtime import server_state
from coordinator.runtime.store import control_socket, files, handover, member_setup
from coordinator.store import membership, mvcc, port, watch
from coordinator.store.backends.raft import catching_up, copying, log
from coordinator.store.backends.raft.disk import journal, recovery
from tiercast import errors
from tiercast.common import clock, settings
from tiercast_core import effects, names
from tiercast_core.host import file_status

ORDER: Final = "store.order"
"""The file in the server's directory that holds the coordinator's instruction to copy the store to this server."""
BEFORE: Final = "store.before-"
ANSWER_S: Final = 5.0


class SealedGroup:
    """The final state of a sealed (permanently closed) Raft group. The state never changes, so it can be read
    without a quorum.
    """

    def __init__(self, source: copying.Source) -> None:
        self._source = source

    @property
    def members(self) -> tuple[str, ...]:
        """Return the members of the new Raft group that takes over from the closed group."""
        return self._source.state.sealed

    def source(self) -> copying.Source:
        return self._source

    async def wait_for_change(self) -> None:
        """Wait for the state to change. The call never returns, because the final state of a closed Raft group
        never changes.
        """
        await anyio.sleep_forever()

    async def get(self, key: bytes) -> port.KeyValue | None:
        return self._source.state.keys.get(key)

    async def scan(
        self,
        prefix: bytes,
        *,
        limit: int = 0,
        revision: int = 0,
        after: bytes = b"",
        between: port.KeyRange | None = None,
    ) -> port.Scan:
        assert not revision, "a sealed state has only one revision"
        return watch.scan(self._source.state, watch.ScanQuery(prefix, limit, after, between))


def member_on_server(members: Iterable[str], server: names.ServerId) -> membership.MemberId | None:
    """Return the store member among `members` that runs on `server`, or None if there is none."""
    return next((member_id for member_id in membership.parse_members(members) if member_id.server == server), None)


@contextlib.contextmanager
def lock_directory(layout: settings.ServerDirectoryLayout, *, wait: bool) -> Iterator[None]:
    """Hold the lock that prevents the coordinator and the store-copying process from replacing the store's
    directory at the same time.

    If the other process holds the lock and `wait` is False, the call raises `InUseError`.
    """
    try:
        order = os.open(layout.root / ORDER, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:  # no copy is in progress
        yield
        return
    try:
        fcntl.flock(order, fcntl.LOCK_EX | (0 if wait else fcntl.LOCK_NB))
        yield
    except BlockingIOError:
        raise errors.InUseError("the coordinator on this server is replacing its store") from None
    finally:
        os.close(order)


def create_and_install_member(
    layout: settings.ServerDirectoryLayout,
    cluster: names.ClusterId,
    server: names.ServerId,
    ended: mvcc.State,
    random: effects.Random,
    old_members: tuple[str, ...] = (),
) -> None:
    """Create this server's member of the new Raft group from the old group's final state `ended`, and replace the
    local store with that member. The call is safe to repeat. A local member that is one of the `old_members` may have
    missed the end of its group.

    Raises `RefusedError` if the local store belongs to a Raft group that has not been sealed (permanently closed),
    and `InUseError` if the coordinator is running on this server. The errors of `stage_member` are propagated.
    """
    with lock_directory(layout, wait=False):
        member_setup.finish_interrupted_handover(layout.store)
        own = member_on_server(ended.sealed, server)
        if own is not None and _stored_member(layout) == own.member:
            return
        stage_member(layout, cluster, server, ended, random)
        if file_status.exists(layout.store) and _stored_member(layout) not in old_members:
            _check_group_sealed(layout, cluster)
        install_member(layout, server, ended)


def stage_member(
    layout: settings.ServerDirectoryLayout,
    cluster: names.ClusterId,
    server: names.ServerId,
    ended: mvcc.State,
    random: effects.Random,
) -> None:
    """Create this server's member of the new Raft group from the old group's final state `ended`, in a directory
    next to the local store. Raises `IdentityError` if the new group has no member on this server, and `OSError` if
    the files cannot be written.
    """
    own = member_on_server(ended.sealed, server)
    if own is None:
        raise errors.IdentityError("the store's new Raft group has no member on this server")
    next_directory = member_setup.staging_directory(layout.store)
    shutil.rmtree(next_directory, ignore_errors=True)
    next_directory.mkdir(mode=0o700, parents=True)
    with files.lock_directory(next_directory) as store_files:
        identity = journal.Identity(cluster, own.member, ended.sealed)
        recovery.create_from_snapshot(store_files, identity, random, copying.initial_snapshot(cluster, ended))


def install_member(layout: settings.ServerDirectoryLayout, server: names.ServerId, ended: mvcc.State) -> None:
    """Move the old store member's directory aside, and put the new member that `stage_member` created in its place. The
    old member must be closed. Raises `OSError` on failure.
    """
    own = member_on_server(ended.sealed, server)
    assert own is not None, "`make` has checked that this server is a member"
    if file_status.exists(layout.store):
        aside = _previous_directory(layout, own.member)
        shutil.rmtree(aside, ignore_errors=True)
        member_setup.rename_durably(layout.store, aside)
    member_setup.rename_durably(member_setup.staging_directory(layout.store), layout.store)


def late_member_directory(layout: settings.ServerDirectoryLayout) -> pathlib.Path:
    """Return the staging directory for a store member that joins an already running Raft group. The member's files
    stay in that directory while the local coordinator has the old member open.
    """
    return layout.root / "store.late"


def stage_late_member(
    layout: settings.ServerDirectoryLayout, identity: journal.Identity, random: effects.Random
) -> None:
    """Create an empty, non-voting member of a Raft group that is already running. Do nothing if this server already
    has that member.

    The new member replaces the local store immediately, unless the coordinator has the store open. Raises
    `UnreachableError` if the coordinator does not report which member it has open, and `OSError` if the files
    cannot be written.
    """
    try:
        current_member, is_open = _stored_member(layout), False
    except errors.InUseError:
        current_member, is_open = _query_running_member_id(layout), True
    if current_member == identity.member:
        return
    part = layout.root / "store.late.part"
    shutil.rmtree(part, ignore_errors=True)
    part.mkdir(mode=0o700)
    with files.lock_directory(part) as store_files:
        catching_up.recreate_member(store_files, identity, random)
    shutil.rmtree(late_member_directory(layout), ignore_errors=True)
    member_setup.rename_durably(part, late_member_directory(layout))
    if not is_open:
        install_late_member(layout)


def _query_running_member_id(layout: settings.ServerDirectoryLayout) -> str:
    """Ask the coordinator on this server for the id of the store member that it has open."""
    answer = control_socket.send_request(
        layout.socket(control_socket.NAME), control_socket.ControlRequest("status"), timeout_s=ANSWER_S
    )
    if answer is None or not answer.member:
        raise errors.UnreachableError("the coordinator on this server did not report which store member it runs")
    return answer.member


def has_staged_replacement(layout: settings.ServerDirectoryLayout, member: str) -> bool:
    """Return whether a replacement for the running store member `member` is ready on disk. A member needs a
    replacement if it has missed the move to a new Raft group.

    If the replacement's files are incomplete or belong to `member` itself, delete them and return False.
    """
    if not file_status.exists(late_member_directory(layout)):
        return False
    with files.lock_directory(late_member_directory(layout)) as store_files:
        identity = journal.read_identity(store_files)
    if identity is not None and identity.member != member:
        return True
    shutil.rmtree(late_member_directory(layout))
    return False


def install_late_member(layout: settings.ServerDirectoryLayout) -> None:
    """Replace the local store with the new member in the staging directory (see `late_member_directory`). This step
    lets the server join a Raft group that is already running. Raises `OSError` on failure.
    """
    with files.lock_directory(late_member_directory(layout)) as store_files:
        identity = journal.read_identity(store_files)
    assert identity is not None, "the directory is renamed only after the member is complete"
    if file_status.exists(layout.store):
        aside = _previous_directory(layout, identity.member)
        shutil.rmtree(aside, ignore_errors=True)
        member_setup.rename_durably(layout.store, aside)
    member_setup.rename_durably(late_member_directory(layout), layout.store)


def _stored_member(layout: settings.ServerDirectoryLayout) -> str | None:
    if not file_status.exists(layout.store):
        return None
    with files.lock_directory(layout.store) as store_files:
        identity = journal.read_identity(store_files)
    if identity is None:
        shutil.rmtree(layout.store)
    return None if identity is None else identity.member


def _check_group_sealed(layout: settings.ServerDirectoryLayout, cluster: names.ClusterId) -> None:
    with files.lock_directory(layout.store) as store_files:
        image = files.read(store_files, cluster)
    if not image.state.sealed:
        raise errors.RefusedError(
            "this server already has a store from another Raft group, and that store has not been handed over (member "
            f"{image.identity.member})",
            hint=f"if the other Raft group no longer exists, move {layout.store} aside manually",
        )


def _previous_directory(layout: settings.ServerDirectoryLayout, member: str) -> pathlib.Path:
    """Return the directory that holds the previous Raft group's files after a store move. `member` is this server's
    member of the new group.
    """
    return layout.root / f"{BEFORE}{member.partition('/')[0]}"


def load_previous_group(
    layout: settings.ServerDirectoryLayout, cluster: names.ClusterId, member: str
) -> SealedGroup | None:
    """Return the final state of the previous Raft group, or None if this server does not have that group's files.
    `member` is this server's member of the new group. Raises `DamagedError` if the files are corrupt.
    """
    directory = _previous_directory(layout, member)
    if not file_status.exists(directory):
        return None
    with files.lock_directory(directory) as store_files:
        if not journal.exists(store_files):  # any attempt to open a missing store leaves an empty directory
            return None
        image = files.read(store_files, cluster)
    source = copying.Source(image.identity.members, log.Log(image.last), image.last.index, image.state)
    return SealedGroup(source) if image.state.sealed else None


def has_previous_group(layout: settings.ServerDirectoryLayout, member: str) -> bool:
    return file_status.exists(_previous_directory(layout, member))


def remove_previous_group(layout: settings.ServerDirectoryLayout, member: str) -> None:
    """Remove the files of the previous Raft group after a store move. `member` is this server's member of the new
    group.
    """
    shutil.rmtree(_previous_directory(layout, member), ignore_errors=True)


def has_mic_role(layout: settings.ServerDirectoryLayout) -> bool:
    """Return whether this server has the `mic` role in the configuration document that it has accepted."""
    return handover.has_mic_role(server_state.load(layout, clock.SystemClock()))
