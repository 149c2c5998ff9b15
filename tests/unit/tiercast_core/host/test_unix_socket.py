"""The file of a listening socket may be removed: it comes back, and whoever is connected notices nothing."""

import pathlib
import shutil
import socket

import anyio
import anyio.abc
import pytest

from tests.support import conditions
from tiercast_core.host import lock, unix_socket

pytestmark = pytest.mark.anyio


async def echo(stream: anyio.abc.SocketStream) -> None:
    async with stream:
        async for data in stream:
            await stream.send(data)


async def connected(path: str) -> anyio.abc.SocketStream:
    return await conditions.eventually(lambda: anyio.connect_unix(path), ignoring=(OSError,))


async def test_it_comes_back_with_its_folder_and_open_connections_go_on(tmp_path: pathlib.Path) -> None:
    folder = tmp_path / "run"
    path = str(folder / "a.sock")
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(unix_socket.serve, path, echo)
        first = await connected(path)
        shutil.rmtree(folder)
        folder.write_text("in the way", encoding="utf-8")
        await anyio.sleep(unix_socket.CHECK_INTERVAL_S * 1.5)
        folder.unlink()
        second = await connected(path)
        for stream in (first, second):
            await stream.send(b"hello")
            assert await stream.receive() == b"hello"
            await stream.aclose()
        assert folder.stat().st_mode & 0o777 == 0o700
        assert [one.stat().st_mode & 0o777 for one in folder.iterdir()] == [0o600]
        await anyio.wait_all_tasks_blocked()
        tasks.cancel_scope.cancel()
    assert not unix_socket.file_exists(path)


async def test_a_command_waits_only_where_a_program_holds_the_directory(tmp_path: pathlib.Path) -> None:
    path = str(tmp_path / "a.sock")
    with socket.socket(socket.AF_UNIX) as nobody, pytest.raises(FileNotFoundError):
        unix_socket.connect(nobody, path, tmp_path)
    with lock.DirectoryLock(tmp_path), socket.socket(socket.AF_UNIX) as waiting:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(listen_late, path)
            await anyio.to_thread.run_sync(unix_socket.connect, waiting, path, tmp_path)
            tasks.cancel_scope.cancel()
    assert lock.holder_pid(tmp_path) is None


async def listen_late(path: str) -> None:
    await anyio.sleep(unix_socket.PAUSE_S * 3)
    await unix_socket.serve(path, echo)
