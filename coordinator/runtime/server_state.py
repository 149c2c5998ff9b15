"""Gives a core role read-only access to its server's identity, trust bundle and accepted configuration.

The server agent may write the local configuration cache while a role reads it. The agent replaces the cache's head
file atomically and keeps the previous document, so a reader sees either the old state or the new state.
"""

import errno
import functools
import ipaddress
from collections.abc import Sequence

import msgspec

from tiercast import errors
from tiercast.common import settings
from tiercast_core import effects, names, role
from tiercast_core.document import topology
from tiercast_core.hop import claims, credentials, driver, ledger
from tiercast_core.host import disk, logs
from tiercast_core.propagation import mirror, site_reader
from tiercast_core.propagation.child import object_verifier, subscriber
from tiercast_core.propagation.parent import publisher
from tiercast_core.propagation.protocol import events, messages
from tiercast_core.propagation.transfer import encoding
from tiercast_core.trust import authority, certificates, signing

RETRY_AFTER_S = 0.5  # children of a stopping role reconnect at once: by then its successor usually listens

_LOG = logs.Log("runtime")


class ReadOnlyDisk:
    """A read-only view of a directory that another process writes. If the reader tries to repair a file, the
    write is ignored.
    """

    def __init__(self, below: disk.DirectoryDisk) -> None:
        self._below = below

    def read(self, name: str) -> bytes | None:
        """Read a file. A file that is replaced frequently is read repeatedly, until two reads return the same
        content.

        The repetition is needed because the writing process overwrites such a file in place. A read that overlaps
        a write can return a mixture of two versions.
        """
        data = self._below.read(name)
        while name in ledger.OFTEN and (again := self._below.read(name)) != data:
            data = again
        return data

    def names(self, prefix: str = "") -> Sequence[str]:
        return self._below.names(prefix)

    def write(self, name: str, data: bytes) -> None:
        """Do nothing, because another process owns the directory."""

    def remove(self, name: str) -> None:
        """Do nothing, because another process owns the directory."""


class ServerState(msgspec.Struct, frozen=True):
    """The local state of a server: its identity, its trust bundle and the configuration that it has accepted."""

    root: disk.DirectoryDisk
    identity: authority.Identity
    first_trust: bytes
    """The trust bundle that the server received with its identity. Newer trust bundles are verified starting from
    this one.
    """
    content: mirror.Content
    """The verified configuration. Its `target` is None if the server has not accepted a configuration that this
    version can read.
    """
    body: bytes | None
    """The document of the target configuration, as canonical JSON."""
    own: credentials.Credentials

    def subscriber_identity(self, kind: messages.ChildKind, context: role.Context) -> subscriber.Me:
        claim = functools.partial(claims.read, self.root.root, self.identity.server_id)
        return subscriber.Me(self.identity.cluster, kind, context.role, self.identity.server_id, claim)

    def driver_env(self, context: role.Context) -> driver.DriverEnv:
        """Return the clock, random source, credentials and source address for a role's network driver. If several
        servers share one machine, each server connects from its own loopback address.
        """
        address = context.address
        shared = bool(address) and ipaddress.ip_address(address).is_loopback
        return driver.DriverEnv(context.clock, context.random, self.own, address if shared else None)


def is_isolated(root: effects.Disk) -> bool:
    """Return whether `server restore --isolated` has created the server."""
    return root.read(settings.ISOLATED_FILE) is not None


def load_for_role(context: role.Context) -> ServerState:
    """Load the identity, trust bundle and accepted configuration of the server on which a role runs. Raises
    `NotFoundError` if the server has no identity, and `DamagedError` or `SignatureError` if its files are corrupt.
    """
    return load(settings.ServerDirectoryLayout(context.server_directory), context.clock)


def load(layout: settings.ServerDirectoryLayout, clock: effects.Clock) -> ServerState:
    """Load a server's identity, trust bundle and accepted configuration from the directory given by `layout`.
    Raises the same errors as `load_for_role`.
    """
    root = disk.DirectoryDisk(layout.root)
    identity = authority.Identity.load(root)
    trust = root.read(authority.TRUST_FILE)
    if trust is None:
        raise errors.DamagedError(f"{authority.TRUST_FILE} is missing", hint="enroll this server again")
    content, body = _load_accepted(layout, root, identity, trust)
    roots = content.trust.content.roots
    own = credentials.Credentials(identity, clock, roots)
    return ServerState(root, identity, trust, content, body, own)


