"""Follows MIC's signed orders about its store: copy it to this server, or drop what is here of MIC.

The copy is a process of its own (`coordinator.runtime.store.receive`), which outlives this one and is found again. Laws: an order
counts once, for this run of the ServerShell; nothing is dropped while a role `mic` runs here or is placed here.
"""

import contextlib
import pathlib
import shutil
import sys
from typing import Final

import anyio
import anyio.to_thread
import msgspec

from coordinator import effects, errors
from coordinator.config import core_params
from coordinator.host import logs, settings
from coordinator.propagation.parent import requests
from coordinator.propagation.protocol import orders
from coordinator.support import redaction
from nodeagent.servershell import core
from nodeagent.supervision import machine

ORDER: Final = "store.order"
SAID: Final = "store.said"
PROCESS: Final = "store.process"
MODULE: Final = "coordinator.runtime.store.receive"
AGAIN_S: Final = 2.0
_TRACES: Final = (ORDER, SAID, PROCESS, "store", "store.next", "store.late*", "store.before-*", "store.json", "snapshots",
    "identity/authority", "identity/seed")  # fmt: skip
"""What MIC leaves on a server, below its directory."""

_LOG = logs.Log("servershell")


class _Written(msgspec.Struct, frozen=True):
    """The order's file."""

    address: str
    parents: tuple[tuple[str, int], ...]


class StoreOrders:
    """Those of one server."""

    def __init__(
        self, layout: settings.Layout, shell: core.Shell, launcher: effects.Launcher, clock: effects.Clock
    ) -> None:
        self._layout = layout
        self._shell = shell
        self._launcher = launcher
        self._clock = clock
        self._orders = orders.Orders()
        self._turn = anyio.Lock()

    async def answer(self, asked: requests.Asked) -> tuple[str, bytes]:
        """(code, what keeps the copy from its end)."""
        shell = self._shell
        try:
            boot = shell.status(self._clock.monotonic()).boot
            order = self._orders.store(asked.data, shell.intake.keyring, shell.me.server_id, boot)
            async with self._turn:
                if order.address:
                    return "", await anyio.to_thread.run_sync(self._copy, order)
                if self._has_mic():
                    raise errors.InUseError("mic runs on this server")
                await self._end()
                await anyio.to_thread.run_sync(self._drop)
        except errors.TiercastError as refused:
            return refused.code, refused.message.encode()
        except OSError as wrong:
            return "refused", redaction.reason(wrong).encode()
        return "", b""

    def _has_mic(self) -> bool:
        own, expanded = self._shell.admission, self._shell.expanded
        placed = () if own is None or expanded is None else expanded.by_server.get(own.name, ())
        running = (one.planned for one in self._shell.nodes.values() if one.planned is not None)
        return any(one.type == core_params.MIC for one in (*placed, *(r for p in running for r in p.roles)))

    def _process(self) -> effects.ProcessId | None:
        """The running copy."""
        try:
            data = (self._layout.root / PROCESS).read_bytes()
            process = msgspec.json.decode(data, type=effects.ProcessId)
        except (OSError, msgspec.DecodeError):
            return None
        return process if self._launcher.alive(process) else None

    def _copy(self, order: orders.StoreOrder) -> bytes:
        """Start it unless it runs; returns its last word. Raises `OSError`."""
        root, running = self._layout.root, self._process()
        written = msgspec.json.encode(_Written(order.address, order.parents))
        if running is not None and (root / ORDER).read_bytes() == written:
            return _read(root / SAID)
        if running is not None:
            self._launcher.kill(running, machine.SIGKILL, group=True)
        said = _read(root / SAID)
        (root / SAID).unlink(missing_ok=True)
        (root / ORDER).write_bytes(written)
        self._start()
        return said

    async def keep(self) -> None:
        """Go on with a copy whose process has ended, as with the machine: once the group of the store has ended there is
        no MIC that could order it again, and the next one waits for it.
        """
        while True:
            async with self._turn:
                try:
                    ordered = (self._layout.root / ORDER).exists()
                    if ordered and self._process() is None and not self._has_mic():
                        await anyio.to_thread.run_sync(self._start)
                except OSError as wrong:
                    _LOG.warning("copy of the store not continued", reason=redaction.reason(wrong))
            await anyio.sleep(AGAIN_S)

    def _start(self) -> None:
        """Raises `OSError`."""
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
        _LOG.info("copies the store", pid=process.pid)

    async def _end(self) -> None:
        running = self._process()
        if running is not None:
            self._launcher.kill(running, machine.SIGKILL, group=True)
            await self._launcher.wait(running)

    def _drop(self) -> None:
        for pattern in _TRACES:
            for found in self._layout.root.glob(pattern):
                _remove(found)
        _LOG.info("nothing of MIC is left here")


def _read(file: pathlib.Path) -> bytes:
    with contextlib.suppress(OSError):
        return file.read_bytes()[:1000]
    return b""


def _remove(found: pathlib.Path) -> None:
    if found.is_dir():
        shutil.rmtree(found)
    else:
        found.unlink()
