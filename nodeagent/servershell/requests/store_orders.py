"""Carries out the coordinator's signed instructions (orders) to copy its store to this server, or to delete this
server's copy.

- A separate process (`coordinator.runtime.store.receive`) makes the copy. That process survives a restart of the
  server agent.
- Each order can be used only once, and becomes invalid when the server agent restarts.
- Nothing is deleted while a coordinator (role type `mic`) is running or placed on this server.
"""

import contextlib
import functools
import os
import pathlib
import shutil
import sys
from typing import Final

import anyio
import anyio.to_thread
import msgspec

from nodeagent.servershell import core
from nodeagent.supervision import machine
from tiercast import errors
from tiercast.common import redaction, settings
from tiercast_core import effects
from tiercast_core.document import core_params
from tiercast_core.host import file_status, logs, ticks
from tiercast_core.propagation.protocol import orders

ORDER: Final = "store.order"
PROBLEM_FILE: Final = "store.said"
PROCESS: Final = "store.process"
MODULE: Final = "coordinator.runtime.store.receive"
AGAIN_S: Final = 2.0
_TRACES: Final = (
    ORDER,
    PROBLEM_FILE,
    PROCESS,
    "store",
    "store.next",
    "store.late*",
    "store.before-*",
    "store.json",
    "snapshots",
    "identity/authority",
    "identity/seed",
)
"""The files that a coordinator leaves in a server's directory."""

_LOG = logs.Log("servershell")


class _StoredOrder(msgspec.Struct, frozen=True):
    """The content of the file `store.order`: the network addresses for the process that copies the coordinator's
    store to this server.
    """

    address: str
    parents: tuple[tuple[str, int], ...]


class StoreOrders:
    """Copies the coordinator's store to this server, or deletes the local copy, when the coordinator sends a signed
    instruction.
    """

    def __init__(self, layout: settings.ServerDirectoryLayout, shell: core.Shell, launcher: effects.Launcher) -> None:
        self._layout = layout
        self._shell = shell
        self._launcher = launcher
        self._turn = anyio.Lock()

    async def execute(self, order: orders.StoreOrder) -> bytes:
        """Carry out the coordinator's instruction to copy or delete the store. Return a message that says why the
        copy is not complete yet.
        """
        async with self._turn:
            if order.address:
                return await anyio.to_thread.run_sync(self._ensure_copy_running, order)
            if self._has_mic():
                raise errors.InUseError("the store cannot be removed while the coordinator runs on this server")
            await self._stop_process()
            await anyio.to_thread.run_sync(self._delete_store)
        return b""

    def _has_mic(self) -> bool:
        own, expanded = self._shell.admission, self._shell.expanded
        placed = () if own is None or expanded is None else expanded.by_server.get(own.name, ())
        plans = (
            one.planned if one.process.state is machine.State.STOPPED else one.planned or one.last_planned
            for one in self._shell.nodes.values()
        )
        running = filter(None, plans)  # a worker process that is still stopping may write to the store
        return any(one.type == core_params.MIC for one in (*placed, *(r for p in running for r in p.roles)))

    def _process(self) -> effects.ProcessId | None:
        """Return the running process that is copying the coordinator's store to this server, or None if there is
        none.
        """
        try:
            data = (self._layout.root / PROCESS).read_bytes()
            process = msgspec.json.decode(data, type=effects.ProcessId)
        except OSError, msgspec.DecodeError:
            return None
        return process if self._launcher.alive(process) else None

    def _ensure_copy_running(self, order: orders.StoreOrder) -> bytes:
        """Start copying the coordinator's store to this server, unless the same copy is already in progress. Return
        the last status message of the copying process. Raises `OSError` on failure.
        """
        root, running = self._layout.root, self._process()
        encoded = msgspec.json.encode(_StoredOrder(order.address, order.parents))
        if running is not None and (root / ORDER).read_bytes() == encoded:
            return _read(root / PROBLEM_FILE)
        if running is not None:
            self._launcher.kill(running, machine.SIGKILL, group=True)
        last_message = _read(root / PROBLEM_FILE)
        (root / PROBLEM_FILE).unlink(missing_ok=True)
        (root / ORDER).write_bytes(encoded)
        self._start()
        return last_message

    async def supervise(self) -> None:
        """Supervise the process that copies the coordinator's store to this server. Restart the process whenever it
        has exited, for example after a reboot.

        The restart cannot wait for a new instruction from the coordinator. Once the old store members have stopped,
        no coordinator can start until this copy is complete.
        """
        order = self._layout.root / ORDER
        while True:
            try:
                if file_status.exists(order):
                    async with self._turn:
                        if file_status.exists(order) and self._process() is None and not self._has_mic():
                            await anyio.to_thread.run_sync(self._start)
            except OSError as error:
                _LOG.warning("could not resume copying the store", reason=redaction.reason(error))
            await ticks.poll_until(functools.partial(os.access, str(order), os.F_OK), AGAIN_S)

    def _start(self) -> None:
        """Start the process that copies the store, and record it on disk. Raises `OSError` on failure."""
        root = self._layout.root
        process = self._launcher.spawn(
            effects.Command(
                argv=(sys.executable, "-P", "-m", MODULE, str(root)),
                environment={"PATH": "/usr/bin:/bin", "LANG": "C.UTF-8"},
                directory=str(root),
                log_path=str(self._layout.logs / "store-copy.log"),
            )
        )
        try:
            (root / PROCESS).write_bytes(msgspec.json.encode(process))
        except OSError:  # on a full disk it would not be found again, and each order would start another one
            self._launcher.kill(process, machine.SIGKILL, group=True)
            raise
        _LOG.info("copying the store", pid=process.pid)

    async def _stop_process(self) -> None:
        running = self._process()
        if running is not None:
            self._launcher.kill(running, machine.SIGKILL, group=True)
            await self._launcher.wait(running)

    def _delete_store(self) -> None:
        paths = [path for pattern in _TRACES for path in self._layout.root.glob(pattern)]
        for path in paths:
            _remove(path)
        if paths:  # the order is repeated for as long as another server has a copy
            _LOG.info("deleted the coordinator's data from this server")


def _read(file: pathlib.Path) -> bytes:
    with contextlib.suppress(OSError):
        return file.read_bytes()[:1000]
    return b""


def _remove(path: pathlib.Path) -> None:
    if file_status.is_dir(path):
        shutil.rmtree(path)
    else:
        path.unlink()
