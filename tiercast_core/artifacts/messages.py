"""Defines the messages of the protocol for downloading artifacts. The client sends requests, and the server
responds to each request in order.
"""

from typing import Annotated

import msgspec

CHUNK_BYTES = 256 * 1024
BASES = 8

Digest = Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{64}$(?!\n)")]
Base = Annotated[str, msgspec.Meta(pattern=r"^(?:[0-9a-f]{64})?$(?!\n)")]
Name = Annotated[str, msgspec.Meta(max_length=200)]
Size = Annotated[int, msgspec.Meta(ge=0, le=2**40)]
Text = Annotated[str, msgspec.Meta(max_length=1000)]


class Message(msgspec.Struct, frozen=True, array_like=True):
    """The base class of all messages on an artifact connection."""


class Hello(Message, frozen=True, tag=1):
    """The first message that a client sends on an artifact connection. The server does not respond to it."""

    admission: bytes
    """The client's signed membership record."""
    is_relay: bool = False
    """Whether the client fetches for its site. A relay on a coordinator's server then gets no more than any relay."""


class ArtifactRequest(Message, frozen=True, tag=2):
    """Requests an artifact. The server responds with any number of `Waiting` messages, followed by `Offer` or
    `Refused`.
    """

    digest: Digest
    name: Name
    bases: Annotated[tuple[Digest, ...], msgspec.Meta(max_length=BASES)] = ()
    """The digests of the versions that the client already has, most useful first. The server may send a patch
    against one of these versions.
    """
    suspect: bool = False
    """Whether the last download was damaged, in which case the server should check its cached pack."""


class Read(Message, frozen=True, tag=3):
    """Requests a byte range of the packed artifact that the server has offered. The response is `Data`."""

    offset: Size
    length: Annotated[int, msgspec.Meta(ge=1, le=CHUNK_BYTES)]


class StoreRequest(Message, frozen=True, tag=4):
    """Asks another coordinator to fetch and store an artifact. That coordinator responds with any number of
    `Waiting` messages, followed by `Stored`.
    """

    digest: Digest
    name: Name


class Progress(msgspec.Struct, frozen=True, array_like=True):
    """The progress of an artifact download."""

    done: Size = 0
    total: Size = 0
    """The size of the pack, or 0 while it is unknown."""
    left_s: Size | None = None
    problem: Text = ""
    """Why the download is stalled. The download resumes automatically."""
    failure: Text = ""
    """An error code if an operator must fix the problem, for example because the disk is full."""
    is_queued: bool = False
    """Whether the coordinator is serving other sites first."""

    @property
    def text(self) -> str:
        """Describe the progress, as in `40%, about 3 min`. The text is empty if nothing is known yet."""
        parts = [f"{self.done * 100 // self.total}%"] if self.total else []
        if self.problem:
            parts.append(self.problem if self.failure else f"retrying: {self.problem}")
        elif self.is_queued:
            parts.append("queued behind other sites")
        elif self.total and self.done >= self.total:
            parts.append("verifying")
        elif self.left_s is not None:
            parts.append(f"about {_format_duration(self.left_s)}")
        return ", ".join(parts)


def _format_duration(seconds: int) -> str:
    if seconds < 58:
        return f"{max(5, 5 * round(seconds / 5))} s"
    return f"{round(seconds / 60)} min" if seconds < 2 * 3600 else f"{round(seconds / 3600)} h"


class Waiting(Message, frozen=True, tag=6):
    """A response which says that the server is still fetching or packing the artifact, or is serving other sites
    first.
    """

    progress: Progress


class Offer(Message, frozen=True, tag=7):
    pack_id: Digest
    base: Base
    size: Size


class Data(Message, frozen=True, tag=8):
    data: bytes


class Refused(Message, frozen=True, tag=9):
    reason: Text


class Stored(Message, frozen=True, tag=10):
    """A response which confirms that this coordinator has stored the artifact on its disk."""


Request = Hello | ArtifactRequest | Read | StoreRequest
Response = Waiting | Offer | Data | Refused | Stored
REQUEST = msgspec.msgpack.Decoder(Request)
RESPONSE = msgspec.msgpack.Decoder(Response)


class InstallRequest(msgspec.Struct, frozen=True):
    """Asks the coordinator whether a machine without an identity may download a release."""

    id: Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{12}$")]
    """The id of the machine's join token."""
    ticket: Digest
    """The SHA-256 digest of the whole token."""


class InstallPermit(msgspec.Struct, frozen=True):
    """The release that a new machine may download, and the program with which the machine does so."""

    name: str
    digest: Digest
    script: bytes
    bytes_per_s: float | None = None
    """The bandwidth limit of the machine's site."""
    site: str = ""
