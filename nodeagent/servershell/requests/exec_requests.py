"""Handles the coordinator's orders for `tiercast exec` and `tiercast cp`.

Invariants:

- A session needs a fresh ticket, and each ticket opens at most one session.
- A session runs only while the newest accepted document allows it and the server's owner has not forbidden it.
- A session ends if no order for it has arrived for `limits.EXEC_SILENT_S`.
"""

import functools
import os
import shlex
from collections.abc import Callable, Coroutine
from typing import NamedTuple

import anyio
import anyio.abc
import anyio.to_thread

from coordinator import effects, errors, limits, role
from coordinator.config import exec_policy, model, topology
from coordinator.host import logs, settings
from coordinator.propagation import operations, site_reader
from coordinator.propagation.protocol import exec_orders
from coordinator.support import exec_messages
from nodeagent.servershell import core
from nodeagent.servershell.requests import exec_command, exec_file
from nodeagent.supervision import accounts, orphans

FORBIDDING_FILE = "no-exec"
"""The file in the server's directory by which the server's owner forbids sessions."""
DIRECTORY = "exec"
CHECK_S = 1.0
TICKETS = 256  # unused ones; the oldest is forgotten first

_LOG = logs.Log("exec")
_Session = exec_command.Command | exec_file.File


class Terms(NamedTuple):
    """What the newest accepted document says about this server."""

    server: str
    site: str
    user: str
    """The user that commands run as, or an empty string if the document allows no sessions."""
    roles: frozenset[str]
    """The roles whose files may be read. Tiercast's own roles keep keys in their directories."""


class AcceptedTerms:
    """Reads the terms from the newest accepted revision, so that a withdrawal does not wait for a maintenance window."""

    def __init__(self, shell: core.Shell) -> None:
        self._shell = shell
        self._terms: Terms | None = None
        self._read_for: object = None

    def __call__(self) -> Terms | None:
        own, digest = self._shell.admission, self._shell.content.digest
        if own is None or (body := self._shell.intake.shelf.get(digest)) is None:
            return None
        if self._read_for != (digest, own):
            expanded = site_reader.read(body, own.name, own.site)
            site = topology.places(expanded.document).get(own.name)
            user = "" if site is None else exec_policy.user(expanded.document, site)
            placed = expanded.by_server.get(own.name, ())
            roles = frozenset(one.name for one in placed if one.type not in model.CORE_TYPES)
            self._terms, self._read_for = Terms(own.name, site or "", user, roles), (digest, own)
        return self._terms


