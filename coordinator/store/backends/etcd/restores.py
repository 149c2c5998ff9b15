"""Lets a coordinator recognise a restored etcd before it serves, even if every process has restarted since.

Each coordinator keeps the newest value of the write counter (see `history_marks`) in a file on its own server. Once a
loss is proven, the verdict is stored both in that file and in etcd, where the coordinators without evidence find it.

Invariants:

- Evidence and verdicts apply to one root. Only a recovery, which creates a new root, ends a verdict.
- No check waits for the local disk.
"""

import asyncio
import contextlib
from collections.abc import Callable
from typing import Final

import msgspec

from coordinator.store import port
from coordinator.store.backends.etcd import administration, gateway, history_marks, keys, messages, transactions
from tiercast import errors
from tiercast.common import redaction
from tiercast_core import effects

FILE: Final = "etcd-mark"
FLUSH_S: Final = 2.0  # a stalled disk must not keep the coordinator from stopping
_VERDICT_CHARACTERS: Final = 400


class Evidence(msgspec.Struct, frozen=True):
    """The content of the file."""

    point: port.CommitPoint = port.CommitPoint("", 0, 0)
    """The newest value of the write counter that this coordinator has seen."""
    verdict: str = ""
    """Why the root of `point` is known to have lost writes, or an empty string."""


class Detector:
    """Compares etcd with the evidence. Without a `disk`, the evidence lasts only as long as the process."""

    def __init__(self, disk: effects.Disk | None = None, warn: Callable[[str], None] = lambda _text: None) -> None:
        self._disk, self._warn = disk, warn
        self._evidence = self._saved = Evidence()
        self._saving: asyncio.Task[None] | None = None
        self._has_warned = False
        if disk is not None and (data := disk.read(FILE)) is not None:
            try:
                self._evidence = self._saved = msgspec.json.decode(data, type=Evidence)
            except msgspec.DecodeError:
                warn(f"the file {FILE} is damaged, so it cannot show whether etcd was restored before this start")

    @property
    def verdict(self) -> str:
        return self._evidence.verdict

    async def check(self, through: gateway.Gateway, location: transactions.DataLocation) -> str:
        """Return why the store has lost writes, or an empty string. If a recovery has replaced the store, stop the
        gateway and raise `NoQuorumError`. Errors from etcd are propagated.
        """
        known = self._evidence.point  # a value that is recorded during the read may be newer than the response
        wanted = keys.guard_key(location.prefix), location.keys.counter_key, location.keys.verdict_key
        answer = await through.call(
            messages.TXN, {"success": [transactions.range_request(key) for key in wanted]}, messages.Txn
        )
        guard, marks, verdicts = (done.response_range or messages.Range() for done in answer.responses)
        if (current := administration.decode_guard(guard)) is None or current.root != location.root:
            through.over = errors.NoQuorumError("the store in etcd has been replaced, and must be opened again")
            raise through.over
        counter = history_marks.decode_counter(marks)
        if self._evidence.point.group != location.root:
            self._record(Evidence(port.CommitPoint(location.root, 0, 0)))
        if verdicts.kvs:
            self.record_loss(verdicts.kvs[0].value.decode(errors="replace")[:_VERDICT_CHARACTERS])
        elif self.verdict or (known.group == location.root and known.index and counter.is_missing(known)):
            await self.publish_loss(through, location)
        elif counter.writers:
            self.record_point(port.CommitPoint(location.root, counter.number, counter.writers[-1].term))
        return self.verdict

    def record_point(self, point: port.CommitPoint | None) -> None:
        known = self._evidence.point
        if point is not None and point.group == known.group and point.index > known.index:
            self._record(Evidence(point, self.verdict))

    def record_loss(self, reason: str) -> None:
        self._record(Evidence(self._evidence.point, self.verdict or reason))

    async def publish_loss(self, through: gateway.Gateway, location: transactions.DataLocation) -> None:
        """Record that the write counter proves a loss, unless there is a verdict, and write the verdict to etcd."""
        self.record_loss(history_marks.LOST)
        request = {"success": [transactions.put_request(location.keys.verdict_key, self.verdict.encode())]}
        with contextlib.suppress(errors.TiercastError):  # the next check tries again
            await through.call(messages.TXN, request, messages.Txn, gateway.RetryMode.REPEATABLE)

    def _record(self, evidence: Evidence) -> None:
        self._evidence = evidence
        if self._disk is not None and evidence != self._saved and (self._saving is None or self._saving.done()):
            self._saving = asyncio.ensure_future(self._save(self._disk))

    async def _save(self, disk: effects.Disk) -> None:
        while (evidence := self._evidence) != self._saved:
            try:
                await asyncio.to_thread(disk.write, FILE, msgspec.json.encode(evidence))
            except OSError as error:
                if not self._has_warned:
                    self._warn(f"cannot write the file {FILE}: {redaction.reason(error)}")
                self._has_warned = True
                return
            self._saved, self._has_warned = evidence, False

    async def flush(self) -> None:
        """Wait briefly until the evidence is on the disk."""
        self._record(self._evidence)
        if self._saving is not None:
            await asyncio.wait((self._saving,), timeout=FLUSH_S)
