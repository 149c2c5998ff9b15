"""Tracks the callers that are waiting for a Raft member. A caller waits for a proposal to enter the log, for an
entry to be applied, or for a read barrier.

Invariant: every caller gets exactly one of these responses:

- The result of its request.
- An error that explains why nothing was done. For example, another entry took the command's log position.
- An error that reports an unknown outcome.
"""

import asyncio
from collections.abc import Callable
from typing import Any, Final

import msgspec

from coordinator.store import mvcc, port
from coordinator.store.backends.raft import log, messages
from tiercast import errors

RECENT: Final = 256  # results kept for late requests; as many entries as arrive within a round trip
_NOT_APPLIED: Final = port.TxnResult(False, 0)


class Proposal(msgspec.Struct, frozen=True, eq=False):
    """A command that is not in the log yet. The future `accepted` receives its log position."""

    data: bytes
    accepted: asyncio.Future[log.Position]
    result: asyncio.Future[mvcc.Result]

    def reject(self, error: BaseException) -> None:
        """Report that the command has not entered the log."""
        fail_future(self.accepted, error)


class Submission(msgspec.Struct, eq=False):
    """A transaction whose caller has a callback instead of futures. `port.Replicated.submit` describes the results."""

    data: bytes
    on_finished: Callable[[port.TxnResult | None], None] | None

    def reject(self, error: BaseException) -> None:
        on_finished, self.on_finished = self.on_finished, None
        if on_finished is not None:
            is_unknown = isinstance(error, OutcomeUnknownError | errors.UnknownOutcomeError)
            on_finished(None if is_unknown else _NOT_APPLIED)

    def finish(self, result: mvcc.Result) -> None:
        on_finished, self.on_finished = self.on_finished, None
        if on_finished is not None:
            answer = result.answer if isinstance(result, mvcc.Applied) else None
            on_finished(answer if isinstance(answer, port.TxnResult) else _NOT_APPLIED)


Queued = Proposal | Submission


class OutcomeUnknownError(Exception):
    """The outcome of a command is unknown, because the leader has changed or cannot be reached. The command may
    have been applied, or may still be applied later.
    """


class OverwrittenError(Exception):
    """Another entry has taken the command's position in the log, so the command was not applied and never will be."""


class _Waiter(msgspec.Struct, frozen=True):
    """A caller that is waiting for its command to be applied. `term` is the term of the command's log entry. If the
    entry at that index has a different term when it is applied, another entry has replaced the command.
    """

    term: int
    result: asyncio.Future[mvcc.Result] | Submission

    def fail(self, error: BaseException) -> None:
        if isinstance(self.result, Submission):
            self.result.reject(error)
        else:
            fail_future(self.result, error)


