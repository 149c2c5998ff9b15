"""Defines `tiercast cp`, which copies a file from the state directory of a role.

Invariants:

- The destination is replaced only by a complete copy whose digest equals that of the file on the server.
- The data that has arrived is kept beside the destination, so that a later command resumes from there.
"""

import contextlib
import fcntl
import hashlib
import os
import pathlib
from collections.abc import Iterator
from typing import BinaryIO

import click
import msgspec

from coordinator import errors
from coordinator.apitypes import remote
from coordinator.cli import exits, interrupts, options, session
from coordinator.cli.commands.remote import sessions
from coordinator.client import api_client
from coordinator.host import durations, transfer_rate, yes_option
from coordinator.support import exec_messages, redaction, units

PARTIAL = ".tiercast-partial"
OVERLAP_BYTES = 1024  # fetched again when a copy resumes, to notice early that the file is another one
RESTARTS = 2
RETRY_S = 3.0
PROGRESS_S, LOGGED_PROGRESS_S = 0.2, 5.0
_INTERRUPTED = frozenset({exec_messages.OFFLINE, exec_messages.UNKNOWN, exec_messages.STOPPED})


@click.command(
    name="cp",
    epilog=options.examples(
        "tiercast cp b002-backup:dump.sql .", "tiercast cp b002-shop:reports/today.csv b002.csv --timeout 2h"
    ),
)
@click.argument("source", metavar="ROLE:PATH")
@click.argument("destination")
@click.option("--on", default="", metavar="SERVER", help="Copy from the role's instance on this server.")
@click.option("--timeout", type=options.Duration(), default="10m", show_default=True, metavar="DURATION",
              help="Give up if the server is unreachable for this long during the copy.")  # fmt: skip
@options.system
@yes_option.accepted
def copy(*, source: str, destination: str, on: str, timeout: float) -> int:
    """Copy a file from the state directory of a role to this machine.

    PATH is relative to the role's state directory, and DESTINATION is a file or an existing directory. The copy resumes
    after the line was cut. If the command is interrupted, run it again to resume.
    """
    role, colon, path = source.partition(":")
    if not (role and colon) or "/" in role:
        raise errors.UsageError(
            f"the source {source[:80]!r} must have the form ROLE:PATH",
            hint="files can only be copied from a server",
        )
    console = session.current()
    target = _target(destination, pathlib.PurePosixPath(path).name)
    request = remote.Open(id="", role=role, path=path, on=on)
    try:
        with _partial(target) as file, interrupts.interruptible():
            size = Copy(console, console.client(), request, file, timeout).perform()
            os.fsync(file.fileno())
            pathlib.Path(file.name).replace(target)
    except OSError as error:
        raise errors.TiercastError(f"cannot write {target}: {redaction.reason(error)}") from None
    console.message(f"copied {source} to {target} ({units.written_size(size)})")
    return exits.Exit.OK


def _target(destination: str, name: str) -> pathlib.Path:
    target = pathlib.Path(destination)
    if destination in {"", "-"} or (destination.endswith("/") and not os.path.isdir(target)):  # noqa: PTH112 never raises
        raise errors.UsageError(
            f"the destination {destination[:80]!r} must be a file or an existing directory"
        )
    if os.path.isdir(target):  # noqa: PTH112 as above
        target /= name if name not in {"", ".."} else "state"
    if os.path.exists(target) and not os.path.isfile(target):  # noqa: PTH110, PTH113 as above
        raise errors.UsageError(f"the destination {target} is not a regular file")
    return target


@contextlib.contextmanager
def _partial(target: pathlib.Path) -> Iterator[BinaryIO]:
    """Open and lock the file that collects the data. The file is removed if it stays empty."""
    path = target.with_name(target.name + PARTIAL)
    with open(path, "a+b", opener=lambda name, flags: os.open(name, flags | os.O_NOFOLLOW, 0o600)) as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise errors.ConflictError(f"another command is copying to {target}") from None
        try:
            yield file
        finally:
            if not os.fstat(file.fileno()).st_size:
                path.unlink(missing_ok=True)


