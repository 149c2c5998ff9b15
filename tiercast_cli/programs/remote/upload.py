"""Uploads a file to the state directory of a role, for `tiercast cp`.

The server keeps what has arrived under the file's digest, so a later session or command resumes from there.
"""

import hashlib
import os
import pathlib
import stat
from typing import BinaryIO

import msgspec

from tiercast import errors
from tiercast.api import exec_messages, remote
from tiercast.common import redaction, units
from tiercast_cli.console import session
from tiercast_cli.programs.remote import progress, sessions


def upload(console: session.Session, source: str, destination: tuple[str, str], on: str, timeout_s: float) -> None:
    """Copy a local file to a path of a role."""
    role, path = destination
    try:
        if source == "-" or not stat.S_ISREG(pathlib.Path(source).stat().st_mode):
            raise errors.UsageError(
                f"the source {source[:80]!r} is not a regular file",
                hint="copy one file at a time; to send a stream, use `tiercast exec -i`",
            )
        with pathlib.Path(source).open("rb") as file:
            digest = hashlib.file_digest(file, "sha256").hexdigest()
            name, size_bytes = pathlib.Path(source).name, file.tell()
            mode = os.fstat(file.fileno()).st_mode & 0o777
            request = remote.Put(
                id="", role=role, path=path, name=name, size=size_bytes, digest=digest, on=on, mode=mode
            )
            view = Upload(console, request, file, timeout_s).perform()
    except OSError as error:
        raise errors.TiercastError(f"cannot read {source}: {redaction.reason(error)}") from None
    console.message(f"copied {source} to {role}:{view.detail} on {view.server} ({units.format_size(size_bytes)})")


class Upload:
    """Sends a file over as many sessions as it takes."""

    def __init__(self, console: session.Session, request: remote.Put, file: BinaryIO, timeout_s: float) -> None:
        self._console, self._client, self._request, self._file = console, console.client(), request, file
        self._progress = progress.Progress(console, request.name, timeout_s)
        self._done_bytes = 0

    def perform(self) -> remote.Session:
        """Complete the upload, and return the last state of its session."""
        while (view := self._attempt()).state != exec_messages.SUCCEEDED:
            if view.state == exec_messages.CHANGED:
                raise self._file_changed_error()
            if view.state not in progress.INTERRUPTED or view.detail == exec_messages.TAKEN_OVER:
                raise progress.unresumable_session_error(view, f"copy to {self._request.role}:{self._request.path} on")
            self._progress.check_timeout(view.server, self._done_bytes)
            self._console.sleep(progress.RETRY_S)
        return view

    def _file_changed_error(self) -> errors.TiercastError:
        return errors.ConflictError(
            f"{self._request.name} has changed during the copy, so the destination was not replaced",
            hint="copy it when nothing writes to it",
        )

    def _open(self, api: sessions.Sessions) -> remote.Session:
        return self._progress.open(api, "put", msgspec.structs.replace(self._request, id=api.id))

    def _attempt(self) -> remote.Session:
        api, offset, is_closed = sessions.Sessions(self._console, self._client), 0, False
        view = self._open(api)
        try:
            while view.state == exec_messages.RUNNING:
                if not is_closed:
                    before, (offset, is_closed) = offset, self._send(api, view.server, offset)
                    if offset > before:
                        continue
                (view,) = api.read({view.server: 0}, wait_s=sessions.WAIT_S if is_closed else 0.0)
                if not view.connected:
                    self._progress.check_timeout(view.server, offset)
        finally:
            api.stop_if_running(view, 0)
        return view

    def _send(self, api: sessions.Sessions, server: str, offset: int) -> tuple[int, bool]:
        """Send the part at `offset`. Return the server's new offset, and whether it takes no more."""
        size_bytes = self._request.size
        self._file.seek(offset)
        wanted_bytes = min(api.part_bytes, size_bytes - offset)
        if len(data := self._file.read(wanted_bytes)) < wanted_bytes:
            raise self._file_changed_error()
        accepted = api.send([server], offset, data, last=offset + len(data) == size_bytes).get(server)
        if accepted is None:
            return offset, False
        if accepted.offset > offset + len(data):
            self._console.message(f"resuming after {units.format_size(accepted.offset)}")
        if accepted.offset > offset:
            self._done_bytes = accepted.offset
            self._progress.advance(accepted.offset, size_bytes)
        return accepted.offset, accepted.closed
