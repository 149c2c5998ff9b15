"""Replaces the list of members of the store: the old group is sealed, and every member of the new group starts from
its snapshot.

Every step may be repeated after a crash: the seal is a permanent entry of the old group's log, and the store's
directory changes by renames. The file for the other members contains the authority's private keys, because every MIC
issues identities and signs. Law: no way back, and never two active groups: the new one starts from the last entry of
the old one.
"""

import pathlib
import shutil
from collections.abc import Iterator

import anyio
import msgspec

from coordinator import effects, errors, names
from coordinator.host import disk, settings
from coordinator.mic.state import keys
from coordinator.propagation import mirror
from coordinator.propagation.protocol import objects
from coordinator.runtime import credentials, server_state
from coordinator.runtime.store import engine, files, member_setup
from coordinator.store import membership, port
from coordinator.store.backends.etcd import access
from coordinator.store.backends.raft import store as raft
from coordinator.store.backends.raft.disk import journal, recovery, snapshot
from coordinator.support import format_number, redaction
from coordinator.trust import authority, signing

QUORUM_S = 30.0
LOOK_S = 1.0  # interval at which a joined member checks whether a revision places mic on its server
_FORMAT = 1
_PART = "store-handover.part"


class HandOver(msgspec.Struct, frozen=True, array_like=True):
    """The start state of a member of the new group; secret."""

    cluster: names.ClusterId
    members: tuple[str, ...]
    snapshot: bytes
    ca_key_pem: bytes
    ca_pem: bytes
    signing_private: bytes
    etcd: access.Access | None = None
    """The settings of etcd, where the store is there: then there is no snapshot."""
    authority: bytes = b""
    """The complete authority, where keys were rotated since `init`."""


class _File(msgspec.Struct, frozen=True, array_like=True):
    format: int
    content: HandOver


class StoreEnv(msgspec.Struct, frozen=True):
    """The server on which the command runs."""

    layout: settings.Layout
    clock: effects.Clock
    random: effects.Random

    @property
    def next(self) -> pathlib.Path:
        """Directory of the new group's store until it replaces the old one's."""
        return member_setup.next_to(self.layout.store)


def decode(data: bytes) -> HandOver:
    """Raises `DamagedError`, `NewerError`."""
    format_number.check("the file of `store members`", format_number.of(data), _FORMAT)
    try:
        file = msgspec.msgpack.decode(data, type=_File)
    except (msgspec.DecodeError, UnicodeDecodeError) as wrong:
        raise errors.DamagedError(
            f"the file is none of `store members`: {redaction.reason(wrong)}"
        ) from wrong
    if file.format != _FORMAT:
        raise errors.DamagedError(f"the file is of another kind (got {file.format}, have {_FORMAT})")
    return file.content


# --- the old group --------------------------------------------------------------------------------------------------


def hand_over(
    ground: StoreEnv, wanted: dict[names.ServerName, str], output: pathlib.Path | None
) -> Iterator[str]:
    """Lines. Raises `NotFoundError`, `InUseError`, `RefusedError`, `UsageError`, `NoQuorumError`, `DamagedError`."""
    here = server_state.load(ground.layout, ground.clock)
    if member_setup.finish(ground.layout.store):
        yield "done      what an interrupted run had left"
    with files.held(ground.layout.store) as held:
        image = files.read(held, here.identity.cluster)
    if len(wanted) > 1 and output is None:
        raise errors.UsageError("the other members need a file", hint="name one with -o")
    if set(wanted.items()) == _named(image):
        yield "done      these are the members"
        return
    if output is not None and output.exists() and not _written_before(output, image.state.sealed):
        raise errors.InUseError(f"{output} exists already", hint="name another file")
    part = ground.layout.root / _PART
    part.unlink(missing_ok=True)
    members = anyio.run(_sealed, ground, here, wanted, part)
    data = part.read_bytes()
    part.unlink()
    yield f"sealed    the old group ({', '.join(image.identity.members)}) has ended"
    if output is not None:
        write(here, output, members, data)
        yield f"written   {output}: private keys are in it; take it to the other members over a way you trust"
    own = next((seat for seat in membership.seats(members) if seat.server == here.identity.server_id), None)
    if own is not None:
        begin(ground, here.identity.cluster, own.member, members, data)
    aside = ground.layout.root / f"store.before-{_short(image.identity.member)}"
    member_setup.rename(ground.layout.store, aside)
    yield f"kept      the old group's files in {aside}"
    if own is not None:
        member_setup.rename(ground.next, ground.layout.store)
    for member in members:
        yield f"member    {member}" + ("  (this)" if own is not None and member == own.member else "")


