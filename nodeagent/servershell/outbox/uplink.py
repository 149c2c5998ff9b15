"""Sends a server's outbox entries and reported keys to the coordinator. `propagation.outbox.sending` decides what.

A connection exists only while there is something to deliver, and once for each new leader, whose store may have been
restored. At all other times, this module causes no traffic and has no timer.
"""

import functools
from collections.abc import Callable

import anyio
import msgspec

from nodeagent.servershell.outbox import spool
from tiercast import errors
from tiercast.api import backlog
from tiercast.common import backoff, limits, redaction
from tiercast_core.document import upward_keys
from tiercast_core.hop import driver, streams
from tiercast_core.hop.outbox import pipe
from tiercast_core.host import logs
from tiercast_core.propagation import mirror
from tiercast_core.propagation.child import parent_search, subscriber
from tiercast_core.propagation.outbox import messages, sending
from tiercast_core.trust import authority, signing, statements

LINGER_S = 10.0  # further entries within this time need no new TLS handshake
GATHER_S = 0.2  # after a batch that has emptied the outboxes; every batch costs two signatures and a commit
RETRY_FIRST_S, RETRY_LIMIT_S = 0.2, 10.0
BACKLOG_S = 10.0  # the least time between two batches that only tell the backlog

_LOG = logs.Log("outbox")


class Route(msgspec.Struct, frozen=True):
    """What the uplink needs to know about its server."""

    admission: mirror.SignedAdmission
    templates: upward_keys.Templates
    leader: tuple[int, int]
    """The newest generation and leadership term that the server knows of."""
    identity: Callable[[], authority.Identity]
    trust: Callable[[], signing.TrustBody]
    parents: Callable[[], parent_search.StreamSources]
    me: subscriber.Me

    def keeps_receipt_valid(self, earlier: Route | None) -> bool:
        """Return whether what the coordinator has reported on an earlier route still holds."""
        return (
            earlier is not None
            and (earlier.admission.raw, earlier.templates) == (self.admission.raw, self.templates)
            and earlier.leader >= self.leader
        )


