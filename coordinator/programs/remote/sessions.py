"""Holds the sessions of `tiercast exec`, `cp` and `port-forward` in the leader's memory."""

import collections
import contextlib
import weakref
from collections.abc import Callable, Coroutine, Iterator

import anyio
import anyio.abc
import msgspec

from coordinator.programs.remote import audit_entries, pace
from coordinator.request import context
from tiercast import errors
from tiercast.api import exec_messages, remote
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import exec_policy

AUDIT_S = 10.0  # how long a result waits for the results of other servers, to share an audit entry with them


class SiteChannel:
    """What the sessions of one site share."""

    def __init__(self) -> None:
        self.pace = pace.PieceSizer()
        self.turn = anyio.Lock()
        self.input_pace, self.input_turn = pace.PieceSizer(), anyio.Lock()
        """The same for the other direction, which often has another speed."""
        self.waiting = 0
        """The number of requests that are waiting for output or space at the site's servers."""


class SessionGroup:
    """The sessions that one caller has started under one id."""

    def __init__(self, session_id: str = "") -> None:
        self.sessions: dict[str, Session] = {}
        self.results = audit_entries.PendingAuditResults(session_id)
        self.running = 0
        self.audited: set[tuple[str, int]] = set()
        """The servers and ports whose forwarding is in the audit log."""
        self._seen_at, self._requests = anyio.current_time(), 0
        self.changed = anyio.Event()

    def notify(self) -> None:
        self.changed.set()
        self.changed = anyio.Event()

    @contextlib.contextmanager
    def track_request(self) -> Iterator[None]:
        """Count the caller as present during a request, which may have to wait for a long change."""
        self._requests += 1
        try:
            yield
        finally:
            self._seen_at, self._requests = anyio.current_time(), self._requests - 1

    def drop_abandoned_connections(self) -> None:
        """Stop and forget the connections that the caller no longer reads, because a forward may last for days."""
        oldest = anyio.current_time() - 2 * limits.EXEC_SILENT_S
        for key, session in tuple(self.sessions.items()):
            if session.need.port and session.read_at < oldest:
                session.stop("the caller went away")
                del self.sessions[key]

    @property
    def silent_s(self) -> float:
        """How long the caller has sent no request."""
        return 0.0 if self._requests else anyio.current_time() - self._seen_at


class Session(msgspec.Struct, eq=False, kw_only=True):
    """One command, file or connection on one server."""

    key: str
    """The name by which the caller knows the session: the server's name, with a number for a connection."""
    need: exec_policy.SessionNeeds
    group: SessionGroup
    caller: context.Caller
    user: str
    """The user that the command runs as, for the audit log."""
    role: str = ""
    """The role to which the session is confined. A session without one reaches the whole machine."""
    summary: str
    """The command or the file, for the audit log."""
    server: names.ServerName
    server_id: names.ServerId
    site: names.SiteName
    line: SiteChannel
    max_bytes: float
    """How much data the server may send."""
    ticket: str = ""
    """The server's ticket. It is set once the order that opens the session has been sent."""
    confirmed: int = 0
    """The offset of `buffer`. The caller has everything before it."""
    buffer: bytearray = msgspec.field(default_factory=bytearray)
    size: int = 0
    is_connected: bool = True
    is_half_closed: bool = False
    """Whether the data of a connection ends at `size`."""
    has_reported_half_close: bool = False
    written: exec_messages.InputStatus = exec_messages.InputStatus(0, pace.LARGEST_BYTES)
    """The server's latest report about the input."""
    opened: anyio.Event = msgspec.field(default_factory=anyio.Event)
    """Set when the session has begun on the server, or has ended."""
    read_at: float = msgspec.field(default_factory=anyio.current_time)
    """When the caller last read from the session."""
    stop_reason: str = ""
    interruption: anyio.CancelScope = msgspec.field(default_factory=anyio.CancelScope)
    has_space: anyio.Event = msgspec.field(default_factory=anyio.Event)
    outcome: exec_messages.Outcome | None = None
    """The result. It is set after the last data has arrived and, for a group's last session, after the
    audit entries.
    """

    @property
    def received(self) -> int:
        return self.confirmed + len(self.buffer)

    @property
    def is_port_forward(self) -> bool:
        return bool(self.need.port)

    @property
    def has_updates(self) -> bool:
        """Whether a read should return without waiting."""
        has_ended = self.is_half_closed and self.received == self.size and not self.has_reported_half_close
        return bool(self.buffer or self.outcome or has_ended)

    def stop(self, reason: str) -> None:
        if not self.stop_reason:
            self.stop_reason = reason
            self.interruption.cancel()

    def confirm(self, offset: int) -> None:
        """Forget the data before `offset`. Raises `UsageError` if the offset is not within the buffer."""
        if not self.confirmed <= offset <= self.received:
            raise errors.UsageError(
                f"invalid offset for {self.server}: {offset} (must be from {self.confirmed} to {self.received})"
            )
        del self.buffer[: offset - self.confirmed]
        self.confirmed = offset
        self.has_space.set()

    def view(self, max_bytes: int) -> remote.Session:
        data, outcome = bytes(self.buffer[:max_bytes]), self.outcome
        if outcome is None or len(data) < len(self.buffer):
            is_last = self.is_half_closed and self.confirmed + len(data) == self.size
            self.has_reported_half_close |= is_last
            return remote.Session(
                self.key, exec_messages.RUNNING, data, self.size, self.is_connected, half_closed=is_last
            )
        return remote.Session(
            self.key, outcome.state, data, self.size + outcome.dropped_bytes, self.is_connected,
            outcome.exit_code, outcome.detail, outcome.duration_s, outcome.digest, outcome.stopped_processes,
            outcome.input_bytes,
        )  # fmt: skip


