"""Defines the messages between a server and the coordinator. A site relay forwards them unchanged.

The server sends `Hello`, and the coordinator responds with a `Receipt`. The server then sends batches, and gets a
receipt for each. Both ends choose a random value that the other end must sign, so no message counts in another session.
"""

from collections.abc import Mapping
from compression import zstd
from typing import Annotated, Final, NamedTuple

import msgspec

from tiercast import errors
from tiercast.api import backlog
from tiercast.common import limits
from tiercast_core.propagation.protocol import messages

BATCH_KIND, RECEIPT_KIND = "outbox batch", "outbox receipt"
MESSAGE_BYTES: Final = 4 * limits.OUTBOX_ENTRY_BYTES  # a whole report and the largest entry, with their keys
BATCH_ENTRIES: Final = 1000  # in one transaction, which an apply may have to wait for
RUN_PATTERN: Final = "[0-9a-f]{16}"
ID_BYTES: Final = 27
LEAST_COST_BYTES: Final = 512  # the memory that a key needs in the store, however small it is

Run = Annotated[str, msgspec.Meta(pattern=f"^{RUN_PATTERN}$", max_length=16)]
"""Names the entries that one process has appended to an outbox. A later run of the same outbox has a greater name."""
Number = Annotated[int, msgspec.Meta(ge=1, lt=10**10)]
Cursors = Mapping[str, int]
"""For each recent run of an outbox, the number of the last entry that has entered the store."""
Values = Mapping[bytes, bytes]
"""The reported keys under one prefix, without that prefix."""
_Token = Annotated[str, msgspec.Meta(max_length=64)]


class Position(NamedTuple):
    """Identifies and orders the entries of one outbox."""

    run: str
    number: int

    @property
    def id(self) -> str:
        """The entry's ID, which is the last part of its key."""
        return f"{self.run}-{self.number:010d}"


START: Final = Position("", 0)


class Hello(msgspec.Struct, frozen=True, array_like=True):
    admission: bytes
    """The server's signed membership record."""
    nonce: _Token
    claim: messages.Claim | None = None


class EntryRange(msgspec.Struct, frozen=True, array_like=True):
    """Consecutive entries of one run, which count only if the entry `after` has entered the store."""

    template: str
    after: tuple[str, int]
    run: Run
    entries: Annotated[list[tuple[Number, bytes]], msgspec.Meta(min_length=1, max_length=BATCH_ENTRIES)]

    @property
    def last(self) -> Position:
        return Position(self.run, self.entries[-1][0])


class Report(msgspec.Struct, frozen=True, array_like=True):
    """The changes to a server's reported keys since the state with the stamp `base`. If `base` is empty, `puts`
    contains all keys.
    """

    template: str
    base: bytes
    stamp: Annotated[bytes, msgspec.Meta(max_length=32)]
    """A random name for the new state. A digest would repeat when a key returns to an earlier value."""
    puts: Annotated[Values, msgspec.Meta(max_length=limits.REPORT_KEYS)]
    deletes: Annotated[list[bytes], msgspec.Meta(max_length=limits.REPORT_KEYS)]


class Batch(msgspec.Struct, frozen=True, array_like=True):
    challenge: str
    index: int
    """The batches of a session are numbered from 1."""
    remaining: backlog.Backlog
    """The entries that the server has not sent yet."""
    entries: EntryRange | None = None
    report: Report | None = None


class Capacity(msgspec.Struct, frozen=True, array_like=True):
    """How much the store accepts from one outbox at present, in terms of `cost`."""

    size_bytes: int = 0
    takes_one: bool = False
    """Whether the next entry is accepted even if it is larger."""

    def fits(self, cost_bytes: int) -> bool:
        return self.takes_one or cost_bytes <= self.size_bytes

    def without(self, cost_bytes: int) -> Capacity:
        return Capacity(max(0, self.size_bytes - cost_bytes)) if cost_bytes else self


class Outbox(msgspec.Struct, frozen=True, array_like=True):
    """The coordinator's state of one outbox of a server."""

    cursors: Cursors
    room: Capacity
    key_bytes: int
    """The length of an entry's key."""


class Receipt(msgspec.Struct, frozen=True, array_like=True):
    """What the store holds after the batch `index`. It covers the templates of the coordinator's document."""

    nonce: str
    challenge: str
    index: int
    leader: tuple[int, int]
    """The generation and the leadership term."""
    outboxes: Mapping[str, Outbox]
    reports: Mapping[str, bytes]
    """The stamp of the server's reported keys under each template."""
    refusal: str = ""
    """Why the store has not accepted the batch."""


def cost(size_bytes: int) -> int:
    """Return how much of the store a key uses, given the size of its name and its value."""
    return max(size_bytes, LEAST_COST_BYTES)


def pack(batch: Batch) -> bytes:
    return zstd.compress(msgspec.msgpack.encode(batch), 1)


def unpack(payload: bytes) -> Batch:
    """Decode a batch. Raises `ProtocolError` if it is malformed or too large."""
    try:
        return msgspec.msgpack.decode(zstd.ZstdDecompressor().decompress(payload, MESSAGE_BYTES), type=Batch)
    except (zstd.ZstdError, msgspec.DecodeError) as error:
        raise errors.ProtocolError("a batch of outbox entries cannot be read") from error


HELLO = msgspec.msgpack.Decoder(Hello)
RECEIPT = msgspec.msgpack.Decoder(Receipt)