class Uplink:
    """Delivers the contents of a spool."""

    def __init__(self, stored: spool.Spool, ground: driver.DriverEnv) -> None:
        self._spool, self._env = stored, ground
        self._route: Route | None = None
        self._checked: Route | None = None
        """The route on which the coordinator has last reported what its store holds of every outbox."""
        self._receipt: messages.Receipt | None = None
        self._problem = ""
        self._failures = self._turn = 0

    def set_route(self, route: Route | None) -> None:
        """Set the route, which is None while the server is not assigned to a site."""
        self._route = route
        if self._has_work:
            self._spool.notify()

    @property
    def _has_work(self) -> bool:
        route, stored = self._route, self._spool
        reports = [] if route is None else [one for one in route.templates.report if one in stored.reports]
        if route is None or not (stored.logs or reports):
            return False
        return (
            not route.keeps_receipt_valid(self._checked)
            or any(one.pending.entries for one in stored.logs.values())
            or any(stored.confirmed.get(template) is not stored.reports[template] for template in reports)
        )

    async def run(self) -> None:
        """Deliver until the task is cancelled."""
        while True:
            changed = self._spool.changed
            try:
                await self._spool.load()
                if not self._has_work:
                    await changed.wait()
                    continue
                await self._try_parents()
            except pipe.FAILURES as error:
                if not self._problem:
                    _LOG.warning("cannot deliver outbox entries and reported keys", reason=redaction.reason(error))
                self._problem = redaction.reason(error)
                delay_s = backoff.delay_s(self._failures, RETRY_FIRST_S, RETRY_LIMIT_S)
                self._failures += 1
                await anyio.sleep(self._env.random.uniform(delay_s / 2, delay_s))

    async def _try_parents(self) -> None:
        """Hold one session with the first parent that leads to the coordinator. Raises the first parent's failure."""
        route = self._route
        assert route is not None
        order, failures = route.parents(), list[Exception]()
        for address in (*order.preferred, *order.fallback):
            try:
                return await self._deliver(address)
            except pipe.FAILURES as error:
                failures.append(error)
                if self._route is None or route.parents() != order:
                    break
        raise failures[0] if failures else errors.UnreachableError("the server has no parent")

    async def _deliver(self, address: streams.Address) -> None:
        route, env = self._route, self._env
        assert route is not None
        assert env.own is not None
        nonce = env.random.token(16)
        hello = messages.Hello(route.admission.raw, nonce, route.me.claim())
        try:
            async with pipe.dial(address, env.own, env.local_address, pipe.SharedWindow(), route.parents) as parent:
                with anyio.fail_after(streams.OUTBOX.silent_s):
                    await parent.send(msgspec.msgpack.encode(hello))
                    session = sending.Session(nonce, _verify_receipt(await parent.receive(), route))
                route = msgspec.structs.replace(route, leader=max(session.receipt.leader, route.leader))
                await self._spool.run_file_operation(functools.partial(self._handle_receipt, session, route, None))
                async with pipe.background_task_group() as tasks:
                    tasks.start_soon(self._receive, parent, session, route)
                    await self._send(parent, session, route)
        finally:
            self._receipt = None
            await self._spool.run_file_operation(self._save)

    def _save(self) -> None:
        for one in self._spool.logs.values():
            one.save()

    async def _receive(self, parent: pipe.Pipe, session: sending.Session, route: Route) -> None:
        while True:
            self._spool.notify()
            receipt = _verify_receipt(await parent.receive(), route)
            await self._spool.run_file_operation(functools.partial(self._handle_receipt, session, route, receipt))
            self._failures = 0

    def _handle_receipt(self, session: sending.Session, route: Route, following: messages.Receipt | None) -> None:
        """Process the first receipt of a session, or a following one."""
        stored = self._spool
        report = following and session.confirm(following, self._env.clock.monotonic())
        receipt = self._receipt = session.receipt
        for template, outbox in receipt.outboxes.items():
            if template in stored.logs:
                stored.logs[template].confirm(outbox.cursors)
        states = [*stored.confirmed.items(), *([report] if report else []), *stored.reports.items()]
        stored.confirmed = {key: one for key, one in states if receipt.reports.get(key) == one.stamp}
        # A restored document may lack an outbox at first, and the server must not miss its return.
        is_complete = receipt.outboxes.keys() >= stored.logs.keys() & route.templates.outbox
        self._checked, self._problem = route if is_complete else None, ""

    async def _send(self, parent: pipe.Pipe, session: sending.Session, route: Route) -> None:
        """Send batches until there has been nothing to do for `LINGER_S`, or until the route has changed."""
        reported, reported_at = None, -BACKLOG_S
        while self._route is not None and self._route.keeps_receipt_valid(route):
            changed, now = self._spool.changed, self._env.clock.monotonic()
            next_batch = functools.partial(self._next_batch, session, reported, now - reported_at)
            batch = await self._spool.run_file_operation(next_batch) if session.may_send else None
            if batch is not None:
                reported, reported_at = batch.remaining, now
                await parent.send(statements.sign(route.identity(), messages.BATCH_KIND, messages.pack(batch)))
                if batch.entries is not None and not batch.remaining.entries:
                    await self._wait_for_more_entries()
                continue
            with anyio.move_on_after(LINGER_S) as quiet:
                await changed.wait()
            if quiet.cancelled_caught and not session.is_awaiting_receipt and not self._has_work:
                return

    async def _wait_for_more_entries(self) -> None:
        """Let further entries accumulate for a moment, unless a program waits for a commit."""
        with anyio.move_on_after(GATHER_S):
            await self._spool.awaited.wait()

    def _next_batch(
        self, session: sending.Session, reported: backlog.Backlog | None, since_report_s: float
    ) -> messages.Batch | None:
        """Return the next batch, or None if there is nothing to send now. The outboxes and reports take turns."""
        stored, now, entries, report = self._spool, self._env.clock.monotonic(), None, None
        positions = {key: session.position(key) for key in stored.logs}
        self._turn += 1
        for template in _rotate(list(positions), self._turn):
            after = positions[template]
            if entries := session.next_entry_slice(template, after, *stored.logs[template].read(after), now):
                positions[template] = entries.last
                break
        for template in _rotate(list(stored.reports), self._turn):
            if change := session.report(template, stored.reports[template], stored.confirmed.get(template), now):
                report = change, stored.reports[template]
                break
        remaining = self._backlog(positions)
        if entries is None and report is None:
            is_known = reported is not None and msgspec.structs.replace(reported, age_s=remaining.age_s) == remaining
            is_urgent = reported is None or bool(reported.entries) != bool(remaining.entries)
            if is_known or session.is_awaiting_receipt or not (is_urgent or since_report_s >= BACKLOG_S):
                return None
        return session.send(remaining, entries, report, now)

    def _backlog(self, positions: dict[str, messages.Position]) -> backlog.Backlog:
        parts = []
        for template, one in self._spool.logs.items():
            part = one.backlog_after(positions.get(template, messages.START))
            cause = self._backlog_cause(template, part)[: limits.DETAIL_CHARACTERS] if part.entries else ""
            parts.append(
                msgspec.structs.replace(
                    part,
                    is_full=one.is_full,
                    damaged_files=one.damaged_files(),
                    cause=cause,
                    by_template={template: part.entries} if part.entries else {},
                )
            )
        return backlog.combine_backlogs(parts)

    def _backlog_cause(self, template: str, waiting: backlog.Backlog) -> str:
        if self._receipt is None:
            return self._problem
        outbox, name = self._receipt.outboxes.get(template), upward_keys.format_key(template)
        if outbox is None:
            return f"`keys.outbox` does not list {name}"
        if not outbox.room.fits(min(limits.OUTBOX_ENTRY_BYTES, waiting.size_bytes + messages.LEAST_COST_BYTES)):
            return f"the store holds this server's share of {name} until its entries are taken"
        return self._receipt.refusal

    async def pending_backlog(self) -> backlog.Backlog | None:
        """Describe the undelivered entries, or return None if this server has never had any."""
        try:
            await self._spool.load()
            return await self._spool.run_file_operation(lambda: self._backlog({})) if self._spool.logs else None
        except errors.TiercastError as error:
            return backlog.Backlog(damaged_files=1, cause=error.message[: limits.DETAIL_CHARACTERS])


def _verify_receipt(message: bytes, route: Route) -> messages.Receipt:
    keyring = signing.Keyring(route.identity().cluster, route.trust())
    return messages.RECEIPT.decode(keyring.verify(message, messages.RECEIPT_KIND))


def _rotate(templates: list[str], turn: int) -> list[str]:
    first = turn % max(1, len(templates))
    return templates[first:] + templates[:first]
