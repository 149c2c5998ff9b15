"""The compatibility mode: where releases 0.1.0 and 0.2.0 contradict each other, it selects the behaviour of 0.1.0.

The mode belongs to the system. The coordinator publishes it in the signed target, and each server agent records it as a file in
the server's directory. Worker processes read that file, and the web role passes the mode to commands in a response header.
`TIERCAST_COMPAT=0.1` turns the mode on for one command or one server. docs/compatibility.md lists the differences.
"""

import pathlib
from collections.abc import Mapping
from typing import Final

from coordinator import errors
from coordinator.host import settings

MODE: Final = "0.1"
"""The value of the variable, the header and the fields while the mode is on."""
VARIABLE: Final = "TIERCAST_COMPAT"
HEADER: Final = "Tiercast-Compat"
MARKER: Final = "compat-0.1"
"""This file exists in the directory of a server while the mode is on there."""


def requested(environment: Mapping[str, str]) -> bool:
    """Return whether the environment turns the mode on. Raises `UsageError` for an unknown value."""
    value = settings.variable(environment, VARIABLE).strip()
    if value not in {"", MODE, f"{MODE}.0"}:
        raise errors.UsageError(
            f"{VARIABLE} has the unknown value {value[:32]!r}", hint=f"set it to {MODE}, or unset it"
        )
    return bool(value)


def on_server(directory: str | pathlib.Path) -> bool:
    """Return whether the mode is on for the server in this directory."""
    return pathlib.Path(directory, MARKER).exists()


def update_server(layout: settings.Layout, *, explicit: bool, published: bool | None) -> bool:
    """Decide and record the mode of a server, and return whether it is on. Raises `OSError`.

    `published` is None while the server's target is one that 0.1.0 issued. The mode is then on, unless the state folder of a
    program shows that the server has already run programs in the way of 0.2.0.
    """
    if published is None:
        published = on_server(layout.root) or not any(layout.state.glob("*/files/*"))
    if explicit or published:
        (layout.root / MARKER).touch(mode=0o600)
    else:
        (layout.root / MARKER).unlink(missing_ok=True)
    return explicit or published
