"""Handles the coordinator's orders for `tiercast exec`, `cp` and `port-forward`.

Invariants:

- A session needs a fresh ticket, and each ticket opens at most one session.
- A session runs only while the newest accepted document allows it and the server's owner has not forbidden it.
- A session ends if no order for it has arrived for `limits.EXEC_SILENT_S`.
"""

import functools
import os
import pathlib
import shlex
import shutil
from collections.abc import Callable, Coroutine, Mapping
from typing import NamedTuple

import anyio
import anyio.abc
import anyio.to_thread

from nodeagent.servershell import core
from nodeagent.servershell.requests import (
    exec_command,
    exec_file,
    exec_port,
    exec_role,
    exec_stream,
    exec_upload,
)
from nodeagent.supervision import accounts, orphans
from tiercast import errors
from tiercast.api import exec_messages
from tiercast.common import clock, limits, settings
from tiercast_core import effects, role
from tiercast_core.document import exec_policy, model, topology
from tiercast_core.host import file_status, logs, machine_addresses
from tiercast_core.propagation import operations, site_reader
from tiercast_core.propagation.protocol import exec_orders
from tiercast_core.support import dns_names

FORBIDDING_FILE = "no-exec"
"""The file in the server's directory by which the server's owner forbids sessions."""
DIRECTORY, UPLOADS = "exec", "uploads"
CHECK_S = 1.0
TICKETS = 256  # unused ones; the oldest is forgotten first

_LOG = logs.Log("exec")
_Session = exec_stream.Stream | exec_file.FileReadSession


class ExecPolicy(NamedTuple):
    """What the newest accepted document says about this server."""

    server: str
    site: str
    consent: exec_policy.SiteExecPermissions
    roles: Mapping[str, str]
    """The roles whose files may be copied, each with its identity. Tiercast's own roles keep keys in
    their directories.
    """
    addresses: tuple[str, ...] = ()


class ExecPolicyReader:
    """Reads the terms from the newest accepted revision, so that a withdrawal does not wait for a
    maintenance window.
    """

    def __init__(self, shell: core.Shell) -> None:
        self._shell = shell
        self._terms: ExecPolicy | None = None
        self._read_for: object = None

    def __call__(self) -> ExecPolicy | None:
        own, digest = self._shell.admission, self._shell.content.digest
        if own is None or (body := self._shell.verifier.bodies.get(digest)) is None:
            return None
        if self._read_for != (digest, own):
            expanded = site_reader.read(body, own.name, own.site)
            site = topology.site_by_server(expanded.document).get(own.name)
            consent = (
                exec_policy.SiteExecPermissions()
                if site is None
                else exec_policy.site_permissions(expanded.document, site)
            )
            placed = expanded.by_server.get(own.name, ())
            roles: dict[str, str] = {one.name: one.identity for one in placed if one.type not in model.CORE_TYPES}
            entry = expanded.document.servers.get(own.name)
            addresses = () if entry is None else tuple(entry.interfaces.values())
            self._terms = ExecPolicy(own.name, site or "", consent, roles, addresses)
            self._read_for = (digest, own)
        return self._terms

    def running_role(self, identity: str) -> exec_role.RunningRole | None:
        """Return a role of the revision that the server runs, which may be older than the accepted one."""
        shell = self._shell
        for node in shell.nodes.values():
            expanded = shell.revisions.documents.site_excerpt(shell.content_of(node.name).digest, shell.admission)
            for placed in node.planned.roles if node.planned else ():
                if placed.identity == identity and expanded is not None:
                    return exec_role.RunningRole(expanded, placed, node.name)
        return None


