"""Forwards commands and read barriers to the Raft leader. While this member is the leader, the module handles the
commands and read barriers that other members forward.

The module makes no Raft decisions and adds no guarantees of its own.

Invariant: when the leader changes or disconnects, every waiting caller immediately gets a result or learns that the
outcome is unknown.
"""

import asyncio
import contextlib
from collections.abc import Coroutine
from typing import Any, Final

from coordinator.store import commands, mvcc
from coordinator.store.backends.raft import (
    catching_up,
    comparing,
    log,
    lost_commits,
    member,
    messages,
    pending,
    transport,
)
from tiercast import errors
from tiercast_core import effects

MAX_PENDING_REQUESTS: Final = (
    1024  # limit on pending requests from other members; the sender retries any that are declined
)
# The first request number is random, and small enough that increments never exceed 64 bits.
TICKET_BYTES: Final = 6
TRANSFER_COMMANDS: Final = 200  # the reads of the member that sends the commands count too
TRANSFER_AFTER_S: Final = 2.0
"""How long one member must be the only source of commands before Raft leadership is handed to it. Such a member
runs next to the active coordinator, so making that member the Raft leader saves a round trip per command or read.
"""
_NO_SPACE: Final = "no_space"
_NO_SPACE_HINT: Final = "free some disk space; the store will resume automatically"


