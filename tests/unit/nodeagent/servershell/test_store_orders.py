"""Tests how the server agent copies the coordinator's store to its own server."""

import errno
import pathlib
from types import SimpleNamespace
from typing import Any

import anyio
import pytest

from nodeagent.servershell.requests import store_orders
from nodeagent.supervision import machine
from tests.support import conditions
from tiercast import errors
from tiercast.common import settings
from tiercast_core import effects, names
from tiercast_core.propagation.protocol import orders

COPY = effects.ProcessId(7, 1, "boot")


class Launcher:
    def __init__(self) -> None:
        self.running: list[effects.ProcessId] = []

    def spawn(self, _command: effects.Command) -> effects.ProcessId:
        self.running.append(COPY)
        return COPY

    def alive(self, process: effects.ProcessId) -> bool:
        return process in self.running

    def kill(self, process: effects.ProcessId, _signal: int, *, group: bool) -> None:
        assert group
        self.running.remove(process)


def test_copy_that_could_not_be_rediscovered_is_stopped(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    launcher: Any = Launcher()
    copies = store_orders.StoreOrders(settings.ServerDirectoryLayout(tmp_path), None, launcher)  # type: ignore[arg-type]
    order = orders.StoreOrder(names.ServerId("s1"), 1, (1, 1), "10.1.0.1", (("10.1.0.2", 7401),))
    write = pathlib.Path.write_bytes

    def full(path: pathlib.Path, data: bytes) -> int:
        if path.name == store_orders.PROCESS:
            raise OSError(errno.ENOSPC, "No space left on device")
        return write(path, data)

    with monkeypatch.context() as patch:
        patch.setattr(pathlib.Path, "write_bytes", full)
        with pytest.raises(OSError, match="No space"):
            copies._ensure_copy_running(order)
    assert launcher.running == []
    copies._ensure_copy_running(order)
    copies._ensure_copy_running(order)
    assert launcher.running == [COPY], "the second order finds it"


@pytest.mark.anyio
async def test_copy_resumes_after_a_machine_crash_without_a_coordinator(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    launcher: Any = Launcher()
    copies = store_orders.StoreOrders(settings.ServerDirectoryLayout(tmp_path), None, launcher)  # type: ignore[arg-type]
    monkeypatch.setattr(store_orders, "AGAIN_S", 0.001)
    has_mic = [False]
    monkeypatch.setattr(copies, "_has_mic", lambda: has_mic[0])
    copies._ensure_copy_running(orders.StoreOrder(names.ServerId("s1"), 1, (1, 1), "10.1.0.1", (("10.1.0.2", 7401),)))
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(copies.supervise)
        launcher.running.clear()
        await conditions.eventually(lambda: launcher.running)
        tasks.cancel_scope.cancel()
    has_mic[0] = True
    launcher.running.clear()
    with anyio.move_on_after(0.02):
        await copies.supervise()
    assert launcher.running == [], "mic runs here"


@pytest.mark.anyio
async def test_the_store_is_not_deleted_while_the_coordinator_is_still_stopping(
    tmp_path: pathlib.Path,
) -> None:
    plan = SimpleNamespace(roles=[SimpleNamespace(type="mic")])
    worker = SimpleNamespace(planned=None, last_planned=plan, process=SimpleNamespace(state=machine.State.STOPPING))
    shell: Any = SimpleNamespace(admission=None, expanded=None, nodes={"mic2": worker})
    launcher: Any = Launcher()
    copies = store_orders.StoreOrders(settings.ServerDirectoryLayout(tmp_path), shell, launcher)
    delete = orders.StoreOrder(names.ServerId("s1"), 1, (1, 1), "", ())
    (tmp_path / "store").mkdir()
    with pytest.raises(errors.InUseError):
        await copies.execute(delete)
    assert (tmp_path / "store").exists()
    worker.process.state = machine.State.STOPPED
    await copies.execute(delete)
    assert not (tmp_path / "store").exists()
