"""Defines `tiercast cp`, and downloads a file from the state directory of a role.

Invariants of a download:

- The destination is replaced only by a complete copy whose digest equals that of the file on the server.
- The data that has arrived is kept beside the destination, so that a later command resumes from there.
"""

import contextlib
import fcntl
import hashlib
import io
import os
import pathlib
from collections.abc import Iterator
from typing import BinaryIO, cast

import click
import msgspec

from tiercast import errors
from tiercast.api import exec_messages, remote
from tiercast.common import redaction, units
from tiercast.connection import api_client
from tiercast_cli.console import exits, interrupts, options, session, yes_option
from tiercast_cli.programs.remote import progress, sessions, upload

PARTIAL = ".tiercast-partial"
OVERLAP_BYTES = 1024  # fetched again when a copy resumes, to notice early that the file is another one
RESTARTS = 2


@click.command(
    name="cp",
    epilog=options.examples(
        "tiercast cp b002-backup:dump.sql .",
        "tiercast cp b002-shop:reports/today.csv b002.csv --timeout 2h",
        "tiercast cp prices.csv b002-shop:import/",
    ),
)
@click.argument("source")
@click.argument("destination")
@click.option("--on", default="", metavar="SERVER", help="Use the role's instance on this server.")
@click.option("--timeout", type=options.Duration(), default="10m", show_default=True, metavar="DURATION",
              help="Give up if the server is unreachable for this long during the copy.")  # fmt: skip
@options.system
@yes_option.accepted
def copy(*, source: str, destination: str, on: str, timeout: float) -> int:
    """Copy a file from or to the state directory of a role.

    Write SOURCE or DESTINATION as ROLE:PATH, where PATH is relative to the role's state directory. DESTINATION is a
    file or a directory. The copy resumes after the line was cut. If the command is interrupted, run it again to resume.
    """
    console = session.current()
    if (place := _parse_role_path(source)) is None:
        if (place := _parse_role_path(destination)) is None:
            raise errors.UsageError(
                "either the source or the destination must have the form ROLE:PATH",
                hint="for example, `tiercast cp prices.csv b002-shop:import/`",
            )
        with interrupts.interruptible():
            upload.upload(console, source, place, on, timeout)
        return exits.Exit.OK
    role, path = place
    target = _target(destination, pathlib.PurePosixPath(path).name)
    request = remote.Open(id="", role=role, path=path, on=on)
    try:
        with _open_partial_file(target) as file, interrupts.interruptible():
            size = ResumableDownload(console, console.client(), request, file, timeout).perform()
            os.fsync(file.fileno())
            pathlib.Path(file.name).replace(target)
    except OSError as error:
        raise errors.TiercastError(f"cannot write {target}: {redaction.reason(error)}") from None
    console.message(f"copied {source} to {target} ({units.format_size(size)})")
    return exits.Exit.OK


def _parse_role_path(text: str) -> tuple[str, str] | None:
    role, colon, path = text.partition(":")
    return (role, path) if role and colon and "/" not in role else None


def _target(destination: str, name: str) -> pathlib.Path:
    target = pathlib.Path(destination)
    if destination in {"", "-"} or (destination.endswith("/") and not os.path.isdir(target)):  # noqa: PTH112 never raises
        raise errors.UsageError(f"the destination {destination[:80]!r} must be a file or an existing directory")
    if os.path.isdir(target):  # noqa: PTH112 as above
        target /= name if name not in {"", ".."} else "state"
    if os.path.exists(target) and not os.path.isfile(target):  # noqa: PTH110, PTH113 as above
        raise errors.UsageError(f"the destination {target} is not a regular file")
    return target


@contextlib.contextmanager
def _open_partial_file(target: pathlib.Path) -> Iterator[BinaryIO]:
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


class ResumableDownload:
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
        self._file = file
        self._source = f"{request.role}:{request.path}"
        self._progress = progress.Progress(console, self._source, timeout_s)

    def perform(self) -> int:
        """Complete the copy, and return its size."""
        if self._size:
            self._console.message(f"resuming after {units.format_size(self._size)}")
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
            elif view.state in progress.INTERRUPTED:
                self._progress.check_timeout(view.server, self._size)
                self._console.sleep(progress.RETRY_S)
            else:
                raise progress.unresumable_session_error(view, f"copy {self._source} from")

    @property
    def _size(self) -> int:
        return self._file.seek(0, os.SEEK_END)

    def _digest(self) -> str:
        self._file.seek(0)
        return hashlib.file_digest(cast("io.BufferedIOBase", self._file), "sha256").hexdigest()

    def _attempt(self) -> remote.Session:
        """Copy during one session, and return its last state."""
        api, offset = sessions.Sessions(self._console, self._client), max(0, self._size - OVERLAP_BYTES)
        self._file.seek(offset)
        overlap = self._file.read()
        view = self._progress.open(api, "open", msgspec.structs.replace(self._request, id=api.id, offset=offset))
        try:
            while view.state == exec_messages.RUNNING:
                (view,) = api.read({view.server: offset})
                if view.data[: len(overlap)] != overlap[: len(view.data)]:
                    return remote.Session(view.server, exec_messages.CHANGED)
                self._file.write(view.data[len(overlap) :])
                self._file.flush()
                offset, overlap = offset + len(view.data), overlap[len(view.data) :]
                if view.connected and view.size and view.state not in progress.INTERRUPTED:
                    self._progress.advance(self._size, view.size)
                elif not view.connected:
                    self._progress.check_timeout(view.server, self._size)
        finally:
            api.stop_if_running(view, offset)
        return view
