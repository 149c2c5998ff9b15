"""Decides what a standby coordinator sends again when the active coordinator changes. This module does no I/O.

A client's stream at a standby outlives the streams that the standby opens to the leaders. Invariants:

- A write is never sent twice.
- A watch delivers every event once and in order, or it is cancelled with a reason.
- Every response comes from a leader. In particular, a standby never confirms the renewal of a lease itself.
"""

import abc
import collections
import itertools
from collections.abc import Callable, Mapping
from typing import Any, Final

from aetcd.rpc import rpc_pb2

from coordinator.api.etcd import refusals, service, watches

_HARMLESS: Final = frozenset({"Status", "Alarm", "Defragment", "MemberList", "Authenticate"})
_CONTENDING: Final = frozenset({"Lock", "Campaign"})
_PROGRESS: Final = rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest())


def may_repeat(row: service.MethodSpec, request: Any) -> bool:
    """Return whether a call whose outcome is unknown may be sent again. A contender that names its lease keeps its key
    and its place.
    """
    if row.method in _CONTENDING:
        return bool(request.lease)
    return row.method in _HARMLESS or row.only_reads(request)


class Stream(abc.ABC):
    """The state of one client's stream."""

    def __init__(self) -> None:
        self.outbox = collections.deque[Any]()
        """The requests to send to the current leader."""
        self.is_complete = False
        """Whether the leader is to be told that no request follows the outbox."""
        self._unanswered = collections.deque[Any]()

    def on_request(self, request: Any) -> None:
        """Handle a request of the client."""
        self._unanswered.append(request)
        self.outbox.append(request)

    def on_last_request(self) -> None:
        """Handle the end of the client's requests."""
        self.is_complete = True

    def on_tick(self) -> None:  # noqa: B027 most streams need no timer
        """Handle the periodic timer."""

    def on_reopened(self) -> None:
        """Fill the outbox for a new stream to a leader. No response of the previous stream may follow."""
        self.outbox = self._unanswered.copy()

    @abc.abstractmethod
    def on_response(self, response: Any) -> Any | None:
        """Return the response for the client, or None to hide it. Raises `EtcdError` if the leader has failed."""


class Renewals(Stream):
    """A stream of lease renewals, which the leader answers in order."""

    def on_response(self, response: Any) -> Any:
        self._unanswered.popleft()
        return response


class Observation(Stream):
    """A stream that observes an election. Every new stream begins with the election's current leader."""

    _last: Any = None

    def on_response(self, response: Any) -> Any | None:
        last, self._last = self._last, response.kv
        return None if response.kv == last else response


class Watches(Stream):
    """A stream of watches. The standby assigns their IDs, so that a new leader does not use an ID again."""

    def __init__(self) -> None:
        super().__init__()
        self._open: dict[int, Any] = {}
        """For each watch that the client knows, the request that continues it after the last delivered revision."""
        self._reopening = collections.deque[int]()
        """The open watches that the current leader has not confirmed yet."""
        self._requested = collections.Counter[int]()
        """The IDs in the unanswered requests to create a watch."""
        self._next_id = self._newest_revision = self._progress_requests = 0
        self._is_own_progress = self._awaits_progress = False

    def on_request(self, request: Any) -> None:
        match request.WhichOneof("request_union"):
            case "create_request":
                creation = request.create_request
                creation.watch_id = creation.watch_id or self._assign_id()
                self._requested[creation.watch_id] += 1
                super().on_request(request)
            case "cancel_request" if self._is_in_use(request.cancel_request.watch_id):
                super().on_request(request)
            case "progress_request":
                self._progress_requests += 1
                self._request_progress()
            case _:
                pass  # the leader would ignore it too

    def _assign_id(self) -> int:
        """Return the next unused ID. A request cannot ask for the ID 0, but a stream's first choice is always 0."""
        while self._is_in_use(self._next_id):
            self._next_id += 1
        self._next_id += 1
        return self._next_id - 1

    def _is_in_use(self, number: int) -> bool:
        return number in self._open or number in self._requested

    def on_last_request(self) -> None:
        """Do nothing, because the watches continue, and their progress is still requested."""

    def on_tick(self) -> None:
        """Advance the idle watches, which the next leader could not continue from a compacted revision."""
        if not self.outbox:
            self._is_own_progress |= not self._awaits_progress
            self._awaits_progress = True
            self.outbox.append(_PROGRESS)

    def _request_progress(self) -> None:
        """Pass on one progress request at a time, because a leader may answer several with one response."""
        if self._progress_requests and not self._awaits_progress:
            self._awaits_progress, self._is_own_progress = True, False
            self.outbox.append(_PROGRESS)

    def on_reopened(self) -> None:
        self._reopening, self._awaits_progress = collections.deque(self._open), False
        self.outbox = collections.deque(rpc_pb2.WatchRequest(create_request=one) for one in self._open.values())
        self.outbox += self._unanswered
        self._request_progress()

    def on_response(self, response: Any) -> Any | None:
        if response.canceled and response.cancel_reason in refusals.LEADER_FAILURES:
            raise refusals.LeaderLostError(response.cancel_reason)
        if response.created:
            return self._on_continued(response) if self._reopening else self._on_created(response)
        if response.watch_id == watches.WHOLE_STREAM:
            return self._on_progress(response)
        if response.canceled:
            self._forget(response.watch_id)
        elif response.events:
            self._advance(response.watch_id, response.events[-1].kv.mod_revision)
            self._newest_revision = max(self._newest_revision, response.events[-1].kv.mod_revision)
        else:
            self._advance(response.watch_id, response.header.revision)
        return response

    def _on_continued(self, response: Any) -> Any | None:
        number = self._reopening.popleft()
        if not response.canceled:
            return None
        self._forget(number)
        response.created, response.watch_id = False, number
        return response

    def _on_created(self, response: Any) -> Any:
        while not (request := self._unanswered.popleft()).HasField("create_request"):
            pass  # a cancellation of a watch that had already ended
        creation = rpc_pb2.WatchCreateRequest()
        creation.CopyFrom(request.create_request)
        self._requested[creation.watch_id] -= 1
        if not self._requested[creation.watch_id]:
            del self._requested[creation.watch_id]
        if not response.canceled:
            if creation.start_revision <= 0:
                creation.start_revision = response.header.revision + 1
            self._open[response.watch_id] = creation
        return response

    def _on_progress(self, response: Any) -> Any | None:
        revision = response.header.revision
        leaving = {one.cancel_request.watch_id for one in self._unanswered if one.HasField("cancel_request")}
        for number in self._open.keys() - leaving:  # the revision may no longer cover a watch that is being cancelled
            self._advance(number, revision)
        # A new leader does not know which events its predecessors have sent, and the client's revision must not fall.
        is_answer = self._awaits_progress and not self._is_own_progress and revision >= self._newest_revision
        self._progress_requests -= is_answer
        self._awaits_progress = False
        self._request_progress()
        return response if is_answer else None

    def _advance(self, number: int, revision: int) -> None:
        if (creation := self._open.get(number)) is not None:
            creation.start_revision = max(creation.start_revision, revision + 1)

    def _forget(self, number: int) -> None:
        self._open.pop(number, None)
        for request in itertools.takewhile(lambda one: one.HasField("cancel_request"), self._unanswered):
            if request.cancel_request.watch_id == number:
                self._unanswered.remove(request)
                break


STREAMS: Final[Mapping[str, Callable[[], Stream]]] = {
    "Watch": Watches,
    "LeaseKeepAlive": Renewals,
    "Observe": Observation,
}
"""The state machine of each streaming method."""
