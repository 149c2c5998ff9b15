"""Copies the store to this server during a store move, and creates this server's member of the new Raft group from
the copy.

When the server agent receives a signed instruction from the coordinator, it runs this module as a separate process:
`python -m coordinator.runtime.store.receive DIR`. The process replicates from the active coordinator until the old
group is sealed (permanently closed), and then writes the copy to disk. It may then run the new member (see
`early_member`), and keeps reporting that the copy is complete until the `mic` role starts on this server.

Invariants:

- Nothing is written to `store/` until the copy is complete.
- The process can be killed at any point and started again.
"""

import pathlib
import shutil
import sys
from typing import Final

import anyio
import anyio.to_thread
import msgspec

from coordinator.runtime import credentials, server_state
from coordinator.runtime.store import artifact_copy, copies, early_member, handover, member_details, next_group
from coordinator.state import keys, moves
from coordinator.store import membership
from coordinator.store.backends.raft import copying
from tiercast import errors
from tiercast.common import clock, limits, redaction, settings
from tiercast_core.hop import probe, streams
from tiercast_core.host import event_loop, logs, machine_addresses
from tiercast_core.support import dns_names
from tiercast_core.trust import authority, sealing

ORDER: Final = next_group.ORDER
PROBLEM_FILE: Final = "store.said"
"""The file in which the copying process explains, in one line, why it cannot continue to copy the store. If the
process cannot connect to the coordinator, the server agent reports the explanation instead.
"""
RETRY_S: Final = 0.1  # the store accepts no writes while the end of the log is fetched
POLL_INTERVAL_S: Final = 1.0
# shorter interval while the coordinator is waiting for the progress report
SOON_S: Final = POLL_INTERVAL_S / 4
# Free space needed in addition to the state, for a journal and the next snapshot.
SPARE_BYTES: Final = 64 * 1024 * 1024
NEEDED: Final = 2  # multiple of the state's size: the current and the next snapshot exist at the same time

_LOG = logs.Log("store")


class CopyOrder(msgspec.Struct, frozen=True):
    """An instruction to copy the store. It lists the coordinators to copy from, and gives this server's address in
    the new Raft group.
    """

    address: str
    parents: tuple[tuple[str, int], ...]


