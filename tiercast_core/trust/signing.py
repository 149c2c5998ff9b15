"""Signs and verifies the objects that the coordinator distributes. This module defines what a signature covers,
which keys may sign, and how a trusted key endorses its successor.

The module uses no file, clock or randomness. It is the only part of `trust` that `propagation` may import.

Invariants:

- Verification returns a payload only if a trusted key signed exactly those bytes, as the expected kind of object,
  and for this cluster.
- Nothing is re-encoded for verification.
- A key becomes trusted only if an already trusted key endorses it.
"""

import functools
import hashlib
from collections.abc import Mapping

import msgspec
from cryptography import exceptions
from cryptography.hazmat.primitives.asymmetric import ed25519

from tiercast import errors
from tiercast.common import redaction
from tiercast_core import names

DOMAIN = b"tiercast/1"
TRUST = "trust"
ENDORSEMENT = "key-endorsement"  # never the kind of an object, so an endorsement cannot be passed off as one
KEYS = 512  # in one trust object, retired ones included: a rotation a week for ten years, at 120 bytes each


class Envelope(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """One signed object as it is stored and sent."""

    kind: str
    cluster: names.ClusterId
    key: names.KeyId
    payload: bytes
    signature: bytes


class SigningKey(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A public key that may sign objects, together with its endorsement. The endorsement is the previous signing
    key's signature on this key. The cluster's first key has no endorsement.
    """

    id: names.KeyId
    public: bytes
    predecessor: names.KeyId | None = None
    endorsement: bytes = b""


class TrustBody(msgspec.Struct, frozen=True, array_like=True):
    """The payload of the `trust` object (the trust bundle): root certificates, signing keys and revoked
    identities.
    """

    generation: int
    seq: int
    keys: tuple[SigningKey, ...]
    roots: tuple[bytes, ...]
    """The certificates of the trusted CAs, in PEM format."""
    revoked: tuple[names.ServerId, ...] = ()
    """The revoked servers, and the revoked keys of servers that have kept their ids (see `revoked_key`)."""
    retired: tuple[names.KeyId, ...] = ()
    """The signing keys that may no longer sign. They stay in the bundle, because they are needed to verify the
    endorsements of the keys that succeeded them.
    """

    @property
    def serial(self) -> names.Serial:
        return names.Serial(self.generation, self.seq)


REVOKED_KEY_PREFIX = "key:"
_ENVELOPES = msgspec.msgpack.Decoder(Envelope)
_TRUSTS = msgspec.msgpack.Decoder(TrustBody)


def revoked_key(digest: str) -> names.ServerId:
    """Return the entry of `TrustBody.revoked` for a server's key. Older versions keep such an entry, but ignore it."""
    return names.ServerId(REVOKED_KEY_PREFIX + digest)


def key_id(public: bytes) -> names.KeyId:
    """Return the id of a raw Ed25519 public key."""
    return names.KeyId(hashlib.sha256(public).hexdigest()[:16])


def ca_short_id(ca_pem: bytes) -> str:
    """Return the short id of a CA certificate (PEM). Servers use this id to report the issuer of their own
    certificate.
    """
    return hashlib.sha256(ca_pem.strip()).hexdigest()[:16]


def decode_envelope(raw: bytes) -> Envelope:
    """Decode a signed object without verifying its signature. The result is untrusted, so use it only to find out
    how to handle the object. Raises `SignatureError` if the data is not a signed object.
    """
    try:
        return _ENVELOPES.decode(raw)
    except msgspec.DecodeError as error:
        raise errors.SignatureError(f"a signed object cannot be read: {redaction.reason(error)}") from error


def decode_unverified(raw: bytes) -> TrustBody:
    """Return the content of a signed trust bundle without verifying it. Raises `SignatureError` if it is malformed."""
    return _decode_trust_body(decode_envelope(raw).payload)


def with_retirements(body: TrustBody, known: TrustBody) -> TrustBody:
    """Return `body` without its trust in the signing keys and the CAs that `known` has retired.

    A retirement is final, but a coordinator that was restored from the middle of a rotation does not know about it.
    """
    retired = tuple(key.id for key in body.keys if key.id in known.retired and key.id not in body.retired)
    oldest = next((index for index, root in enumerate(body.roots) if root in known.roots[:1]), 0)
    if not (retired or oldest):
        return body
    return msgspec.structs.replace(body, roots=body.roots[oldest:], retired=(*body.retired, *retired))


class Signer:
    """Signs objects of one cluster with one key."""

    def __init__(self, cluster: names.ClusterId, private: bytes) -> None:
        """Create a signer. `private` is the raw Ed25519 seed of 32 bytes."""
        self._key = ed25519.Ed25519PrivateKey.from_private_bytes(private)
        self.cluster = cluster
        self.public = self._key.public_key().public_bytes_raw()
        self.key_id = key_id(self.public)

    def sign(self, kind: str, payload: bytes) -> bytes:
        """Sign `payload` as an object of this `kind`, and return the encoded `Envelope` that contains the payload
        and the signature.
        """
        assert kind != ENDORSEMENT
        signature = self._key.sign(_bytes_to_sign(self.cluster, kind, self.key_id, payload))
        return msgspec.msgpack.encode(Envelope(kind, self.cluster, self.key_id, payload, signature))

    def endorse(self, public: bytes) -> SigningKey:
        """Sign the public key of a successor. A keyring that trusts this signer's key will then also trust the key
        `public`.
        """
        statement = _bytes_to_sign(self.cluster, ENDORSEMENT, self.key_id, public)
        return SigningKey(key_id(public), public, self.key_id, self._key.sign(statement))

    def unendorsed_key(self) -> SigningKey:
        """Return this signer's public key as the first signing key of a cluster. Unlike later keys, the first key
        is not endorsed (signed) by a predecessor.
        """
        return SigningKey(self.key_id, self.public)


class Keyring:
    """The trusted signing keys and the revoked server identities of one trust bundle."""

    def __init__(self, cluster: names.ClusterId, body: TrustBody) -> None:
        """Create a keyring from the content of a trust bundle, without verifying it. `body` must therefore come
        from `server init`, from an identity file, or from another keyring that has verified it.
        """
        self.cluster = cluster
        self.body = body
        self.revoked = frozenset(body.revoked)
        self._keys: Mapping[names.KeyId, ed25519.Ed25519PublicKey] = {
            key.id: _load_public_key(key.public) for key in body.keys if key.id not in body.retired
        }

    @classmethod
    def from_trusted_bundle(cls, raw: bytes, cluster: names.ClusterId) -> Keyring:
        """Build a keyring from a signed trust bundle that comes from a trusted source, such as the local disk or an
        identity file.

        Raises `SignatureError` unless the bundle is signed by one of the keys that it lists.
        """
        body = _decode_trust_body(decode_envelope(raw).payload)
        keyring = cls(cluster, body)
        keyring.verify(raw, TRUST, cluster)
        return keyring

    def verify(self, raw: bytes, kind: str, cluster: names.ClusterId | None = None) -> bytes:
        """Verify a signed object and return its payload. Raises `SignatureError` if the object is malformed or no
        trusted key has signed it.
        """
        return self.verify_envelope(decode_envelope(raw), kind, cluster)

    def verify_envelope(self, envelope: Envelope, kind: str, cluster: names.ClusterId | None = None) -> bytes:
        """Verify a signed object that `decode_envelope` has already decoded, and return its payload. Raises
        `SignatureError` if no trusted key has signed the object.
        """
        self._check_kind_and_cluster(envelope, kind, cluster)
        key = self._keys.get(envelope.key)
        if key is None:
            raise errors.SignatureError(f"the {kind} object is signed by an unknown key: {envelope.key[:64]}")
        _check(key, envelope)
        return envelope.payload

    def verify_update(self, raw: bytes) -> Keyring:
        """Verify a trust bundle that is at least as new as this keyring, and return the bundle's keyring. The
        bundle must be signed by a key that this keyring trusts, either directly or through a chain of
        endorsements. A key or a CA that this keyring has retired stays retired.

        The bundle contains every rotation step, so a server that was offline can skip several rotations. Raises
        `SignatureError` if the bundle is invalid or older than this keyring.
        """
        envelope = decode_envelope(raw)
        self._check_kind_and_cluster(envelope, TRUST, None)
        body = _decode_trust_body(envelope.payload)
        trusted_keys = self._trusted_keys(body)
        if envelope.key not in trusted_keys or envelope.key in body.retired:
            raise errors.SignatureError(f"the trust bundle is signed by an unknown key: {envelope.key[:64]}")
        _check(trusted_keys[envelope.key], envelope)
        if body.serial < self.body.serial:
            raise errors.SignatureError(
                f"the received trust bundle is older than the current one: serial number {body.serial} "
                f"(current: {self.body.serial})"
            )
        return Keyring(self.cluster, with_retirements(body, self.body))

    def _check_kind_and_cluster(self, envelope: Envelope, kind: str, cluster: names.ClusterId | None) -> None:
        wanted = self.cluster if cluster is None else cluster
        if envelope.kind != kind:
            raise errors.SignatureError(
                f"received the wrong kind of signed object: {envelope.kind[:64]} (expected {kind})"
            )
        if envelope.cluster != wanted or wanted != self.cluster:
            raise errors.SignatureError(
                f"the signed object belongs to another cluster: {envelope.cluster[:64]} (expected {self.cluster})"
            )

    def _trusted_keys(self, body: TrustBody) -> Mapping[names.KeyId, ed25519.Ed25519PublicKey]:
        """Return the signing keys of a new trust bundle that can be trusted. A key can be trusted if this keyring
        already has it, or if a trusted key has endorsed it.
        """
        known = dict(self._keys)
        for key in body.keys:
            if key.id in known or key in self.body.keys:
                continue  # a coordinator that was restored during a rotation still lists a key that was retired since
            endorser = None if key.predecessor is None else known.get(key.predecessor)
            if (key.predecessor is None or endorser is None) and key.id in body.retired:
                continue  # retired before this keyring's first key: no trusted key depends on it
            if key.predecessor is None or endorser is None:
                raise errors.SignatureError(
                    f"signing key {key.id} in the trust bundle is not endorsed by a key that this server trusts"
                )
            statement = _bytes_to_sign(self.cluster, ENDORSEMENT, key.predecessor, key.public)
            try:
                endorser.verify(key.endorsement, statement)
            except exceptions.InvalidSignature as error:
                raise errors.SignatureError(
                    f"signing key {key.id} in the trust bundle is not validly signed by the key that precedes it"
                ) from error
            known[key.id] = _load_public_key(key.public)
        return {key.id: known[key.id] for key in body.keys if key.id in known}


def _decode_trust_body(payload: bytes) -> TrustBody:
    try:
        body = _TRUSTS.decode(payload)
    except msgspec.DecodeError as error:
        raise errors.SignatureError(f"the trust bundle cannot be read: {redaction.reason(error)}") from error
    if not 1 <= len(body.keys) <= KEYS:
        raise errors.SignatureError(f"the trust bundle has {len(body.keys)} signing keys, but must have 1 to {KEYS}")
    for key in body.keys:
        if key.id != key_id(key.public):
            raise errors.SignatureError(f"the trust bundle lists a signing key under the wrong id: {key.id[:64]}")
    return body


def _load_public_key(raw: bytes) -> ed25519.Ed25519PublicKey:
    try:
        return ed25519.Ed25519PublicKey.from_public_bytes(raw)
    except ValueError as error:
        raise errors.SignatureError(f"a signing key is not an Ed25519 key: {len(raw)} bytes (expected 32)") from error


def _check(key: ed25519.Ed25519PublicKey, envelope: Envelope) -> None:
    statement = _bytes_to_sign(envelope.cluster, envelope.kind, envelope.key, envelope.payload)
    try:
        key.verify(envelope.signature, statement)
    except exceptions.InvalidSignature as error:
        raise errors.SignatureError(
            f"the signature of the {envelope.kind} object is invalid (key {envelope.key})"
        ) from error


def _bytes_to_sign(cluster: str, kind: str, key: str, payload: bytes) -> bytes:
    """Return the bytes that the signature of an object covers. Each field is prefixed with its length, so that
    different objects never produce the same bytes.
    """
    return _signed_prefix(cluster, kind, key) + len(payload).to_bytes(4, "big") + payload


@functools.lru_cache(maxsize=64)
def _signed_prefix(cluster: str, kind: str, key: str) -> bytes:
    """Return the prefix that is signed together with every payload. The prefix contains the cluster, the kind of
    object and the key id.

    The result is cached. The cache stays small, because callers have already checked the arguments, and none of the
    arguments can be long.
    """
    parts = (DOMAIN, cluster.encode(), kind.encode(), key.encode())
    return b"".join(len(part).to_bytes(4, "big") + part for part in parts)
