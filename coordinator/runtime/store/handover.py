"""Hands the store over to a new set of members. The old Raft group is sealed (permanently closed), and every member
of the new group starts from the old group's final snapshot.

Every step can be repeated after a crash, because the `Seal` entry stays in the old group's log permanently and the
store's directory is changed only by renames. The handover file for the other members contains the authority's
private keys, because every coordinator issues identities and signs objects.

Invariants:

- A handover cannot be undone.
- The old group and the new group are never active at the same time.
- The new group starts from the old group's last entry.
"""

import pathlib
import shutil
from collections.abc import Iterator

import anyio
import msgspec

from coordinator.runtime import authority_keys, credentials, server_state
from coordinator.runtime.store import engine, files, member_setup
from coordinator.state import keys
from coordinator.store import membership, port
from coordinator.store.backends.etcd import access
from coordinator.store.backends.raft import store as raft
from coordinator.store.backends.raft.disk import journal, recovery, snapshot
from tiercast import errors
from tiercast.common import redaction, settings
from tiercast_core import effects, names
from tiercast_core.host import disk, file_status
from tiercast_core.propagation import mirror
from tiercast_core.propagation.protocol import objects
from tiercast_core.support import format_number
from tiercast_core.trust import authority, signing

QUORUM_S = 30.0
POLL_INTERVAL_S = 1.0  # interval at which a joined member checks whether a revision places mic on its server
_FORMAT = 1
_PART = "store-handover.part"


class HandoverContent(msgspec.Struct, frozen=True, array_like=True):
    """The content of a handover file: everything that a member of the new Raft group needs to start, including
    private keys.
    """

    cluster: names.ClusterId
    members: tuple[str, ...]
    snapshot: bytes
    ca_key_pem: bytes
    ca_pem: bytes
    signing_private: bytes
    etcd: access.Access | None = None
    """The etcd settings, if the store is in etcd. In that case there is no snapshot."""
    authority: bytes = b""
    """The encoded CA and signing keys. They are needed if the keys have been rotated since `tiercast server init`."""


class _File(msgspec.Struct, frozen=True, array_like=True):
    format: int
    content: HandoverContent


class StoreEnv(msgspec.Struct, frozen=True):
    """The environment of a `tiercast store` command: the server's directory layout, a clock and a random source."""

    layout: settings.ServerDirectoryLayout
    clock: effects.Clock
    random: effects.Random

    @property
    def staging_directory(self) -> pathlib.Path:
        """Return the directory in which the new Raft group's store is prepared before it replaces the old store."""
        return member_setup.staging_directory(self.layout.store)


def decode(data: bytes) -> HandoverContent:
    """Decode a handover file. Raises `DamagedError` if the file is invalid, and `NewerError` if a newer version
    wrote it.
    """
    format_number.check_supported("the file from `tiercast store members`", format_number.read_version(data), _FORMAT)
    try:
        file = msgspec.msgpack.decode(data, type=_File)
    except msgspec.DecodeError as error:
        raise errors.DamagedError(
            f"the handover file is damaged or was not written by `tiercast store members`: {redaction.reason(error)}"
        ) from error
    if file.format != _FORMAT:
        raise errors.DamagedError(f"the handover file has an unsupported format: {file.format} (expected {_FORMAT})")
    return file.content


# --- the old group --------------------------------------------------------------------------------------------------


