"""Creates the system of a development server, or adapts a stored one to the ports that are free now."""

import contextlib
import importlib.util
import shutil
import socket

import msgspec

from coordinator.runtime import server_state
from tiercast import errors
from tiercast.common import clock, settings
from tiercast_cli.local.coordinator import bootstrap
from tiercast_cli.local.dev import document
from tiercast_core.document import model
from tiercast_core.host import file_status, lock
lazy from coordinator.runtime.store import adoption, handover, recovery

ETCD_MODULES = ("aetcd", "grpc")
"""The modules of the extra `etcd-api`."""


class System(msgspec.Struct, frozen=True):
    """A system that is ready to start."""

    ports: document.Ports
    ca_pem: bytes
    first_token: str = ""
    """The one-time secret, if the system is new."""
    has_moved: bool = False
    """Whether the ports differ from those of the previous start."""

    def __repr__(self) -> str:
        return f"System({self.ports!r})"


def prepare(
    layout: settings.ServerDirectoryLayout, reservations: contextlib.ExitStack, plain_port: int | None = None
) -> System:
    """Make a server's directory ready to start. The ports stay reserved until `reservations` is closed. `plain_port` is
    the etcd port without TLS: 0 for any free port, or None to keep it closed.
    """
    if not file_status.is_dir(layout.identity):
        return _create(layout, _reserve_ports(document.Ports(), reservations, plain_port))
    lock.DirectoryLock(layout.root).release()
    stored = server_state.load(layout, clock.SystemClock())
    if stored.body is None:
        raise errors.DamagedError(
            f"{layout.root} has no configuration that this version can read",
            hint="start it with the version of Tiercast that has created it, or choose another directory",
        )
    former = document.ports_of(model.decode(stored.body))
    ports = _reserve_ports(former, reservations, plain_port)
    if ports != former:
        _move(layout, ports)
    return System(ports, b"".join(stored.content.trust.content.roots), has_moved=ports != former)


def _create(layout: settings.ServerDirectoryLayout, ports: document.Ports) -> System:
    options = bootstrap.FirstServerOptions(
        name=document.SERVER,
        address=document.ADDRESS,
        site=document.SITE,
        master_domain=document.DOMAIN,
        fqdn=document.FQDN,
        ports=(),
    )
    result = bootstrap.initialise(layout, options, document.initial(ports), clock.SystemClock(), clock.SystemRandom())
    return System(ports, result.ca_pem, result.token.text)


def _move(layout: settings.ServerDirectoryLayout, ports: document.Ports) -> None:
    """Issue a revision with other ports. A coordinator whose port is taken cannot start and accept a change, so the
    revision is issued offline, as in a restore at another address.
    """
    env = handover.StoreEnv(layout, clock.SystemClock(), clock.SystemRandom())
    found = recovery.find_newest_config(env, None, supersede=True)
    if found.reason and file_status.exists(layout.store):
        raise errors.DamagedError(
            f"the store cannot be read: {found.reason}",
            hint=f"run `tiercast store recover --dir {layout.quoted_root}`, or choose another directory",
        )
    moved = model.canonical(document.with_ports(model.decode(found.body), ports))
    earlier_copies = set(layout.root.glob(adoption.OLD_STORE + "*"))
    adoption.adopt(env, msgspec.structs.replace(found, replacement=moved, coordinators=()))
    for copy in set(layout.root.glob(adoption.OLD_STORE + "*")) - earlier_copies:
        shutil.rmtree(copy)


def _reserve_ports(
    wanted: document.Ports, reservations: contextlib.ExitStack, plain_port: int | None
) -> document.Ports:
    has_etcd_api = all(map(importlib.util.find_spec, ETCD_MODULES))
    if plain_port is not None and not has_etcd_api:
        raise errors.UsageError(
            "--etcd-plain-port needs the dependencies of the etcd API",
            hint="run `pip install '.[etcd-api]'` in the checkout",
        )
    plain = 0 if plain_port is None else _reserve(plain_port or wanted.etcd_plain, reservations)
    if plain_port and plain != plain_port:
        raise errors.InUseError(
            f"cannot listen on {document.ADDRESS}:{plain_port}", hint="choose another port, or 0 for any free one"
        )
    wanted = document.Ports(*(0 if port == plain else port for port in msgspec.structs.astuple(wanted)))
    mic, ws = _reserve(wanted.mic, reservations), _reserve(wanted.ws, reservations)
    return document.Ports(mic, ws, _reserve(wanted.etcd, reservations) if has_etcd_api else 0, plain)


def _reserve(wanted: int, reservations: contextlib.ExitStack) -> int:
    """Bind the wanted port, or else a free one. The kernel then gives the port to no other program that asks for a free
    one, but a role can listen on it, because both sockets have SO_REUSEADDR.
    """
    holder = reservations.enter_context(socket.socket())
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    try:
        holder.bind((document.ADDRESS, wanted))
    except OSError:
        holder.bind((document.ADDRESS, 0))
    return int(holder.getsockname()[1])