class StoreReceiver:
    """Copies the store from the coordinator to this server."""

    def __init__(
        self, layout: settings.ServerDirectoryLayout, order: CopyOrder, local_state: server_state.ServerState
    ) -> None:
        self._layout = layout
        self._order = order
        self._here = local_state
        self._taker = copying.CopyReceiver()
        self._whole = False
        self._taken_all = anyio.Event()
        """Set when the copy is complete."""
        self._runs_member = False
        self._problem = ""
        self._reported_problem = ""
        self._looked = False
        """Whether the checks of disk space and connectivity have run at least once."""
        self._local = order.address if order.address.startswith("127.") else None
        self._artifacts = artifact_copy.ArtifactCopy(layout, local_state, order.parents, self._local)

    async def run(self) -> None:
        """Copy the store, and return once a revision assigns the `mic` role to this server."""
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(credentials.watch, self._here, self._layout)
            tasks.start_soon(self._artifacts.run)
            tasks.start_soon(self._copy_loop, tasks.cancel_scope)
            await self._monitor_space_and_connectivity()
            if self._runs_member:
                await early_member.run(self._layout, self._here)
                self._runs_member = False
            while not next_group.has_mic_role(self._layout):  # noqa: ASYNC110 another process writes the ledger
                await anyio.sleep(SOON_S)
            tasks.cancel_scope.cancel()

    # --- the connection -------------------------------------------------------------------------------------------

    async def _copy_loop(self, process: anyio.CancelScope) -> None:
        """Try to copy the store from each coordinator in turn. If the move was cancelled and this server keeps its
        coordinator, no order follows that would end the `process`.
        """
        reasons: dict[tuple[str, int], str] = {}  # a standby's refusal must not hide the active coordinator's reason
        while True:
            for place in self._order.parents:
                try:
                    await self._copy(place)
                except (errors.TiercastError, msgspec.MsgspecError, OSError) as problem:
                    reasons[place] = redaction.reason(problem)
                    self._record_problem("; ".join(dict.fromkeys(reasons.values())))
                    if reasons[place] == copies.NO_MOVE and next_group.has_mic_role(self._layout):
                        (self._layout.root / ORDER).unlink(missing_ok=True)
                        process.cancel()
            await anyio.sleep(RETRY_S)

    async def _copy(self, place: tuple[str, int]) -> None:
        """Copy the store from one coordinator until the connection fails, and then raise the error."""
        stream = await streams.dial(*place, self._here.own, self._local)
        try:
            await stream.send(self._progress_report())
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self._send_reports, stream)
                while True:
                    await self._handle_frame(stream, copies.FRAME.decode(await stream.receive()))
        except BaseExceptionGroup as several:
            raise several.exceptions[0] from None
        finally:
            stream.close()

    async def _handle_frame(self, stream: streams.Stream, frame: copies.Frame) -> None:
        match frame:
            case copies.CopyRefused(reason):
                raise errors.RefusedError(reason)
            case copies.ArtifactList(stored):
                self._artifacts.set_expected(stored)
            case copies.LateJoin() if self._runs_member:
                pass
            case copies.LateJoin() | copies.EtcdStoreNotice():
                await anyio.to_thread.run_sync(self._save_details, frame)
            case _:
                await self._apply_frame(frame)
        if self._whole:
            self._taken_all.set()
            await stream.send(self._progress_report())

    async def _apply_frame(self, frame: copying.Frame) -> None:
        if self._whole:
            return
        await anyio.to_thread.run_sync(self._taker.apply_frame, frame)
        if self._taker.next_members:
            await anyio.to_thread.run_sync(self._save_copy)

    async def _send_reports(self, stream: streams.Stream) -> None:
        while True:
            await anyio.sleep(SOON_S)
            await stream.send(self._progress_report())

    def _progress_report(self) -> bytes:
        behind = self._taker.behind if self._looked else -1
        return msgspec.msgpack.encode(
            copies.CopyProgress(
                self._taker.position,
                behind,
                whole=self._whole,
                trouble=self._problem or self._artifacts.problem,
            )
        )

    def _record_problem(self, problem: str) -> None:
        """Log why copying the store cannot continue, and write the reason to the file named by `PROBLEM_FILE`. If the
        disk is full, the file may not be updated.
        """
        if problem == self._reported_problem:
            return
        self._reported_problem = problem
        _LOG.info("waiting to copy the store", waits=problem)
        try:
            (self._layout.root / PROBLEM_FILE).write_text(problem, encoding="utf-8")
        except OSError as error:
            _LOG.warning("cannot record why the copy is waiting", reason=redaction.reason(error))

    # --- the machine ----------------------------------------------------------------------------------------------

    async def _monitor_space_and_connectivity(self) -> None:
        """Keep checking that this server has enough disk space and can reach the other new members, until the copy
        is complete.
        """
        listening: probe.Listener | None = None
        while not self._whole:
            state = self._taker.state
            item = None if state is None else state.keys.get(keys.MOVE)
            if state is not None and item is not None:
                obstacle = _space_problem(self._layout.root, NEEDED * state.size_bytes + SPARE_BYTES)
                member_ids = moves.MOVE.decode(item.value).new_members
                own = next((one for one in member_ids if one.server == self._here.identity.server_id), None)
                if own is not None and own.address != self._order.address:  # another move has superseded the order
                    self._order = CopyOrder(own.address, self._order.parents)
                    if listening is not None:
                        listening.close()
                    listening = None
                if len(member_ids) > 1 and not obstacle:
                    try:
                        if listening is None and not self._does_member_answer_probes():
                            listening = await probe.listen(self._order.address, limits.PORT_RAFT, self._here.own)
                        await self._check_connectivity(member_ids)
                    except errors.TiercastError as problem:
                        obstacle = problem.message
                self._problem = obstacle
                self._looked = True
            was_ready = self._looked and not self._problem
            # The new member starts listening on that port immediately.
            with anyio.move_on_after(POLL_INTERVAL_S if was_ready else SOON_S):
                await self._taken_all.wait()
        if listening is not None:
            listening.close()

    def _does_member_answer_probes(self) -> bool:
        """Return whether the current member has the Raft port of the new address. That is so if the machine has lost
        the member's address, or if one of the two addresses is a DNS name.
        """
        members = filter(None, map(membership.parse_member, self._taker.position.members))
        own = (one.address for one in members if one.server == self._here.identity.server_id)
        is_named = dns_names.is_name(self._order.address)
        return any(is_named or dns_names.is_name(one) or not machine_addresses.can_listen_on(one) for one in own)

    async def _check_connectivity(self, member_ids: tuple[membership.MemberId, ...]) -> None:
        """Check the connection to each other new member. Raises `UnreachableError` if a member does not respond,
        and `IdentityError` if another server responds in its place.
        """
        for member_id in member_ids:
            if member_id.server != self._here.identity.server_id:
                await probe.check_reachable(
                    (member_id.address, limits.PORT_RAFT), self._here.own, member_id.server, self._local
                )

    def _save_copy(self) -> None:
        """Save the authority keys, and create this server's member of the new Raft group from the completed copy.
        After a disk error, both steps are retried when the next frame arrives from the coordinator.
        """
        state = self._taker.state
        assert state is not None
        identity = self._here.identity
        try:
            encrypted_keys = state.keys.get(keys.encrypted_ca_keys_key(identity.server_id))
            if encrypted_keys is not None:
                self._save_authority_keys(encrypted_keys.value)
            old_members = self._taker.position.members
            next_group.create_and_install_member(
                self._layout, identity.cluster, identity.server_id, state, clock.SystemRandom(), old_members
            )
            self._runs_member = early_member.has_continuing_coordinator(old_members, state, identity.server_id)
        except errors.InUseError as problem:
            _LOG.info("the coordinator on this server will switch to the new store itself", reason=problem.message)
        except (OSError, errors.TiercastError) as problem:
            self._problem = redaction.reason(problem)
            _LOG.error("cannot save the copy of the store yet", reason=self._problem)
            return
        self._whole, self._problem = True, ""
        _LOG.info("finished copying the store", revision=state.revision)

    def _save_details(self, details: member_details.Details) -> None:
        """Create an empty member of a group that is already running, or save the settings of etcd."""
        member_details.save(self._layout, self._here, details, clock.SystemRandom())
        self._whole, self._problem = True, ""

    def _save_authority_keys(self, encrypted_keys: bytes) -> None:
        own = self._here.own.identity
        opened = authority.Authority.decode(sealing.decrypt(own.key_pem, encrypted_keys, own.server_id))
        handover.save_authority(self._here, opened)


def _space_problem(directory: pathlib.Path, needed: int) -> str:
    free = shutil.disk_usage(directory).free
    if free >= needed:
        return ""
    return f"not enough free space in {directory}: {free >> 20} MiB free, {needed >> 20} MiB needed"


async def _main() -> None:
    layout = settings.ServerDirectoryLayout(sys.argv[1])
    logs.configure(form="json", facts={"directory": str(layout.root)})
    order = msgspec.json.decode((layout.root / ORDER).read_bytes(), type=CopyOrder)
    local_state = await anyio.to_thread.run_sync(server_state.load, layout, clock.SystemClock())
    await StoreReceiver(layout, order, local_state).run()


if __name__ == "__main__":
    event_loop.run(_main)
