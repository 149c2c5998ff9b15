"""Stored and sent bytes that no type describes: names of files and keys, magic numbers, framing, signatures and hashes.

`fixed` encodes fixed input, and its result never changes. `random` encodes with random parts, such as a nonce;
`DECODED` says for each whether bytes of a released program still decode.
"""

from collections.abc import Callable
from typing import Any

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from coordinator.auth import accounts
from coordinator.runtime.roles import dc
from coordinator.runtime.roles import ws_certificate as roles_ws_certificate
from coordinator.runtime.store import control_socket, engine, snapshots
from coordinator.state import bootstrap, chunks, high_water_mark, join_tokens
from coordinator.state import keys as state_keys
from coordinator.store import commands, membership, port
from coordinator.store.backends.etcd import keys as etcd_keys
from coordinator.store.backends.etcd import large_values
from coordinator.store.backends.raft import peer_connection, transport
from coordinator.store.backends.raft.disk import journal, records, snapshot
from nodeagent.basedrole import role_runner
from nodeagent.main import join_server, leave_system
from nodeagent.servershell import shell
from nodeagent.servershell.local import view_socket
from nodeagent.servershell.old_data import start_check
from nodeagent.supervision import orphans, spec
from tiercast.common import settings
from tiercast.connection import contexts
from tiercast_core import names
from tiercast_core.document import model
from tiercast_core.hop import ledger, streams
from tiercast_core.host import lock
from tiercast_core.propagation import mirror, operations
from tiercast_core.propagation.protocol import join_messages, messages, wire
from tiercast_core.propagation.transfer import encoding
from tiercast_core.trust import (
    authority,
    certificate_renewal,
    certificates,
    join_lines,
    passphrases,
    passwords,
    sealing,
    signing,
    tokens,
)

CLUSTER, SERVER = names.ClusterId("cluster"), names.ServerId("server")
KEY_PEM = ec.derive_private_key(7, ec.SECP256R1()).private_bytes(
    serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
)
PASSWORD = "four or five words"
BODY = b'{"a":"' + bytes(range(97, 123)) * 40 + b'"}'


class _FirstBye(messages.Frame, frozen=True, tag=messages.Bye.__struct_config__.tag):
    """The fields of `Bye` with which every release has recorded its framing."""

    reason: str
    retry_after_s: float


def fixed() -> dict[str, Any]:
    """By names that never change. A list becomes one row for each value, so that values can be added."""
    found = {**_numbers(), **_files(), **_store_keys(), **_etcd(), **_framing(), **_proofs()}
    several = {f"{name}: {one}": True for name, row in found.items() if isinstance(row, list) for one in row}
    return {name: row for name, row in found.items() if not isinstance(row, list)} | several


def _numbers() -> dict[str, Any]:
    """A number that may rise has a row for each value up to the present one."""
    rising = {
        "hop protocol": messages.PROTOCOL,
        "store level": commands.LEVEL,
        "door protocol": join_messages.PROTOCOL,
    }
    known = {f"{name} {number}": True for name, last in rising.items() for number in range(1, last + 1)}
    return known | {"raft protocol": transport.PROTOCOL, "level of guarded leases": commands.GUARDED}


