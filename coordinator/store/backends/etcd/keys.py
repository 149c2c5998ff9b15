"""Defines the layout of the store's keys in etcd.

Each Tiercast cluster has one prefix. Each complete set of the store's keys (a *history*) has its own root under
that prefix. The key `<prefix>/guard` identifies the cluster and the current root. A root contains the store's own
keys (`to_etcd_key` followed by the key), the sessions for request ids, the results of requests, and large values.

Invariants:

- Translating a store key to etcd and back gives the same key: `key(data(k)) == k`.
- Under a root, only the store's own keys start with `to_etcd_key`.
"""

from typing import Final

import msgspec

from coordinator.store import commands
from tiercast import errors
from tiercast_core import names

FORMAT: Final = 1
"""The format number that is stored in the etcd key `<prefix>/guard` for feature levels up to `commands.RELEASED`.
Each higher level adds one to the stored number, so that older versions reject the store.
"""
_DATA: Final = b"data"


class Guard(msgspec.Struct, frozen=True):
    """The value of the etcd key `<prefix>/guard`, which identifies the Tiercast cluster and the root prefix of its
    current data. The value is stored as JSON, so that etcdctl can display it.
    """

    format: int
    cluster: names.ClusterId
    root: str
    revision_offset: int = 0
    """The number that is added to etcd's revisions to give the store's revisions. A restore sets it, because a
    client cannot raise etcd's own revision.
    """

    @property
    def level(self) -> int:
        """The feature level of the store."""
        return commands.RELEASED + self.format - FORMAT


def format_version_for_level(level: int) -> int:
    return FORMAT + max(0, level - commands.RELEASED)


def guard_key(prefix: str) -> bytes:
    return prefix.encode() + b"/guard"


def cluster_key_range(prefix: str) -> tuple[bytes, bytes]:
    """Return the range of all keys under a cluster's prefix."""
    start = prefix.encode() + b"/"
    return start, commands.prefix_end(start)


class KeyLayout:
    """Builds the etcd key names for one complete set of the store's keys, which all share one root prefix."""

    def __init__(self, prefix: str, token: str, revision_offset: int = 0) -> None:
        self.revision_offset = revision_offset
        self.all = f"{prefix}/{token}/".encode()
        self._data = self.all + _DATA
        self._end = commands.prefix_end(self._data)

    def to_etcd_key(self, key: bytes) -> bytes:
        return self._data + key

    def to_store_key(self, full: bytes) -> bytes:
        return full[len(self._data) :]

    def store_revision(self, etcd_revision: int) -> int:
        """Translate one of etcd's revisions to the store's revision. Zero, which means "none", stays zero."""
        return etcd_revision and etcd_revision + self.revision_offset

    def etcd_revision(self, store_revision: int) -> int:
        """Translate a revision of the store to etcd's revision. Raises `ConflictError` if the revision is from
        before the last restore.
        """
        if 0 < store_revision <= self.revision_offset:
            raise errors.ConflictError(
                f"revision {store_revision} is compacted, because the store has been restored since"
            )
        return store_revision and store_revision - self.revision_offset

    def range_end(self, end: bytes) -> bytes:
        """Translate the end of a range of store keys to an etcd key. An open-ended range stops after the store's
        last key.
        """
        return self._end if not end or end >= commands.EVERY_KEY_END else self._data + end

    def session_key(self, session: int) -> bytes:
        return self.all + b"sessions/%016x" % session

    @property
    def counter_key(self) -> bytes:
        """Return the etcd key of the write counter, which reveals whether etcd was restored from an older copy (see
        `history_marks`).
        """
        return self.all + b"mark"

    @property
    def verdict_key(self) -> bytes:
        """Return the etcd key that says why this root has lost writes (see `restores`)."""
        return self.all + b"lost"

    @property
    def sessions_prefix(self) -> bytes:
        return self.all + b"sessions/"

    def request_key(self, session: int, number: int) -> bytes:
        return self.all + b"requests/%016x/%016x" % (session, number)

    def requests_prefix(self, session: int) -> bytes:
        return self.all + b"requests/%016x/" % session

    def chunk_key(self, group: bytes, number: int) -> bytes:
        return self.chunks_prefix(group) + b"%04x" % number

    def chunks_prefix(self, group: bytes) -> bytes:
        """Return the key prefix for the chunks of one transaction's large values. `group` is the id of that set
        of chunks.
        """
        return self.all + b"large/" + group.hex().encode() + b"/"

    def chunk_users_key(self, group: bytes) -> bytes:
        """Return the name of the bookkeeping key in etcd for one set of chunks. The bookkeeping key lists the store
        keys whose large values are in those chunks. `group` is the id of the set.
        """
        return self.chunk_users_prefix + group.hex().encode()

    @property
    def chunk_users_prefix(self) -> bytes:
        return self.all + b"holders/"
