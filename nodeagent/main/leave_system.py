"""Implements `server leave`, which removes this server permanently and leaves a directory that another server can
use.

The command checks with the coordinator, stops the worker processes, notifies the coordinator, records its
response, stops the server agent and deletes the files. If the command is interrupted at any step, running it
again continues from there.

The identity is deleted only after the coordinator has responded, or after the server's parents report that the
server has already been removed. Until then, `server retry` cancels the removal and restarts the worker processes.
"""

import contextlib
import os
import pathlib
import threading
from collections.abc import Callable

import msgspec

from nodeagent.main import control_client
from nodeagent.servershell.old_data import start_check
from nodeagent.supervision import memory_directory, saved_settings, stop_deadline, unreviewed_roles
from tiercast import errors
from tiercast.common import clock, limits, redaction, settings, wording
from tiercast_core import names
from tiercast_core.artifacts import store
from tiercast_core.hop import claims
from tiercast_core.host import disk, file_status, lock, machine_record, safe_files, staging
from tiercast_core.propagation.parent import authorization, requests
from tiercast_core.propagation.protocol import join_messages
from tiercast_core.trust import authority, join_lines

LEFT_FILE = "identity/left"
"""The file that records the coordinator's response to `server leave`. Once the file exists, the coordinator need
not be asked again, and the removal cannot be cancelled.
"""
_OUT = (authorization.REVOKED, authorization.EXPELLED)

OUT_S = 10.0  # until its parents have refused the new connection
STOPS_S = limits.SERVER_STOP_TIMEOUT_S + 15.0
POLL_INTERVAL_S = 0.1
DELETED = (
    "active.json",
    "bundle",
    "clock",
    "jobs",
    "exec",
    "joining",
    "ledger",
    machine_record.FILE,
    "nodes",
    "published",
    "releases",
    "reserve",
    "restarting",
    "run",
    "secrets",
    saved_settings.FOLDER,
    start_check.MODE_FILE,
    unreviewed_roles.FOLDER,
    "snapshots",
)
"""The files and directories that `server leave` deletes before it deletes the server's identity."""


class _Node(msgspec.Struct, frozen=True):
    node: str
    state: str


class _Status(msgspec.Struct, frozen=True):
    nodes: tuple[_Node, ...]
    server: str = ""
    turned_away: str = ""


def dry_run(layout: settings.ServerDirectoryLayout) -> join_messages.LeaveResponse:
    """Ask the coordinator what would happen if this server left the system, without changing anything. Raises
    `NotFoundError`, `UnreachableError`, `NoCoordinatorError`, or the error with which the coordinator rejects the
    request.
    """
    return saved_response(layout) or _ask_coordinator(layout, rehearse=True)


def saved_response(layout: settings.ServerDirectoryLayout) -> join_messages.LeaveResponse | None:
    """Return the coordinator's saved response if an earlier `tiercast server leave` was interrupted, and otherwise
    None. Raises `DamagedError` if the saved response cannot be read.
    """
    data = disk.DirectoryDisk(layout.root).read(LEFT_FILE) if file_status.is_dir(layout.identity) else None
    if data is None:
        return None
    try:
        return msgspec.json.decode(data, type=join_messages.LeaveResponse)
    except msgspec.DecodeError as error:
        hint = f"the server has left the system; delete {layout.root} manually"
        raise errors.DamagedError(f"{LEFT_FILE} cannot be read: {redaction.reason(error)}", hint=hint) from error


def check_no_unfinished_leave(layout: settings.ServerDirectoryLayout) -> None:
    """Check that no removal of this server was left unfinished. Raises `InUseError` if the server has left the
    system but its files are still here.
    """
    if saved_response(layout) is not None:
        hint = f"finish the removal first with `tiercast server leave --dir {layout.quoted_root}`"
        raise errors.InUseError(
            f"the server in {layout.root} has left the system, but its files have not been deleted yet",
            hint=hint,
        )


def leave(layout: settings.ServerDirectoryLayout, report: Callable[[str], None]) -> None:
    """Remove this server. Raises the same errors as `dry_run`, `TimedOutError` if a worker process does not
    stop, and `OSError` if a file cannot be deleted.
    """
    if saved_response(layout) is None:
        _deregister(layout, report)
    with contextlib.suppress(errors.UnreachableError, errors.NotFoundError, errors.DamagedError):
        _ask_agent(layout, "stop")  # unless it had stopped by then, and a part of its identity was deleted
    control_client.wait_for_exit(layout, control_client.STOP_S)
    _delete_server_files(layout)


def _deregister(layout: settings.ServerDirectoryLayout, report: Callable[[str], None]) -> None:
    report("stopping the worker processes")
    _ask_agent(layout, "rest")
    _wait_for_workers_to_stop(layout)
    report("notifying the coordinator")
    try:
        response = _ask_coordinator(layout, rehearse=False)
    except errors.TiercastError as problem:
        hint = (
            "the worker processes were stopped, but nothing else was changed; run the command again, or restart the "
            f"worker processes with `tiercast server retry --dir {layout.quoted_root}`"
        )
        raise type(problem)(problem.message, hint=hint) from problem
    disk.DirectoryDisk(layout.root).write(LEFT_FILE, msgspec.json.encode(response))


