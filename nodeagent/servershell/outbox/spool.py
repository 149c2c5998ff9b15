"""Holds a server's outboxes and reported keys, and runs their disk operations in a thread, one at a time."""

import contextlib
import errno
import os
import pathlib
import zlib
from collections.abc import Callable, Sequence
from typing import NamedTuple

import anyio
import msgspec

from nodeagent.servershell.outbox import log
from tiercast import errors
from tiercast.common import limits, redaction, units
from tiercast_core import effects
from tiercast_core.document import upward_keys
from tiercast_core.host import disk, file_status, logs
from tiercast_core.propagation.outbox import messages, sending
from tiercast_core.support import disk_thread

REPORTS = "reports"
FREE_BYTES = 4 * log.FILE_BYTES  # below this, delivered entries give way; a failed write would begin a new run

_LOG = logs.Log("outbox")


class AppendResult(NamedTuple):
    """Where an entry is. If `is_repeated`, an earlier `send` with the same origin has appended it."""

    template: str
    position: messages.Position
    is_repeated: bool = False


_Outcome = AppendResult | errors.TiercastError


class _Call(msgspec.Struct):
    """What the writes of one call share. After one of them has failed, the later ones fail too."""

    failure: errors.TiercastError | None = None


class _Write(msgspec.Struct):
    value: bytes
    origin: log.SendIdentity
    call: _Call
    outcome: _Outcome | None = None


