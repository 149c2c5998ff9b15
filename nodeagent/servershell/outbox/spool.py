"""Holds a server's outboxes and reported keys, and runs their disk operations in a thread, one at a time."""

import contextlib
import pathlib
import zlib
from collections.abc import Callable
from typing import TypeVar

import anyio
import anyio.to_thread
import msgspec

from coordinator import effects, errors, limits
from coordinator.config import upward_keys
from coordinator.host import disk, logs
from coordinator.propagation.outbox import messages, sending
from coordinator.support import redaction, units
from nodeagent.servershell.outbox import log

REPORTS = "reports"

_LOG = logs.Log("outbox")
_T = TypeVar("_T")


class _Write(msgspec.Struct):
    value: bytes
    outcome: messages.Position | errors.TiercastError | None = None


_Waiting = list[_Write]


class Spool:
    """Everything that local programs have written for the coordinator. The directory is created by the first write."""

    def __init__(self, root: pathlib.Path, clock: effects.Clock, random: effects.Random) -> None:
        self._root, self._clock, self._random = root, clock, random
        self.logs: dict[str, log.Log] = {}
        self.reports: dict[str, sending.Reported] = {}
        self.confirmed: dict[str, sending.Reported] = {}
        """The state of the reported keys that the store is known to hold."""
        self.changed = anyio.Event()
        """Is set and replaced after each write and each receipt."""
        self._lock = anyio.Lock()
        self._is_loaded = False
        self._waiting: dict[str, _Waiting] = {}

    def notify(self) -> None:
        self.changed.set()
        self.changed = anyio.Event()

    async def use(self, work: Callable[[], _T]) -> _T:
        """Call a function that uses the files. Raises `NoSpaceError` or `DamagedError` if the disk fails."""
        async with self._lock:
            return await self._in_thread(work)

    async def _in_thread(self, work: Callable[[], _T]) -> _T:
        def run() -> _T:
            if not self._is_loaded:
                self._load()
            return work()

        try:
            return await anyio.to_thread.run_sync(run)
        except OSError as error:
            kind = errors.NoSpaceError if errors.lacking(error) else errors.DamagedError
            raise kind(
                f"the server cannot use its outbox in {self._root}: {redaction.reason(error)}",
                hint="check the free space and the state of the server's disk",
            ) from error

    async def load(self) -> None:
        """Read the directory, if it exists and has not been read yet. Raises the errors of `use`."""
        if not self._is_loaded and self._root.exists():
            await self.use(lambda: None)

    def _load(self) -> None:
        self.logs = {one.template: one for one in log.open_all(self._root, self._clock, self._random)}
        try:
            with contextlib.suppress(FileNotFoundError):
                stored = msgspec.msgpack.decode(
                    (self._root / REPORTS).read_bytes(), type=dict[str, tuple[messages.Values, bytes, int]]
                )
                self.reports = {
                    template: sending.Reported(values, stamp, 0)
                    for template, (values, stamp, checksum) in stored.items()
                    if _checksum(values) == checksum
                }
        except (msgspec.DecodeError, UnicodeDecodeError):
            _LOG.error("the reported keys are damaged and must be written again")
        self._is_loaded = True

    async def append(self, template: str, value: bytes) -> messages.Position:
        """Append an entry durably. Concurrent calls share one write. Raises `NoSpaceError` if the outbox is full, and
        the errors of `use`.
        """
        write = _Write(value)
        self._waiting.setdefault(template, []).append(write)
        with anyio.CancelScope(shield=True):  # other callers depend on this write
            async with self._lock:
                while write.outcome is None:
                    await self._flush(template, self._waiting[template])
        if isinstance(outcome := write.outcome, errors.TiercastError):
            raise outcome
        return outcome

    async def _flush(self, template: str, waiting: _Waiting) -> None:
        group, size_bytes = _Waiting(), 0
        while waiting and size_bytes < log.FILE_BYTES and len(group) < log.FILE_ENTRIES:
            group.append(waiting.pop(0))
            size_bytes += len(group[-1].value)

        def write() -> list[messages.Position]:
            if template not in self.logs:
                self.logs = self.logs | {template: log.Log(self._root, template, self._clock, self._random)}
            return self.logs[template].append([one.value for one in group])

        failure: errors.TiercastError = errors.NoSpaceError(
            f"the outbox {upward_keys.shown(template)} is full (limit {units.written_size(limits.OUTBOX_BYTES)} of undelivered entries)",
            hint="the entry was not stored; check that the server is online, and that `tiercast kv take` runs at the head office",
        )
        try:
            positions = await self._in_thread(write)
        except errors.TiercastError as error:
            positions, failure = [], error
        for index, one in enumerate(group):
            one.outcome = positions[index] if index < len(positions) else failure
        self.notify()

    async def report(self, template: str, name: bytes, value: bytes | None) -> tuple[int, bool]:
        """Set a reported key durably, or delete it if `value` is None. Return the version of the new state, and whether
        the key existed. Raises `NoSpaceError` if the keys would exceed their limits, and the errors of `use`.
        """

        def write() -> tuple[int, bool]:
            old = self.reports.get(template, sending.Reported({}, b"", 0))
            values = {key: data for key, data in {**old.values, name: value}.items() if data is not None}
            size_bytes = sum(len(key) + len(data) for key, data in values.items())
            if len(values) > limits.REPORT_KEYS or size_bytes > limits.REPORT_BYTES:
                raise errors.NoSpaceError(
                    f"this server would report too much under {upward_keys.shown(template)}: {len(values)} keys with {size_bytes} bytes (limit {limits.REPORT_KEYS} keys and {limits.REPORT_BYTES} bytes)",
                    hint="delete keys with `tiercast kv del --local`",
                )
            new = sending.Reported(values, self._random.token(8).encode(), old.version + 1)
            if values != old.values or not old.stamp:
                reports = self.reports | {template: new}
                stored = {key: (one.values, one.stamp, _checksum(one.values)) for key, one in reports.items()}
                disk.DirectoryDisk(self._root).write(REPORTS, msgspec.msgpack.encode(stored))
                self.reports = reports
            return self.reports[template].version, name in old.values

        with anyio.CancelScope(shield=True):
            result = await self.use(write)
        self.notify()
        return result


def _checksum(values: messages.Values) -> int:
    return zlib.crc32(msgspec.msgpack.encode(values))
