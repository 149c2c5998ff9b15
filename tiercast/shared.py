"""The types and errors that the client shares with the rest of Tiercast."""

from tiercast.api.kv import Event, HistoryEntry, Item, LocalWrite
from tiercast.api.service_messages import Service
from tiercast.connection.portable.closable import Watch
from tiercast.errors import (
    ConflictError,
    NoCoordinatorError,
    NoSpaceError,
    NotAllowedError,
    NotFoundError,
    RefusedError,
    TiercastError,
    TimedOutError,
    TooLargeError,
    UnknownOutcomeError,
    UnreachableError,
    UsageError,
)

__all__ = [
    "ConflictError", "Event", "Item", "LocalWrite", "NoCoordinatorError", "NoSpaceError", "NotAllowedError",
    "NotFoundError", "RefusedError", "TiercastError", "TimedOutError", "TooLargeError", "UnknownOutcomeError",
    "UnreachableError", "UsageError", "Service", "Watch", "HistoryEntry",
]  # fmt: skip
