"""Performs the I/O for a state machine from `propagation`. The driver passes connection events and timer ticks to
the state machine, and carries out the actions (outputs) that the state machine returns.

The driver makes no decisions. It passes outputs that do not concern connections, such as requests and accepted
revisions, to the owner's `perform` callback.

Invariant: outputs are carried out in order. If an input arrives while outputs are being carried out, the input is
handled after those outputs.
"""

import asyncio
import typing
from collections import deque
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, Protocol

import msgspec

from tiercast import errors
from tiercast.common import redaction
from tiercast_core import effects, names
from tiercast_core.hop import ack_batch, dial, ledger, link, serve
from tiercast_core.host import logs
from tiercast_core.propagation.protocol import events, messages, split_acks, wire
from tiercast_core.trust import peers

WEED_S = 5.0  # a parent of 1,000 children then has 200 handshakes a second
PROGRESS_S = 0.5  # the shortest time between two checks for frames that arrive slowly
POSTPONED_S = 0.75  # a timer that is early by less than this is kept, because replacing it after every input costs more

_LOG = logs.Log("hop")


class Machine(Protocol):
    """The interface that a state machine must implement so that a `Driver` can run it."""

    @property
    def deadline(self) -> float:
        """Return the monotonic time at which the next `Tick` is due."""
        ...

    def handle(self, event: Any, now: float) -> tuple[object, ...]:  # noqa: ANN401 each tier has inputs of its own beside the hop's
        """Handle one input, and return the outputs in the order in which they must be performed."""
        ...

    def drained(self, link: names.LinkId, now: float) -> tuple[object, ...]: ...


@typing.runtime_checkable
class BatchAckHandler(Protocol):
    """The interface of a state machine that can handle the acks and heartbeats of many children in batches."""

    @property
    def awaited(self) -> int:
        """Return the number of children that are expected to send an ack."""
        ...

    def take_acks(self, acks: ack_batch.Acks, now: float) -> tuple[object, ...] | None:
        """Handle a batch of acks, with the same effect as passing each ack to `handle`. Return None if there are no
        outputs and `deadline` is unchanged.
        """
        ...

    def take_group(self, shared: messages.AckState, parts: ack_batch.Parts, now: float) -> tuple[object, ...] | None:
        """Handle a batch of acks that differ only in their per-server bytes. `shared` is the content that they have
        in common, and `parts` has the bytes of each server. Return None if there are no outputs and `deadline` is
        unchanged.

        Only this method receives acks in split form. `handle` always receives whole acks.
        """
        ...

    def take_beats(self, beats: ack_batch.Beats) -> tuple[object, ...] | None:
        """Handle a batch of plain heartbeats. Return None if there are no outputs and `deadline` is unchanged.

        A plain heartbeat is a `Heartbeat` frame without a signed coordinator heartbeat in it.
        """
        ...


class DriverEnv(msgspec.Struct, frozen=True):
    """The clock, random source and network settings that a `Driver` uses."""

    clock: effects.Clock
    random: effects.Random
    own: link.LocalCredentials | None
    """The TLS credentials, or None if the driver only dials a Unix socket."""
    local_address: str | None = None
    """Source address of outgoing connections, for servers that share one machine."""


class EventForwarder:
    """Forwards the connection events of one listener or one connection attempt to the driver."""

    def __init__(self, driver: Driver, dial_number: int | None) -> None:
        self._driver = driver
        self._dial = dial_number

    def opened(self, made: link.Link) -> None:
        self._driver.opened(made, self._dial)

    def received(self, made: link.Link, frame: messages.AnyFrame) -> None:
        if type(frame) is messages.SplitAck:
            frame = split_acks.with_full_acks(frame)
        self._driver.feed(events.FrameReceived(made.id, frame))

    def closed(self, made: link.Link, reason: str) -> None:
        self._driver.closed(made, reason)


