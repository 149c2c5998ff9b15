"""A blocking client of the server agent's local socket, for the option `--local` of `tiercast kv` and for `tiercast.Local`."""

import base64
import contextlib
import os
import socket
import time
from collections.abc import Callable, Generator, Iterator, Mapping

import msgspec

from coordinator import errors
from coordinator.apitypes import kv
from coordinator.host import settings
from coordinator.support import redaction

VARIABLE = "TIERCAST_SOCKET"
RESPONSE_S = 30.0
RETRY_S = 0.5
_REFUSALS = {
    kind.code: kind
    for kind in (
        errors.NotAllowedError,
        errors.UnreachableError,
        errors.TooLargeError,
        errors.NoSpaceError,
        errors.DamagedError,
    )
}


class _Refusal(msgspec.Struct, frozen=True):
    error: str
    code: str = ""
    hint: str = ""


def path(environment: Mapping[str, str], directory: str | None) -> str:
    """Return the path of the server agent's socket that the current user can open. Raises `UsageError` if there is
    no such socket.
    """
    if directory is None and (socket_path := settings.variable(environment, VARIABLE)):
        return socket_path
    layout = settings.Layout(settings.read(environment, {"dir": directory}).dir)
    is_other_user = layout.keys_socket.exists() and not os.access(layout.run, os.X_OK)
    return str(layout.keys_socket) if is_other_user else layout.socket("view")


def checked(line: bytes) -> bytes:
    """Check one line of the server agent's response, and return it unchanged. Raises `TiercastError` if the line
    reports an error or is incomplete.
    """
    if not line.endswith(b"\n"):
        raise errors.UnreachableError("the server agent closed the connection")
    if line.startswith(b'{"error"'):
        refusal = msgspec.json.decode(line, type=_Refusal)
        raise _REFUSALS.get(refusal.code, errors.UsageError)(refusal.error, hint=refusal.hint)
    return line


def unreachable(place: str, error: OSError) -> errors.TiercastError:
    """Convert a failure to connect to the server agent's socket into an error with a hint for the user."""
    if isinstance(error, PermissionError):
        return errors.NotAllowedError(
            f"this user may not open the server agent's socket {place}",
            hint="run as root or as the server agent's user; to let a role's program read keys, add their prefixes to the role's `keys` parameter",
        )
    return errors.UnreachableError(
        f"cannot reach the server agent at {place} ({redaction.reason(error)})",
        hint="check that --dir names the server's directory; if the server is not running, start it with `tiercast server run`",
    )


def _lines(
    place: str,
    request: Mapping[str, object],
    wait_s: float = 0.0,
    on_connected: Callable[[], None] = lambda: None,
) -> Generator[bytes]:
    try:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(None if "watch" in request else RESPONSE_S + wait_s)
            connection.connect(place)
            on_connected()
            with contextlib.suppress(BrokenPipeError):  # a denial is sent before the request is read
                connection.sendall(msgspec.json.encode(request) + b"\n")
            with connection.makefile("rb") as responses:
                while True:
                    yield checked(responses.readline())
    except OSError as error:
        raise unreachable(place, error) from error


def ask(place: str, request: Mapping[str, object]) -> bytes:
    """Send a request to the server agent and return its response. Raises `TiercastError` if the agent is
    unreachable or reports an error.
    """
    lines = _lines(place, request)
    try:
        return next(lines)
    finally:
        lines.close()


def read(place: str, key: str, *, prefix: bool) -> kv.LocalKeys:
    """Read published keys from the server agent. Raises `TiercastError` if the agent is unreachable or reports an
    error.
    """
    return msgspec.json.decode(ask(place, {"get": "keys", "key": key, "prefix": prefix}), type=kv.LocalKeys)


def write(place: str, kind: str, key: str, value: bytes, wait_s: float) -> kv.LocalWrite:
    """Write a reported key or an outbox entry, and wait up to `wait_s` seconds for the coordinator to commit it.

    Raises `UnknownOutcomeError` if the agent has not responded. After any other `TiercastError`, nothing was written.
    """
    request = {"write": kind, "key": key, "value": base64.b64encode(value).decode(), "encoding": "base64"}
    connected: list[bool] = []
    with contextlib.closing(
        _lines(place, {**request, "wait_s": wait_s}, wait_s, lambda: connected.append(True))
    ) as lines:
        try:
            line = next(lines)
        except errors.UnreachableError as error:
            if not connected:
                raise
            raise errors.UnknownOutcomeError(
                f"the server agent has not confirmed the write: {error.message}",
                hint="the write may have been stored; if you repeat it, an outbox entry may exist twice",
            ) from error
        with contextlib.suppress(errors.UnreachableError):  # the write is on disk in any case
            line = next(lines) if wait_s else line
    return msgspec.json.decode(line, type=kv.LocalWrite)


def watch(
    place: str, key: str, *, prefix: bool, on_outage: Callable[[str], None] = lambda _reason: None
) -> Iterator[kv.LocalChanges]:
    """Yield the changes of published keys that the server agent reports. Once the agent has responded for the first
    time, the watch reconnects automatically whenever the agent restarts.
    """
    has_responded = False
    while True:
        try:
            for line in _lines(place, {"watch": "keys", "key": key, "prefix": prefix}):
                has_responded = True
                yield msgspec.json.decode(line, type=kv.LocalChanges)
        except errors.UnreachableError as error:
            if not has_responded:
                raise
            on_outage(error.message)
            time.sleep(RETRY_S)