def _files() -> dict[str, Any]:
    """Names below the directory of a server, and of two environment variables."""
    layout = settings.ServerDirectoryLayout("/")
    folders = (
        layout.identity,
        layout.ledger,
        layout.store,
        layout.nodes,
        layout.state,
        layout.run,
        layout.logs,
    )
    return {
        "folder": [one.name for one in folders],
        "lock": lock.FILE,
        "identity file": [
            authority.DIRECTORY, authority.AUTHORITY_DIRECTORY, authority.TRUST_FILE, authority.ADMISSION_FILE,
            authority.JOINED_FILE, authority.CURRENT_FILE, authority.NEXT_KEY_FILE, authority.ROTATED_FILE,
            bootstrap.FILE,
            join_server.KEY_FILE, join_server.LINE_FILE, leave_system.LEFT_FILE,
        ],
        "ledger file": [ledger.HEAD, ledger.NEWEST, ledger.BOOT, ledger._body_name(names.Digest("digest"))],
        "ledger object": [mirror.TARGET_KEY, mirror.RECORD_KEY, mirror.TRUST_KEY, mirror.ADMISSION_PREFIX],
        "store file": [journal._name(7), snapshot.file_name(7)],
        "server file": [start_check.MODE_FILE, engine.FILE, snapshots.DIRECTORY, snapshots.PREFIX,
        high_water_mark.NAME],
        "role file": [dc.FILE, roles_ws_certificate.KEY_FILE, roles_ws_certificate.CERTIFICATE_FILE,
        role_runner.REMEMBERED],
        "node file": [spec.FILE, shell.PROCESS_FILE, orphans.RECORDS, orphans.MARK, orphans.ROLE_MARK],
        "socket": [layout.socket(one) for one in (shell.SOCKET, view_socket.SOCKET, control_socket.NAME)],
        "contexts variable": contexts.VARIABLE,
    }  # fmt: skip


def _store_keys() -> dict[str, Any]:
    """Keys in the store of MIC."""
    whole = [
        one for module in (state_keys, join_tokens, accounts) for one in vars(module).values() if isinstance(one, bytes)
    ]
    made = (
        state_keys.revision_record_key(7), state_keys.document_body_prefix("digest"), state_keys.admission(SERVER),
        state_keys.rollout(names.RolloutId("rollout")),
        state_keys.last_seen_key("site"), state_keys.last_seen_key(""), state_keys.document(7),
        state_keys.draft("draft"), state_keys.draft_text("draft"),
        state_keys.draft_body("draft"), state_keys.kv_lease(7), state_keys.kv_request("digest"),
        state_keys.member(SERVER), state_keys.encrypted_ca_keys_key(SERVER),
        state_keys.audit(7), accounts.person_key("domain", "name"), accounts.token_key("id"),
        accounts.entities_prefix("domain"),
    )  # fmt: skip
    return {
        "key": [one.decode() for one in whole],
        "key of an item": [one.decode() for one in made],
        "store member id": membership.MemberId("token", SERVER, "127.0.0.1").member,
    }


def _etcd() -> dict[str, Any]:
    root = etcd_keys.KeyLayout("prefix", "root")
    made = (
        etcd_keys.guard_key("prefix"), root.all, root.to_etcd_key(b"/key"), root.session_key(7), root.request_key(7, 8),
        root.chunk_key(b"group", 7), root.chunk_users_key(b"group"),
    )  # fmt: skip
    put = commands.put(b"key", b"v" * large_values.INLINE_BYTES)
    parted = large_values.move_large_values_to_chunks(
        commands.Txn(success=(put, commands.put(b"other", b"\0\xff"))), b"12345678"
    )
    return {
        "etcd key": [one.decode() for one in made],
        "etcd value": [one.value.hex() for one in parted.txn.success if isinstance(one, commands.Put)],
    }


def _framing() -> dict[str, Any]:
    """Headers around payloads, and payloads that are compared as bytes."""
    kinds = (
        records.HEADER, records.ENTRY, records.TRUNCATE, records.HARD_STATE, records.CHUNK, records.END,
        records.SNAPSHOT_INSTALLED,
    )  # fmt: skip
    return {
        "journal record": records.encode(records.Record(records.ENTRY, 7, 8, b"payload"), 9, 10).hex(),
        "journal record kind": list(kinds),
        "ledger file framing": ledger._add_checksum(b"payload").hex(),
        "hop frame": wire.encode(_FirstBye("reason", 1.5)).hex(),
        "raft header": [peer_connection.HEAD.format, peer_connection.LAST, peer_connection.BULK],
        "store command": commands.encode(commands.Txn(success=(commands.put(b"key", b"value"),))).hex(),
        "door preface": streams.JOIN.preface.decode(),
        "verb": sorted(
            {
                operations.RAISE_BOOT.name,
                operations.RETRY.name,
                operations.CHECK.name,
                *(
                    name
                    for name, row in operations.TABLE.items()
                    if row.handler is operations.HandlingComponent.COORDINATOR
                ),
            }
        ),
        "canonical document": model.canonical(model.decode(_DOCUMENT)).decode(),
    }


