"""Gives etcd and NATS the guarantees that Tiercast has in the same run: mutual TLS and, in the mode `full`, a signature
check and a synced write in each agent. Their clients use Tiercast's own code for all three.
"""

import asyncio
import os
import pathlib
import socket
import ssl
from collections.abc import Mapping, Sequence
from typing import NamedTuple, Self

import msgspec

from bench.propagation import drivers, roster, running_system
from tiercast_core import names
from tiercast_core.hop import ledger, tls_transport
from tiercast_core.host import disk
from tiercast_core.trust import authority, certificates, signing, tls, tokens

_VARIABLE = "TIERCAST_BENCH_GUARANTEES"
_KIND = "document"
_CLIENT = names.ServerId("id-client")


class ServerFiles(NamedTuple):
    """The PEM files with which a server accepts mutual TLS."""

    ca: pathlib.Path
    certificate: pathlib.Path
    key: pathlib.Path


def prepare(order: running_system.Order) -> ServerFiles:
    """Create the keys of one run in its directory."""
    wall, token = drivers.CLOCK.wall(), tokens.new_token(drivers.RANDOM)
    participants = roster.make(sites=order.sites, agents=order.agents, tls=order.tls, wall=wall, token=token)
    roster.save(participants, order.directory)
    identity = authority.create_identity(participants.authority, roster.MIC_ID, wall)
    files = ServerFiles(*(order.directory / name for name in ("ca.pem", "server.pem", "server.key")))
    for path, data in zip(files, (identity.ca_pem, identity.cert_pem, identity.key_pem), strict=True):
        path.touch(mode=0o600)
        path.write_bytes(data)
    return files


def for_addresses(order: running_system.Order, files: ServerFiles, addresses: Sequence[str]) -> ServerFiles:
    """Return files with a certificate for IP addresses, for a server whose clients check the address that they dial."""
    issuer, path = roster.load(order.directory / roster.FILE).authority, order.directory / "addresses.pem"
    public = certificates.public_pem(files.key.read_bytes())
    path.write_bytes(authority.issue_https(issuer, public, addresses, (), drivers.CLOCK.wall()))
    return files._replace(certificate=path)


def environment(order: running_system.Order) -> Mapping[str, str]:
    """Return the environment from which a client process reads its `Guarantees`."""
    return {_VARIABLE: msgspec.json.encode((str(order.directory), order.mode)).decode()}


class Guarantees:
    """What the clients in one process do in addition to their system's protocol."""

    def __init__(self, directory: pathlib.Path, mode: str) -> None:
        self._directory, self._participants = directory, roster.load(directory / roster.FILE)
        self.is_full, self.has_tls = mode == roster.FULL, self._participants.tls
        cluster = self._participants.cluster
        self._signer = signing.Signer(cluster, self._participants.authority.signing_private)
        self._keyring = signing.Keyring.from_trusted_bundle(self._participants.seed.trust, cluster)

    @classmethod
    def from_environment(cls) -> Self:
        directory, mode = msgspec.json.decode(os.environ[_VARIABLE], type=tuple[str, str])
        return cls(pathlib.Path(directory), mode)

    async def start_tls(self, connected: socket.socket, protocol: asyncio.Protocol) -> None:
        """Start mutual TLS with a certificate of this connection's own."""
        identity = authority.create_identity(self._participants.authority, _CLIENT, drivers.CLOCK.wall())
        context = tls.client_context(identity)
        context.minimum_version = ssl.TLSVersion.TLSv1_2  # the newest version that etcd 3.4 offers
        context.set_alpn_protocols(["h2"])
        await tls_transport.start(connected, context, protocol, server_side=False)

    def sign(self, document: bytes) -> bytes:
        """Return the value under which a document is published."""
        return self._signer.sign(_KIND, document) if self.is_full else document

    def open_cache(self, number: int) -> Cache | None:
        """Return the cache of one agent, or None if the agents of this run neither verify nor store."""
        return Cache(self._directory / f"agent{number}", self._keyring) if self.is_full else None


class Cache:
    """Verifies and stores the newest document of one agent."""

    def __init__(self, directory: pathlib.Path, keyring: signing.Keyring) -> None:
        slots = ledger.open_slots(disk.DirectoryDisk(directory, ledger.OFTEN))
        assert slots is not None
        self._slots, self._keyring = slots, keyring

    def accept(self, value: bytes) -> bytes:
        """Store a published value durably, and return its document. Raises `SignatureError` if it is forged."""
        document = self._keyring.verify(value, _KIND)
        self._slots.write(msgspec.msgpack.encode((value,)))
        return document
