"""The Python client of Tiercast; see docs/reference/python-client.md.

`Client` sends requests to the coordinator. `Local` reads the published keys and the configuration from the server
on which the program runs. The module `tiercast.aio` provides both classes for asyncio.

Importing this package loads the whole client, so that a program can then fork or drop its privileges. Only Tiercast's
own processes, which are built on the subpackages, load the public names on first use. This package imports none
of Tiercast's other packages.
"""

import contextlib
import importlib
import os
import sys
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from tiercast.client import Changes, Client
    from tiercast.entries import Entry
    from tiercast.leases import Lease, Lock
    from tiercast.local import Local
    from tiercast.outcome import Outcome
    from tiercast.registrations import Registration
    from tiercast.settings.live import Settings
    from tiercast.settings.models import InvalidSettingsError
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
    from tiercast.staged_writes import ChangeFailedError
    from tiercast.transactions import Compare, Delete, Get, Put
    from tiercast.transport import InvalidDocumentError

__all__ = [
    "Client", "Local", "Lease", "Lock", "Changes", "Event", "Item", "Compare", "Put", "Delete", "Get", "Outcome",
    "TiercastError", "ConflictError", "InvalidDocumentError", "NoCoordinatorError", "NoSpaceError", "NotAllowedError",
    "NotFoundError", "RefusedError", "TimedOutError", "TooLargeError", "UnknownOutcomeError", "UnreachableError",
    "UsageError", "Entry", "LocalWrite", "Registration", "Service", "Watch", "HistoryEntry", "Settings",
    "InvalidSettingsError", "ChangeFailedError",
]  # fmt: skip

_MODULES = {
    "Changes": "client", "Client": "client", "Entry": "entries", "Lease": "leases", "Lock": "leases", "Local": "local",
    "Outcome": "outcome", "Registration": "registrations", "Compare": "transactions", "Delete": "transactions",
    "Get": "transactions", "Put": "transactions", "InvalidDocumentError": "transport", "Settings": "settings.live",
    "InvalidSettingsError": "settings.models", "ChangeFailedError": "staged_writes",
}  # fmt: skip
"""The module of each public name that is not in `shared`."""

if not TYPE_CHECKING:  # a type checker would otherwise accept every name

    def __getattr__(name: str) -> object:
        if name in __all__:
            globals()[name] = getattr(importlib.import_module(f"{__name__}.{_MODULES.get(name, 'shared')}"), name)
            return globals()[name]
        if name.isidentifier() and name.islower() and not name.startswith("_"):
            try:
                return importlib.import_module(f"{__name__}.{name}")
            except ModuleNotFoundError as error:
                if error.name != f"{__name__}.{name}":
                    raise
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})


def _load_client() -> None:
    for name in __all__:
        getattr(sys.modules[__name__], name)
    importlib.import_module("encodings.idna")  # Python would load it for the first host name
    contexts = importlib.import_module("tiercast.connection.contexts")
    with contextlib.suppress(Exception):  # the client reports what is wrong with the file
        if (path := contexts.path(os.environ)).is_file():
            contexts.parsed(path.read_bytes())  # loads PyYAML, but only for a file that a person has written


if not getattr(sys.modules.get("tiercast_core._own_client"), "IS_OWN_PROCESS", False):
    _load_client()