class SessionTable:
    """All sessions, by the caller's token and id."""

    def __init__(self) -> None:
        self.groups: dict[tuple[str, str], SessionGroup] = {}
        self.lines = weakref.WeakValueDictionary[names.SiteName, SiteChannel]()
        self.in_progress = collections.Counter[bool]()
        """The number of running sessions, by whether they are connections."""
        self._tasks: anyio.abc.TaskGroup | None = None

    async def run(self) -> None:
        """Run the tasks of the sessions until the coordinator steps down."""
        async with anyio.create_task_group() as self._tasks:
            await anyio.sleep_forever()

    def group(self, ctx: context.RequestContext, key: tuple[str, str]) -> SessionGroup:
        """Return the group with this key, and create it if necessary."""
        if key not in self.groups:
            self.begin(lambda: self._supervise_group(ctx, key))
            self.groups[key] = SessionGroup(key[1])
        return self.groups[key]

    def check_capacity(self, count: int, *, are_connections: bool) -> None:
        """Raise `BusyError` if so many further sessions cannot begin. Connections count separately, because a client
        may keep them idle for days.
        """
        if self.in_progress[are_connections] + count > limits.EXEC_SESSIONS:
            kind = "forwarded connections" if are_connections else "commands and copies"
            raise errors.BusyError(
                f"too many {kind} are in progress (limit {limits.EXEC_SESSIONS})",
                hint="try again later" if are_connections else "try again later, or use a lower --at-once",
            )

    def begin(self, task: Callable[[], Coroutine[None, None, None]]) -> None:
        if self._tasks is None:
            raise errors.NoCoordinatorError("the coordinator is still starting", hint="try again")
        self._tasks.start_soon(task)

    async def _supervise_group(self, ctx: context.RequestContext, key: tuple[str, str]) -> None:
        """Record a group's results, stop its sessions when its caller has gone away, and later remove the group."""
        group, audited_at = self.groups[key], anyio.current_time()
        while group.silent_s < limits.EXEC_SILENT_S or group.running:
            await anyio.sleep(1.0)
            if anyio.current_time() - audited_at >= AUDIT_S:
                await group.results.write(ctx)
                audited_at = anyio.current_time()
            for session in group.sessions.values() if group.silent_s > limits.EXEC_CALLER_S else ():
                session.stop("the caller went away")
            group.drop_abandoned_connections()
        del self.groups[key]


async def run(ctx: context.RequestContext) -> None:
    await ctx.component(SessionTable).run()