class ExecRequests:
    """The sessions of one server agent. `terms` returns None while the server has no document."""

    def __init__(
        self,
        layout: settings.ServerDirectoryLayout,
        launcher: effects.Launcher,
        random: effects.Random,
        terms: Callable[[], ExecPolicy | None],
        running: Callable[[str], exec_role.RunningRole | None] = lambda _identity: None,
    ) -> None:
        self._layout, self._launcher, self._terms, self._running = layout, launcher, terms, running
        self._random = random
        self._directory = layout.root / DIRECTORY
        self._tickets: dict[str, float] = {}
        self._sessions: dict[str, _Session] = {}
        self._last_contact: dict[str, float] = {}
        self._opening_upload = anyio.Lock()
        self._tasks: anyio.abc.TaskGroup | None = None

    async def run(self) -> None:
        """End the commands that an earlier agent has left, and then run the sessions until cancelled."""
        if file_status.exists(self._directory) or file_status.exists(self._layout.root / UPLOADS):
            await anyio.to_thread.run_sync(self._clean_up)
        async with anyio.create_task_group() as self._tasks:
            await anyio.sleep_forever()

    def _clean_up(self) -> None:
        self._expire_uploads()
        for directory in self._directory.glob("*"):
            orphans.kill_all(directory)
        shutil.rmtree(self._directory, ignore_errors=True)

    def _expire_uploads(self) -> None:
        exec_upload.delete_abandoned(self._layout.root / UPLOADS, clock.SystemClock().wall())

    async def issue_ticket(self, _request: None) -> str:
        """Issue the ticket for one session."""
        self._check_permitted(exec_policy.SessionNeeds())
        ticket = self._random.token(16)
        self._tickets[ticket] = anyio.current_time()
        if len(self._tickets) > TICKETS:
            del self._tickets[next(iter(self._tickets))]
        return ticket

    async def start(self, order: exec_orders.RunCommand) -> None:
        """Start a command."""
        need = exec_policy.SessionNeeds(role=order.role)
        terms = self._admit(order.ticket, need)
        try:
            setting = self._command_template(terms, order.role)
        except role.RoleRefusedError as refusal:
            raise errors.RefusedError(refusal.detail) from None
        _LOG.info(
            "command started",
            user=order.role or terms.consent.user,
            program=shlex.quote(order.command[0][:200]),
        )
        command = exec_command.Command(order, self._launcher, self._directory / order.ticket)
        self._begin(order.ticket, command, terms, need, functools.partial(command.run, setting))

    def _command_template(self, terms: ExecPolicy, role_name: str) -> effects.Command:
        if not role_name:
            variables = {"TIERCAST_SERVER": terms.server, "TIERCAST_SITE": terms.site}
            return exec_command.exec_user_command_template(accounts.find(terms.consent.user, None), variables)
        if (running := self._running(terms.roles.get(role_name, ""))) is None:
            raise errors.NotFoundError(f"{terms.server} does not run the role {role_name}")
        return exec_role.command_template(running, self._layout, self._launcher)

    async def open(self, order: exec_orders.OpenFile) -> None:
        """Open a file."""
        need = exec_policy.SessionNeeds()
        terms = self._admit(order.ticket, need)
        directory = self._state_directory(terms, order.role)
        file = exec_file.FileReadSession(await anyio.to_thread.run_sync(exec_file.open_within, directory, order.path))
        _LOG.info("file opened", role=order.role, path=shlex.quote(order.path[:200]))
        self._begin(order.ticket, file, terms, need, file.run)

    async def put(self, order: exec_orders.Put) -> None:
        """Begin or resume an upload. An earlier session for the same upload is stopped."""
        need, folder = exec_policy.SessionNeeds(upload=True), self._layout.root / UPLOADS
        terms = self._admit(order.ticket, need)
        upload = exec_upload.Upload(order, self._state_directory(terms, order.role), folder)
        async with self._opening_upload:
            for earlier in tuple(self._sessions.values()):
                if isinstance(earlier, exec_upload.Upload) and earlier.partial == upload.partial:
                    earlier.stop(exec_messages.TAKEN_OVER)
                    await earlier.wait_ended()
            await anyio.to_thread.run_sync(self._expire_uploads)
            file = await anyio.to_thread.run_sync(upload.open)
            _LOG.info("upload started", role=order.role, path=shlex.quote(order.path[:200]))
            self._begin(order.ticket, upload, terms, need, functools.partial(upload.run, file))

    def _state_directory(self, terms: ExecPolicy, role_name: str) -> pathlib.Path:
        if role_name not in terms.roles:
            raise errors.NotFoundError(f"{terms.server} does not run the role {role_name}")
        return self._layout.state / terms.roles[role_name]

    async def connect(self, order: exec_orders.ConnectToLocalPort) -> None:
        """Connect to a port of this server."""
        need = exec_policy.SessionNeeds(port=order.port)
        terms = self._admit(order.ticket, need)
        is_variable = any(one == model.AUTO or dns_names.is_name(one) for one in terms.addresses)
        addresses = machine_addresses.ipv4() if is_variable else ()
        connected = await exec_port.connect((*terms.addresses, *addresses), order.port)
        session = exec_port.Connection(half_close=order.half_close)
        self._begin(order.ticket, session, terms, need, functools.partial(session.run, connected))

    async def write(self, order: exec_orders.Write) -> exec_messages.InputStatus:
        """Pass input to a session."""
        session = self._session(order.ticket)
        if isinstance(session, exec_file.FileReadSession):
            return exec_messages.InputStatus(0, 0, is_closed=True)
        return await session.write(order)

    async def read(self, order: exec_orders.ReadOutput) -> exec_messages.OutputChunk:
        """Return a part of a session's data."""
        session = self._session(order.ticket)
        if order.stop or order.close:
            session.stop(exec_stream.ON_REQUEST)
        if order.close:
            del self._sessions[order.ticket], self._last_contact[order.ticket]
        return await session.read(order.offset, order.max_bytes, order.wait_s)

    async def input(self, order: exec_orders.TerminalInput) -> int:
        """Pass keystrokes to a command's terminal."""
        session = self._session(order.ticket)
        return session.send_keystrokes(order) if isinstance(session, exec_command.Command) else 0

    def _check_permitted(self, need: exec_policy.SessionNeeds) -> ExecPolicy:
        terms = self._terms()
        if os.path.lexists(self._layout.root / FORBIDDING_FILE):
            reason = f"the server's owner has created the file {FORBIDDING_FILE} in its data directory"
            raise operations.RejectedError(exec_messages.FORBIDDEN, reason)
        if terms is None or not terms.consent.user:
            raise operations.RejectedError(exec_messages.FORBIDDEN, "the server's revision has no `exec` for its site")
        if denial := terms.consent.denial_reason(need):
            raise operations.RejectedError(exec_messages.FORBIDDEN, f"in the server's revision, {denial}")
        return terms

    def _admit(self, ticket: str, need: exec_policy.SessionNeeds) -> ExecPolicy:
        issued = self._tickets.pop(ticket, None)
        if issued is None or anyio.current_time() - issued > limits.EXEC_ORDER_S or self._tasks is None:
            raise operations.RejectedError(exec_messages.NOT_STARTED)
        kind, limit = (
            ("forwarded connections", limits.EXEC_SERVER_CONNECTIONS)
            if need.port
            else ("commands and copies", limits.EXEC_SERVER_SESSIONS)
        )
        running = [session for session in self._sessions.values() if session.outcome is None]
        if sum(isinstance(session, exec_port.Connection) == bool(need.port) for session in running) >= limit:
            raise errors.RefusedError(f"too many {kind} on the server (limit {limit})")
        return self._check_permitted(need)

    def _session(self, ticket: str) -> _Session:
        if ticket not in self._sessions:
            is_unused = self._tickets.pop(ticket, None) is not None
            raise operations.RejectedError(exec_messages.NOT_STARTED if is_unused else exec_messages.NO_SESSION)
        self._last_contact[ticket] = anyio.current_time()
        return self._sessions[ticket]

    def _begin(
        self,
        ticket: str,
        session: _Session,
        terms: ExecPolicy,
        need: exec_policy.SessionNeeds,
        run: Callable[[], Coroutine[None, None, None]],
    ) -> None:
        assert self._tasks is not None
        self._sessions[ticket], self._last_contact[ticket] = session, anyio.current_time()
        self._tasks.start_soon(run)
        self._tasks.start_soon(self._watch, ticket, session, terms.consent.user, need)

    async def _watch(self, ticket: str, session: _Session, user: str, need: exec_policy.SessionNeeds) -> None:
        """Stop a session when its permission is withdrawn, and forget it when the coordinator has fallen silent."""
        while ticket in self._sessions:
            if anyio.current_time() - self._last_contact[ticket] > limits.EXEC_SILENT_S:
                session.stop("the coordinator was unreachable")
                del self._sessions[ticket], self._last_contact[ticket]
                return
            try:
                if self._check_permitted(need).consent.user != user:
                    session.stop("the document now names another user")
            except operations.RejectedError as rejection:
                session.stop(rejection.message)
            await anyio.sleep(CHECK_S)
