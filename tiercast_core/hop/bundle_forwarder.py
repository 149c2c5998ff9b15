"""Delivers an imported bundle to a server agent or a site relay, at a site that gets its configuration from bundle
files instead of from the coordinator.

The server agent and the site relay each have one `BundleForwarder`. These forwarders use these files:

- `bundle/incoming` is a bundle that `tiercast server import` has asked the server agent to verify.
- `bundle/current` is the last bundle that the server agent has accepted.
- `bundle/acks-NAME` contains the acks that the server agent or the relay has collected. The receipt for the import
  is built from these files.
- `bundle/jobs-NAME` contains the job reports of the same servers. `tiercast server import` requests new reports by
  deleting these files.

Each forwarder verifies the current bundle itself. If there is no current bundle, the forwarder does nothing.
"""

import functools
import os
import pathlib
from collections.abc import Awaitable, Callable, Iterable

import anyio
import anyio.to_thread
import msgspec

from tiercast import errors
from tiercast.api import job_messages
from tiercast.common import redaction
from tiercast_core import names
from tiercast_core.host import disk, logs, ticks
from tiercast_core.propagation import bundles
from tiercast_core.propagation.child import object_verifier
from tiercast_core.propagation.parent import requests
from tiercast_core.propagation.protocol import join_messages, messages
from tiercast_core.trust import secret_transfer

INCOMING, CURRENT, ACKS = "bundle/incoming", "bundle/current", "bundle/acks-"
JOBS = "bundle/jobs-"
JOBS_S = 5.0  # a server on the same network that takes longer is left out
IDLE_S, BUSY_S = 2.0, 0.25

JobReports = dict[names.ServerId, job_messages.Report]

_LOG = logs.Log("bundle")


class Receiver(msgspec.Struct, frozen=True):
    """The interface of a server agent or site relay through which a `BundleForwarder` delivers an imported bundle."""

    name: str
    server_id: names.ServerId
    current_intake: Callable[[], object_verifier.Verifier]
    perform: Callable[[list[object_verifier.Output]], None]
    rows: Callable[[], Iterable[messages.Row]]
    adopt_keys: Callable[[bytes, float], Awaitable[bool]]
    job_report: Callable[[names.ServerId], Awaitable[job_messages.Report | None]]
    """Returns the job report of one of the servers in `rows`, or None if the server does not provide one."""
    owns_file: bool = False
    """Whether the receiver deletes the bundle once it has a newer configuration."""


