"""Requests for the users' own keys: range, transactions, watch, leases.

A key that starts with `/` is absolute; any other is below `/kv/`. Keys and values are text; with `encoding: "base64"`
those of a request are base64, and an item of an answer that is not UTF-8 has the same field.
"""

import base64
from typing import Annotated, Literal

import msgspec

from coordinator.support import decoding

Encoding = Literal["", "base64"]


class _Asked(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    encoding: Encoding = ""


class Range(_Asked, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """One key, or with `prefix` every key that starts with it; an empty key with `prefix` is all of `/kv/`."""

    key: str = ""
    prefix: bool = False
    after: str = ""
    """Only keys greater than this one: the last of the previous page."""
    limit: int = 0
    revision: int = 0
    """As of this revision of the store; 0: the present one."""
    keys_only: bool = False


class Item(msgspec.Struct, frozen=True, kw_only=True):
    """A key with its value."""

    key: str
    value: str = ""
    encoding: Annotated[str, decoding.words("", "base64")] = ""
    create_revision: int = 0
    mod_revision: int = 0
    version: int = 0
    lease: int = 0

    @property
    def data(self) -> bytes:
        """The value's bytes."""
        return base64.b64decode(self.value) if self.encoding == "base64" else self.value.encode()

    @property
    def name(self) -> str:
        """The key for people; bytes that are not UTF-8 are escaped."""
        return (
            base64.b64decode(self.key).decode("utf-8", "backslashreplace")
            if self.encoding == "base64"
            else self.key
        )


class Ranged(msgspec.Struct, frozen=True, kw_only=True):
    """Keys in order as of `revision`; `more`: repeat the request with `after` and this revision."""

    revision: int
    items: tuple[Item, ...]
    more: bool = False


class _Change(_Asked, frozen=True, forbid_unknown_fields=True, kw_only=True):
    request: str = ""
    """Idempotency id: a request repeated within ten minutes is carried out once; empty: every repetition counts."""


class Put(_Change, frozen=True, forbid_unknown_fields=True, kw_only=True):
    key: str
    value: str = ""
    lease: int = 0


class Delete(_Change, frozen=True, forbid_unknown_fields=True, kw_only=True):
    key: str
    prefix: bool = False


class Compare(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """One condition; an absent key has version 0 and no value."""

    key: str
    target: Literal["version", "create", "mod", "lease", "value"] = "version"
    relation: Literal["=", "!=", "<", ">"] = "="
    number: int = 0
    value: str = ""


class Operation(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """An operation with the fields of `Put`, `Delete` or `Range`, depending on `op`."""

    op: Literal["put", "delete", "get"]
    key: str
    value: str = ""
    lease: int = 0
    prefix: bool = False
    limit: int = 0


class Txn(_Change, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """If every condition holds, `success` is carried out, else `failure`; all of it at one revision, or nothing."""

    compare: tuple[Compare, ...] = ()
    success: tuple[Operation, ...] = ()
    failure: tuple[Operation, ...] = ()


class Response(msgspec.Struct, frozen=True, kw_only=True):
    """The result of one operation, in their order."""

    op: Annotated[str, decoding.words("put", "delete", "get")]
    deleted: int = 0
    items: tuple[Item, ...] = ()
    more: bool = False


class Done(msgspec.Struct, frozen=True, kw_only=True):
    """`repeated`: the same request had been carried out before; the outcome is included, the responses are not kept."""

    revision: int
    succeeded: bool = True
    responses: tuple[Response, ...] = ()
    repeated: bool = False


class Watch(_Asked, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Changes at or after `revision` (0: those from now on), as soon as there is one, or after `wait_s`."""

    key: str = ""
    prefix: bool = False
    revision: int = 0
    wait_s: float = 0.0


class Event(msgspec.Struct, frozen=True, kw_only=True):
    """A change; for a deletion the item has the key and the revision."""

    type: Annotated[str, decoding.words("put", "delete")]
    item: Item


class Watched(msgspec.Struct, frozen=True, kw_only=True):
    """Complete up to `revision`: continue with `revision + 1`.

    `reset`: the single changes are compacted; read the keys again, as of `revision` or later.
    """

    revision: int
    events: tuple[Event, ...] = ()
    reset: bool = False


class Grant(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    ttl_s: float


class LeaseAsked(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    lease: int


class Lease(msgspec.Struct, frozen=True, kw_only=True):
    """`left_s` counts from the last renewal that this MIC saw; the lease never ends earlier."""

    lease: int
    ttl_s: float
    left_s: float
    holder: str = ""


class Ended(msgspec.Struct, frozen=True, kw_only=True):
    """The lease has ended, and its keys are deleted."""

    lease: int


class Leases(msgspec.Struct, frozen=True, kw_only=True):
    leases: tuple[Lease, ...]


class Nothing(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """An empty answer."""


class Usage(msgspec.Struct, frozen=True, kw_only=True):
    """The quota use of all keys below `/kv/`."""

    revision: int
    keys: int
    size_bytes: int
    quota_keys: int
    quota_bytes: int
