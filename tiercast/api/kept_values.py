"""Defines the request with which a new process asks for the settings that its replicas keep."""

import msgspec

from tiercast.api import kv


class ReadKept(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Asks for the keys with which the caller's other processes of a program run, instead of the current ones."""

    prefix: str
    program: str
    replica_set: str = ""
    """The name under which the replicas take turns, if they do."""
    host: str = ""
    pid: int = 0
    """Together with `host`, the new process, which is not its own replica."""


class Kept(msgspec.Struct, frozen=True, kw_only=True):
    revision: int = 0
    """The store revision of the keys, or 0 if no replica is known, or if its keys can no longer be read."""
    items: tuple[kv.Item, ...] = ()
