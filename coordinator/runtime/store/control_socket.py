"""Implements the Unix socket through which commands on the same machine control a running coordinator.

Each connection carries one line of JSON in each direction.

Invariants:

- Requests have a size limit.
- Only the server's user and root may use the socket. Both can read the server's keys anyway.
- Rotations, administrator resets and rollbacks are recorded in the audit log as local changes.
"""

import contextlib
import functools
import pathlib
import socket
from collections.abc import Awaitable, Callable
from typing import Literal

import anyio
import anyio.abc
import msgspec
from anyio.streams import buffered

from coordinator.runtime import local_rollback
from coordinator.servers import rotate_keys
from coordinator.store import port
from tiercast import errors
from tiercast.api import base, measurements, sparse
from tiercast.common import redaction
from tiercast_core import names
from tiercast_core.hop import link
from tiercast_core.host import logs, unix_socket
from tiercast_core.support import connection_errors

NAME = "store"
LINE_BYTES = 4096  # a file path and a few short fields
ANSWER_S = 120.0  # a snapshot of 50 MB takes a few seconds, and a slow disk ten times as long

_LOG = logs.Log("store")


class ControlRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request on the control socket."""

    verb: Literal[
        "status",
        "snapshot",
        "rotation",
        "rotate-ca",
        "rotate-keys",
        "reset-admin",
        "rollback",
        "rollout",
        "raise-level",
        "move",
        "metrics",
        "ready",
    ]
    file: str = ""
    """The absolute path to which the snapshot is written."""
    name: str = ""
    """The name of the administrator whose password is reset."""
    password: str = ""
    back: base.Rollback | None = None
    strand: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    """The servers that the rollback may remove despite their undelivered outbox entries."""
    awaited: base.WaitRollout | None = None
    members: dict[names.ServerName, str] = {}
    """The address of each future store member, by server name."""

    def __repr__(self) -> str:
        return f"Ask({self.verb!r})"


class ControlResponse(msgspec.Struct, frozen=True):
    """A response on the control socket. It contains either the result, or the code and message of an error from
    `tiercast.errors`.
    """

    code: str = ""
    detail: str = ""
    hint: str = ""
    member: str = ""
    mic: str = ""
    """A short description of this coordinator's state."""
    status: port.StoreStatus | None = None
    revision: int = 0
    rotation: rotate_keys.RotationProgress | None = None
    told: str = ""
    """A sentence for the user that describes the result of the request."""
    undone: local_rollback.RollbackResult | None = None
    rollout: base.RolloutView | None = None
    metrics: tuple[measurements.Family, ...] = ()


class Handlers(msgspec.Struct, frozen=True):
    """The functions that handle the requests on the control socket."""

    member: str
    mic: Callable[[], str]
    status: Callable[[], Awaitable[port.StoreStatus]]
    snapshot: Callable[[pathlib.Path], Awaitable[int]]
    rotated: Callable[[str], Awaitable[rotate_keys.RotationProgress]]
    """Starts a rotation of the CA or the signing key, or only returns the progress of the current one."""
    reset: Callable[[str, str], Awaitable[str]]
    """Sets the password of an administrator of the master domain, given the name and the password."""
    rollback: Callable[[base.Rollback, tuple[str, ...]], Awaitable[local_rollback.RollbackResult]]
    rollout: Callable[[base.WaitRollout], Awaitable[base.RolloutView]]
    raised: Callable[[], Awaitable[int]]
    """Raises the store's feature level and returns it."""
    moves: Callable[[dict[names.ServerName, str]], Awaitable[tuple[str, ...]]]
    """Prepares a move of the store, and returns what the move is still waiting for."""
    metrics: Callable[[], tuple[measurements.Family, ...]] = tuple
    """Returns the metrics of a standby that serves reads."""
    obstacle: Callable[[], Awaitable[str]] | None = None
    """Returns why this member is not ready."""


async def serve(path: str, served: Handlers, on_problem: Callable[[str], None] = lambda _problem: None) -> None:
    """Serve requests on the control socket at `path` until cancelled. A stale socket file is replaced. While the
    socket cannot be opened, `on_problem` receives the reason.
    """
    await unix_socket.keep_serving(path, functools.partial(_serve_connection, served), on_problem)