class BundleForwarder:
    """Passes the most recently imported bundle to a server agent or site relay (the receiver), and saves the
    receiver's acks to disk.
    """

    def __init__(self, server_directory: pathlib.Path, receiver: Receiver) -> None:
        self.bundle: bundles.Bundle | None = None
        """The most recently imported bundle, or None if there is none or the receiver already has a newer
        configuration.
        """
        self._root = server_directory
        self._receiver = receiver
        self._file: tuple[int, int] | None = None
        self._written: tuple[messages.Row, ...] | None = None
        self._keys = b""
        """The bundle's published keys, until they have been adopted."""
        self._wake = anyio.Event()

    async def adopt(self) -> tuple[str, bytes]:
        """Verify the bundle that `tiercast server import` has supplied, and make it the server's current bundle.

        On failure, return an error code and an error message. On success, return an empty code and the bundle's
        encoded metadata, which is the bundle without its signed objects, documents, secrets and published keys.
        """
        try:
            bundle = await self._read(INCOMING)
            (self._root / INCOMING).replace(self._root / CURRENT)  # not in a thread, because `_step` may delete it
        except errors.TiercastError as error:
            return error.code, error.message.encode()
        except OSError as error:
            return errors.DamagedError.code, redaction.reason(error).encode()
        self._wake.set()
        return "", msgspec.msgpack.encode(msgspec.structs.replace(bundle, objects=(), bodies=(), secrets={}, keys=b""))

    def answer(self, verb: str, request: bytes) -> bytes | None:
        """Use the imported bundle to answer a server's request for a secret, in place of the coordinator. Return
        None for any other kind of request, or if the bundle does not contain the response.
        """
        if self.bundle is None or verb != requests.SECRET:
            return None
        try:
            cluster = self._receiver.current_intake().keyring.cluster
            wanted, _signer = secret_transfer.verify_request(cluster, join_messages.decode_relayed(request).body)
        except errors.TiercastError:
            return None
        return self.bundle.secrets.get(wanted.key)

    async def run(self) -> None:
        """Deliver the imported bundle to the server agent or site relay, and save the resulting acks. Repeat both
        steps until the task is cancelled.
        """
        has_file = functools.partial(os.access, str(self._root / CURRENT), os.F_OK)
        while True:
            self._wake = anyio.Event()
            try:
                await self._step()
            except (OSError, errors.TiercastError) as error:
                _LOG.info("the imported bundle is not used", reason=redaction.reason(error))
            if self.bundle is None:
                await ticks.poll_until(has_file, IDLE_S, self._wake)
            else:
                await ticks.wait(self._wake, BUSY_S)

    async def _read(self, name: str) -> bundles.Bundle:
        data = await anyio.to_thread.run_sync((self._root / name).read_bytes)
        receiver = self._receiver.current_intake()
        bundle = await anyio.to_thread.run_sync(bundles.verify, data, receiver.keyring)
        bundles.check_applicable(bundle, receiver, self._receiver.server_id)
        return bundle

    async def _step(self) -> None:
        try:
            status = (self._root / CURRENT).stat()
        except FileNotFoundError:
            self.bundle = None
            return
        is_new = self._file != (status.st_ino, status.st_mtime_ns)
        if is_new:
            self._file, self.bundle, self._written = (status.st_ino, status.st_mtime_ns), None, None
            self.bundle = await self._read(CURRENT)
            self._keys = self.bundle.keys
        receiver = self._receiver.current_intake()
        if self.bundle is None or receiver.content.numbers.target > self.bundle.serial:
            if self.bundle is not None and self._receiver.owns_file and not is_new:
                (
                    self._root / CURRENT
                ).unlink()  # otherwise a server that loses its configuration cache would go back to the bundle
            self.bundle = None
            return
        if is_new or not bundles.is_processed(self.bundle, receiver):
            self._receiver.perform(bundles.feed_to_verifier(self.bundle, receiver))
        elif self._keys:
            keys, self._keys = self._keys, b""  # keys that cause an error are not tried again
            if not await self._receiver.adopt_keys(keys, self.bundle.created):
                self._keys = keys
        rows = tuple(self._receiver.rows())
        if rows != self._written:
            self._written = rows
            files = disk.DirectoryDisk(self._root)
            await anyio.to_thread.run_sync(files.write, ACKS + self._receiver.name, msgspec.msgpack.encode(rows))
        if not (self._root / (JOBS + self._receiver.name)).exists():
            await self._save_job_reports(row.server for row in rows)

    async def _save_job_reports(self, servers: Iterable[names.ServerId]) -> None:
        reports: JobReports = {}

        async def fetch(server: names.ServerId) -> None:
            if (report := await self._receiver.job_report(server)) is not None and report.jobs:
                reports[server] = report

        with anyio.move_on_after(JOBS_S):
            async with anyio.create_task_group() as tasks:
                for server in servers:
                    tasks.start_soon(fetch, server)
        files, name = disk.DirectoryDisk(self._root), JOBS + self._receiver.name
        await anyio.to_thread.run_sync(files.write, name, msgspec.msgpack.encode(reports))


def newest_acks(server_directory: pathlib.Path) -> dict[names.ServerId, messages.AckState]:
    """Return the newest ack of each server, from the ack files that the local server agent and site relay have
    saved after a bundle import.
    """
    files, acks = disk.DirectoryDisk(server_directory), dict[names.ServerId, messages.AckState]()
    for name in files.names(ACKS):
        for row in msgspec.msgpack.decode(files.read(name) or b"\x90", type=tuple[messages.Row, ...]):
            if row.ack is not None and (row.server not in acks or row.ack.epoch > acks[row.server].epoch):
                acks[row.server] = row.ack
    return acks
