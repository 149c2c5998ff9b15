"""A test kit for authors of role types: runs one role without a Tiercast system. See docs/how-to/role-type.md.

    with testing.Node(TYPE, tmp_path) as node:
        node.start({"port": 9000})
        assert node.change({"port": 9001}) == "restart"

The role runs in the same role host as on a server, with the same results. If the role contradicts what its type
declares in `hot` or `ports`, an `AssertionError` describes the difference.
"""

import contextlib
import functools
import pathlib
import socket
import threading
import types
from collections.abc import Mapping
from typing import Any, Literal, Self

import anyio
import anyio.from_thread
import msgspec

from nodeagent.basedrole import acks, events, host, role_runner
from nodeagent.supervision import launcher, memory_directory, secret_cache
from tiercast.api import findings
from tiercast.common import clock, limits, settings
from tiercast_core import effects, names, role
from tiercast_core.document import initial_document, model, validation
from tiercast_core.host import process_tree, role_types
from tiercast_core.propagation.protocol import messages
from tiercast_core.trust import secret_values

ADDRESS = "127.0.0.1"
PORT_S = 5.0
ROLE, SERVER, SITE = names.RoleName("role1"), names.ServerName("c1"), names.SiteName("central")

Changed = Literal["hot", "restart", "unchanged"]


class FailedError(Exception):
    """The role failed or did not become healthy in time. On a server, its last good parameters would run again."""

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(f"{code}: {detail}")
        self.code = code
        self.detail = detail


def document(kind: role.RoleType, params: Mapping[str, Any], *, address: str = ADDRESS) -> model.Document:
    """Return the smallest document that contains a role `role1` of this type."""
    basic = initial_document.basic_document(
        server=SERVER, address=address, site=SITE, master_domain="acme", fqdn="acme.example"
    )
    placed = {**basic.roles, ROLE: model.Role(type=kind.name, params=dict(params))}
    structure = {SITE: {SERVER: tuple(placed)}}
    return msgspec.structs.replace(basic, roles=placed, structure=structure)