async def _sealed(
    ground: StoreEnv,
    here: server_state.Home,
    wanted: dict[names.ServerName, str],
    part: pathlib.Path,
) -> tuple[str, ...]:
    """Seal the old group unless it is sealed already; returns the new members, with the last snapshot in `part`."""
    store = await member_setup.open_store(ground.layout.store, here, ground.clock, ground.random)
    async with store:
        with anyio.move_on_after(QUORUM_S):
            while not await _quorum(store):
                pass
        if not await _quorum(store):
            raise errors.NoQuorumError(
                "no majority of the store's members answers, so nothing was changed",
                hint="start the MICs (or `tiercast store join`) on the other members first; where a majority is lost for "
                "good: `tiercast store recover`",
            )
        servers = await servers_of(store, here, wanted)
        # Not from the files: their last entry may be a seal that no majority accepted and that is gone.
        if not store.sealed:
            seats = [
                membership.Seat(ground.random.token(membership.TOKEN_BYTES), servers[name], address)
                for name, address in wanted.items()
            ]
            await store.seal(tuple(seat.member for seat in seats))
        members = store.sealed
        items = {(seat.server, seat.address) for seat in membership.seats(members)}
        if items != {(servers[name], address) for name, address in wanted.items()}:
            raise errors.RefusedError(
                f"the store is sealed for other members already ({', '.join(members)})",
                hint="say those again with --set; afterwards they can be changed once more",
            )
        await store.snapshot(part)
    return members


def _named(image: files.Image) -> set[tuple[names.ServerName, str]]:
    """Name and address of the present members, where their admissions name them."""
    by_id = {admission.content.server_id: admission.content.name for admission in _admissions(image)}
    seats = [membership.seat(member) for member in image.identity.members]
    return {(by_id[seat.server], seat.address) for seat in seats if seat is not None and seat.server in by_id}


def _admissions(image: files.Image) -> list[mirror.SignedAdmission]:
    """The admissions that verify."""
    held = {item.key: item.value for item in image.items}
    if keys.TRUST not in held:
        return []
    keyring = signing.Keyring.trusting(held[keys.TRUST], image.identity.cluster)
    signed = [mirror.verify(value, keyring) for key, value in held.items() if key.startswith(keys.ADMISSIONS)]
    return [admission for admission in signed if isinstance(admission, mirror.SignedAdmission)]


def _written_before(output: pathlib.Path, sealed: tuple[str, ...]) -> bool:
    """Whether an interrupted run of this hand-over has left the file."""
    try:
        return bool(sealed) and decode(output.read_bytes()).members == sealed
    except errors.DamagedError:
        return False


async def _quorum(store: raft.RaftStore) -> bool:
    try:
        await store.get(keys.TERM)
    except errors.NoQuorumError:
        return False
    return True


async def servers_of(
    store: port.Store, here: server_state.Home, wanted: dict[names.ServerName, str]
) -> dict[names.ServerName, names.ServerId]:
    """Ids of the given servers, each enrolled. Raises `NotFoundError`."""
    trust = await store.get(keys.TRUST)
    if trust is None:
        raise errors.NotFoundError("nothing was ever issued from this store")
    keyring = signing.Keyring.trusting(trust.value, here.identity.cluster)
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
            f"not enrolled: {', '.join(missing)}", hint="`tiercast server enroll NAME -o FILE` first"
        )
    return {name: result[name] for name in wanted}


