"""Carries requests and responses in both directions over the connection between a parent and a child. This module
splits large messages into parts, reassembles them, relays requests, and enforces timeouts.

Invariants:

- Every request that `ask` sends produces exactly one `Answered` for its owner. If no response arrives, the code is
  `unreachable`, `lost` or `timed_out`.
- The number of pending requests is limited for each connection and direction. At most `limits.REQUESTS_IN_FLIGHT` of
  those requests may be large.
- The caller limits the total size of the incomplete requests on each connection, and each request has a size limit
  for its response.
"""

from collections.abc import Mapping

import msgspec

from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation.protocol import events, messages

ASK_TIMEOUT_S = 30.0  # the slowest operation is validating 32 MiB in a child process
DOWNWARD_BYTES = 1024 * 1024  # only uploads are larger than this
WORD_CHARACTERS = 64  # of an operation, a code or a server id; longer ones are invalid

NO_NODE = "no_node"
"""The error code for a role whose worker process is not running."""

RENEW = "servers.renew"
"""Renews a server's certificate. The server agent signs the request with its current key, and relays forward it
to the coordinator.
"""
OF_EXPIRED = frozenset({RENEW})
"""The operations that are allowed on a connection whose certificate has expired."""
SECRET = "servers.secret"  # noqa: S105 the name of an operation
"""Requests a chunk of a secret. The server agent signs the request, and the coordinator encrypts the response to
that server's key.
"""

UNREACHABLE = "unreachable"
LOST = "lost"
"""The error code for a request whose connection closed after the request was sent. The request may or may not have
been carried out (invariant I13).
"""
TIMED_OUT = "timed_out"
TOO_LARGE = "too_large"
BUSY = "busy"


class Requester(msgspec.Struct, frozen=True):
    """Identifies who is waiting for the response to a request.

    If `link` is None, this process made the request itself, and `id` is its own number for the request. Otherwise
    this process is relaying request `id` from the connection `link`.
    """

    link: names.LinkId | None
    id: int


class RequestReceived(msgspec.Struct, frozen=True):
    """Tells the caller that a complete request has arrived. The caller either responds with `RequestTracker.answer`, or
    forwards the request by calling `RequestTracker.ask` with `Requester(link, id)`.
    """

    link: names.LinkId
    id: int
    verb: str
    server: str
    data: bytes


class Answered(msgspec.Struct, frozen=True):
    """Tells the caller that a request from this process has finished. `code` is empty on success."""

    id: int
    code: str
    data: bytes


Output = events.Send | RequestReceived | Answered


class _SentRequest(msgspec.Struct):
    owner: Requester
    link: names.LinkId
    expires: float
    most_bytes: int
    data: bytearray


class _IncomingRequest(msgspec.Struct):
    verb: str
    server: str
    data: bytearray


class _PendingRequests:
    """Limits the number of pending requests on each connection. One instance covers one direction, either sent or
    received requests. Large requests have a separate limit.
    """

    def __init__(self) -> None:
        self._of: dict[names.LinkId, dict[int, bool]] = {}

    def try_register(self, link: names.LinkId, number: int, most: int, *, large: bool) -> bool:
        """Register a pending request. Return False, and register nothing, if the request's number is already in use
        or the connection has too many pending requests.
        """
        pending = self._of.setdefault(link, {})
        if number in pending or len(pending) >= most:
            return False
        if large and sum(pending.values()) >= limits.REQUESTS_IN_FLIGHT:
            return False
        pending[number] = large
        return True

    def unregister(self, link: names.LinkId, number: int) -> None:
        self._of.get(link, {}).pop(number, None)

    def on_disconnect(self, link: names.LinkId) -> None:
        self._of.pop(link, None)


