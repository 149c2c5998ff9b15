"""The commands of `tiercast store` where the store is in etcd. Blocking.

Law: no history is overwritten; a history that is replaced stays where it was.
"""

import pathlib
from collections.abc import Awaitable, Callable, Iterator
from typing import TypeVar

import anyio

from coordinator import errors, limits, names
from coordinator.host import clock, disk, settings
from coordinator.mic.state import consistency_check, keys
from coordinator.runtime import server_state
from coordinator.runtime.store import control_socket, engine, files, handover, inspect
from coordinator.store import commands, membership, mvcc
from coordinator.store.backends.etcd import access, administration
from coordinator.store.backends.etcd import store as etcd

R = TypeVar("R")


class EtcdAt(inspect.StoreAt, frozen=True):
    """The store of one server's MIC, in etcd."""

    used: access.Access

    def status(self) -> Iterator[str]:
        """Lines; from the running MIC, else from etcd itself."""
        answer = self._request(control_socket.Ask("status"))
        if answer is not None and answer.status is not None:
            yield f"asked     the running MIC ({answer.mic})"
            store_status = answer.status
        else:
            yield "asked     etcd itself: no MIC runs here"
            store_status = self._done(lambda store: store.status())
            if not store_status.members:
                raise errors.NoQuorumError(store_status.alarms[0])
        yield f"etcd      {self.used.address}" + ("  (TLS)" if self.used.ca_pem else "")
        yield from inspect.status_lines(store_status, "")

    def check(self) -> Iterator[str]:
        """Lines, where nothing is wrong. Raises `DamagedError` with the fault, and what etcd refuses."""
        scan = self._done(lambda store: store.scan(b""))
        yield f"keys      {len(scan.items)} at revision {scan.revision} of etcd, every large value is whole"
        yield from inspect.inspected(consistency_check.inspect(scan.items, self.cluster))

    def snapshot(self, file: pathlib.Path) -> str:
        """Write a snapshot and return a message. Raises as `inspect.make_room`."""
        inspect.make_room(file)
        revision = self._done(lambda store: store.snapshot(file))
        file.chmod(0o600)
        return f"revision {revision} of etcd is in {file}"

    def restore(self, file: pathlib.Path) -> Iterator[str]:
        """Lines. Raises `DamagedError`, `IdentityError`, `InUseError` where a store exists below the prefix."""
        loaded = files.load_snapshot(file)
        if loaded.header.cluster != self.cluster:
            raise errors.IdentityError(
                f"the snapshot is of another cluster (got {loaded.header.cluster}, have {self.cluster})"
            )
        items = tuple(item for _key, item in loaded.state.keys.pairs())
        inspected = consistency_check.inspect(items, self.cluster)
        if inspected.findings:
            raise errors.DamagedError(f"the snapshot cannot be used: {inspected.findings[0]}")

        async def act(store: etcd.EtcdStore) -> None:
            if await administration.find(store.gateway, self.used.address.prefix, self.cluster) is not None:
                raise errors.InUseError(
                    f"there is a store below {self.used.address.prefix} already",
                    hint="`tiercast store recover --snapshot FILE` lets another one take its place",
                )
            await store.take_place(items, loaded.state.level)

        self._done(act)
        yield f"restored  {inspected.version}, {inspected.keys} keys, to {self.used.address}"
        yield from self._older_than_issued(inspected.version)

    def _done(self, act: Callable[[etcd.EtcdStore], Awaitable[R]]) -> R:
        return done(self.used, self.cluster, act)


def find(layout: settings.Layout) -> inspect.StoreAt:
    """The store of a server, with either engine. Raises `NotFoundError` where the directory has no server,
    `DamagedError`.
    """
    own = inspect.find(layout)
    used = engine.load(disk.DirectoryDisk(layout.root))
    return own if used is None else EtcdAt(own.layout, own.identity, used)


def done(used: access.Access, cluster: names.ClusterId, act: Callable[[etcd.EtcdStore], Awaitable[R]]) -> R:
    """Run one function on the store in etcd, without creating one. Raises what it raises."""

    async def main() -> R:
        async with etcd.EtcdStore(
            used, cluster, clock.SystemClock(), clock.SystemRandom(), create=False
        ) as store:
            store.gateway.patience_s = limits.CONNECT_PATIENCE_S
            return await act(store)

    return anyio.run(main)


# --- creating ---------------------------------------------------------------------------------------------------------


def check_ours(used: access.Access, cluster: names.ClusterId) -> None:
    """Check that etcd can be used and no other system has keys below the prefix. Raises what it refuses."""

    async def act(store: etcd.EtcdStore) -> None:
        await administration.find(store.gateway, used.address.prefix, cluster)

    done(used, cluster, act)


def begin(used: access.Access, cluster: names.ClusterId, state: mvcc.State) -> str:
    """Replace the store below the prefix with this state; returns a note on where the old one is."""
    items = tuple(item for _key, item in state.keys.pairs())
    before = done(used, cluster, lambda store: store.take_place(items, state.level))
    return f"the old keys are in {used.address.prefix}/{before}/ of etcd; " if before else ""


def stored(used: access.Access, cluster: names.ClusterId) -> tuple[mvcc.State, str]:
    """The state in the built-in engine of this machine; an empty one and the reason where it cannot be read."""
    try:
        return done(used, cluster, _state), ""
    except errors.TiercastError as problem:
        return mvcc.State(), problem.message


async def _state(store: etcd.EtcdStore) -> mvcc.State:
    return administration.state(await store.scan(b""), store.level)


# --- several MICs -----------------------------------------------------------------------------------------------------


def share(
    ground: handover.StoreEnv,
    used: access.Access,
    wanted: dict[names.ServerName, str],
    output: pathlib.Path | None,
) -> Iterator[str]:
    """Let exactly these servers run MIC, and write the file that the others need for it. MIC may run meanwhile.

    Lines. Raises `NotFoundError` where one is not enrolled, `UsageError`, `InUseError`, and what etcd refuses.
    """
    here = server_state.load(ground.layout, ground.clock)
    if len(wanted) > 1 and output is None:
        raise errors.UsageError("the other servers need a file", hint="name one with -o")
    if output is not None and output.exists():
        raise errors.InUseError(f"{output} exists already", hint="name another file")

    async def act(store: etcd.EtcdStore) -> dict[names.ServerName, names.ServerId]:
        servers = await handover.servers_of(store, here, wanted)
        puts = [commands.put(keys.member(server), b"") for server in servers.values()]
        held = (await store.scan(keys.MEMBERS)).items
        gone = [commands.delete(item.key) for item in held if item.key not in {put.key for put in puts}]
        await store.commit(commands.Txn(success=(*puts, *gone)))
        return servers

    servers = done(used, here.identity.cluster, act)
    seats = [
        membership.Seat(ground.random.token(membership.TOKEN_BYTES), servers[name], address)
        for name, address in wanted.items()
    ]
    if output is not None:
        handover.write(here, output, tuple(seat.member for seat in seats), b"", used)
        yield f"written   {output}: private keys are in it; take it to the other servers over a way you trust"
    for name in wanted:
        yield f"member    {name}"
