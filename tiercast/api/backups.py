"""Defines the requests and responses for backups, and for the decisions that follow a recovery. The conventions of
`tiercast.api.base` apply.
"""

import msgspec

from tiercast.common import names

SNAPSHOT = "snapshot"
"""The name of the part that holds the store. Every other part is named by an artifact's digest."""
INCREMENT = "increment/"
"""Before a digest, this prefix asks for the artifact without the content of the artifacts that are listed before it."""


class Begin(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Starts a backup."""


class Artifact(msgspec.Struct, frozen=True):
    name: str
    digest: str
    size_bytes: int


class Begun(msgspec.Struct, frozen=True):
    """The description of a consistent state that the coordinator holds for a backup."""

    id: str
    cluster: names.ClusterId
    server: str
    version: names.Version
    created: float
    identity: dict[str, bytes]
    """The files in the `identity` directory of the coordinator's server, including all private keys."""
    snapshot_bytes: int
    artifacts: tuple[Artifact, ...]
    has_increments: bool = False
    """Whether the artifacts can be read as increments, which contain equal content only once."""

    def __repr__(self) -> str:
        return f"Begun(id={self.id!r})"


class Read(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    id: str
    part: str
    """`snapshot`, the digest of an artifact, or `increment/` followed by the digest."""
    offset: int
    length: int


class Chunk(msgspec.Struct, frozen=True):
    """One chunk of a part of a backup."""

    state: str
    """`ready`, `preparing` if the request must be repeated, or `missing` if an artifact has no intact copy."""
    size: int = 0
    """The size of the whole part."""
    data: bytes = b""


READY, PREPARING, MISSING = "ready", "preparing", "missing"


class Finish(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    id: str


class LastBackup(msgspec.Struct, frozen=True):
    """The most recent backup that was written completely."""

    created: float
    """The time of the backed-up state, as Unix time."""
    author: str
    version: names.Version


class Decide(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Adopts or overwrites the revisions that sites have kept because they are newer than the recovered one."""

    revision: int = 0
    """If set, the request fails unless this is the newest of those revisions."""
    dry_run: bool = False


class Overwritten(msgspec.Struct, frozen=True):
    version: names.Version
    """The active revision, which the sites receive."""
    sites: dict[str, int]
    """The revision that each affected site had."""
