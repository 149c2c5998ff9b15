"""Implements the `tiercast store` commands for a store in etcd. All functions block.

Invariant: existing data is never overwritten. When the store is replaced, its old keys stay in etcd.
"""

import contextlib
import pathlib
from collections.abc import Awaitable, Callable, Iterator

import anyio

from coordinator.runtime import server_state
from coordinator.runtime.store import control_socket, engine, handover, inspect
from coordinator.state import consistency_check, key_history, keys, lease_records
from coordinator.store import commands, membership, mvcc, port
from coordinator.store.backends.etcd import access, administration, copies
from coordinator.store.backends.etcd import store as etcd
from tiercast import errors
from tiercast.common import clock, limits, settings
from tiercast_core import names
from tiercast_core.host import disk, file_status


class EtcdCommands(inspect.StoreCommands, frozen=True):
    """Runs the `tiercast store` commands for a server whose coordinator keeps its store in etcd."""

    used: access.Access

    def status(self) -> Iterator[str]:
        """Yield the status lines from the running coordinator or, if it is stopped, from etcd."""
        answer = self._request(control_socket.ControlRequest("status"))
        if answer is not None and answer.status is not None:
            yield f"source    the running coordinator ({answer.mic})"
            store_status = answer.status
        else:
            yield "source    etcd (no coordinator is running on this machine)"
            store_status = self._run(_status)
            if not store_status.members:
                raise errors.NoQuorumError(store_status.alarms[0])
        yield f"etcd      {self.used.address}" + ("  (TLS)" if self.used.ca_pem else "")
        yield from inspect.status_lines(store_status, "")

    def check(self) -> Iterator[str]:
        """Check the store for damage and yield the report lines. Raises `DamagedError` if the check finds a fault.
        Errors from etcd are propagated.
        """
        scan = self._run(lambda store: store.scan(b""))
        yield f"keys      {len(scan.items)} at etcd revision {scan.revision}; all large values are complete"
        yield from inspect.report_lines(consistency_check.inspect(scan.items, self.cluster))

    def snapshot(self, file: pathlib.Path) -> str:
        """Write a snapshot of the store to `file`, and return the message to print. Raises `InUseError` if the file
        exists, and `OSError` if it cannot be written.
        """
        inspect.prepare_new_file(file)
        revision = self._run(lambda store: store.snapshot(file))
        file.chmod(0o600)
        return f"saved etcd revision {revision} to {file}"

    def restore(self, file: pathlib.Path) -> Iterator[str]:
        """Restore a snapshot into etcd and yield the output lines. Raises `DamagedError` if the snapshot is
        corrupt, `IdentityError` if it belongs to another cluster, and `InUseError` if the etcd prefix already has a
        store.
        """
        loaded, _, inspected = self._load_for_restore(file)

        async def act(store: etcd.EtcdStore) -> None:
            if await administration.read_guard(store.gateway, self.used.address.prefix, self.cluster) is not None:
                raise errors.InUseError(
                    f"etcd already has a store under {self.used.address.prefix}",
                    hint="to replace the existing store, run `tiercast store recover --snapshot FILE`",
                )
            await _replace_content(store, loaded.state)

        self._run(act)
        yield f"restored  {inspected.version}, {inspected.keys} keys, to {self.used.address}"
        yield from self._outdated_version_warning(inspected.version)

    def _run[R](self, act: Callable[[etcd.EtcdStore], Awaitable[R]]) -> R:
        return run_with_store(self.used, self.cluster, act)


def store_commands_for(layout: settings.ServerDirectoryLayout) -> inspect.StoreCommands:
    """Return the object that runs the `tiercast store` commands for a server, according to the server's store
    backend. Raises `NotFoundError` if the directory is not a server directory, and `DamagedError` if the server's
    files are corrupt.
    """
    raft_store = inspect.store_commands_for(layout)
    etcd_access = engine.load_etcd_settings(disk.DirectoryDisk(layout.root))
    return raft_store if etcd_access is None else EtcdCommands(raft_store.layout, raft_store.identity, etcd_access)


