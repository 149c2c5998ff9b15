"""Signs the published keys of many sites with one signature. For each site, the coordinator signs a *head*, which
contains the revision and the digests of the site's keys.

The signature covers the root of a Merkle tree of the heads. Each site receives its own head, and the hashes that
lead from that head to the root. Signing is the most expensive part of a change for the coordinator, and one shared
signature makes that cost independent of the number of sites.

Invariant: heads and inner nodes are hashed with different tags, so a head cannot be passed off as an inner node or
vice versa.
"""

import hashlib
from collections.abc import Callable, Sequence

import msgspec

from tiercast import errors
from tiercast_core.propagation.keys import messages
from tiercast_core.trust import signing

_ENCODE = msgspec.msgpack.Encoder().encode


def sign(heads: Sequence[messages.SiteKeyDigests], signer: Callable[[str, bytes], bytes]) -> list[bytes]:
    """Sign the key digests (heads) of several sites with one signature, and return an encoded `SignedHead` for each
    site. `heads` must not be empty.
    """
    payloads = [_ENCODE(head) for head in heads]
    level = [_leaf(payload) for payload in payloads]
    paths: list[list[bytes]] = [[] for _ in heads]
    height = 0
    while len(level) > 1:
        if len(level) % 2:
            level.append(level[-1])
        for index, path in enumerate(paths):
            path.append(level[(index >> height) ^ 1])
        level, height = list(map(_parent, level[::2], level[1::2], strict=False)), height + 1
    root = signer(messages.KIND, level[0])
    return [_ENCODE(messages.SignedHead(payload, path, root)) for payload, path in zip(payloads, paths, strict=True)]


def verify(raw: bytes, keyring: signing.Keyring) -> messages.SiteKeyDigests:
    """Verify the coordinator's signature on the digests of a site's published keys, and return the decoded
    `SiteKeyDigests`. Raises `SignatureError` if the signature is invalid, and `ProtocolError` if the data is malformed.
    """
    try:
        signed = messages.SIGNED_HEAD.decode(raw)
        node = _leaf(signed.head)
        for sibling in signed.path:
            node = _parent(node, sibling)
        if keyring.verify(signed.root, messages.KIND) != node:
            raise errors.SignatureError(
                "the coordinator's signature does not match the received digests of the published keys"
            )
        return messages.HEAD.decode(signed.head)
    except msgspec.DecodeError as error:
        raise errors.ProtocolError("the signed digests of the published keys cannot be read") from error


def decode_unverified(raw: bytes) -> messages.SiteKeyDigests:
    """Decode a `SignedHead` from the local disk without checking its signature, which was verified before it was
    stored. Raises `msgspec.DecodeError` if the data is malformed.
    """
    return messages.HEAD.decode(messages.SIGNED_HEAD.decode(raw).head)


def _leaf(payload: bytes) -> bytes:
    return hashlib.sha256(b"\0" + payload).digest()


def _parent(one: bytes, other: bytes) -> bytes:
    """Combine the hashes of two sibling nodes of the Merkle tree into the hash of their parent. The siblings are
    hashed in sorted order, so that a proof does not need to say which sibling is on the left.
    """
    return hashlib.sha256(b"\1" + one + other if one < other else b"\1" + other + one).digest()
