"""Defines the signed orders of `tiercast exec`, `cp` and `port-forward`. Like every order, each is valid once, for
one run of one server agent.

An order that opens a session also needs a ticket, which the server has issued shortly before. The server measures the
ticket's age on its own monotonic clock, so an order expires however wrong the wall clocks are.
"""

import msgspec

from tiercast.api import exec_messages
from tiercast_core import names
from tiercast_core.propagation.protocol import orders


class _Order(msgspec.Struct, frozen=True, array_like=True):
    server_id: names.ServerId
    boot: int
    number: orders.CommandSequenceNumber
    ticket: str
    """The ticket, which is also the id of the session."""


class RunCommand(_Order, frozen=True):
    """Runs a command. An order that depends on one of the last three fields is sent as an operation of its own."""

    command: tuple[str, ...]
    timeout_s: float
    terminal: exec_messages.Terminal | None = None
    is_unlimited: bool = False
    """Whether the command waits for its reader, instead of losing the output beyond the limit."""
    has_input: bool = False
    separates_errors: bool = False
    role: str = ""
    """The role with whose user, directory and environment the command runs."""


class OpenFile(_Order, frozen=True):
    """Opens a file in the state directory of a role."""

    role: names.RoleName
    path: str


class Put(_Order, frozen=True):
    """Writes the session's input to a file in the state directory of a role."""

    role: names.RoleName
    path: str
    name: str
    """The name of the file, if `path` is a directory."""
    size_bytes: int
    digest: str
    mode: int = exec_messages.ANY_MODE
    """The mode of the source. A private file is sent as an operation of its own."""


class ConnectToLocalPort(_Order, frozen=True):
    """Connects to a TCP port of the server itself."""

    port: int
    half_close: bool = False
    """Whether the session lasts until both directions have ended. Otherwise, it ends with the program's output."""


class Write(_Order, frozen=True):
    """Sends the input from `offset` on. The session skips what it already has, so the order may be repeated."""

    offset: int
    data: bytes
    is_last: bool = False
    wait_s: float = 0.0
    """How long to wait for space for further input."""


class ReadOutput(_Order, frozen=True):
    """Requests the data from `offset` on, confirms the data before it, and keeps the session alive."""

    offset: int
    max_bytes: int
    wait_s: float = 0.0
    stop: bool = False
    """Whether to end the command first."""
    close: bool = False
    """Whether the server may forget the session."""


class TerminalInput(_Order, frozen=True):
    """Sends keystrokes and the size of the terminal. `offset` counts the earlier keystrokes, so a repeated order
    types nothing twice.
    """

    offset: int
    data: bytes
    terminal: exec_messages.Terminal