def hand_over(ground: StoreEnv, wanted: dict[names.ServerName, str], output: pathlib.Path | None) -> Iterator[str]:
    """Hand the store over to the `wanted` members, and yield the output lines.

    Raises `UsageError` or `RefusedError` if the request is not acceptable, `NotFoundError` if the store or a
    server is unknown, `InUseError` if the store or the output file is in use, `NoQuorumError` without a majority
    of the current members, and `DamagedError` if the store is corrupt.
    """
    local_state = server_state.load(ground.layout, ground.clock)
    if member_setup.finish_interrupted_handover(ground.layout.store):
        yield "done      completed an interrupted handover"
    with files.lock_directory(ground.layout.store) as store_files:
        image = files.read(store_files, local_state.identity.cluster)
    if len(wanted) > 1 and output is None:
        raise errors.UsageError(
            "an output file is required, because the other members need that file for `tiercast store join`",
            hint="specify the output file with -o FILE",
        )
    if set(wanted.items()) == _member_names_and_addresses(image):
        yield "done      the store already has these members"
        return
    if (
        output is not None
        and file_status.exists(output)
        and not _is_from_interrupted_handover(output, image.state.sealed)
    ):
        raise errors.InUseError(f"{output} already exists", hint="choose a different file name")
    part = ground.layout.root / _PART
    part.unlink(missing_ok=True)
    members = anyio.run(_seal_and_snapshot, ground, local_state, wanted, part)
    data = part.read_bytes()
    part.unlink()
    yield f"sealed    the old group ({', '.join(image.identity.members)}) accepts no more writes"
    if output is not None:
        write(local_state, output, members, data)
        yield f"written   {output}: contains private keys; copy it to the other members over a secure channel"
    own = next(
        (
            member_id
            for member_id in membership.parse_members(members)
            if member_id.server == local_state.identity.server_id
        ),
        None,
    )
    if own is not None:
        stage_member(ground, local_state.identity.cluster, own.member, members, data)
    aside = ground.layout.root / f"store.before-{_short_id(image.identity.member)}"
    member_setup.rename_durably(ground.layout.store, aside)
    yield f"kept      the old group's files in {aside}"
    if own is not None:
        member_setup.rename_durably(ground.staging_directory, ground.layout.store)
    for member in members:
        yield f"member    {member}" + ("  (this)" if own is not None and member == own.member else "")


async def _seal_and_snapshot(
    env: StoreEnv,
    local_state: server_state.ServerState,
    wanted: dict[names.ServerName, str],
    part: pathlib.Path,
) -> tuple[str, ...]:
    """Seal (permanently close) the old Raft group unless it is already sealed, and write its final snapshot to
    `part`. Return the members of the new group.
    """
    store = await member_setup.open_store(env.layout.store, local_state, env.clock, env.random)
    async with store:
        with anyio.move_on_after(QUORUM_S):
            while not await _has_quorum(store):
                pass
        if not await _has_quorum(store):
            raise errors.NoQuorumError(
                "a majority of the store's members is not responding; nothing was changed",
                hint="start the coordinator (or `tiercast store join`) on the other members first. If a "
                "majority is lost permanently, run `tiercast store recover`",
            )
        servers = await resolve_server_ids(store, local_state, wanted)
        # Do not check the files instead: their last entry may be a seal that no majority accepted and that was
        # discarded.
        if not store.next_members:
            member_ids = [
                membership.MemberId(env.random.token(membership.TOKEN_BYTES), servers[name], address)
                for name, address in wanted.items()
            ]
            await store.seal(tuple(member_id.member for member_id in member_ids))
        members = store.next_members
        items = {(member_id.server, member_id.address) for member_id in membership.parse_members(members)}
        if items != {(servers[name], address) for name, address in wanted.items()}:
            raise errors.RefusedError(
                f"a handover of the store to other members has already started ({', '.join(members)})",
                hint="finish that handover first, by passing its members to --set; you can change the members "
                "again afterwards",
            )
        await store.snapshot(part)
    return members


def _member_names_and_addresses(image: files.MemberImage) -> set[tuple[names.ServerName, str]]:
    """Return the server name and address of each current member that has a membership record."""
    by_id = {admission.content.server_id: admission.content.name for admission in _admissions(image)}
    member_ids = [membership.parse_member(member) for member in image.identity.members]
    return {
        (by_id[member_id.server], member_id.address)
        for member_id in member_ids
        if member_id is not None and member_id.server in by_id
    }