class RequestTracker:
    """Tracks the pending requests, both sent and received, on all connections of one process."""

    def __init__(self) -> None:
        self._pending: dict[int, _SentRequest] = {}
        self._incoming: dict[names.LinkId, dict[int, _IncomingRequest]] = {}
        self._sent, self._open = _PendingRequests(), _PendingRequests()
        self._ids = 0
        self._check_at = 0.0
        self.accepted = limits.REQUESTS_IN_FLIGHT
        """The number of concurrent requests that the peer accepts."""
        self.timeouts_s: Mapping[str, float] = {}
        """The timeout of each operation that does not use `ASK_TIMEOUT_S`."""

    @property
    def deadline(self) -> float | None:
        """Return when to check for requests that have timed out, or None if no request is pending."""
        return self._check_at if self._pending else None

    def ask(
        self, owner: Requester, link: names.LinkId | None, verb: str, server: str, data: bytes, now: float
    ) -> tuple[Output, ...]:
        """Send a request. If `link` is None, the request fails immediately as `unreachable`."""
        if link is None:
            return self._finish(owner, UNREACHABLE, b"")
        if len(data) > limits.ASK_BYTES:
            return self._finish(owner, TOO_LARGE, b"")
        self._ids += 1
        if not self._sent.try_register(link, self._ids, self.accepted, large=len(data) > limits.ASK_WAITING_BYTES):
            return self._finish(owner, BUSY, b"")
        most_bytes = DOWNWARD_BYTES if server else limits.ASK_BYTES
        expires = now + self.timeouts_s.get(verb, ASK_TIMEOUT_S)
        self._check_at = min(self._check_at, expires) if self._pending else expires
        self._pending[self._ids] = _SentRequest(owner, link, expires, most_bytes, bytearray())
        return tuple(
            events.Send((link,), messages.Ask(self._ids, verb, server, last, part))
            for part, last in _split_into_parts(data)
        )

    def answer(self, link: names.LinkId, ask_id: int, code: str, data: bytes) -> tuple[Output, ...]:
        """Send the response to a received request, which was reported earlier as an `RequestReceived` output."""
        self._open.unregister(link, ask_id)
        if len(data) > limits.ASK_BYTES:
            code, data = TOO_LARGE, b""
        return tuple(
            events.Send((link,), messages.Answer(ask_id, code, last, part)) for part, last in _split_into_parts(data)
        )

    def on_request(
        self,
        link: names.LinkId,
        frame: messages.Ask,
        *,
        most_bytes: int = DOWNWARD_BYTES,
        most: int = limits.REQUESTS_IN_FLIGHT,
    ) -> tuple[Output, ...]:
        """Handle one part of an incoming request.

        `most` is the maximum number of pending requests on the connection. `most_bytes` is the maximum total size
        of the connection's incomplete requests.
        """
        of_link = self._incoming.setdefault(link, {})
        incoming = of_link.get(frame.id)
        if incoming is None:
            large = not frame.last or len(frame.data) > limits.ASK_WAITING_BYTES
            if not self._open.try_register(link, frame.id, most, large=large):
                return (events.Send((link,), messages.Answer(frame.id, BUSY, True, b"")),)
            verb, server = frame.verb[:WORD_CHARACTERS], frame.server[:WORD_CHARACTERS]
            incoming = of_link[frame.id] = _IncomingRequest(verb, server, bytearray())
        incoming.data += frame.data
        if sum(len(item.data) for item in of_link.values()) > most_bytes:
            del of_link[frame.id]
            return self.answer(link, frame.id, TOO_LARGE, b"")
        if not frame.last:
            return ()
        del of_link[frame.id]
        return (RequestReceived(link, frame.id, incoming.verb, incoming.server, bytes(incoming.data)),)

    def on_response(self, link: names.LinkId, frame: messages.Answer) -> tuple[Output, ...]:
        """Handle part of a response. The part is ignored unless it arrives on the connection on which the request
        was sent.
        """
        pending = self._pending.get(frame.id)
        if pending is None or pending.link != link:
            return ()
        pending.data += frame.data
        if len(pending.data) > pending.most_bytes:
            return self._finish(self._pop_pending(frame.id), TOO_LARGE, b"")
        if not frame.last:
            return ()
        return self._finish(self._pop_pending(frame.id), frame.code[:WORD_CHARACTERS], bytes(pending.data))

    def on_disconnect(self, link: names.LinkId) -> tuple[Output, ...]:
        """Fail the requests that were sent on a closed connection, and discard those that were received on it."""
        self._incoming.pop(link, None)
        self._open.on_disconnect(link)
        outputs: list[Output] = []
        for number in [n for n, p in self._pending.items() if p.link == link]:
            outputs += self._finish(self._pop_pending(number), LOST, b"")
        self._sent.on_disconnect(link)
        return tuple(outputs)

    def tick(self, now: float) -> tuple[Output, ...]:
        """Fail the requests that have timed out."""
        outputs: list[Output] = []
        for number in [n for n, p in self._pending.items() if p.expires <= now]:
            outputs += self._finish(self._pop_pending(number), TIMED_OUT, b"")
        self._check_at = min((pending.expires for pending in self._pending.values()), default=now)
        return tuple(outputs)

    def _pop_pending(self, number: int) -> Requester:
        pending = self._pending.pop(number)
        self._sent.unregister(pending.link, number)
        return pending.owner

    def _finish(self, owner: Requester, code: str, data: bytes) -> tuple[Output, ...]:
        if owner.link is None:
            return (Answered(owner.id, code, data),)
        return self.answer(owner.link, owner.id, code, data)


def not_allowed_response(link: names.LinkId, ask: messages.Ask) -> events.Send:
    """Return the `not_allowed` response to a request that the child is not permitted to send. No state is kept for
    the denied request.
    """
    return events.Send((link,), messages.Answer(ask.id, "not_allowed", True, b""))


def _split_into_parts(data: bytes) -> list[tuple[bytes, bool]]:
    """Split data into (part, is_last) pairs. Empty data gives one empty part."""
    size = limits.ASK_PART_BYTES
    starts = range(0, max(len(data), 1), size)
    return [(data[position : position + size], position + size >= len(data)) for position in starts]