def run_with_store[R](
    used: access.Access, cluster: names.ClusterId, act: Callable[[etcd.EtcdStore], Awaitable[R]]
) -> R:
    """Connect to the store in etcd, call the async function `act` with the store, and return the function's result.
    A missing store is not created.
    """

    async def main() -> R:
        async with etcd.EtcdStore(used, cluster, clock.SystemClock(), clock.SystemRandom(), create=False) as store:
            store.gateway.patience_s = limits.CONNECT_PATIENCE_S
            store.lease_records = copies.LeaseRecords(lease_records.ttl_s, lease_records.renumber)
            return await act(store)

    return anyio.run(main)


# --- creating ---------------------------------------------------------------------------------------------------------


def check_prefix_owner(used: access.Access, cluster: names.ClusterId) -> None:
    """Check that etcd is usable and that no other cluster has keys under the configured prefix. Raises
    `TiercastError` if either check fails.
    """

    async def act(store: etcd.EtcdStore) -> None:
        await administration.read_guard(store.gateway, used.address.prefix, cluster)

    run_with_store(used, cluster, act)


def replace_store(used: access.Access, cluster: names.ClusterId, state: mvcc.State) -> str:
    """Replace the store in etcd with the keys in `state`. Return a note for the operator that says where the old
    keys remain, or an empty string if there was no store.
    """
    before = run_with_store(used, cluster, lambda store: _replace_content(store, state))
    return f"the old keys are under {used.address.prefix}/{before}/ in etcd" if before else ""


def read_state(used: access.Access, cluster: names.ClusterId) -> tuple[mvcc.State, str]:
    """Read the store in etcd into memory. If it cannot be read, return an empty state and the reason."""
    try:
        return run_with_store(used, cluster, etcd.EtcdStore.read_state), ""
    except errors.TiercastError as problem:
        return mvcc.State(), problem.message


async def _status(store: etcd.EtcdStore) -> port.StoreStatus:
    with contextlib.suppress(errors.TiercastError):  # the status reports the error
        await store.find_loss()
    return await store.status()


async def _replace_content(store: etcd.EtcdStore, state: mvcc.State) -> str:
    """The leadership is left out, because its lease may still exist in etcd, where the old leader could renew it."""
    items = key_history.with_explicit_revisions(item for key, item in state.keys.pairs() if key != keys.LEASE)
    ttls = {int.from_bytes(key, "big"): lease.ttl_s for key, lease in state.leases.pairs()}
    return await store.replace_content(items, state.level, state.revision, ttls)


# --- several MICs -----------------------------------------------------------------------------------------------------


def set_coordinators(
    ground: handover.StoreEnv,
    used: access.Access,
    wanted: dict[names.ServerName, str],
    output: pathlib.Path | None,
) -> Iterator[str]:
    """Allow exactly the `wanted` servers to run the coordinator on a store in etcd. Write the file that those
    servers need for `tiercast store join`, and yield the output lines.

    The coordinator may keep running. Raises `UsageError` if a required output file is not given, `InUseError` if
    the output file exists, and `NotFoundError` if a server is not enrolled. Errors from etcd are propagated.
    """
    local_state = server_state.load(ground.layout, ground.clock)
    if len(wanted) > 1 and output is None:
        raise errors.UsageError(
            "an output file is required, because the other servers need that file for `tiercast store join`",
            hint="specify the output file with -o FILE",
        )
    if output is not None and file_status.exists(output):
        raise errors.InUseError(f"{output} already exists", hint="choose a different file name")

    async def act(store: etcd.EtcdStore) -> dict[names.ServerName, names.ServerId]:
        servers = await handover.resolve_server_ids(store, local_state, wanted)
        puts = [commands.put(keys.member(server), b"") for server in servers.values()]
        current_members = (await store.scan(keys.MEMBERS)).items
        deletes = [commands.delete(item.key) for item in current_members if item.key not in {put.key for put in puts}]
        await store.commit(commands.Txn(success=(*puts, *deletes)))
        return servers

    servers = run_with_store(used, local_state.identity.cluster, act)
    member_ids = [
        membership.MemberId(ground.random.token(membership.TOKEN_BYTES), servers[name], address)
        for name, address in wanted.items()
    ]
    if output is not None:
        handover.write(local_state, output, tuple(member_id.member for member_id in member_ids), b"", used)
        yield f"written   {output}: contains private keys; copy it to the other servers over a secure channel"
    for name in wanted:
        yield f"member    {name}"
