"""Implements `tiercast server init`, which creates the first server of a new system atomically.

`host.staging` ensures that a crash leaves no directory that could be mistaken for a server.
"""

import errno
import socket

import msgspec

from coordinator.runtime.store import engine
from coordinator.state import bootstrap
from coordinator.store.backends.etcd import access
from tiercast import errors
from tiercast.common import limits, settings
from tiercast_core import effects, names
from tiercast_core.document import expansion, initial_document, model, validation
from tiercast_core.hop import ledger
from tiercast_core.host import disk, machine_addresses, role_types, staging
from tiercast_core.propagation import mirror
from tiercast_core.support import dns_names
from tiercast_core.trust import authority, tokens
lazy from coordinator.runtime.store import etcd as store_etcd

CLUSTER_BYTES = 8
SERVER_ID_BYTES = 8
PORTS = (limits.PORT_SHELL, limits.PORT_MIC, limits.PORT_WS)


class FirstServerOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The administrator's settings for the first server."""

    name: str
    address: str
    site: str
    master_domain: str
    fqdn: str
    ports: tuple[int, ...] = PORTS
    """The ports that must be free."""
    etcd_port: int | None = None
    cluster_address: str = ""
    token: tokens.Token | None = None
    """The one-time secret, if it is not to be random."""


class BootstrapResult(msgspec.Struct, frozen=True):
    """The result of creating the first server. The login token in the result is written to the CLI context file and
    is never displayed.
    """

    cluster: names.ClusterId
    server_id: names.ServerId
    ca_pem: bytes
    token: tokens.Token


def initialise(
    layout: settings.ServerDirectoryLayout,
    wanted: FirstServerOptions,
    document: model.Document,
    clock: effects.Clock,
    random: effects.Random,
    etcd: access.Access | None = None,
) -> BootstrapResult:
    """Create the directory of the first server, with its keys, identity and initial configuration.

    Raises `InUseError` if the directory or a required port is in use, and `UsageError` if the address is unusable.
    Errors from the file system and from etcd are propagated.
    """
    layout.check()
    staging.require_empty_directory(layout.root)
    check_address_and_ports(wanted.address, (*wanted.ports, *filter(None, [wanted.etcd_port])))
    with staging.stage_files(layout.root) as root:
        wall = clock.wall()
        cluster = names.ClusterId(random.token(CLUSTER_BYTES))
        if etcd is not None:
            store_etcd.check_prefix_owner(etcd, cluster)
        server_id = names.ServerId(random.token(SERVER_ID_BYTES))
        keys = authority.create_authority(cluster, wall)
        token = wanted.token or tokens.new_token(random)
        identity = authority.create_identity(keys, server_id, wall)
        first_server = bootstrap.FirstServer(server_id, names.ServerName(wanted.name), identity.key_digest)
        seed = bootstrap.create_signed_seed(keys, first_server, document, token, wall)
        keys.save(root)
        root.write(authority.TRUST_FILE, seed.trust)
        root.write(authority.JOINED_FILE, b"[]")
        root.write(bootstrap.FILE, bootstrap.encode(seed))
        engine.save_etcd_settings(root, etcd)
        _write_initial_config_cache(root, seed, cluster)
        identity.save(root)
    return BootstrapResult(cluster, server_id, keys.ca_pem, token)


def _write_initial_config_cache(root: disk.DirectoryDisk, seed: bootstrap.Seed, cluster: names.ClusterId) -> None:
    content = bootstrap.verify_seed(seed, cluster)
    cache = ledger.ConfigCache(disk.DirectoryDisk(root.root / "ledger"))
    cache.store(mirror.to_ledger(content), (content.digest, seed.body), ())


def basic_document(wanted: FirstServerOptions) -> model.Document:
    """Return the initial document, with the `mic`, `dc` and `ws` roles on the first server."""
    document = initial_document.basic_document(
        server=names.ServerName(wanted.name),
        address=wanted.address,
        site=names.SiteName(wanted.site),
        master_domain=wanted.master_domain,
        fqdn=wanted.fqdn,
        etcd_port=wanted.etcd_port,
    )
    sites = {
        name: msgspec.structs.replace(site, cluster_address=wanted.cluster_address)
        for name, site in document.sites.items()
    }
    return msgspec.structs.replace(document, sites=sites)


def check_address_and_ports(address: str, ports: tuple[int, ...] = PORTS) -> None:
    """Raise `UsageError` if the address is not local, or `InUseError` if one of the required ports is in use."""
    if dns_names.is_name(address) and (reason := machine_addresses.find_name_problem(address)):
        raise errors.UsageError(reason, hint="point the name at one of the addresses that `ip address` lists")
    for port in ports:
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        with socket.socket(family, socket.SOCK_STREAM) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(
                    (expansion.ANY_ADDRESS if address == model.AUTO else dns_names.listening_address(address), port)
                )
            except OSError as problem:
                raise _bind_error(problem, address, port) from problem


def _bind_error(problem: OSError, address: str, port: int) -> errors.TiercastError:
    if problem.errno == errno.EADDRINUSE:
        hint = f"run `ss -lptn 'sport = :{port}'` to see which process is using the port"
        return errors.InUseError(f"port {port} is already in use on {address}", hint=hint)
    hint = "run `ip address` to list this machine's addresses"
    return errors.UsageError(f"{address} is not an address of this machine", hint=hint)


def validate_document(document: model.Document) -> model.Document:
    """Validate the document and return it. Raises `UsageError` with the first validation error."""
    findings = [f for f in validation.validate(document, role_types.load()) if f.severity == "error"]
    if findings:
        raise errors.UsageError(f"{findings[0].rule}: {findings[0].message}", hint=findings[0].hint)
    return document
