"""Sends documents and offers that are too large for one frame, and chooses which child gets the next chunk.

Invariants:

- At most `limits.SENDS_IN_FLIGHT` chunks are in flight.
- Each connection has at most one chunk in flight and one request (pull) waiting. A child that pulls endlessly or
  stops reading therefore cannot affect the other children.
"""

from collections import OrderedDict, deque

import msgspec

from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation.protocol import events, messages, wire
from tiercast_core.propagation.transfer import encoding

_ENCODED_KEPT = 4  # 1 MiB of a document; the children of one parent pull the same chunks at about the same time


class _Pull(msgspec.Struct, frozen=True):
    """A child's request for one chunk of a document."""

    digest: names.Digest
    base: str
    offset: int
    local: bool


class ChunkQueue:
    """Queues the children's requests for document chunks, and tracks the chunks that are being sent."""

    def __init__(self, shelf: encoding.BodyCache) -> None:
        self._bodies = shelf
        self._queue: deque[tuple[names.LinkId, _Pull]] = deque()
        self._sending: dict[names.LinkId, float] = {}
        self._encoded: OrderedDict[_Pull, tuple[messages.Chunk, bytes]] = OrderedDict()
        """A cache of the most recently requested chunks, each with its encoded frame."""

    def on_pull(
        self, link: names.LinkId, pull: messages.Pull, now: float, *, local: bool = False
    ) -> tuple[events.Send, ...]:
        """Queue a child's request for a chunk, replacing its previous request. `local` means that the child is on
        this machine.
        """
        if self._queue:
            self._queue = deque(entry for entry in self._queue if entry[0] != link)
        self._queue.append((link, _Pull(pull.digest, pull.base, pull.offset, local)))
        return self.serve(now)

    def on_drained(self, link: names.LinkId, now: float) -> tuple[events.Send, ...]:
        """Note that the connection's write buffer is empty, so that another chunk can be sent."""
        if self._sending.pop(link, None) is None:
            return ()
        return self.serve(now)

    def on_disconnect(self, link: names.LinkId) -> None:
        """Drop the requests of a connection that has closed."""
        self._sending.pop(link, None)
        self._queue = deque(entry for entry in self._queue if entry[0] != link)

    def tick(self, now: float) -> tuple[events.Send, ...]:
        """Stop waiting for chunks that a slow connection has not sent in time, so that other children can be
        served.
        """
        for link, since in list(self._sending.items()):
            if now - since > limits.SILENT_S:
                self._sending.pop(link, None)
        if not self._sending:
            self._encoded.clear()
        return self.serve(now)

    def serve(self, now: float) -> tuple[events.Send, ...]:
        """Return `Send` outputs for as many queued chunk requests as the limit on chunks in flight allows."""
        outputs: list[events.Send] = []
        early: list[tuple[names.LinkId, _Pull]] = []
        while self._queue and len(self._sending) < limits.SENDS_IN_FLIGHT:
            link, pull = self._queue.popleft()
            if link in self._sending:
                early.append((link, pull))  # its last chunk has not been sent yet
                continue
            encoded_chunk = self._encoded.get(pull) or self._encode(pull)
            if encoded_chunk is None:
                continue
            self._sending[link] = now
            outputs.append(events.Send((link,), *encoded_chunk))
        self._queue.extendleft(reversed(early))
        return tuple(outputs)

    def _encode(self, pull: _Pull) -> tuple[messages.Chunk, bytes] | None:
        """Return the requested chunk and its encoded frame, or None if there is no such document or chunk."""
        chunk = self._bodies.chunk(pull.digest, pull.base, pull.offset, local=pull.local)
        if chunk is None:
            return None
        encoded_chunk = self._encoded[pull] = (chunk, wire.encode(chunk))
        if len(self._encoded) > _ENCODED_KEPT:
            self._encoded.popitem(last=False)
        return encoded_chunk


def parts(raws: tuple[bytes, ...]) -> list[tuple[bytes, ...]]:
    """Split signed objects into ordered groups that each fit into one frame.

    The last two objects are the target and its revision record, which must stay in the same frame. The groups are
    therefore filled from the end of the list.
    """
    parts: list[list[bytes]] = [[]]
    size = 0
    for raw in reversed(raws):
        size += len(raw)
        if parts[-1] and size > limits.FRAME_BYTES // 2:
            parts.append([])
            size = len(raw)
        parts[-1].append(raw)
    return [tuple(reversed(piece)) for piece in reversed(parts)]