def write(
    here: server_state.Home,
    output: pathlib.Path,
    members: tuple[str, ...],
    data: bytes,
    used: access.Access | None = None,
) -> None:
    """Raises `NotFoundError` without the authority, `OSError`."""
    own = authority.Authority.load(here.root)
    content = HandOver(
        here.identity.cluster,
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


def begin(
    ground: StoreEnv, cluster: names.ClusterId, member: str, members: tuple[str, ...], data: bytes
) -> None:
    """Create the new group's member beside the store. Raises `DamagedError`."""
    shutil.rmtree(ground.next, ignore_errors=True)
    ground.next.mkdir(mode=0o700, parents=True)
    loaded = snapshot.decode("the snapshot", data)
    with files.held(ground.next) as held:
        recovery.begin_from(held, journal.Identity(cluster, member, members), ground.random, loaded)


def join(ground: StoreEnv, content: HandOver) -> Iterator[str]:
    """Become the member that the file names for this server; can be repeated.

    Lines. Raises `IdentityError` where it names none, `InUseError` where a store exists that was not handed over.
    """
    here = server_state.load(ground.layout, ground.clock)
    cluster = here.identity.cluster
    seats = membership.seats(content.members)
    own = next((seat for seat in seats if seat.server == here.identity.server_id), None)
    if content.cluster != cluster or own is None:
        raise errors.IdentityError("this server is none of the members that the file names")
    _take_authority(here, content)
    if content.etcd is not None:
        engine.save(here.root, content.etcd)
        yield f"etcd      {content.etcd.address}, for {len(seats)} servers"
        return
    if _make_way(ground, cluster, own.member):
        begin(ground, cluster, own.member, content.members, content.snapshot)
        member_setup.rename(ground.next, ground.layout.store)
    yield f"member    {own.member} of {len(seats)}"


def _make_way(ground: StoreEnv, cluster: names.ClusterId, member: str) -> bool:
    """Move a sealed store aside; False where the new member exists already."""
    member_setup.finish(ground.layout.store)
    if not ground.layout.store.exists():
        return True
    with files.held(ground.layout.store) as held:
        identity = journal.identity(held)
        sealed = identity is not None and bool(files.read(held, cluster).state.sealed)
    if identity is None:
        shutil.rmtree(ground.layout.store)
        return True
    if identity.member == member:
        return False
    if not sealed:
        raise errors.InUseError(
            f"there is a store of another group here, which was not handed over ({identity.member})",
            hint=f"if that group has ended, move {ground.layout.store} away by hand",
        )
    member_setup.rename(ground.layout.store, ground.layout.root / f"store.before-{_short(identity.member)}")
    return True


def _take_authority(here: server_state.Home, content: HandOver) -> None:
    given = authority.Authority(content.cluster, content.ca_key_pem, content.ca_pem, content.signing_private)
    if content.authority:
        given = authority.Authority.decode(content.authority)
    keep_authority(here, given)


def keep_authority(here: server_state.Home, given: authority.Authority) -> None:
    """Save it, unless the one here is as new or newer (rotated since). Raises `IdentityError`."""
    try:
        held = authority.Authority.load(here.root)
    except errors.NotFoundError:
        given.save(here.root)
        return
    if held.cluster != given.cluster:
        raise errors.IdentityError("this server holds the authority of another cluster")
    if held.number < given.number:
        given.save(here.root)


async def serve(ground: StoreEnv) -> names.Version | None:
    """Run the member until a revision places mic on this server, which then runs it; returns that revision."""
    here = server_state.load(ground.layout, ground.clock)
    if placed(here):
        return here.content.version
    store = await member_setup.open_store(ground.layout.store, here, ground.clock, ground.random)
    async with store, anyio.create_task_group() as tasks:
        tasks.start_soon(credentials.follow, here, ground.layout)
        tasks.start_soon(credentials.pin, here, store)
        now = here
        while not placed(now):
            await anyio.sleep(LOOK_S)
            now = await anyio.to_thread.run_sync(server_state.load, ground.layout, ground.clock)
        tasks.cancel_scope.cancel()
    return now.content.version


def placed(here: server_state.Home) -> bool:
    """Whether the document that this server has accepted places mic on it."""
    own = here.content.admissions.get(here.identity.server_id)
    if own is None or here.body is None:
        return False
    return own.content.name in {parent.server for parent in server_state.coordinators(here, here.body)}


def _short(member: str) -> str:
    return member.partition("/")[0]


Ground = StoreEnv  # the name in release 0.2.0
