"""The types and errors that the client shares with the rest of Tiercast."""

from coordinator.apitypes.kv import Event, HistoryEntry, Item, LocalWrite
from coordinator.client.portable.closable import Watch
from coordinator.errors import (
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
from coordinator.support.service_messages import Service

__all__ = [
    "ConflictError", "Event", "Item", "LocalWrite", "NoCoordinatorError", "NoSpaceError", "NotAllowedError",
    "NotFoundError", "RefusedError", "TiercastError", "TimedOutError", "TooLargeError", "UnknownOutcomeError",
    "UnreachableError", "UsageError", "Service", "Watch", "HistoryEntry",
]  # fmt: skip
