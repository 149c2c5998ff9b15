"""Creates an isolated copy of a system from the store of a backup.

The copy has the backup's keys, accounts, secrets and history, and its CA, so that an operator's context works at the
copy's address. Its document has one new server, which runs only the core roles.

Invariants:

- The copy has its own signing key and server identity. The copy and the system's servers therefore reject each other,
  even if they meet.
- Neither the document nor the store names a program, a receiver or another server to contact.
"""

import ipaddress
from collections.abc import Iterator, Sequence

import msgspec

from coordinator.auth import accounts
from coordinator.runtime.store import adoption, handover, recovery
from coordinator.servers import https_terms
from coordinator.state import alert_destinations, bootstrap, job_table, join_tokens, keys
from coordinator.status.problems import notifying, tracking
from coordinator.store import commands, mvcc
from tiercast import errors
from tiercast.common import endpoints, limits, settings, wording
from tiercast.connection import contexts
from tiercast_core import effects, names
from tiercast_core.document import expansion, initial_document, model
from tiercast_core.host import backup_archive, disk
from tiercast_core.propagation.protocol import objects
from tiercast_core.trust import authority, signing, tokens

SERVER = names.ServerName("copy")
CONTEXTS_FILE = "contexts.yaml"
_SERVER_ID_BYTES = 8
_SPARE_LOOPBACK = "127.0.0.2"
_DROPPED = (
    keys.ADMISSIONS, keys.SEEN, keys.MEMBERS, keys.MOVE, keys.HOLDS, keys.ROLLOUT, keys.STAGED, keys.UNCONFIRMED,
    keys.MIGRATION, keys.OWED_RELEASES, keys.APPLICATION_ROLLOUTS, job_table.QUEUE, join_tokens.PREFIX,
    tracking.PREFIX, notifying.PREFIX, notifying.DEFERRED_PREFIX, alert_destinations.PREFIX,
)  # fmt: skip
"""The prefixes of what the system's coordinator was doing. With the last three, the copy would resolve open alerts."""


def choose_address(document: model.Document, given: str, own: Sequence[str]) -> str:
    """Return the address of the copy: `given`, the only one of the machine's addresses `own`, or a loopback address.
    Raises `UsageError` if the system's clients may know the given address, because they would trust the copy.
    """
    used = {
        ipaddress.ip_address(address)
        for name, server in document.servers.items()
        for address in (
            *https_terms.addresses(document, name),
            *([expansion.LOOPBACK] if model.AUTO in server.interfaces.values() else []),
        )
    }
    candidates = [given] if given else [*(own if len(own) == 1 else ()), expansion.LOOPBACK, _SPARE_LOOPBACK]
    for address in candidates:
        if (parsed := ipaddress.ip_address(address)) not in used and not parsed.is_unspecified:
            return address
    raise errors.UsageError(
        f"an isolated copy cannot use the address {candidates[-1]}, at which the system's clients might reach it",
        hint="choose an address that the system does not use with --address, such as a loopback address",
    )


def create(
    env: handover.StoreEnv,
    manifest: backup_archive.Manifest,
    stored: recovery.StoredState,
    original: model.Document,
    address: str,
) -> str:
    """Turn a directory that has only the backup's `identity` into that of an isolated copy, and return its URL."""
    root, wall = disk.DirectoryDisk(env.layout.root), env.clock.wall()
    own_keys = authority.Authority.load(root).with_new_signer()
    identity = authority.create_identity(own_keys, names.ServerId(env.random.token(_SERVER_ID_BYTES)), wall)
    document, token = _document(original, address), tokens.new_token(env.random)
    first = bootstrap.FirstServer(identity.server_id, SERVER, identity.key_digest)
    version = names.Version(manifest.version.generation, 1 + max(recovery.history_revisions(stored.state)))
    seed = bootstrap.create_signed_seed(own_keys, first, document, token, wall, version)
    _replace_identity(root, own_keys, identity, seed.trust)
    root.write(settings.ISOLATED_FILE, b"")

    # The seed's revision follows the backup's history, and is then adopted as in any other restore.
    content = bootstrap.verify_seed(seed, manifest.cluster)
    source = recovery.ConfigSource(recovery.STORE, content, seed.body)
    administrator = msgspec.structs.replace(seed.token, name=SERVER, kind=accounts.Kind.API)
    state = adoption.with_puts(stored.state, tuple(_store_changes(stored.state, own_keys.signer(), administrator)))
    message = f"isolated copy of {manifest.version} from the backup of {wording.format_time(manifest.created)}"
    result = recovery.SearchResult(
        source, content.trust, (), content.admissions, (source,), (), state, "", stored.end, message=message
    )
    adoption.adopt(env, result)
    url = f"https://{endpoints.Endpoint(address, limits.PORT_WS)}"
    contexts.write_context(env.layout.root / CONTEXTS_FILE, SERVER, url, own_keys.ca_pem, token.text)
    return url


def _replace_identity(
    root: effects.Disk, own_keys: authority.Authority, identity: authority.Identity, trust: bytes
) -> None:
    for name in root.names(authority.DIRECTORY):
        root.remove(name)
    own_keys.save(root)
    root.write(authority.TRUST_FILE, trust)
    root.write(authority.JOINED_FILE, b"[]")
    identity.save(root)


def _document(original: model.Document, address: str) -> model.Document:
    """Return the copy's document. It keeps the domains for the accounts, and the section `keys` for the histories."""
    site = next(name for name, site in original.sites.items() if site.type != "communication")
    basic = initial_document.basic_document(
        server=SERVER, address=address, site=site, master_domain=original.general.master_domain, fqdn=""
    )
    sites = {site: model.Site(type="master", domains=tuple(sorted(original.domains)))}
    return msgspec.structs.replace(basic, domains=original.domains, sites=sites, keys=original.keys)


def _store_changes(
    state: mvcc.State, signer: signing.Signer, administrator: accounts.TokenRecord
) -> Iterator[commands.Operation]:
    yield from map(commands.delete_prefix, _DROPPED)
    yield commands.put(administrator.key, msgspec.msgpack.encode(administrator))
    for key, item in state.keys.pairs(keys.RECORDS, commands.prefix_end(keys.RECORDS)):
        yield commands.put(key, signer.sign(objects.Kind.RECORD, signing.decode_envelope(item.value).payload))