def _admissions(image: files.MemberImage) -> list[mirror.SignedAdmission]:
    """Return the verified membership records in the store."""
    values = {item.key: item.value for item in image.items}
    if keys.TRUST not in values:
        return []
    keyring = signing.Keyring.from_trusted_bundle(values[keys.TRUST], image.identity.cluster)
    signed = [mirror.verify(value, keyring) for key, value in values.items() if key.startswith(keys.ADMISSIONS)]
    return [admission for admission in signed if isinstance(admission, mirror.SignedAdmission)]


def _is_from_interrupted_handover(output: pathlib.Path, sealed: tuple[str, ...]) -> bool:
    """Return whether the file `output` was written by an earlier, interrupted attempt at the same handover.
    `sealed` lists the new members.
    """
    try:
        return bool(sealed) and decode(output.read_bytes()).members == sealed
    except errors.DamagedError:
        return False


async def _has_quorum(store: raft.RaftStore) -> bool:
    try:
        await store.get(keys.TERM)
    except errors.NoQuorumError:
        return False
    return True


async def resolve_server_ids(
    store: port.Store, local_state: server_state.ServerState, wanted: dict[names.ServerName, str]
) -> dict[names.ServerName, names.ServerId]:
    """Return the ids of the given servers. Raises `NotFoundError` if one of them is not enrolled."""
    trust = await store.get(keys.TRUST)
    if trust is None:
        raise errors.NotFoundError("the store has not been initialised yet")
    keyring = signing.Keyring.from_trusted_bundle(trust.value, local_state.identity.cluster)
    signed = [mirror.verify(item.value, keyring) for item in (await store.scan(keys.ADMISSIONS)).items]
    result = {
        admission.content.name: admission.content.server_id
        for admission in signed
        if isinstance(admission, mirror.SignedAdmission)
        and admission.content.state is not objects.AdmissionState.EXPELLED
    }
    missing = [name for name in wanted if name not in result]
    if missing:
        raise errors.NotFoundError(
            f"these servers are not enrolled: {', '.join(missing)}",
            hint="enroll each server first with `tiercast server enroll NAME -o FILE`",
        )
    return {name: result[name] for name in wanted}


def write(
    local_state: server_state.ServerState,
    output: pathlib.Path,
    members: tuple[str, ...],
    data: bytes,
    used: access.Access | None = None,
) -> None:
    """Write the handover file that the other members need for `tiercast store join`. Raises `NotFoundError` if this
    server has no authority keys, and `OSError` if the file cannot be written.
    """
    own = authority.Authority.load(local_state.root)
    content = HandoverContent(
        local_state.identity.cluster,
        members,
        data,
        own.ca_key_pem,
        own.ca_pem,
        own.signing_private,
        used,
        own.encode(),
    )
    encoded = msgspec.msgpack.encode(_File(_FORMAT, content))
    disk.DirectoryDisk(output.absolute().parent).write(output.name, encoded)


# --- a member of the new group --------------------------------------------------------------------------------------


def stage_member(
    ground: StoreEnv, cluster: names.ClusterId, member: str, members: tuple[str, ...], data: bytes
) -> None:
    """Create this server's member of the new Raft group from the snapshot `data`, in a directory next to the
    current store. Raises `DamagedError` if the snapshot is corrupt.
    """
    shutil.rmtree(ground.staging_directory, ignore_errors=True)
    ground.staging_directory.mkdir(mode=0o700, parents=True)
    loaded = snapshot.decode("the snapshot", data)
    with files.lock_directory(ground.staging_directory) as store_files:
        recovery.create_from_snapshot(store_files, journal.Identity(cluster, member, members), ground.random, loaded)