class Driver:
    """Runs one state machine in the current event loop, and performs its network and disk I/O."""

    def __init__(
        self,
        machine: Machine,
        ground: DriverEnv,
        perform: Callable[[object], None],
        book: ledger.ConfigCache | None = None,
    ) -> None:
        self._machine = machine
        self._table = machine if isinstance(machine, BatchAckHandler) else None
        self._env = ground
        self._now = ground.clock.monotonic
        self._acks = ack_batch.AckBatch(
            self._expected_ack_count,
            self._take_acks,
            self._take_group,
            self._take_beats,
            self._reject_malformed_data,
            self._now,
        )
        self._perform = perform
        self._cache = book
        self._links: dict[names.LinkId, link.Link] = {}
        self._dialled: set[names.LinkId] = set()
        self._inbox: deque[object] = deque()
        self._busy = False
        self._tasks: set[asyncio.Task[None]] = set()
        self._watched: set[names.LinkId] = set()
        self._servers: list[serve.Server] = []
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._due = 0.0
        self._progress_at = 0.0
        self._closed = False
        if ground.own is not None:
            ground.own.watch(self._close_untrusted)
        self.failed: asyncio.Future[Exception] = self._loop.create_future()
        """Resolves to the exception if the state machine or the disk fails. The owner must then exit, so that its
        supervisor restarts it.
        """
        self.counters = link.Counters()
        """The traffic of closed connections and of broadcasts. The `traffic` method adds the traffic of the open
        connections.
        """

    # --- input ----------------------------------------------------------------------------------------------------

    def start(self) -> None:
        """Send the state machine its first tick, which also starts the timer for later ticks."""
        self.feed(events.Tick())

    async def listen(
        self, address: str, port: int, strangers: serve.UnauthenticatedHandler | None = None
    ) -> serve.Server:
        """Listen for children over TLS. `strangers` handles unauthenticated clients, such as joining machines.
        Raises `InUseError` if the port is in use, and `UnreachableError` if the address is not local.
        """
        assert self._env.own is not None
        own, side = self._env.own, EventForwarder(self, None)
        server = await serve.serve(address, port, own, side, strangers=strangers)
        self._servers.append(server)
        return server

    async def listen_unix(self, path: str) -> serve.Server:
        """Listen for children on a Unix socket. Raises `InUseError` if another process is listening on the socket,
        and `UsageError` if the path is too long.
        """
        server = await serve.serve_unix(path, EventForwarder(self, None))
        self._servers.append(server)
        return server

    def feed(self, event: object) -> None:
        """Pass one input to the state machine, and carry out the resulting outputs. If another input is being
        handled, queue the new input and return immediately.
        """
        if self._busy:
            self._inbox.append(event)
            return
        if self._table is not None and self._acks.has_pending:
            self._acks.end()
        if self._closed:
            return
        self._busy = True
        try:
            for output in self._machine.handle(event, self._now()):
                self._execute(output)
            if self._inbox:
                self._process_inbox()
        except Exception as problem:  # noqa: BLE001 a bug or a failing disk: never to be survived half-done
            self._fail(problem)
            return
        finally:
            self._busy = False
        due = self._machine.deadline
        if self._timer is None or not self._due <= due < self._due + POSTPONED_S:
            self._wake_at(due)

    def _reject_malformed_data(self, link_id: names.LinkId, data: bytes) -> None:
        connection = self._links.get(link_id)
        if connection is not None:
            connection.take(data)  # says what is wrong with it, and ends the link

    def _expected_ack_count(self) -> int:
        return 0 if self._table is None else self._table.awaited

    def _take_acks(self, acks: ack_batch.Acks) -> None:
        """Pass a batch of acks to the state machine."""
        if self._table is not None:
            self._take(self._table.take_acks, acks, self._now())

    def _take_group(self, shared: messages.AckState, parts: ack_batch.Parts) -> None:
        if self._table is not None:
            self._take(self._table.take_group, shared, parts, self._now())

    def _take_beats(self, beats: ack_batch.Beats) -> None:
        if self._table is not None:
            self._take(self._table.take_beats, beats)

    def _take(self, take: Callable[..., tuple[object, ...] | None], *arguments: object) -> None:
        if self._closed:
            return
        try:
            outputs = take(*arguments)
        except Exception as problem:  # noqa: BLE001 as in `feed`
            self._fail(problem)
            return
        if outputs is not None:
            self.act(outputs)

    def act(self, outputs: Iterable[object]) -> None:
        """Carry out outputs of the state machine. Use this method after calling the state machine directly, rather
        than through `feed`.
        """
        if self._closed:
            return
        was_busy, self._busy = self._busy, True
        try:
            for output in outputs:
                self._execute(output)
            if not was_busy:
                self._process_inbox()
        except Exception as problem:
            if was_busy:
                raise  # the outer call must not carry out the outputs after the failed one
            self._fail(problem)
        finally:
            self._busy = was_busy
        if not was_busy and (self._timer is None or self._machine.deadline < self._due):
            self._wake_at(self._machine.deadline)

    def _process_inbox(self) -> None:
        """Handle the inputs that were queued while outputs were being performed."""
        while self._inbox:
            for output in self._machine.handle(self._inbox.popleft(), self._now()):
                self._execute(output)

    def _fail(self, problem: Exception) -> None:
        self._closed = True
        if not self.failed.done():
            self.failed.set_result(problem)

    def _wake_at(self, due: float) -> None:
        if self._closed:
            return
        if self._timer is not None:
            self._timer.cancel()
        wait = max(0.001, due - self._now())
        self._timer, self._due = self._loop.call_later(wait, self._tick), due

    def _tick(self) -> None:
        self._timer = None
        due = self._machine.deadline
        if due > self._now():
            self._wake_at(due)  # the timer was set for work that has since been done
        else:
            self._report_partial_frames()
            self.feed(events.Tick())

    def _report_partial_frames(self) -> None:
        """Tell the state machine on which connections a frame is still arriving, so that it does not close those
        connections as silent.
        """
        now = self._now()
        if now >= self._progress_at:
            self._progress_at = now + PROGRESS_S
            for link_id in [connection.id for connection in self._links.values() if connection.is_receiving()]:
                self.feed(events.SlowFrameArriving(link_id))

    def _close_untrusted(self) -> None:
        """Close the connections whose peer has a certificate from a retired CA, so that the peers reconnect with
        new certificates.

        Outgoing connections are closed after a random delay, so that the children do not all reconnect
        simultaneously.
        """
        own = self._env.own
        for connection in tuple(self._links.values()):
            peer = connection.peer
            if own is None or not isinstance(peer, peers.PeerIdentity) or own.counts(peer):
                continue
            wait_s = self._env.random.uniform(0.0, WEED_S) if connection.id in self._dialled else 0.0
            self._loop.call_later(wait_s, connection.close, "the peer's certificate was issued by a retired CA")

    def opened(self, made: link.Link, dial_number: int | None) -> None:
        """Register a new connection and report it to the state machine."""
        self._links[made.id] = made
        self._acks.collects_beats = len(self._links) > ack_batch.FEW
        if dial_number is not None:
            self._dialled.add(made.id)
        peer, proof = _peer_identity(made)
        if dial_number is None:
            self.feed(events.ChildConnected(made.id, peer, proof))
        else:
            self.feed(events.Opened(dial_number, made.id, peer, proof))

    def closed(self, made: link.Link, reason: str) -> None:
        """Forget a closed connection and report it to the state machine."""
        self._links.pop(made.id, None)
        self._dialled.discard(made.id)
        _add_counters(self.counters, made.counters)
        self.feed(events.Disconnected(made.id, reason))

    # --- output ---------------------------------------------------------------------------------------------------

    def _execute(self, output: object) -> None:
        if type(output) is events.Send:  # faster than `match`, for the two outputs of every revision
            self._send(output)
        elif type(output) is events.Store:
            self._store(output)
        else:
            self._execute_rare_output(output)

    def _execute_rare_output(self, output: object) -> None:
        match output:
            case events.Validate():
                self._spawn(self._validate_in_thread(output))
            case events.Close(link_id, reason):
                connection = self._links.get(link_id)
                if connection is not None:
                    connection.close(reason)
            case events.Authenticated(link_id, documents):
                self._mark_authenticated(link_id, documents=documents)
            case events.Dial():
                self._spawn(self._dial(output))
            case events.LogEntry(severity, phrase, facts):
                write = _LOG.warning if severity is events.Severity.WARNING else _LOG.info
                write(phrase, **facts)
            case _:
                self._perform(output)

    def _mark_authenticated(self, link_id: names.LinkId, *, documents: bool) -> None:
        connection = self._links.get(link_id)
        if connection is not None:
            connection.authenticated(documents=documents)
            if self._table is not None and link_id not in self._dialled:
                connection.acks = self._acks

    def _send(self, output: events.Send) -> None:
        if output.shares_packet and self._try_send_batched(output):
            return
        if output.encoded:
            self._write(output.links, output.frame, output.encoded)
            return
        if type(output.frame) is messages.Ack:
            encoded = wire.encode(split_acks.split(output.frame.state))
            for link_id in output.links:
                if (connection := self._links.get(link_id)) is not None:
                    connection.send_encoded(encoded)
            return
        self._write(output.links, output.frame, wire.encode(output.frame))

    def _try_send_batched(self, output: events.Send) -> bool:
        """Send a frame compressed and together with others. Return False if the connection is unsuitable."""
        (link_id,) = output.links
        connection = self._links.get(link_id)
        if connection is None or connection.local or connection.piling:
            return False
        connection.send_shared(wire.encode(output.frame))
        return True

    def _write(self, links: tuple[names.LinkId, ...], frame: messages.AnyFrame, encoded: bytes) -> None:
        connections = self._links
        if isinstance(frame, messages.Rollup):
            for uplink in filter(None, map(connections.get, links)):
                (uplink.send_encoded if uplink.local else uplink.send_packed)(encoded)
            return
        bulk, is_chunk = isinstance(frame, link.BULK), isinstance(frame, messages.Chunk)
        if not bulk and not is_chunk:
            sent = link.send_to_all(map(connections.get, links), encoded)
            self.counters.frames_out += sent
            self.counters.bytes_out += sent * len(encoded)
            return
        for link_id in links:
            connection = connections.get(link_id)
            if connection is None:
                continue
            connection.send_encoded(encoded, bulk=bulk)
            if is_chunk and link_id not in self._watched:
                self._watched.add(link_id)
                self._spawn(self._watch(connection))

    async def _watch(self, connection: link.Link) -> None:
        """Notify the state machine when the connection's write buffer has drained. At most one task per connection
        runs this method.
        """
        await connection.drained()
        self._watched.discard(connection.id)
        self.act(self._machine.drained(connection.id, self._now()))

    def _store(self, output: events.Store) -> None:
        """Store a batch of signed objects and documents durably. The call blocks the event loop until the sync,
        because the state machine's later outputs must wait until the batch is durable.
        """
        stored = events.StoreResult(output.ticket)
        try:
            if self._cache is not None:
                self._cache.store(output.objects, output.body, output.keep, output.frame, output.base)
        except OSError as error:
            lacks = errors.lacking(error)
            if not (output.spare and lacks):
                raise
            stored = events.StoreResult(output.ticket, redaction.reason(error), lacks)
        self._inbox.append(stored)

    async def _validate_in_thread(self, output: events.Validate) -> None:
        """Validate a document in a thread, so that the event loop keeps running."""
        try:
            refusal = await asyncio.to_thread(output.check, output.body)
        except Exception as problem:  # noqa: BLE001 as in `act`
            self._fail(problem)
            return
        self.feed(events.ValidationResult(output.digest, refusal))

    async def _dial(self, output: events.Dial) -> None:
        if output.delay_s > 0:
            await asyncio.sleep(self._env.random.uniform(0.0, output.delay_s))
        side, parent = EventForwarder(self, output.dial), output.parent
        try:
            if parent.port == 0:
                await dial.dial_unix(parent.address, side)
            else:
                assert self._env.own is not None
                local = self._env.local_address
                await dial.dial(parent.address, parent.port, self._env.own, side, local_address=local)
        except errors.TiercastError as problem:
            self.feed(events.DialFailed(output.dial, problem.message, isinstance(problem, dial.BusyError)))
        except Exception as problem:  # noqa: BLE001 whatever it is: an attempt without an answer would be the last one
            _LOG.error(
                "unexpected error while connecting to a parent",
                address=parent.address,
                port=parent.port,
                reason=redaction.summary(problem),
            )
            self.feed(events.DialFailed(output.dial, redaction.summary(problem)))

    # --- closing --------------------------------------------------------------------------------------------------

    def _spawn(self, coroutine: Coroutine[object, object, None]) -> None:
        task = self._loop.create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def transports(self, links: Iterable[names.LinkId]) -> list[asyncio.BaseTransport]:
        """Return the transports of those connections that are still open."""
        return [self._links[link_id].transport for link_id in links if link_id in self._links]

    @property
    def traffic(self) -> link.Counters:
        """Return the frame and byte counts of all connections, open and closed."""
        total = link.Counters()
        _add_counters(total, self.counters)
        _add_counters(total, self._acks.counters)
        for connection in self._links.values():
            _add_counters(total, connection.counters)
        return total

    def begin_closing(self, reason: str) -> None:
        """Stop the state machine, and free the ports. `close` must follow."""
        self._closed = True
        if self._env.own is not None:
            self._env.own.unwatch_ca_retirement(self._close_untrusted)
        if self._timer is not None:
            self._timer.cancel()
        for server in self._servers:
            server.begin_closing(reason)

    async def close(self, reason: str) -> None:
        """Close all listeners and connections, and cancel pending connection attempts and timers."""
        self.begin_closing(reason)
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for server in self._servers:
            await server.close(reason)
        for connection in list(self._links.values()):
            connection.close(reason)
            await connection.lost()


def _peer_identity(connection: link.Link) -> tuple[names.ServerId, events.PeerAuthInfo]:
    peer = connection.peer
    if isinstance(peer, peers.PeerIdentity):
        return peer.server_id, events.PeerAuthInfo(peer.key, peer.expired, connection.local)
    return names.ServerId(str(peer)), events.PeerAuthInfo(local=connection.local)


def _add_counters(total: link.Counters, more: link.Counters) -> None:
    total.frames_in += more.frames_in
    total.frames_out += more.frames_out
    total.frames_skipped += more.frames_skipped
    total.bytes_in += more.bytes_in
    total.bytes_out += more.bytes_out