class Forwarder:
    """Routes a Raft member's commands and reads to the leader, and passes incoming frames to the member. The class
    implements `transport.Events`.
    """

    def __init__(self, raft_member: member.Member, random: effects.Random) -> None:
        self._member = raft_member
        self._links: transport.Transport | None = None
        self._comparer: comparing.Comparer | None = None
        # A random start: a leader may still answer requests from before this member's restart.
        self._tickets = int(random.token(TICKET_BYTES), 16)
        self._proposed: dict[int, tuple[str, asyncio.Future[messages.ForwardResponse]]] = {}
        self._requests: dict[int, tuple[str, asyncio.Future[messages.ReadIndexResponse]]] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._origin = _OriginTracker()
        self._read_index = 0
        """The index for which the last forwarded read has waited."""

    def attach(self, links: transport.Transport) -> None:
        self._links = links
        self._comparer = comparing.Comparer(self._member, links, self._member.clock)
        self._member.attach(links, self.on_leader_changed, self.catch_up)
        if not self._member.core.may_vote:
            self.catch_up()

    async def execute(self, data: bytes) -> mvcc.Result:
        """Apply a command. If this member is not the leader, the command is forwarded to the leader.

        Raises `NoQuorumError`, `NoSpaceError` or `OverwrittenError` if the command was not applied, and
        `OutcomeUnknownError` if it may have been applied.
        """
        if self._member.core.leader_state is not None:
            self._origin.record_command("")
            proposal = await self._member.propose(data)
            await proposal.accepted
            return await proposal.result
        leader, links = self._leader()
        future: asyncio.Future[messages.ForwardResponse] = asyncio.get_running_loop().create_future()
        self._tickets += 1
        ticket = self._tickets
        self._proposed[ticket] = (leader, future)
        links.send(leader, messages.Forward(ticket, data))
        try:
            response = await future
        finally:
            self._proposed.pop(ticket, None)
        if response.position is None:
            if response.reason == _NO_SPACE:
                raise errors.NoSpaceError(response.detail or "the store leader's disk is full", hint=_NO_SPACE_HINT)
            raise errors.NoQuorumError("the store currently has no leader")
        return await self._member.result_at(response.position)

    async def barrier(self) -> None:
        """Wait until the local state contains every write that was acknowledged before this call. Raises
        `NoQuorumError` if no leader with a majority can confirm that the state is current.
        """
        if self._member.core.leader_state is not None:
            if not await self._member.barrier():
                raise errors.NoQuorumError("the store's leader lost contact with a majority of the members")
            return
        leader, links = self._leader()
        future: asyncio.Future[messages.ReadIndexResponse] = asyncio.get_running_loop().create_future()
        self._tickets += 1
        ticket = self._tickets
        self._requests[ticket] = (leader, future)
        links.send(leader, messages.ReadIndexRequest(ticket))
        try:
            response = await future
        except pending.OutcomeUnknownError as error:
            raise errors.NoQuorumError("lost contact with the store's leader") from error
        finally:
            self._requests.pop(ticket, None)
        if response.index is None:
            raise errors.NoQuorumError("the store currently has no leader")
        self._read_index = response.index
        await self._member.wait_applied(response.index)

    @property
    def slow_s(self) -> float:
        return self._member.slow_s

    @property
    def read_timeout_error(self) -> errors.NoQuorumError:
        """Return the error to raise when a call times out while it waits for the Raft leader."""
        return self._member.timeout_error(self._read_index)

    # Events from the peer connections.

    def on_frame(self, sender: str, frame: messages.Frame) -> None:
        self._member.record_contact(sender)
        match frame:
            case messages.AppendEntries() if frame.entries:  # the most frequent frames come first
                self._member.enqueue_input(messages.Received(sender, frame))
            case messages.AppendEntries() | messages.AppendResponse():
                self._member.receive(messages.Received(sender, frame))
            case messages.Forward():
                self._member.sender.record_forwarding(sender)
                self._serve(self._propose_for(sender, frame), sender, messages.ForwardResponse(frame.ticket, None))
            case messages.ReadIndexRequest():
                self._member.sender.record_forwarding(sender)
                self._serve(
                    self._read_index_for(sender, frame),
                    sender,
                    messages.ReadIndexResponse(frame.ticket, None),
                )
            case messages.ForwardResponse():
                _resolve(self._proposed, sender, frame.ticket, frame)
            case messages.ReadIndexResponse():
                _resolve(self._requests, sender, frame.ticket, frame)
            case messages.DigestRequest() | messages.DigestResponse():
                assert self._comparer is not None
                self._comparer.on_frame(sender, frame)
            case _:
                self._member.enqueue_input(messages.Received(sender, frame))

    def on_connected(self, other: str) -> None:
        self._member.enqueue_input(messages.Reconnected(other))

    def on_disconnected(self, other: str) -> None:
        self.fail_in_flight(other)

    def record_level(self, other: str, level: int | None) -> None:
        self._member.record_level(other, level)
        # Responses arrive on the connection that the other member opened. Any that were sent before that connection
        # opened or closed may be lost.
        self.fail_in_flight(other)

    def record_digest_format(self, other: str, digest_format: int) -> None:
        assert self._comparer is not None
        self._comparer.on_connection(other, digest_format)

    def log_summary(self) -> messages.LogSummary:
        return self._member.core.log_summary()

    def is_emptied(self) -> bool:
        return bool(self._member.core.awaited_members)

    def on_log_summary(self, other: str, summary: messages.LogSummary) -> None:
        self._member.on_log_summary(other, summary)

    def catch_up(self) -> None:
        """Start catching up after the member's disk lost entries. The member may vote again when it has those
        entries back.
        """
        self._spawn(self._catch_up())

    async def _catch_up(self) -> None:
        await self._member.record_catch_up(caught_up=False)
        await catching_up.wait_until_caught_up(self.barrier)
        await self._member.record_catch_up(caught_up=True)

    def on_leader_changed(self) -> None:
        """Handle a change of the Raft leader: fail the pending requests, and forget which member has sent the
        recent commands.

        A leader hands leadership to a member that has sent all recent commands. That count must start again after a
        leader change. Otherwise a member could lose leadership and regain it with its next command, over and over.
        Each of those changes would restart all lease timers.
        """
        self._origin = _OriginTracker()
        self.fail_in_flight()

    def fail_in_flight(self, other: str | None = None) -> None:
        """Fail the requests that were forwarded to the member `other` with `OutcomeUnknownError`, because their outcome
        is unknown. If `other` is None, fail all forwarded requests.
        """
        waiting: list[tuple[str, asyncio.Future[Any]]] = [*self._proposed.values(), *self._requests.values()]
        for leader, future in waiting:
            if other in (None, leader) and not future.done():
                future.set_exception(pending.OutcomeUnknownError())
                future.exception()

    async def close(self) -> None:
        self.fail_in_flight()
        if self._comparer is not None:
            await self._comparer.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _leader(self) -> tuple[str, transport.Transport]:
        if self._member.core.is_isolated:
            raise lost_commits.recovery_error()
        leader = self._member.core.leader
        if leader is None or self._links is None or not self._links.is_connected(leader):
            raise errors.NoQuorumError("the store currently has no leader")
        return leader, self._links

    # Requests from other members.

    def _serve(self, act: Coroutine[object, object, None], sender: str, busy: messages.Frame) -> None:
        if len(self._tasks) >= MAX_PENDING_REQUESTS:
            act.close()
            self._reply(sender, busy)
            return
        self._spawn(act)

    def _spawn(self, act: Coroutine[object, object, None]) -> None:
        task = asyncio.get_running_loop().create_task(act)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _propose_for(self, sender: str, request: messages.Forward) -> None:
        position: log.Position | None = None
        reason = detail = ""
        try:
            if commands.decode(request.data) is not None:
                proposal = await self._member.propose(request.data)
                position = await proposal.accepted
        except errors.NoSpaceError as full:
            reason, detail = _NO_SPACE, full.message
        except errors.TiercastError:
            reason = "declined"
        self._reply(sender, messages.ForwardResponse(request.ticket, position, reason, detail))
        if position is not None and self._origin.record_command(sender):
            with contextlib.suppress(errors.TiercastError, pending.OutcomeUnknownError, pending.OverwrittenError):
                await self._member.wait_applied(position.index)
                self._member.transfer_leadership(sender)

    async def _read_index_for(self, sender: str, request: messages.ReadIndexRequest) -> None:
        self._origin.record_read(sender)
        index: int | None = None
        try:
            if await self._member.barrier():
                index = self._member.applied_index
        except errors.TiercastError:
            index = None
        self._reply(sender, messages.ReadIndexResponse(request.ticket, index))

    def _reply(self, to: str, frame: messages.Frame) -> None:
        if self._links is not None:
            self._links.send(to, frame)


class _OriginTracker:
    """Tracks where the Raft leader's commands come from. If a single member sends all commands, leadership can move
    to that member.
    """

    def __init__(self) -> None:
        self._member = ""
        self._count = 0
        self._since = 0.0

    def record_command(self, member: str) -> bool:
        """Count a command that the leader received from `member`, and return whether leadership should move to
        `member`. Leadership should move once a single member has sent all commands for long enough. An empty name
        stands for the leader itself.
        """
        now = asyncio.get_running_loop().time()
        if member != self._member:
            self._member, self._count, self._since = member, 0, now
        self._count += 1
        return bool(member) and self._count >= TRANSFER_COMMANDS and now - self._since >= TRANSFER_AFTER_S

    def record_read(self, member: str) -> None:
        """Count a read if `member` has sent the recent commands. The reads of a standby never attract leadership."""
        if member == self._member:
            self._count += 1


def _resolve[T](waiting: dict[int, tuple[str, asyncio.Future[T]]], sender: str, ticket: int, response: T) -> None:
    """Deliver the response `response` to the caller that sent request number `ticket`. The response is ignored if the
    request was not addressed to `sender`.
    """
    recipient, future = waiting.get(ticket, ("", None))
    if future is not None and recipient == sender and not future.done():
        future.set_result(response)