def _load_accepted(
    layout: settings.ServerDirectoryLayout,
    root: disk.DirectoryDisk,
    identity: authority.Identity,
    trust: bytes,
) -> tuple[mirror.Content, bytes | None]:
    keyring = signing.Keyring.from_trusted_bundle(trust, identity.cluster)
    stored = {mirror.TRUST_KEY: trust}
    admission = root.read(authority.ADMISSION_FILE)
    if admission is not None:
        stored[mirror.ADMISSION_PREFIX + identity.server_id] = admission
    cache = ledger.ConfigCache(ReadOnlyDisk(disk.DirectoryDisk(layout.ledger)))
    try:
        content = mirror.from_ledger({**stored, **cache.load().objects}, keyring)
    except errors.SignatureError as problem:
        _LOG.warning("the server's configuration cache failed verification", reason=problem.message)
        content = mirror.from_ledger(stored, keyring)
    body = None if content.target is None else cache.body(content.digest)
    if body is None or content.record is None:
        return msgspec.structs.replace(content, target=None, record=None), None
    return content, body


def with_current_certificate(local_state: ServerState, trust: mirror.SignedTrust, clock: effects.Clock) -> ServerState:
    """Return the state of a coordinator's server with a certificate from the server's own CA, if `trust` lists that CA
    as newer than the certificate's issuer. Nothing is written.

    A backup from the middle of a CA rotation has such a certificate, and its issuer may have been retired since.
    """
    try:
        keys, old = authority.Authority.load(local_state.root), local_state.identity
    except errors.NotFoundError, errors.DamagedError:
        return local_state
    ranks = {root.strip(): rank for rank, root in enumerate(trust.content.roots, 1)}
    if ranks.get(keys.ca_pem.strip(), 0) <= ranks.get(old.ca_pem.strip(), 0):
        return local_state
    certificate = authority.issue_server_certificate(
        keys, old.server_id, certificates.public_pem(old.key_pem), clock.wall()
    )
    identity = msgspec.structs.replace(old, cert_pem=certificate, ca_pem=keys.ca_pem)
    own = credentials.Credentials(identity, clock, trust.content.roots)
    return msgspec.structs.replace(local_state, identity=identity, own=own)


def coordinator_addresses(local_state: ServerState, body: bytes) -> tuple[events.Parent, ...]:
    """Return the coordinator addresses in the configuration document `body`. If the document lists no coordinator,
    return the parent addresses in the server's membership record.
    """
    own = local_state.content.admissions.get(local_state.identity.server_id)
    if body:
        server = own.content.name if own else site_reader.NO_SERVER
        result = topology.coordinators_for_server(site_reader.read(body, server), server)
        if result:
            return tuple(events.Parent(parent.server, parent.address, parent.port) for parent in result)
    parents = () if own is None else own.content.parents
    return tuple(
        events.Parent(parent_address.server, parent_address.address, parent_address.port) for parent_address in parents
    )


def check_readable(body: bytes) -> object_verifier.Refusal | None:
    """Return why this version cannot read the document, or None if it can."""
    return site_reader.check_readable(body)


def body_cache_with(digest: names.Digest, body: bytes | None) -> encoding.BodyCache:
    """Return a document cache that contains the document `body`, or an empty cache if `body` is None."""
    body_cache = encoding.BodyCache()
    if body is not None:
        body_cache.add(digest, body)
    return body_cache


def disconnect_children(below: publisher.Publisher, reason: str) -> tuple[publisher.Output, ...]:
    """Return the actions that disconnect all clients of the configuration publisher `below`. Each client first
    receives a `Bye` message with the `reason`. The publisher may also produce actions for acknowledgements, but
    those are left out.
    """
    return tuple(
        action
        for action in below.disconnect_all(reason, RETRY_AFTER_S)
        if isinstance(action, events.Send | events.Close)
    )


def to_role_error(problem: errors.TiercastError | OSError, place: str) -> role.RoleRefusedError:
    """Convert an error during a role's start-up into a `RoleRefusedError` with a stable code."""
    match problem:
        case errors.InUseError():  # a port or the store's directory
            return role.RoleRefusedError("port_taken", problem.message)
        case OSError(errno=errno.EADDRINUSE):
            return role.RoleRefusedError("port_taken", f"{place} is already in use by another program")
        case errors.UnreachableError() | OSError(errno=errno.EADDRNOTAVAIL):
            return role.RoleRefusedError("no_address", f"{place} is not an address of this machine")
        case errors.TiercastError():
            return role.RoleRefusedError(problem.code, problem.message)
        case _:
            return role.RoleRefusedError("cannot_listen", f"cannot listen on {place}: {problem.strerror}")