async def _serve_connection(served: Handlers, stream: anyio.abc.SocketStream) -> None:
    async with stream:
        try:
            link.unix_peer(stream.extra(anyio.abc.SocketAttribute.raw_socket))  # noqa: S610 anyio's, no query
        except errors.TiercastError as problem:
            _LOG.warning("denied a control-socket request from another user", reason=problem.message)
            return
        with contextlib.suppress(
            anyio.BrokenResourceError, anyio.EndOfStream, anyio.IncompleteRead, anyio.DelimiterNotFound
        ):
            with anyio.move_on_after(ANSWER_S):
                line = await buffered.BufferedByteReceiveStream(stream).receive_until(b"\n", LINE_BYTES)
                await stream.send(msgspec.json.encode(await _handle_line(served, line)) + b"\n")


async def _handle_line(served: Handlers, line: bytes) -> ControlResponse:
    try:
        return await _execute(served, msgspec.json.decode(line, type=ControlRequest))
    except errors.TiercastError as problem:
        return ControlResponse(problem.code, problem.message, problem.hint)
    except OSError as problem:
        prefix = f"{problem.filename}: " if problem.filename else ""
        hint = (
            "free some space on that disk, or write to another disk" if errors.lacking(problem) == "disk_full" else ""
        )
        return ControlResponse("internal", prefix + redaction.reason(problem), hint)
    except msgspec.MsgspecError as problem:
        return ControlResponse("internal", redaction.reason(problem))
    except Exception as error:  # noqa: BLE001 a question must not end MIC
        connection_errors.count(connection_errors.Listener.LOCAL, error)
        _LOG.crashed("a control-socket request failed")
        return ControlResponse(
            "internal", "the coordinator hit an internal error while handling this command; see its log"
        )


async def _execute(served: Handlers, ask: ControlRequest) -> ControlResponse:  # noqa: C901 one case for each verb
    """Carry out a request from the control socket. Raises `TiercastError` if the request is invalid or fails."""
    member = served.member
    match ask.verb:
        case "status":
            return ControlResponse(member=member, mic=served.mic(), status=await served.status())
        case "metrics":
            return ControlResponse(member=member, metrics=served.metrics())
        case "ready" if served.obstacle is not None:
            return ControlResponse(member=member, told=await served.obstacle())
        case "snapshot":
            return ControlResponse(member=member, revision=await served.snapshot(pathlib.Path(ask.file)))
        case "raise-level":
            return ControlResponse(member=member, revision=await served.raised())
        case "move":
            return ControlResponse(member=member, told="; ".join(await served.moves(ask.members)))
        case "reset-admin":
            return ControlResponse(member=member, told=await served.reset(ask.name, ask.password))
        case "rollback" if ask.back is not None:
            return ControlResponse(member=member, undone=await served.rollback(ask.back, ask.strand or ()))
        case "rollout" if ask.awaited is not None:
            return ControlResponse(member=member, rollout=await served.rollout(ask.awaited))
        case "rotation" | "rotate-ca" | "rotate-keys":
            return ControlResponse(member=member, rotation=await served.rotated(ask.verb))
        case _:
            raise errors.UsageError(f"the {ask.verb} request is missing its arguments")


def send_request(path: str, request: ControlRequest, timeout_s: float = ANSWER_S) -> ControlResponse | None:
    """Send a request to the coordinator on this machine, or return None if none is listening. The call blocks.
    Raises `TiercastError` if the coordinator reports an error or does not respond.
    """
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as link:
        link.settimeout(timeout_s)
        try:
            unix_socket.connect(link, path, pathlib.Path(path).parent.parent / "store")
            link.sendall(sparse.encode(request) + b"\n")
            line = b"".join(iter(lambda: link.recv(LINE_BYTES), b""))
        except FileNotFoundError, ConnectionRefusedError:
            return None
        except OSError as error:
            raise errors.UnreachableError(
                f"the coordinator does not respond on {path}: {redaction.reason(error)}"
            ) from error
    try:
        answer = msgspec.json.decode(line, type=ControlResponse)
    except msgspec.DecodeError as error:
        raise errors.ProtocolError(
            "the coordinator closed the connection before it responded", hint="try again"
        ) from error
    if answer.code:
        raise _error_from_response(answer)
    return answer


def _error_from_response(answer: ControlResponse) -> errors.TiercastError:
    """Rebuild the error that the coordinator reported."""
    error_types = [kind for kind in vars(errors).values() if isinstance(kind, type)]
    kinds = {kind.code: kind for kind in error_types if issubclass(kind, errors.TiercastError)}
    return kinds.get(answer.code, errors.TiercastError)(answer.detail, hint=answer.hint)
