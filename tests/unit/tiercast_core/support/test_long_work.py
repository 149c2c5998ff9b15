"""A long computation shortens the interpreter's switch interval only while it runs."""

import sys
import threading

import anyio
import anyio.from_thread
import anyio.lowlevel
import pytest

from tiercast_core.support import long_work

pytestmark = pytest.mark.anyio


async def test_the_interval_returns_when_the_last_computation_ends_even_with_an_error():
    usual_s, may_end, has_ended = sys.getswitchinterval(), threading.Event(), anyio.Event()

    async def first():
        await long_work.run(may_end.wait)
        has_ended.set()

    def second():
        may_end.set()
        anyio.from_thread.run(has_ended.wait)
        raise LookupError(sys.getswitchinterval())

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(first)
        await anyio.lowlevel.checkpoint()
        with pytest.raises(LookupError) as raised:
            await long_work.run(second)
    assert raised.value.args[0] == pytest.approx(long_work.SWITCH_INTERVAL_S, rel=0.02)
    assert sys.getswitchinterval() == usual_s
