"""What server processes set once for themselves."""

import asyncio  # noqa: TID251 the loops under test are asyncio's
import operator
import os
import platform
import socket
import subprocess
import sys

import anyio.abc
import pytest

from tiercast_core.host import event_loop
from tiercast_core.support import connection_errors

_COUNTED = """
import os
import resource

from tiercast_core.host import event_loop

reading, writing = os.pipe()
held = [bytes(100_000) for _ in range(200)]  # so that no free block is large enough already

def faults():
    before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
    for _ in range(1000):
        os.write(writing, b"a short record")
        os.read(reading, 256 * 1024)
    return resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before

before = faults()
event_loop.tune_garbage_collection()
print(before, faults())
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="other allocators have other thresholds")
def test_buffers_for_records_of_tls_are_reused() -> None:
    """Otherwise each of them is requested from the kernel, which returns fresh pages."""
    command = [sys.executable, "-c", _COUNTED]
    initial = os.environ | {"MALLOC_MMAP_THRESHOLD_": "131072"}  # glibc's default, which an import may happen to raise
    counted = subprocess.run(command, check=True, capture_output=True, text=True, env=initial)
    before, after = map(int, counted.stdout.split())
    assert before >= 1000
    assert after < 100


@pytest.mark.parametrize("factory", [asyncio.new_event_loop, event_loop.factory()])
def test_a_read_that_is_cancelled_as_data_arrives_logs_no_error(factory, caplog):
    async def race():
        loop, (near, far) = asyncio.get_running_loop(), socket.socketpair()
        loop.set_exception_handler(event_loop.handle_exception)
        with far:
            async with await anyio.abc.UNIXSocketStream.from_socket(near) as stream:
                for call in (operator.call, loop.call_soon):  # the loops poll at different points of an iteration
                    reading = asyncio.create_task(stream.receive())
                    await anyio.wait_all_tasks_blocked()
                    far.send(b"x")
                    call(reading.cancel)
                    await asyncio.wait([reading])
                    assert await stream.receive() == b"x"
        loop.call_soon(loop.create_future().result)  # another error of the same type is still logged
        await anyio.wait_all_tasks_blocked()

    anyio.run(race, backend_options={"loop_factory": factory})
    assert ["set_result" in record.getMessage() for record in caplog.records] == [False]


@pytest.mark.parametrize(("message", "count"), [("Fatal error on SSL protocol", 0), ("Fatal error on transport", 1)])
def test_tls_that_continues_on_an_abandoned_connection_is_no_internal_error(message, count):
    async def report():
        loop, (near, far) = asyncio.get_running_loop(), socket.socketpair()
        far.setblocking(False)
        with far:
            transport, protocol = await loop.connect_accepted_socket(asyncio.Protocol, near)
            transport.abort()
            await loop.sock_recv(far, 1)
        with pytest.raises(RuntimeError) as raised:
            transport.write(b"the end of the handshake")
        context = {"message": message, "exception": raised.value, "transport": transport, "protocol": protocol}
        event_loop.handle_exception(loop, context)
        return connection_errors.tally().total

    with asyncio.Runner(loop_factory=event_loop.factory()) as runner:
        assert runner.run(report()) == count