def findings_of(kind: role.RoleType, params: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the errors and warnings that `tiercast validate` reports for these parameters, such as `params.port:
    ...`.

    Raises `AssertionError` if the role type itself is invalid.
    """
    assert not role.fault(kind), role.fault(kind)
    results = validation.validate(document(kind, params), {**role_types.load(), kind.name: kind})
    return tuple(
        f"{findings.format_path(finding.path[2:])}: {finding.message}"
        for finding in results
        if finding.path[:2] == ("roles", ROLE)
    )


class _Launcher(launcher.LinuxLauncher):
    """A launcher that remembers the processes that it has started."""

    def __init__(self) -> None:
        super().__init__(bound=True)
        self.started: list[effects.ProcessId] = []

    def spawn(self, command: effects.Command) -> effects.ProcessId:
        process = super().spawn(command)
        self.started.append(process)
        return process

    def end(self) -> int:
        """Kill the processes that are still running, and return their number."""
        left = [process for process in self.started if self.alive(process)]
        process_tree.kill_and_wait(left, PORT_S)
        return len(left)


class Node:
    """Runs one role in a test, without a Tiercast system. Use it as a context manager; the role has stopped
    completely when the `with` block ends.
    """

    def __init__(
        self,
        kind: role.RoleType,
        directory: str | pathlib.Path,
        *,
        address: str = ADDRESS,
        second_schema: bool = False,
    ) -> None:
        """Prepare to run a role in `directory`, which must exist. The role's state directory is `state/role1`
        inside it. With `second_schema`, the role runs as if its document were written in `tiercast/2`.
        """
        assert not role.fault(kind), role.fault(kind)
        self._second_schema = second_schema
        self.kind = kind
        self.address = address
        self.layout = settings.ServerDirectoryLayout(directory)
        self.log = self.layout.logs / "role1.log"
        """The output of the programs that the role starts through `context.launcher`."""
        self._launcher = _Launcher()
        self._secrets = secret_cache.Cache(self.layout.root)
        self._running: Mapping[str, Any] | None = None
        self._revision = 0
        self._starts = 0
        self._ack: messages.RoleAck | None = None
        self._ack_changed = threading.Condition()
        self._open = contextlib.ExitStack()
        self._portal: anyio.from_thread.BlockingPortal
        self._host: host.Host | None = None

    def __enter__(self) -> Self:
        for folder in (self.layout.logs, self.layout.nodes, self.layout.state):
            folder.mkdir(mode=0o700, exist_ok=True)
        self._portal = self._open.enter_context(anyio.from_thread.start_blocking_portal())
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        raised: BaseException | None,
        traceback: types.TracebackType | None,
    ) -> None:
        with self._open:
            self._open.callback(memory_directory.remove_all, self.layout.root)
            self._end()

    # --- the public interface ---

    def secret(self, value: bytes, name: str = "test") -> dict[str, str]:
        """Give the server a secret with this value, and return its entry for the `secrets` parameter."""
        payload = secret_values.new_payload(value)
        pin = secret_values.pin_of(len(self._secrets.pins()) + 1, payload)
        self._secrets.write(pin, payload)
        return {"from": name, "pin": pin}

    def start(self, params: Mapping[str, Any]) -> role.Report:
        """Start the role, and return once it is healthy. Raises `role.RoleRefusedError` or `FailedError`, in
        which case the role is not running.
        """
        assert self._running is None, "the role is already running; call `change`, or call `stop` first"
        self._host = self._portal.call(self._create_host)
        self._portal.start_task_soon(self._host.run)
        try:
            self._configure(params)
        except role.RoleRefusedError, FailedError:
            self._end()
            raise
        self._running = params
        self._check_ports()
        return self.report()

    def change(self, params: Mapping[str, Any]) -> Changed:
        """Change the role's parameters, and return `hot`, `restart` or `unchanged` to show how the change was
        applied. If the change fails, the role returns to its previous parameters, and the method raises the same
        errors as `start`.
        """
        assert self._running is not None, "the role is not running; call `start` first"
        before, starts = self._running, self._starts
        try:
            self._configure(params)
        except role.RoleRefusedError, FailedError:
            self._configure(before)
            raise
        self._running = params
        self._check_ports()
        old, new = self.kind.read(before), self.kind.read(params)
        if old == new:
            return "unchanged"
        result: Changed = "hot" if self._starts == starts else "restart"
        predicted = "hot" if self.kind.hot(old, new) else "restart"
        assert result == predicted, (
            f"the type's `hot` function predicted {predicted!r} for this change, but the result was {result!r}"
        )
        return result

    def stop(self) -> None:
        """Stop the role, and check that its ports are closed."""
        assert self._running is not None, "the role is not running"
        ports = self._ports()
        self._end()
        for port in ports:
            assert not _accepts_connections(self.address, port), f"port {port} is still open after `stop`"

    def report(self) -> role.Report:
        """Return the role's current health."""
        assert self._ack is not None, "the role is not running"
        health = role.Health(self._ack.health or role.Health.PROGRESSING)
        return role.Report(health, self._ack.code, self._ack.detail)

    def wait_for(self, health: role.Health, within_s: float = limits.READY_TIMEOUT_S) -> role.Report:
        """Wait until the role reports this health, for example after the test has caused a fault. Raises
        `TimeoutError` if that does not happen in time.
        """
        with self._ack_changed:
            if not self._ack_changed.wait_for(lambda: self.report().health is health, within_s):
                raise TimeoutError(f"the role still reports {self.report()} after {within_s:g} s")
        return self.report()

    # --- internals ---

    def _configure(self, params: Mapping[str, Any]) -> None:
        """Apply the parameters as a new revision. Raises the same errors as `start`."""
        assert self._host is not None
        self._revision += 1
        version = names.Version(1, self._revision)
        whole = model.canonical(document(self.kind, params, address=self.address))
        view = role.View(version, model.digest(whole), whole, self._second_schema)
        wanted = events.DesiredRole(ROLE, self.kind.name, dict(params), SERVER, SITE, self.address)
        with self._ack_changed:
            self._ack = None
        # The portal waits for the event loop, which needs the lock in `_on_ack`, so the lock must be free here.
        self._portal.call(self._host.configure, view, [wanted])
        ack = self._wait_for_result()
        if ack.outcome is messages.Outcome.REFUSED:
            raise role.RoleRefusedError(ack.code, ack.detail)
        if ack.outcome is messages.Outcome.FAILED:
            raise FailedError(ack.code, ack.detail)

    def _wait_for_result(self) -> messages.RoleAck:
        """Wait until the role is ready or has failed, and return its acknowledgement. The wait needs no timeout,
        because the role host reports a role as failed if it does not become ready in time.
        """
        with self._ack_changed:
            self._ack_changed.wait_for(lambda: self._ack is not None and _is_final(self._ack))
            assert self._ack is not None
            return self._ack

    def _on_ack(self, ack: acks.NodeAck) -> None:
        """Store the role's latest acknowledgement, and wake the test's thread. This callback runs in the thread of
        the role host.
        """
        with self._ack_changed:
            if ack.roles and ack.version.revision == self._revision:
                self._ack = ack.roles[0]
                self._ack_changed.notify_all()

    async def _create_host(self) -> host.Host:
        return host.Host({self.kind.name: self.kind}, self._context, self._on_ack, clock.SystemClock())

    def _context(self, wanted: events.DesiredRole, hooks: role_runner.Hooks) -> role.Context:
        self._starts += 1
        state = self.layout.state / wanted.state_name
        state.mkdir(mode=0o700, exist_ok=True)
        return role.Context(
            role=wanted.name,
            server=wanted.server,
            site=wanted.site,
            address=wanted.address,
            node_directory=str(self.layout.nodes),
            state_directory=str(state),
            server_directory=str(self.layout.root),
            log_path=str(self.log),
            socket=str(self.layout.run / "view.sock"),
            clock=clock.SystemClock(),
            random=clock.SystemRandom(),
            launcher=self._launcher,
            view=hooks.view,
            changed=hooks.changed,
            background=hooks.background,
            stopping=hooks.stopping,
            secret=functools.partial(self._secrets.reveal, str(self.log)),
        )

    def _end(self) -> None:
        running_host, self._host, self._running, self._ack = self._host, None, None, None
        if running_host is not None:
            self._portal.call(running_host.stop)
        left = self._launcher.end()
        assert not left, f"`stop` has left {left} processes running"

    def _ports(self) -> tuple[int, ...]:
        assert self._running is not None
        return self.kind.ports(self.kind.read(self._running))

    def _check_ports(self) -> None:
        for port in self._ports():
            message = (
                f"the type's `ports` function lists {port}, but the healthy role does not accept connections on "
                f"{self.address}:{port}"
            )
            assert _accepts_connections(self.address, port), message


def _is_final(ack: messages.RoleAck) -> bool:
    return ack.level is messages.Level.READY or ack.outcome is not messages.Outcome.OK


def _accepts_connections(address: str, port: int) -> bool:
    try:
        socket.create_connection((address, port), PORT_S).close()
    except OSError:
        return False
    return True