def _ask_coordinator(layout: settings.ServerDirectoryLayout, *, rehearse: bool) -> join_messages.LeaveResponse:
    """Ask the coordinator to remove this server, and return the response. If `rehearse` is set, the request is a
    dry run.

    The response can be lost after the coordinator has removed the server. The server's parents then reject its
    connections, and the function takes that rejection as confirmation.
    """
    try:
        return _send_leave(layout, rehearse=rehearse)
    except (errors.NoCoordinatorError, errors.UnknownOutcomeError) as problem:
        lost = isinstance(problem, errors.UnknownOutcomeError)
        status = _wait_for_rejection(layout, OUT_S if lost else 0.0)
        if status is None:
            raise
        return join_messages.LeaveResponse(status.server, placed=False, version=names.NO_VERSION)


def _wait_for_rejection(layout: settings.ServerDirectoryLayout, within_s: float) -> _Status | None:
    """Wait until the server's parents reject the server because it has been removed, and return the server's
    status. Return None if that does not happen in time.
    """
    timer, pause = clock.SystemClock(), threading.Event()
    deadline = timer.monotonic() + within_s
    while True:
        status = _status(layout)
        if status.turned_away.endswith(_OUT):
            return status
        if timer.monotonic() >= deadline:
            return None
        pause.wait(POLL_INTERVAL_S)


def _delete_server_files(layout: settings.ServerDirectoryLayout) -> None:
    """Delete the files of a server that has left the system. The file with the coordinator's confirmation is
    deleted last, so that the command can resume an interrupted deletion.
    """
    memory_directory.remove_all(layout.root)
    saved_settings.remove_withdrawn(layout.root)
    for name in DELETED:
        remove_path(layout.root / name)
    for path in layout.identity.iterdir():
        if path.name != pathlib.PurePath(LEFT_FILE).name:
            remove_path(path)
    remove_path(layout.identity)


def remove_path(place: pathlib.Path) -> None:
    """Delete a file or a folder, if it exists, without following links. Raises `OSError` on failure."""
    if file_status.is_dir(place) and not file_status.is_symlink(place):
        if os.getuid() != 0:
            store.make_folders_writable(place)  # the folders of artifacts are read-only
        safe_files.remove_tree(place, place.parent)
    else:
        place.unlink(missing_ok=True)


def remaining_paths(layout: settings.ServerDirectoryLayout) -> list[pathlib.Path]:
    """Return the paths that remain after leaving: the logs and the data of the server's roles."""
    return sorted(path for path in layout.root.iterdir() if path.name not in {lock.FILE, *staging.FOUND})


def _identity(layout: settings.ServerDirectoryLayout) -> authority.Identity:
    if not file_status.is_dir(layout.identity):
        raise errors.NotFoundError(f"no server found in {layout.root}", hint="pass the server's directory with --dir")
    return authority.Identity.load(disk.DirectoryDisk(layout.root))


def _send_leave(layout: settings.ServerDirectoryLayout, *, rehearse: bool) -> join_messages.LeaveResponse:
    identity = _identity(layout)
    public, signature = join_lines.sign_leave(identity.key_pem, identity.cluster, identity.server_id)
    request = join_messages.encode(join_messages.LeaveRequest(identity.server_id, public, signature, rehearse))
    claim = claims.read(layout.root, identity.server_id)
    carried = join_messages.encode(join_messages.RelayedRequest(identity.server_id, request, claim))
    code, answer = control_client.request_with_code(layout, identity.cluster, join_messages.LEAVE, carried)
    if code:
        raise _rejection_error(code, answer, identity)
    try:
        return msgspec.json.decode(answer, type=join_messages.LeaveResponse)
    except msgspec.DecodeError as error:
        raise errors.ProtocolError(
            f"cannot read the coordinator's response to the leave request: {redaction.reason(error)}"
        ) from error


def _rejection_error(code: str, answer: bytes, identity: authority.Identity) -> errors.TiercastError:
    elsewhere = f"or run `tiercast server expel {identity.server_id}` on another machine and delete this directory"
    if code == requests.LOST:
        return errors.UnknownOutcomeError(
            "the connection was lost before the coordinator responded",
            hint=f"run the command again, {elsewhere}",
        )
    if code in {requests.UNREACHABLE, requests.TIMED_OUT, errors.NoCoordinatorError.code}:
        return errors.NoCoordinatorError(
            "cannot notify the coordinator, because no coordinator is reachable",
            hint=f"try again later, {elsewhere}",
        )
    try:
        problem = msgspec.json.decode(answer, type=join_messages.Problem)
    except msgspec.DecodeError:
        problem = join_messages.Problem(detail=f"the coordinator rejected the request ({code})")
    kind = errors.RefusedError if code == errors.RefusedError.code else errors.NotAllowedError
    return kind(problem.detail, hint=problem.hint)


def _ask_agent(layout: settings.ServerDirectoryLayout, verb: str) -> bytes:
    code, answer = control_client.request_with_code(layout, _identity(layout).cluster, verb)
    if code:
        raise errors.NotAllowedError(f"the server agent rejected the request ({code})")
    return answer


def _status(layout: settings.ServerDirectoryLayout) -> _Status:
    return msgspec.json.decode(_ask_agent(layout, "status"), type=_Status)


def _wait_for_workers_to_stop(layout: settings.ServerDirectoryLayout) -> None:
    pause = threading.Event()
    deadline = stop_deadline.DrainAwareDeadline(layout.nodes, STOPS_S, clock.SystemClock().monotonic)
    while True:
        running = [node.node for node in _status(layout).nodes if node.state != "stopped"]
        if not running:
            return
        if deadline.has_passed():
            raise errors.TimedOutError(
                f"these worker processes did not stop: {wording.listing(running)}",
                hint=f"check their logs, or restart them with `tiercast server retry --dir {layout.quoted_root}`",
            )
        pause.wait(POLL_INTERVAL_S)