_DOCUMENT = (
    b'{"schema":"tiercast/1","general":{"master_domain":"acme"},"domains":{"acme":{"fqdn":"acme.example"}},'
    b'"sites":{"central":{"type":"master_communication","domains":["acme"]}},'
    b'"servers":{"c1":{"interfaces":{"lan":"127.0.0.1"}}},"roles":{"mic1":{"type":"mic","order":1}},'
    b'"structure":{"central":{"c1":["mic1"]}}}'
)


def _proofs() -> dict[str, Any]:
    """Signatures, derived keys and hashes."""
    line = join_lines.JoinToken("pin", "id", join_lines.derive_secret(KEY_PEM, CLUSTER, "id"))
    return {
        "signed object": signing.Signer(CLUSTER, bytes(range(32))).sign("target", b"payload").hex(),
        "endorsed key": signing.Signer(CLUSTER, bytes(range(32))).endorse(bytes(32)).endorsement.hex(),
        "join line": line.text,
        "join proof": join_lines.request_proof(line, CLUSTER, b"public", 7.5).hex(),
        "grant proof": join_lines.grant_proof(line, CLUSTER, b"public", b"grant").hex(),
        "leave statement": join_lines._leave_bytes_to_sign(CLUSTER, SERVER).hex(),
        "renewal statement": certificate_renewal._bytes_to_sign(CLUSTER, SERVER, b"csr", uses=True).hex(),
        "token digest": tokens.digest("tca_0_0"),
        "key digest": certificates.key_digest(certificates.private_key(KEY_PEM).public_key()),
    }


def random() -> dict[str, bytes]:
    """Called once for a release."""
    cost = passwords.Cost(memory_kib=64, passes=1)
    issuer = certificates.create_root(CLUSTER, 1_790_000_000.0)
    public = certificates.public_pem(KEY_PEM)
    return {
        "sealed box": sealing.encrypt(public, b"payload", "server"),
        "sealed file": passphrases.encrypt(b"payload", PASSWORD),
        "password hash": passwords.hash_password(PASSWORD.encode(), cost, _FixedRandom()).encode(),
        "renewal request": certificate_renewal.request(CLUSTER, SERVER, KEY_PEM, KEY_PEM, uses=True),
        "server certificate": certificates.issue_server(issuer, CLUSTER, SERVER, public, 1_790_000_000.0)
        + issuer.ca_pem,
        "body": encoding.encode(BODY * 99, None),
        "body delta": encoding.encode(BODY + b"more", BODY),
        "store pieces": b"".join(one.value for one in chunks.chunk_write_operations(b"", BODY)),
    }


class _FixedRandom:
    def uniform(self, low: float, _high: float) -> float:
        return low

    def token(self, size_bytes: int) -> str:
        return "07" * size_bytes


DECODED: dict[str, Callable[[bytes], bool]] = {
    "sealed box": lambda data: sealing.decrypt(KEY_PEM, data, "server") == b"payload",
    "sealed file": lambda data: passphrases.decrypt(data, PASSWORD.encode()) == b"payload",
    "password hash": lambda data: passwords.matches(PASSWORD, data.decode(), passwords.Cost(64, 1)),
    "renewal request": lambda data: certificate_renewal.verify_request(CLUSTER, data).uses,
    "server certificate": lambda data: certificates.verify_identity(KEY_PEM, *_parted(data)) == (CLUSTER, SERVER),
    "body": lambda data: encoding.decode(data, None, 99 * len(BODY)) == 99 * BODY,
    "body delta": lambda data: encoding.decode(data, BODY, len(BODY) + 4) == BODY + b"more",
    "store pieces": lambda data: chunks.join([port.KeyValue(b"", data, 1, 1, 1)]) == BODY,
}
"""Whether bytes of `random` decode to what was encoded."""


def _parted(data: bytes) -> tuple[bytes, bytes]:
    leaf, mark, issuer = data.partition(b"-----END CERTIFICATE-----\n")
    return leaf + mark, issuer