class Copy:
    """Appends a server's file to a partial copy, over as many sessions as it takes."""

    def __init__(
        self,
        console: session.Session,
        client: api_client.Client,
        request: remote.Open,
        file: BinaryIO,
        timeout_s: float,
    ) -> None:
        self._console, self._client, self._request = console, client, request
        self._file, self._timeout_s = file, timeout_s
        self._source = f"{request.role}:{request.path}"
        self._rate = transfer_rate.Rate()
        self._shown_at = console.clock.monotonic()
        self._heard_at: float | None = None

    def perform(self) -> int:
        """Complete the copy, and return its size."""
        if self._size:
            self._console.message(f"resuming after {units.written_size(self._size)}")
        restarts = 0
        while True:
            view = self._attempt()
            if view.state == exec_messages.SUCCEEDED and view.digest == self._digest():
                return self._size
            if view.state in {exec_messages.SUCCEEDED, exec_messages.CHANGED}:
                self._file.truncate(0)
                if (restarts := restarts + 1) > RESTARTS:
                    raise errors.ConflictError(
                        f"{self._source} keeps changing", hint="copy it when nothing writes to it"
                    )
                self._console.message(f"{self._source} has changed, so the copy starts again")
            elif view.state in _INTERRUPTED:
                self._check_patience(view)
                self._console.sleep(RETRY_S)
            else:
                failure = (
                    errors.NotAllowedError if view.state == exec_messages.FORBIDDEN else errors.TiercastError
                )
                raise failure(f"cannot copy {self._source} from {view.server}: {view.detail}")

    @property
    def _size(self) -> int:
        return self._file.seek(0, os.SEEK_END)

    def _digest(self) -> str:
        self._file.seek(0)
        return hashlib.file_digest(self._file, "sha256").hexdigest()  # type: ignore[arg-type]  # a buffered file

    def _attempt(self) -> remote.Session:
        """Copy during one session, and return its last state."""
        api, offset = sessions.Sessions(self._console, self._client), max(0, self._size - OVERLAP_BYTES)
        self._file.seek(offset)
        overlap = self._file.read()
        view = self._open(api, offset)
        try:
            while view.state == exec_messages.RUNNING:
                (view,) = api.read({view.server: offset})
                if view.data[: len(overlap)] != overlap[: len(view.data)]:
                    return remote.Session(view.server, exec_messages.CHANGED)
                self._file.write(view.data[len(overlap) :])
                self._file.flush()
                offset, overlap = offset + len(view.data), overlap[len(view.data) :]
                if view.connected and view.size and view.state not in _INTERRUPTED:
                    self._heard_at = self._console.clock.monotonic()
                elif not view.connected:
                    self._check_patience(view)
                self._show_progress(view)
        finally:
            if view.state == exec_messages.RUNNING:
                with contextlib.suppress(errors.TiercastError):
                    api.read({view.server: offset}, stop=True)
        return view

    def _open(self, api: sessions.Sessions, offset: int) -> remote.Session:
        request = msgspec.structs.replace(self._request, id=api.id, offset=offset)
        try:
            (view,) = api.post("open", request).as_(remote.Sessions).sessions
        except errors.TiercastError as error:
            if self._heard_at is None or api_client.code_of(error) not in errors.TEMPORARY:
                raise
            return remote.Session("the coordinator", exec_messages.OFFLINE)
        return view

    def _check_patience(self, view: remote.Session) -> None:
        """Raise `UnreachableError` if the server was never reached, or has been unreachable for too long."""
        if self._heard_at is None:
            raise errors.UnreachableError(
                f"{view.server} is offline", hint="try again when the server is online"
            )
        if self._console.clock.monotonic() - self._heard_at > self._timeout_s:
            raise errors.UnreachableError(
                f"{view.server} has been unreachable for {durations.written(self._timeout_s)}",
                hint=f"run the command again to resume after {units.written_size(self._size)}",
            )
        self._rate = transfer_rate.Rate()
        self._show(f"{units.written_size(self._size)} copied; waiting for {view.server}")

    def _show_progress(self, view: remote.Session) -> None:
        if view.connected and view.size and view.state == exec_messages.RUNNING:
            done = self._size
            rate = self._rate.text(done, view.size, self._console.clock.monotonic())
            amount = (
                f"{units.written_size(done)} of {units.written_size(view.size)} ({100 * done // view.size}%)"
            )
            self._show(f"{amount}, {rate}" if rate else amount)

    def _show(self, text: str) -> None:
        now = self._console.clock.monotonic()
        if now - self._shown_at >= (PROGRESS_S if self._console.terminal else LOGGED_PROGRESS_S):
            self._shown_at = now
            self._console.progress(f"{self._source}: {text}")