class Spool:
    """Everything that local programs have written for the coordinator. The directory is created by the first write."""

    def __init__(self, root: pathlib.Path, clock: effects.Clock, random: effects.Random) -> None:
        self._root, self._clock, self._random = root, clock, random
        self.logs: dict[str, log.Log] = {}
        self.listed: tuple[str, ...] = ()
        """The outboxes of the document that the server runs. Any other log belongs to an earlier document."""
        self.reports: dict[str, sending.ReportedKeysState] = {}
        self.confirmed: dict[str, sending.ReportedKeysState] = {}
        """The state of the reported keys that the store is known to hold."""
        self.changed = anyio.Event()
        """Is set and replaced after each write and each receipt."""
        self.awaited = anyio.Event()
        """Is set while a program waits for the coordinator."""
        self.on_failed_write: Callable[[], None] = lambda: None
        self._waiters = 0
        self._lock = anyio.Lock(fast_acquire=True)
        self._worker: disk_thread.Worker | None = None
        self._is_loaded = False
        self._interruption: int | None = None
        self._waiting: dict[str, list[_Write]] = {}

    def notify(self) -> None:
        self.changed.set()
        self.changed = anyio.Event()

    async def wait(self, is_committed: Callable[[], bool]) -> None:
        """Wait until the receipts have made a condition true."""
        self._waiters += 1
        self.awaited.set()
        try:
            while not is_committed():
                await self.changed.wait()
        finally:
            self._waiters -= 1
            if not self._waiters:
                self.awaited = anyio.Event()

    async def run_file_operation[T](self, work: Callable[[], T]) -> T:
        """Call a function that uses the files. Raises `NoSpaceError` or `DamagedError` if the disk fails."""
        self.interrupt()
        async with self._lock:
            with anyio.CancelScope(shield=True):
                result = await self._in_thread(work)
        return result

    async def lend_thread(self, work: Callable[[int], None]) -> None:
        """Like `run_file_operation`, for a function that waits for requests. It must return once the descriptor that it
        gets is readable. If the thread has other work, the function is not called.
        """
        if self._lock.locked():
            return
        async with self._lock:
            try:
                descriptor = self._interruption = os.eventfd(0)
            except OSError:  # no descriptor is left
                return
            self.notify()  # an idle uplink then interrupts the function, and reads what it has appended
            try:
                with anyio.CancelScope(shield=True):
                    await self._in_thread(lambda: work(descriptor))
            finally:
                self._interruption = None
                os.close(descriptor)
                self.notify()

    def interrupt(self) -> None:
        """Make a function that `lend_thread` runs return."""
        if self._interruption is not None:
            os.eventfd_write(self._interruption, 1)

    def send_in_thread(self, template: str, value: bytes, origin: log.SendIdentity) -> AppendResult:
        """Like `send`, for a function that `lend_thread` runs."""
        write = _Write(value, origin, _Call())
        self._append(template, [write])
        if isinstance(write.outcome, AppendResult):
            return write.outcome
        raise write.outcome or _full_error(template)

    async def _in_thread[T](self, work: Callable[[], T]) -> T:
        """Call a function in the thread. The caller holds the lock, and is shielded from cancellation."""

        def run() -> T:
            if not self._is_loaded:
                self._load()
            return work()

        self._worker = self._worker or disk_thread.Worker("outbox")
        try:
            return await self._worker.run(run)
        except OSError as error:
            self.on_failed_write()
            kind = errors.NoSpaceError if errors.lacking(error) else errors.DamagedError
            raise kind(
                f"the server cannot use its outbox in {self._root}: {redaction.reason(error)}",
                hint="check the free space and the state of the server's disk",
            ) from error

    async def load(self) -> None:
        """Read the directory, if it exists and has not been read yet. Raises the errors of `run_file_operation`."""
        if not self._is_loaded and file_status.exists(self._root):
            await self.run_file_operation(lambda: None)

    def _load(self) -> None:
        self.logs = {one.template: one for one in log.open_all(self._root, self._clock, self._random)}
        try:
            with contextlib.suppress(FileNotFoundError):
                stored = msgspec.msgpack.decode(
                    (self._root / REPORTS).read_bytes(), type=dict[str, tuple[messages.Values, bytes, int]]
                )
                self.reports = {
                    template: sending.ReportedKeysState(values, stamp, 0)
                    for template, (values, stamp, checksum) in stored.items()
                    if _checksum(values) == checksum
                }
        except msgspec.DecodeError:
            _LOG.error("the reported keys are damaged and must be written again")
        self._is_loaded = True

    def _retry_freeing_space[T](self, write: Callable[[], T]) -> T:
        """Call a function that writes. While the disk is full, delete copies of delivered entries and try again."""
        while self.logs and _free_bytes(self._root) < FREE_BYTES and self._delete_oldest_delivered():
            pass
        while True:
            try:
                return write()
            except OSError as error:
                if error.errno not in {errno.ENOSPC, errno.EDQUOT} or not self._delete_oldest_delivered():
                    raise

    def _delete_oldest_delivered(self) -> bool:
        times = {key: at for key, one in self.logs.items() if (at := one.oldest_delivered_at) is not None}
        if not times:
            return False
        template = min(times, key=times.__getitem__)
        self.logs[template].delete_oldest_delivered()
        _LOG.warning(
            "the disk is nearly full; deleted delivered entries that were kept for a restore",
            outbox=upward_keys.format_key(template),
        )
        return True

    async def append(self, template: str, value: bytes) -> messages.Position:
        """Like `send`, for an entry without an origin."""
        return (await self.send(template, value, log.SendIdentity())).position

    async def send(self, template: str, value: bytes, origin: log.SendIdentity) -> AppendResult:
        """Append an entry durably, unless an earlier call with the same origin has. Concurrent calls share one write.

        Raises `NoSpaceError` if the outbox is full, `ConflictError` if the earlier entry has another value, and the
        errors of `run_file_operation`.
        """
        return (await self.send_many(template, [(value, origin)]))[0]

    async def send_many(self, template: str, entries: Sequence[tuple[bytes, log.SendIdentity]]) -> list[AppendResult]:
        """Like `send`, for several entries in their order. If one fails, only those before it may have been
        appended.
        """
        call = _Call()
        writes = [_Write(value, origin, call) for value, origin in entries]
        self._waiting.setdefault(template, []).extend(writes)
        self.interrupt()
        with anyio.CancelScope(shield=True):  # other callers depend on these writes
            async with self._lock:
                while writes and writes[-1].outcome is None:
                    await self._flush(template, self._waiting[template])
        if call.failure is not None:
            raise call.failure
        return [write.outcome for write in writes if isinstance(write.outcome, AppendResult)]

    async def _flush(self, template: str, waiting: list[_Write]) -> None:
        group, origins, size_bytes = list[_Write](), set[str](), 0
        while waiting and size_bytes < log.FILE_BYTES and len(group) < log.FILE_ENTRIES:
            origin = waiting[0].origin.id or waiting[0].origin.request
            if origin and origin in origins:  # a repetition must wait for the outcome of the first attempt
                break
            origins.add(origin)
            group.append(waiting.pop(0))
            size_bytes += len(group[-1].value)
        failure: errors.TiercastError | None = None
        try:
            await self._in_thread(lambda: self._append(template, group))
        except errors.TiercastError as error:
            failure = error
        for write in group:
            write.outcome = write.outcome or failure or write.call.failure or _full_error(template)
            if isinstance(write.outcome, errors.TiercastError):
                write.call.failure = write.outcome
        self.notify()

    def _append(self, template: str, group: list[_Write]) -> None:
        """Set the outcome of each write for which the outbox has room. After a change of the prefix, the new entries
        get later IDs than the old ones, and a repeated `send` is still recognised.
        """
        former = [one for key, one in self.logs.items() if key != template and key not in self.listed]
        for write in group:
            write.outcome = write.call.failure or self._find_earlier(template, former, write)
            if isinstance(write.outcome, errors.TiercastError):
                write.call.failure = write.outcome
        new = [write for write in group if write.outcome is None]

        def append() -> list[messages.Position]:
            if template not in self.logs:
                self.logs = self.logs | {template: log.Log(self._root, template, self._clock, self._random)}
            after_run = max((one.newest_run for one in former), default="")
            return self.logs[template].append([one.value for one in new], [one.origin for one in new], after_run)

        for write, position in zip(new, self._retry_freeing_space(append) if new else (), strict=False):
            write.outcome = AppendResult(template, position)

    def _find_earlier(self, template: str, former: list[log.Log], write: _Write) -> _Outcome | None:
        for one in (self.logs.get(template), *former):
            if one is None or (earlier := one.find(write.origin, write.value)) is None:
                continue
            if earlier.has_same_value:
                return AppendResult(one.template, earlier.position, is_repeated=True)
            if one.template == template:
                return errors.ConflictError(
                    f"the ID {write.origin.id or write.origin.request!r} was already used for the entry "
                    f"{earlier.position.id}, which has another value",
                    hint="the entry was not stored; give each entry its own ID, and repeat it with the same value",
                )
        return None

    async def report(self, template: str, name: bytes, value: bytes | None) -> tuple[int, bool]:
        """Set a reported key durably, or delete it if `value` is None. Return the version of the new state, and whether
        the key existed. Raises `NoSpaceError` if the keys would exceed their limits, and the errors of
        `run_file_operation`.
        """

        def write() -> tuple[int, bool]:
            old = self.reports.get(template, sending.ReportedKeysState({}, b"", 0))
            values = {key: data for key, data in {**old.values, name: value}.items() if data is not None}
            size_bytes = sum(len(key) + len(data) for key, data in values.items())
            if len(values) > limits.REPORT_KEYS or size_bytes > limits.REPORT_BYTES:
                raise errors.NoSpaceError(
                    f"this server would report too much under {upward_keys.format_key(template)}: {len(values)} keys "
                    f"with {size_bytes} bytes (limit {limits.REPORT_KEYS} keys and {limits.REPORT_BYTES} bytes)",
                    hint="delete keys with `tiercast kv del --local`",
                )
            new = sending.ReportedKeysState(values, self._random.token(8).encode(), old.version + 1)
            if values != old.values or not old.stamp:
                reports = self.reports | {template: new}
                stored = {key: (one.values, one.stamp, _checksum(one.values)) for key, one in reports.items()}
                disk.DirectoryDisk(self._root).write(REPORTS, msgspec.msgpack.encode(stored))
                self.reports = reports
            return self.reports[template].version, name in old.values

        with anyio.CancelScope(shield=True):
            result = await self.run_file_operation(lambda: self._retry_freeing_space(write))
        self.notify()
        return result


def _full_error(template: str) -> errors.NoSpaceError:
    return errors.NoSpaceError(
        f"the outbox {upward_keys.format_key(template)} is full (limit {units.format_size(limits.OUTBOX_BYTES)} of "
        "undelivered entries)",
        hint=(
            "the entry was not stored; check that the server is online, and that `tiercast kv take` "
            "runs at the head office"
        ),
    )


def _free_bytes(path: pathlib.Path) -> int:
    status = os.statvfs(path)
    return status.f_frsize * (status.f_bavail if os.geteuid() else status.f_bfree)


def _checksum(values: messages.Values) -> int:
    return zlib.crc32(msgspec.msgpack.encode(values))
