"""Defines the messages of a connection for published keys.

The child sends `Hello`, and the parent then sends updates. If an `Update` asks for an `Ack`, the parent waits for
the ack before it sends the next update.
"""

from collections.abc import Mapping
from typing import Annotated

import msgspec

from tiercast_core import names
from tiercast_core.propagation.keys import hash_tree

KIND = "keys"
"""The object kind under which the digests of the published keys (`SiteKeyDigests`) are signed."""
MARK_BYTES = 8  # of a bucket's digest; the signed digest of the whole tree detects a collision

Position = tuple[int, int, int, int]
"""The version of a snapshot of the published keys: its generation, store revision, term and sequence number.
Snapshots are ordered by this tuple.
"""
NOWHERE: Position = (0, 0, 0, 0)
Stored = tuple[int, int]
"""The generation and store revision that a server has on disk."""
Bucket = Annotated[int, msgspec.Meta(ge=0, lt=hash_tree.BUCKETS)]
Summary = Mapping[bytes, Mapping[Bucket, bytes]]
"""A summary of the published keys that a child has: for each key prefix, the truncated digest of every non-empty
hash bucket.
"""


class Grant(msgspec.Struct, frozen=True, array_like=True):
    """The rights of a valid token that a site relay lists in `etcd_tokens`."""

    token: str
    """The token's ID."""
    expires: float
    """When the token expires, as Unix time, or 0 if it never expires."""
    prefixes: tuple[bytes, ...]
    """The prefixes of the keys that the token may read at the coordinator."""


class Withdrawal(msgspec.Struct, frozen=True, array_like=True):
    """From the store revision `first` until before `end`, a site has had values of a staged change that went back."""

    folder: str
    """The innermost folder of the keys."""
    first: int
    end: int


ON_TRIAL, WATCHED, RETESTED = range(3)
"""The phases of a `Trial`. Its site has yet to pass, may still be asked to undo the change, or must undo it."""


class Trial(msgspec.Struct, frozen=True, array_like=True):
    """Since the store revision `first`, a site has had the values of a staged change that can still go back."""

    folder: bytes
    first: int
    phase: int = ON_TRIAL


class SiteKeyDigests(msgspec.Struct, frozen=True, array_like=True):
    """The digests of one site's published keys at one store revision. The coordinator signs this value, and
    receivers verify their keys against it.
    """

    position: Position
    site: names.SiteName
    digests: Mapping[bytes, bytes]
    """For each published key prefix, the digest of the Merkle tree of its keys."""
    grants: tuple[Grant, ...] | None = None
    """The valid tokens among those that the site's relays list. The field is None if no relay of the site has an
    etcd port.
    """
    deleted_until: int | None = None
    """The highest revision at which any key was created that has been deleted since, or an upper limit for that
    revision. See `history.may_hide_transient_keys`. The field is None in a stored copy of 0.3.0.
    """
    last_purge: int = 0
    """The revision of the last purge of any key. When it changes, a receiver rewrites its file of keys."""
    withheld: tuple[bytes, ...] = ()
    """The folders that the site does not get, because its values are invalid. No prefix in `digests` overlaps them."""
    withdrawals: tuple[Withdrawal, ...] = ()
    """They are listed only while the site is frozen."""
    trials: tuple[Trial, ...] = ()


class SignedHead(msgspec.Struct, frozen=True, array_like=True):
    """The encoded digests of a site's published keys (`SiteKeyDigests`), with the proof that the coordinator signed
    them. See `batch_signature`.
    """

    head: bytes
    path: Annotated[list[Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]], msgspec.Meta(max_length=32)]
    root: bytes
    """The signed root hash of the Merkle tree, which the hashes in `path` must lead to."""


class Patch(msgspec.Struct, frozen=True, array_like=True):
    """Changes to the published keys under one prefix. The hash buckets listed in `cleared` are emptied before the
    new entries are added.
    """

    prefix: bytes
    puts: list[hash_tree.Entry]
    deletes: list[bytes]
    cleared: list[Bucket]


class Hello(msgspec.Struct, frozen=True, array_like=True):
    admission: bytes
    """The child's signed membership record."""
    is_relay: bool
    position: Position
    summary: Summary


class Update(msgspec.Struct, frozen=True, array_like=True):
    """A message with changes to the published keys. A large change is split into several updates, of which the last
    carries the coordinator's signature (`SignedHead`). An empty update serves as a keepalive.
    """

    patches: tuple[Patch, ...] = ()
    head: bytes = b""
    age_s: Annotated[float, msgspec.Meta(ge=0, le=1e12)] = 0.0
    """The number of seconds since the coordinator last confirmed that these keys are current. The value is a
    duration, so the clocks of sender and receiver need not agree.
    """
    wants_servers: bool = False
    refusal: str = ""
    wants_ack: bool = True
    pause_s: Annotated[int, msgspec.Meta(ge=0, le=600)] = 0
    """How many seconds longer than usual the parent may stay silent, if the site has a longer `heartbeat` interval.
    """


class Ack(msgspec.Struct, frozen=True, array_like=True):
    stored: Stored
    servers: Mapping[names.ServerName, Stored] = {}
    """From a site relay, the revision that each of its servers has stored. The relay fills in this field only if
    the update asked for it (`Update.wants_servers`).
    """
    relays: Mapping[names.ServerName, Stored] = {}
    """Like `servers`, but for the other relays of the site that get their keys through this relay, by server."""


class Write(msgspec.Struct, frozen=True, array_like=True):
    """A write that a site relay forwards from its etcd port to the coordinator, in the operation `kv.write`."""

    method: str
    request: bytes
    """The client's request in etcd's encoding."""
    token: str
    source: str
    """The client's address, for the audit log."""
    within_s: Annotated[float, msgspec.Meta(ge=0)] | None = None
    """The time until the client's deadline, if it has one."""
    rest: str = ""
    """The `rest` of an earlier result. If it is set, this message asks for the next part of that response."""


class Written(msgspec.Struct, frozen=True, array_like=True):
    """The result of a `Write`: either the response in etcd's encoding, or the name and message of a gRPC status."""

    response: bytes = b""
    status: str = ""
    message: str = ""
    rest: str = ""
    """If `response` is not the last part of the response, a random name under which the coordinator keeps the rest."""


HEAD = msgspec.msgpack.Decoder(SiteKeyDigests)
SIGNED_HEAD = msgspec.msgpack.Decoder(SignedHead)
HELLO = msgspec.msgpack.Decoder(Hello)
UPDATE = msgspec.msgpack.Decoder(Update)
ACK = msgspec.msgpack.Decoder(Ack)
