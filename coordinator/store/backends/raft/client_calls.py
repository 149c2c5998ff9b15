"""Executes the commands of the store's callers. A single-member group executes commands directly. A larger group
adds retries and deduplication.

Invariants:

- `execute` applies a transaction at most once, however often the transaction is resent.
- If an error reports that nothing was done, the command had no effect.
- If the result is unknown, `UnknownOutcomeError` is raised.
"""

import asyncio
from typing import Final, Protocol

import msgspec

from coordinator.store import commands, mvcc
from coordinator.store.backends import replica
from coordinator.store.backends.raft import forwarding, member, pending
from tiercast import errors
from tiercast.common import limits
from tiercast_core import effects

QUORUM_S: Final = 2.0  # how long a caller waits for a leader before it gets NoQuorumError
# How long to retry for an unknown outcome: enough for a leader failure and two elections.
UNKNOWN_OUTCOME_S: Final = 6.0
SLOW_WRITES: Final = 3  # with slow disks, both timeouts grow by the time of this many writes, enough for an election
RETRY_S: Final = 0.05


class Calls(Protocol):
    async def execute(self, command: commands.Command) -> mvcc.Result:
        """Execute a store command and return its result. Raises `NoQuorumError` or `NoSpaceError` if the command
        was not applied, and `UnknownOutcomeError` if it may have been applied.
        """
        ...

    async def barrier(self) -> None:
        """Wait until the local state contains every write that was acknowledged before this call. Raises
        `NoQuorumError` if no leader can confirm that the state is current.
        """
        ...


class SingleMemberCalls:
    """Executes commands in a single-member group, where this member is always the leader."""

    def __init__(self, raft_member: member.Member) -> None:
        self._member = raft_member

    async def execute(self, command: commands.Command) -> mvcc.Result:
        proposal = await self._member.propose(commands.encode(command))
        await proposal.accepted
        try:
            return await proposal.result
        except pending.OverwrittenError as error:
            raise errors.NoQuorumError(
                "the command was not applied, because another entry replaced it in the store's log"
            ) from error
        except pending.OutcomeUnknownError as error:
            raise errors.UnknownOutcomeError(
                "the store's leader stepped down before the command was confirmed"
            ) from error

    async def barrier(self) -> None:
        """Return immediately. A read in a single-member group never has to wait, because the member applies every
        command before acknowledging it.
        """
        self._member.check_available()


class GroupCalls:
    """Executes commands in a group of several members by sending them to the leader, even across a leader change."""

    def __init__(self, forwarder: forwarding.Forwarder, clock: effects.Clock) -> None:
        self._forwarder = forwarder
        self._clock = clock
        self._session: _Session | None = None
        self._slots = asyncio.Semaphore(limits.STORE_REQUESTS)

    async def execute(self, command: commands.Command) -> mvcc.Result:
        if not isinstance(command, commands.Txn):
            result, maybe_applied = await self._retry(command)
            return _reconcile_retry(command, result) if maybe_applied else result
        if command.request is not None:
            return (await self._retry(command))[0]
        async with self._slots:
            return await self._execute_once(command)

    async def barrier(self) -> None:
        try:
            async with asyncio.timeout(QUORUM_S + SLOW_WRITES * self._forwarder.slow_s):
                while not await self._try_barrier():  # noqa: ASYNC110 nothing tells when a leader would answer
                    await asyncio.sleep(RETRY_S)
        except TimeoutError as error:
            raise self._forwarder.read_timeout_error from error

    async def _try_barrier(self) -> bool:
        try:
            await self._forwarder.barrier()
        except errors.NoQuorumError:
            return False
        return True

    async def _execute_once(self, txn: commands.Txn) -> mvcc.Result:
        """Send the transaction with a request id from this member's session, so that a retry is not applied
        twice.
        """
        while True:
            session = await self._open_session()
            request = session.next_request_id()
            try:
                result, maybe_applied = await self._retry(msgspec.structs.replace(txn, request=request))
            finally:
                session.in_flight.discard(request.number)
            if not isinstance(result, mvcc.Rejected) or result.code != "session_unknown" or maybe_applied:
                return result
            if self._session is session:
                self._session = None

    async def _open_session(self) -> _Session:
        while self._session is None:
            result, _maybe_applied = await self._retry(commands.SessionOpen())
            if isinstance(result, mvcc.Rejected):
                raise replica.rejection_error(result)
            assert isinstance(result.answer, int)
            if self._session is None:
                self._session = _Session(result.answer)
        return self._session

    async def _retry(self, command: commands.Command) -> tuple[mvcc.Result, bool]:
        """Retry the command until it has a result. Return the result, and whether an earlier attempt may have
        been applied.
        """
        data = commands.encode(command)
        started = self._clock.monotonic()
        maybe_applied = False
        while True:
            try:
                result = await self._forwarder.execute(data)
            except errors.NoQuorumError, pending.OverwrittenError:
                pass
            except pending.OutcomeUnknownError:
                maybe_applied = True
            else:
                is_sealed = isinstance(result, mvcc.Rejected) and result.code == "sealed"
                if is_sealed and maybe_applied and not isinstance(command, commands.Seal):
                    raise errors.UnknownOutcomeError("the store moved to other members before the change was confirmed")
                return result, maybe_applied
            timeout_s = (UNKNOWN_OUTCOME_S if maybe_applied else QUORUM_S) + SLOW_WRITES * self._forwarder.slow_s
            if self._clock.monotonic() - started > timeout_s:
                if maybe_applied:
                    raise errors.UnknownOutcomeError(
                        "the store lost its leader before the change was confirmed, and no new leader responded in time"
                    )
                raise self._forwarder.read_timeout_error
            await asyncio.sleep(RETRY_S)


class _Session:
    """Numbers a member's transactions, so that the store can recognise a retry, and tracks which transactions are
    still pending.
    """

    def __init__(self, number: int) -> None:
        self._session = number
        self._last = 0
        self.in_flight: set[int] = set()

    def next_request_id(self) -> commands.RequestId:
        self._last += 1
        self.in_flight.add(self._last)
        return commands.RequestId(self._session, self._last, min(self.in_flight))


def _reconcile_retry(command: commands.Command, result: mvcc.Result) -> mvcc.Result:
    """Correct the result of a retried command whose earlier attempt had an unknown outcome.

    Some rejections prove that the earlier attempt succeeded, and are converted to success. For example, a retried
    revocation is rejected because the lease no longer exists. Raises `UnknownOutcomeError` if the outcome of the
    earlier attempt remains unclear.
    """
    if result == mvcc.OVERRULED:
        raise errors.UnknownOutcomeError(
            "the outcome of the lease request is unknown: an earlier attempt may have succeeded, and the "
            "retry failed a precondition"
        )
    success_codes = {
        commands.LeaseRevoke: "lease_gone",
        commands.Compact: "compacted",
        commands.Seal: "sealed",
        commands.RaiseLevel: "level",
    }
    if isinstance(result, mvcc.Rejected) and success_codes.get(type(command)) == result.code:
        return mvcc.Applied()
    return result
