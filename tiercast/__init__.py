"""The Python client of Tiercast; see docs/reference/python-client.md.

`Client` sends requests to the coordinator. `Local` reads the published keys and the configuration from the server
on which the program runs. The module `tiercast.aio` provides both classes for asyncio.
"""

from tiercast import isolation

isolation.install()

# ruff: noqa: E402 the imports below depend on the call above
from tiercast.client import Changes, Client
from tiercast.entries import Entry
from tiercast.leases import Lease, Lock
from tiercast.local import Local
from tiercast.outcome import Outcome
from tiercast.registrations import Registration
from tiercast.shared import (
    ConflictError,
    Event,
    HistoryEntry,
    Item,
    LocalWrite,
    NoCoordinatorError,
    NoSpaceError,
    NotAllowedError,
    NotFoundError,
    RefusedError,
    Service,
    TiercastError,
    TimedOutError,
    TooLargeError,
    UnknownOutcomeError,
    UnreachableError,
    UsageError,
    Watch,
)
from tiercast.transactions import Compare, Delete, Get, Put
from tiercast.transport import InvalidDocumentError

__all__ = [
    "Client", "Local", "Lease", "Lock", "Changes", "Event", "Item", "Compare", "Put", "Delete", "Get", "Outcome",
    "TiercastError", "ConflictError", "InvalidDocumentError", "NoCoordinatorError", "NoSpaceError", "NotAllowedError",
    "NotFoundError", "RefusedError", "TimedOutError", "TooLargeError", "UnknownOutcomeError", "UnreachableError",
    "UsageError", "Entry", "LocalWrite", "Registration", "Service", "Watch", "HistoryEntry",
]  # fmt: skip