def join(ground: StoreEnv, content: HandoverContent) -> Iterator[str]:
    """Set up this server's store member from a handover file, and yield the output lines. The call is safe to
    repeat.

    Raises `IdentityError` if the file does not list this server, and `InUseError` if this server already has a
    store that has not been handed over.
    """
    local_state = server_state.load(ground.layout, ground.clock)
    cluster = local_state.identity.cluster
    member_ids = membership.parse_members(content.members)
    own = next((member_id for member_id in member_ids if member_id.server == local_state.identity.server_id), None)
    if content.cluster != cluster or own is None:
        raise errors.IdentityError("the handover file does not list this server as a member of the store")
    _adopt_authority_keys(local_state, content)
    if content.etcd is not None:
        engine.save_etcd_settings(local_state.root, content.etcd)
        yield f"etcd      {content.etcd.address}, for {len(member_ids)} servers"
        return
    if _clear_store_directory(ground, cluster, own.member):
        stage_member(ground, cluster, own.member, content.members, content.snapshot)
        member_setup.rename_durably(ground.staging_directory, ground.layout.store)
    yield f"member    {own.member} of {len(member_ids)}"


def _clear_store_directory(env: StoreEnv, cluster: names.ClusterId, member: str) -> bool:
    """Clear the store's directory for the new store member `member`. If the directory holds a sealed (permanently
    closed) Raft group, that group's files are moved aside.

    Return True if the new member must still be created, and False if it already exists. Raises `InUseError` if the
    directory holds another group that is not sealed.
    """
    member_setup.finish_interrupted_handover(env.layout.store)
    if not file_status.exists(env.layout.store):
        return True
    with files.lock_directory(env.layout.store) as store_files:
        identity = journal.read_identity(store_files)
        sealed = identity is not None and bool(files.read(store_files, cluster).state.sealed)
    if identity is None:
        shutil.rmtree(env.layout.store)
        return True
    if identity.member == member:
        return False
    if not sealed:
        raise errors.InUseError(
            "this server already has a store from another Raft group, and that store was not handed "
            f"over (member {identity.member})",
            hint=f"if the other Raft group is no longer in use, move {env.layout.store} aside manually",
        )
    member_setup.rename_durably(env.layout.store, env.layout.root / f"store.before-{_short_id(identity.member)}")
    return True


def _adopt_authority_keys(local_state: server_state.ServerState, content: HandoverContent) -> None:
    authority_keys = authority.Authority(content.cluster, content.ca_key_pem, content.ca_pem, content.signing_private)
    if content.authority:
        authority_keys = authority.Authority.decode(content.authority)
    save_authority(local_state, authority_keys)


def save_authority(local_state: server_state.ServerState, given: authority.Authority) -> None:
    """Save the authority keys `given` on this server, unless the server's own keys are at least as new. Raises
    `IdentityError` if this server has the keys of another cluster.
    """
    try:
        local_keys = authority.Authority.load(local_state.root)
    except errors.NotFoundError:
        given.save(local_state.root)
        return
    if local_keys.cluster != given.cluster:
        raise errors.IdentityError("this server has the authority keys of another cluster")
    if local_keys.number < given.number:
        given.save(local_state.root)


async def serve_until_role_assigned(ground: StoreEnv) -> names.Version | None:
    """Run the store member until a revision assigns the `mic` role to this server. Return the configuration version
    of that revision.
    """
    local_state = server_state.load(ground.layout, ground.clock)
    if has_mic_role(local_state):
        return local_state.content.version
    store = await member_setup.open_store(ground.layout.store, local_state, ground.clock, ground.random)
    async with store, anyio.create_task_group() as tasks:
        tasks.start_soon(credentials.watch, local_state, ground.layout)
        tasks.start_soon(authority_keys.refresh_pinned_keys, local_state, store)
        now = local_state
        while not has_mic_role(now):
            await anyio.sleep(POLL_INTERVAL_S)
            now = await anyio.to_thread.run_sync(server_state.load, ground.layout, ground.clock)
        tasks.cancel_scope.cancel()
    return now.content.version


def has_mic_role(local_state: server_state.ServerState) -> bool:
    """Return whether this server has the `mic` role in the configuration document that it has accepted."""
    own = local_state.content.admissions.get(local_state.identity.server_id)
    if own is None or local_state.body is None:
        return False
    return own.content.name in {
        parent.server for parent in server_state.coordinator_addresses(local_state, local_state.body)
    }


def _short_id(member: str) -> str:
    return member.partition("/")[0]
