"""Defines the requests and responses for artifacts. An artifact is transferred as a single compressed file,
called a pack. docs/design/artifacts.md describes the pack format and the upload.
"""

from collections.abc import Mapping

import msgspec

CHUNK_BYTES = 1024 * 1024
"""The maximum number of bytes of a packed artifact that one request or response can carry."""
MISSING, VERIFYING, REPLICATING, STORED = "missing", "verifying", "replicating", "stored"
RUNNING, OFFLINE, FELL_BACK, FAILED, UPDATING = "running", "offline", "fell_back", "failed", "updating"
DOWNLOADING, PREPARED = "downloading", "prepared"

Versions = Mapping[str, Mapping[str, int]]
"""For each artifact, the number of roles in each state. The states are `running`, `offline` (as last reported),
`fell_back` (the artifact runs in place of a version that has failed), `failed` and `updating` (the artifact runs
until another version is ready).
"""


class Artifact(msgspec.Struct, frozen=True):
    """An artifact that the coordinator stores."""

    name: str
    digest: str
    files: int
    size_bytes: int
    author: str
    created: float
    """When the artifact was stored, as Unix time."""
    roles: int = 0
    """The number of roles that run the artifact."""
    available: bool = True
    """Whether the active coordinator has an intact copy."""


class ListArtifacts(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """Requests the list of all artifacts."""

    find_unused: bool = False


class Artifacts(msgspec.Struct, frozen=True, omit_defaults=True):
    """The list of all artifacts, starting with the oldest."""

    artifacts: tuple[Artifact, ...]
    unused: tuple[str, ...] | None = None
    """If the request has `find_unused`, the names of the artifacts that no kept revision and no site uses."""


class Named(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A request that refers to one artifact by its name."""

    name: str = ""


class SiteUse(msgspec.Struct, frozen=True):
    """The roles of one site that run an artifact or wait for it."""

    site: str
    counts: Mapping[str, int]
    """The number of roles that run the artifact, by state."""
    waiting: Mapping[str, int]
    """The number of roles that should run the artifact but do not run it yet, by state: `downloading`,
    `prepared`, `offline`, `failed` or `updating`.
    """
    detail: str = ""
    """The progress of the site's download, or the first problem that one of its roles reports."""


class ArtifactStatus(msgspec.Struct, frozen=True):
    """The sites at which an artifact runs, and the sites that are still waiting for it."""

    artifact: Artifact
    sites: tuple[SiteUse, ...]


class UploadPart(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Uploads one chunk of a packed artifact. The coordinator ignores the chunk unless `offset` equals the number
    of bytes that it has already received.
    """

    pack: str
    """The id of the packed artifact: the last 32 bytes of the pack file, in hexadecimal."""
    size: int
    offset: int = 0
    data: bytes = b""


class Received(msgspec.Struct, frozen=True):
    """The response to an uploaded chunk, which tells the client at which offset to continue."""

    received: int


class Put(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Stores uploaded content as an artifact with the given name. Repeat the request until the state in the
    response is `stored`.
    """

    name: str
    digest: str
    pack: str = ""
    """The id of the uploaded pack. If the id is empty and the coordinator does not already have the content, the
    response has the state `missing`.
    """


class Stored(msgspec.Struct, frozen=True):
    """The progress of storing an artifact. `state` is `missing` (the client must upload the pack), `verifying`,
    `replicating` or `stored`.
    """

    state: str
    artifact: Artifact | None = None
    copies: int = 0
    """The number of coordinator servers that are known to have the artifact."""
    unchanged: bool = False


class Download(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Requests one chunk of a packed artifact."""

    name: str = ""
    offset: int = 0
    length: int = CHUNK_BYTES


class Content(msgspec.Struct, frozen=True):
    """One chunk of a packed artifact. While the coordinator is still packing the artifact, the field `pack` is
    empty.
    """

    digest: str
    pack: str = ""
    size: int = 0
    data: bytes = b""
