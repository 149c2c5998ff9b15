"""Requests and responses for artifacts. docs/design/artifacts.md describes the pack format and the upload."""

from collections.abc import Mapping

import msgspec

CHUNK_BYTES = 1024 * 1024
"""The largest part of a pack in one request or response."""
MISSING, VERIFYING, REPLICATING, STORED = "missing", "verifying", "replicating", "stored"
RUNNING, OFFLINE, FELL_BACK, FAILED, UPDATING = "running", "offline", "fell_back", "failed", "updating"
DOWNLOADING, PREPARED = "downloading", "prepared"

Versions = Mapping[str, Mapping[str, int]]
"""By artifact, the number of roles that run it, by state: `running`, `offline` (as last reported), `fell_back` (it
runs in place of a version that has failed), `failed` or `updating` (it runs until another version is ready).
"""


class Artifact(msgspec.Struct, frozen=True):
    """One stored artifact."""

    name: str
    digest: str
    files: int
    size_bytes: int
    author: str
    created: float
    """Seconds since 1970."""
    roles: int = 0
    """The number of roles that run it."""
    available: bool = True
    """Whether the active coordinator has an intact copy."""


class ListArtifacts(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Lists all artifacts."""


class Artifacts(msgspec.Struct, frozen=True):
    """All artifacts, the oldest first."""

    artifacts: tuple[Artifact, ...]


class Named(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Names one artifact."""

    name: str = ""


class SiteUse(msgspec.Struct, frozen=True):
    """The roles of one site that run an artifact or wait for it."""

    site: str
    counts: Mapping[str, int]
    """Roles that run it, by state."""
    waiting: Mapping[str, int]
    """Roles that should run it and do not, by state: `downloading`, `prepared`, `offline`, `failed` or `updating`."""
    detail: str = ""
    """The progress of a download, or the first problem."""


class ArtifactStatus(msgspec.Struct, frozen=True):
    """Where an artifact runs, and where it is still on its way."""

    artifact: Artifact
    sites: tuple[SiteUse, ...]


class UploadPart(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A part of a pack. It is ignored unless `offset` is the number of bytes that the coordinator has."""

    pack: str
    """The pack's id, which is its last 32 bytes in hexadecimal."""
    size: int
    offset: int = 0
    data: bytes = b""


class Received(msgspec.Struct, frozen=True):
    """The offset at which the upload continues."""

    received: int


class Put(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Gives a name to uploaded content. Repeat the request until the state is `stored`."""

    name: str
    digest: str
    pack: str = ""
    """The id of the uploaded pack. Without it, the state is `missing` unless the coordinator has the content."""


class Stored(msgspec.Struct, frozen=True):
    """`state` is `missing` (upload the pack), `verifying`, `replicating` or `stored`."""

    state: str
    artifact: Artifact | None = None
    copies: int = 0
    """The number of coordinator servers that are known to have the artifact."""
    unchanged: bool = False


class Download(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Requests a part of an artifact's pack."""

    name: str = ""
    offset: int = 0
    length: int = CHUNK_BYTES


class Content(msgspec.Struct, frozen=True):
    """A part of a pack. While the coordinator is still making the pack, `pack` is empty."""

    digest: str
    pack: str = ""
    size: int = 0
    data: bytes = b""