class PendingCalls:
    """Tracks the callers that are waiting for a Raft member to complete their commands or reads."""

    def __init__(self) -> None:
        self._tickets = 0
        self._proposed: dict[int, Queued] = {}
        self._barriers: dict[int, Callable[[int | None], None]] = {}
        self._waiting: dict[int, _Waiter] = {}
        self._recent: dict[int, tuple[int, mvcc.Result]] = {}

    def add_proposal(self, proposal: Queued) -> int:
        """Register a proposed command, and return the ticket number that identifies it in the outputs of the Raft
        state machine.
        """
        self._tickets += 1
        self._proposed[self._tickets] = proposal
        return self._tickets

    def add_reader(self, on_ready: Callable[[int | None], None]) -> int:
        """Register a read barrier, and return its ticket number. `on_ready` gets the log index that must be applied
        before the read, or None if the barrier cannot be confirmed.
        """
        self._tickets += 1
        self._barriers[self._tickets] = on_ready
        return self._tickets

    def add_read_barrier(self) -> tuple[int, asyncio.Future[int]]:
        """Like `add_reader`, but also return a future for the index, which fails with `NoQuorumError` instead."""
        future: asyncio.Future[int] = asyncio.get_running_loop().create_future()

        def resolve(index: int | None) -> None:
            if index is None:
                fail_future(future, errors.NoQuorumError("the store currently has no leader"))
            elif not future.done():
                future.set_result(index)

        return self.add_reader(resolve), future

    def end_read_barrier(self, ticket: int, index: int | None) -> None:
        """Pass `index` to the caller of a read barrier, unless the barrier has already ended."""
        if (on_ready := self._barriers.pop(ticket, None)) is not None:
            on_ready(index)

    def remove_read_barrier(self, ticket: int) -> None:
        self._barriers.pop(ticket, None)

    def on_accepted(self, output: messages.Accepted) -> None:
        proposal = self._proposed.pop(output.ticket, None)
        if isinstance(proposal, Submission):
            self._wait_at(output.position, proposal)
        elif proposal is not None:
            self._wait_at(output.position, proposal.result)
            if not proposal.accepted.done():
                proposal.accepted.set_result(output.position)

    def on_declined(self, output: messages.Declined) -> None:
        proposal = self._proposed.pop(output.ticket, None)
        if proposal is not None:
            proposal.reject(errors.NoQuorumError("the store currently has no leader"))
        self.end_read_barrier(output.ticket, None)

    def on_read_ready(self, output: messages.ReadReady) -> None:
        self.end_read_barrier(output.ticket, output.index)

    def on_applied(self, entry: log.Entry, result: mvcc.Result) -> None:
        """Pass the result of an applied log entry to the waiting caller.

        The result is also cached, because the caller may not be waiting yet. The caller of a forwarded command must
        first learn the command's log position from the leader, and this member may apply the command before then.
        """
        waiting = self._waiting.pop(entry.index, None)
        self._recent.pop(entry.index - RECENT, None)
        if waiting is not None and waiting.term == entry.term and isinstance(waiting.result, Submission):
            waiting.result.finish(result)
            return
        self._recent[entry.index] = (entry.term, result)
        if waiting is None:
            return
        if waiting.term != entry.term:
            waiting.fail(OverwrittenError())
        elif isinstance(waiting.result, asyncio.Future) and not waiting.result.done():
            waiting.result.set_result(result)

    def result_at(self, position: log.Position, applied: int) -> asyncio.Future[mvcc.Result]:
        """Return a future for the result of a command that was forwarded to the leader. `position` is where the
        leader put the command in the log, and `applied` is the last index that this member has applied.
        """
        future: asyncio.Future[mvcc.Result] = asyncio.get_running_loop().create_future()
        if position.index > applied:
            self._wait_at(position, future)
            return future
        term, result = self._recent.get(position.index, (0, mvcc.MALFORMED))
        if term == position.term:
            future.set_result(result)
        else:
            fail_future(future, OutcomeUnknownError())
        return future

    def fail_up_to(self, index: int) -> None:
        """Fail the callers that are waiting for entries up to `index`. A snapshot has replaced those entries, so
        their results are unknown.
        """
        for position in [offset for offset in self._waiting if offset <= index]:
            self._waiting.pop(position).fail(OutcomeUnknownError())

    def fail_in_flight(self) -> None:
        """Fail every caller that is waiting for a log entry to be applied. Call this method after a leader change,
        which makes the outcome of those entries unknown.
        """
        for waiting in self._waiting.values():
            waiting.fail(OutcomeUnknownError())
        self._waiting.clear()

    def fail_all(self, error: errors.TiercastError) -> None:
        """Fail all waiting calls with this error."""
        for proposal in self._proposed.values():
            proposal.reject(error)
        for waiting in self._waiting.values():
            waiting.fail(errors.UnknownOutcomeError("the store stopped before the command was confirmed"))
        for ticket in tuple(self._barriers):
            self.end_read_barrier(ticket, None)

    def _wait_at(self, position: log.Position, future: asyncio.Future[mvcc.Result] | Submission) -> None:
        before = self._waiting.get(position.index)
        if before is not None:
            before.fail(OutcomeUnknownError())
        self._waiting[position.index] = _Waiter(position.term, future)


def fail_future(future: asyncio.Future[Any], error: BaseException) -> None:
    """Set an exception on a future unless it is already done."""
    if not future.done():
        future.set_exception(error)
        future.exception()  # marks the exception as retrieved in case the caller is gone
