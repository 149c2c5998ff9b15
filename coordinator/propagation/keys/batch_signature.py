"""Signs the heads of many sites with one signature. A head is the coordinator's statement of what one site's
published keys are.

The signature covers the root of a Merkle tree of the heads. Each site receives its own head with the hashes that
lead from that head to the root. Signing is the most expensive part of a change for the coordinator, and one
shared signature makes that cost independent of the number of sites.

Invariant: heads and inner nodes are hashed with different tags, so neither can be passed off as the other.
"""

import hashlib
from collections.abc import Callable, Sequence

import msgspec

from coordinator import errors
from coordinator.propagation.keys import messages
from coordinator.trust import signing

_ENCODE = msgspec.msgpack.Encoder().encode


def sign(heads: Sequence[messages.Head], signer: Callable[[str, bytes], bytes]) -> list[bytes]:
    """Return an encoded `SignedHead` for each head. There must be at least one head."""
    payloads = [_ENCODE(head) for head in heads]
    level = [_leaf(payload) for payload in payloads]
    paths: list[list[bytes]] = [[] for _ in heads]
    height = 0
    while len(level) > 1:
        if len(level) % 2:
            level.append(level[-1])
        for index, path in enumerate(paths):
            path.append(level[(index >> height) ^ 1])
        level, height = list(map(_parent, level[::2], level[1::2])), height + 1
    root = signer(messages.KIND, level[0])
    return [
        _ENCODE(messages.SignedHead(payload, path, root))
        for payload, path in zip(payloads, paths, strict=True)
    ]


def verify(raw: bytes, keyring: signing.Keyring) -> messages.Head:
    """Return the head if the coordinator signed it. Raises `SignatureError` or `ProtocolError`."""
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
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise errors.ProtocolError("the signed digests of the published keys cannot be read") from error


def unverified(raw: bytes) -> messages.Head:
    """Decode a signed head without checking its signature, because it was verified before it was stored. Raises
    `msgspec.DecodeError` or `UnicodeDecodeError`.
    """
    return messages.HEAD.decode(messages.SIGNED_HEAD.decode(raw).head)


def _leaf(payload: bytes) -> bytes:
    return hashlib.sha256(b"\0" + payload).digest()


def _parent(one: bytes, other: bytes) -> bytes:
    """Hash two nodes in sorted order, so that a path does not need to say on which side each node lies."""
    return hashlib.sha256(b"\1" + one + other if one < other else b"\1" + other + one).digest()