class ExecRequests:
    """The sessions of one server agent. `terms` returns None while the server has no document."""

    def __init__(
        self,
        layout: settings.Layout,
        launcher: effects.Launcher,
        random: effects.Random,
        terms: Callable[[], Terms | None],
    ) -> None:
        self._layout, self._launcher, self._terms = layout, launcher, terms
        self._random = random
        self._directory = layout.root / DIRECTORY
        self._tickets: dict[str, float] = {}
        self._sessions: dict[str, _Session] = {}
        self._heard: dict[str, float] = {}
        self._tasks: anyio.abc.TaskGroup | None = None

    async def run(self) -> None:
        """End the commands that an earlier agent has left, and then run the sessions until cancelled."""
        if self._directory.exists():
            await anyio.to_thread.run_sync(orphans.end, self._directory)
        async with anyio.create_task_group() as self._tasks:
            await anyio.sleep_forever()

    async def ticket(self, _request: None) -> str:
        """Issue the ticket for one session."""
        self._permitted()
        ticket = self._random.token(16)
        self._tickets[ticket] = anyio.current_time()
        if len(self._tickets) > TICKETS:
            del self._tickets[next(iter(self._tickets))]
        return ticket

    async def start(self, order: exec_orders.Start) -> None:
        """Start a command."""
        terms = self._admit(order.ticket)
        try:
            account = accounts.find(terms.user, None)
        except role.RoleRefusedError as refusal:
            raise errors.RefusedError(refusal.detail) from None
        _LOG.info("command started", user=terms.user, program=shlex.quote(order.command[0][:200]))
        command = exec_command.Command(order, self._launcher, self._directory)
        variables = {"TIERCAST_SERVER": terms.server, "TIERCAST_SITE": terms.site}
        self._begin(order.ticket, command, terms, functools.partial(command.run, account, variables))

    async def open(self, order: exec_orders.Open) -> None:
        """Open a file."""
        terms = self._admit(order.ticket)
        if order.role not in terms.roles:
            raise errors.NotFoundError(f"{terms.server} does not run the role {order.role}")
        directory = self._layout.state / order.role
        file = exec_file.File(await anyio.to_thread.run_sync(exec_file.open_within, directory, order.path))
        _LOG.info("file opened", role=order.role, path=shlex.quote(order.path[:200]))
        self._begin(order.ticket, file, terms, file.run)

    async def read(self, order: exec_orders.Read) -> exec_messages.Piece:
        """Return a part of a session's data."""
        session = self._session(order.ticket)
        if order.stop or order.close:
            session.stop("on request")
        if order.close:
            del self._sessions[order.ticket], self._heard[order.ticket]
        return await session.read(order.offset, order.max_bytes, order.wait_s)

    async def input(self, order: exec_orders.Input) -> int:
        """Pass keystrokes to a command's terminal."""
        session = self._session(order.ticket)
        return session.type(order) if isinstance(session, exec_command.Command) else 0

    def _permitted(self) -> Terms:
        terms = self._terms()
        if os.path.lexists(self._layout.root / FORBIDDING_FILE):
            reason = f"the server's owner has created the file {FORBIDDING_FILE} in its data directory"
            raise operations.RejectedError(exec_messages.FORBIDDEN, reason)
        if terms is None or not terms.user:
            raise operations.RejectedError(
                exec_messages.FORBIDDEN, "the server's revision has no `exec` for its site"
            )
        return terms

    def _admit(self, ticket: str) -> Terms:
        issued = self._tickets.pop(ticket, None)
        if issued is None or anyio.current_time() - issued > limits.EXEC_ORDER_S or self._tasks is None:
            raise operations.RejectedError(exec_messages.NOT_STARTED)
        if sum(session.outcome is None for session in self._sessions.values()) >= limits.EXEC_SERVER_SESSIONS:
            raise errors.RefusedError(
                f"too many commands and copies on the server (limit {limits.EXEC_SERVER_SESSIONS})"
            )
        return self._permitted()

    def _session(self, ticket: str) -> _Session:
        if ticket not in self._sessions:
            is_unused = self._tickets.pop(ticket, None) is not None
            raise operations.RejectedError(
                exec_messages.NOT_STARTED if is_unused else exec_messages.NO_SESSION
            )
        self._heard[ticket] = anyio.current_time()
        return self._sessions[ticket]

    def _begin(
        self, ticket: str, session: _Session, terms: Terms, run: Callable[[], Coroutine[None, None, None]]
    ) -> None:
        assert self._tasks is not None
        self._sessions[ticket], self._heard[ticket] = session, anyio.current_time()
        self._tasks.start_soon(run)
        self._tasks.start_soon(self._watch, ticket, session, terms.user)

    async def _watch(self, ticket: str, session: _Session, user: str) -> None:
        """Stop a session when its permission is withdrawn, and forget it when the coordinator has fallen silent."""
        while ticket in self._sessions:
            if anyio.current_time() - self._heard[ticket] > limits.EXEC_SILENT_S:
                session.stop("the coordinator was unreachable")
                del self._sessions[ticket], self._heard[ticket]
                return
            try:
                if self._permitted().user != user:
                    session.stop("the document now names another user")
            except operations.RejectedError as rejection:
                session.stop(rejection.message)
            await anyio.sleep(CHECK_S)
