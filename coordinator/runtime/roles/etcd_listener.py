"""Serves the etcd API on the active coordinator if its role sets `etcd_port`, and keeps the port of the leader or of a
standby in line with the role's parameters.

An error, such as a missing package extra or a port that is in use, never prevents the coordinator from becoming
active. The role is degraded until the port is open.
"""

import contextlib
import functools
import importlib
from collections.abc import Awaitable, Callable
from typing import Protocol

import anyio
import anyio.to_thread

from coordinator import role
from coordinator.config import core_params
from coordinator.host import logs, machine_addresses
from coordinator.mic import service
from coordinator.mic.kv import limit_usage
from coordinator.runtime.roles import etcd_relay
from coordinator.trust import authority, certificates
from tiercast import errors
from tiercast.common import redaction

RENEWED_S = 30 * 86400.0  # of a certificate that is valid for a year
_LOG = logs.Log("etcd_api")


class Closable(Protocol):
    """A listener that can be closed."""

    async def close(self) -> None: ...


class Port(Closable, Protocol):
    """The etcd port of the leader or of a standby."""

    problem: role.Report | None
    """Why the port is closed, or None while it serves."""


Opener = Callable[[core_params.MicParams], Awaitable[Port | None]]


class ConfiguredPort:
    """The etcd port of one coordinator, which follows both the parameters and the leadership.

    The port has a lock of its own, because a campaign can take longer than a change of the parameters may.
    """

    def __init__(self, params: core_params.MicParams) -> None:
        self._params = params
        self._opener: Opener | None = None
        self._port: Port | None = None
        self._lock = anyio.Lock(fast_acquire=True)

    @property
    def problem(self) -> role.Report | None:
        """Why the port is closed although the parameters ask for it."""
        return None if self._port is None else self._port.problem

    async def serve(self, opener: Opener | None) -> None:
        """Open the port with `opener`, now and after every change of the parameters. None keeps the port closed."""
        async with self._lock:
            self._opener = opener
            await self._reopen()

    async def apply(self, params: core_params.MicParams) -> None:
        """Reopen the port with new parameters. No connection that was accepted under the old ones stays open."""
        await anyio.to_thread.run_sync(import_in_advance, params)
        async with self._lock:
            self._params = params
            await self._reopen()

    async def _reopen(self) -> None:
        port, self._port = self._port, None
        if port is not None:
            await port.close()
        if self._opener is not None:
            self._port = await self._opener(self._params)


class _Unavailable:
    """The port of a coordinator that lacks the dependencies of the etcd API."""

    problem: role.Report | None = etcd_relay.EXTRA_MISSING

    async def close(self) -> None:
        """Do nothing, because nothing is open."""


class _LeaderPort:
    """The leader's port. `listen` opens the port of `server`, or raises `InUseError`."""

    def __init__(self, server: Closable, listen: Callable[[], Awaitable[object]], context: role.Context) -> None:
        self.problem: role.Report | None = None
        self._server, self._listen, self._context = server, listen, context
        self._is_closed = False
        self._lock = anyio.Lock(fast_acquire=True)

    async def try_to_open(self) -> None:
        earlier = self.problem
        try:
            await self._listen()
            self.problem = None
        except errors.InUseError as error:
            self.problem = role.Report(role.Health.DEGRADED, "port_taken", error.message)
        if self.problem is None:
            _LOG.info("serving the etcd API", address=self._context.address)
        elif self.problem != earlier:
            _LOG.error("cannot serve the etcd API", reason=self.problem.detail)

    async def keep_trying(self) -> None:
        while self.problem is not None:
            await anyio.sleep(etcd_relay.LISTEN_RETRY_S)
            async with self._lock:
                if self._is_closed:
                    return
                await self.try_to_open()
        self._context.changed()

    async def close(self) -> None:
        self._is_closed = True
        async with self._lock:  # an attempt in progress must not leave the port open
            await self._server.close()


def import_in_advance(params: core_params.MicParams) -> None:
    """Import the etcd API listener before the store is opened, or in a thread. Otherwise the import would delay a
    takeover and make the store member look unresponsive. If a required package is missing, `listen` reports the error.
    """
    if params.etcd_port is not None:
        with contextlib.suppress(ImportError):
            importlib.import_module("coordinator.api.etcd.forwarded_writes")


async def listen(served: service.Mic, context: role.Context, params: core_params.MicParams) -> Port | None:
    """Start the etcd API listener. Return None if it is not configured, or if the store needs recovery.

    The listener picks up rotated CAs and keys without a restart.
    """
    if params.etcd_port is None or served.recovery:
        served.write_keys = None
        served.ctx.component(limit_usage.Ports).meters.pop(limit_usage.ETCD_PORT, None)
        return None
    try:
        from coordinator.api.etcd import forwarded_writes, listener  # noqa: PLC0415 gRPC is an extra, and 11 MiB
    except ImportError as missing:
        _LOG.error(
            "cannot serve the etcd API because its dependencies are not installed",
            reason=redaction.reason(missing),
            hint="install tiercast[etcd-api]",
        )
        return _Unavailable()
    served.write_keys = served.write_keys or functools.partial(
        forwarded_writes.execute_write, served, forwarded_writes.UnsentResponseParts()
    )
    issued: list[tuple[object, float, bytes, bytes]] = []

    def shown() -> listener.Tls:
        """Return the TLS settings of the etcd port: the trusted CAs, and the port's certificate and key. The
        certificate is issued by the newest CA, and is valid for the addresses of all coordinators.
        """
        authority_keys, wall = served.ctx.deps.authority, context.clock.wall()
        members = etcd_relay.etcd_endpoints(served.ctx.state.expanded)
        addresses = sorted({*machine_addresses.reaching(context.address), *(one.host for one in members.values())})
        names = sorted({context.server, "localhost", *members})
        if not issued or issued[0][0] != (authority_keys.number, addresses, names) or wall - issued[0][1] > RENEWED_S:
            key = certificates.new_key()
            cert = authority.issue_https(authority_keys, certificates.public_pem(key), addresses, names, wall)
            issued[:] = [((authority_keys.number, addresses, names), wall, cert, key)]
        _, _, cert, key = issued[0]
        return listener.Tls(cert, key, b"".join(served.ctx.state.content.trust.content.roots))

    etcd_server = listener.Listener(served, certificates=params.etcd_certificates)
    port = _LeaderPort(
        etcd_server, functools.partial(etcd_server.listen, context.address, params.etcd_port, shown), context
    )
    await port.try_to_open()
    if port.problem is not None:
        context.background(port.keep_trying)
    return port
