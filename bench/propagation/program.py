"""The main loop of the benchmark's child processes, which read JSON requests from standard input and respond to
each in order.

A child exits when its standard input closes, so a killed benchmark leaves no process behind. If an exception
occurs, the child reports it in a final response and exits.
"""

import asyncio
import cProfile
import gc
import importlib.util
import os
import pathlib
import sys
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

import msgspec

from tiercast import errors
from tiercast.common import redaction
from tiercast_core.host import event_loop, logs

PROFILE = "TIERCAST_BENCH_PROFILE"
"""The environment variable that names a directory into which every child process writes its profile when it
exits.
"""
LOOP = "TIERCAST_BENCH_LOOP"
LOOPS = ("uvloop", "asyncio")
LINE_BYTES = 1024 * 1024

Question = dict[str, Any]


class Line:
    """Exchanges messages with the benchmark over this process's standard input and output."""

    def __init__(self, reader: asyncio.StreamReader) -> None:
        self._reader = reader

    async def next(self) -> Question | None:
        """Return the next request, or None at the end of standard input."""
        line = await self._reader.readline()
        if not line:
            return None
        question: Question = msgspec.json.decode(line)
        return question

    def print_reply(self, **answer: Any) -> None:  # noqa: ANN401 what JSON can carry
        sys.stdout.write(msgspec.json.encode(answer).decode() + "\n")
        sys.stdout.flush()


def run(work: Callable[[Line], Awaitable[None]]) -> None:
    """Run until `work` returns, on the same event loop as the product's processes."""
    logs.configure(level="warning")
    profile = cProfile.Profile() if os.environ.get(PROFILE) else None
    event_loop.tune_garbage_collection()
    with asyncio.Runner(loop_factory=_loop()) as runner:
        if profile is not None:
            profile.enable()
        try:
            runner.run(_serve(work))
        finally:
            if profile is not None:
                profile.disable()
                _save(profile)


def _loop() -> Callable[[], asyncio.AbstractEventLoop]:
    return asyncio.new_event_loop if os.environ.get(LOOP) == "asyncio" else event_loop.factory()


def best_loop() -> str:
    """Return the fastest installed event loop."""
    return LOOPS[importlib.util.find_spec("uvloop") is None]


def check_loops(wanted: Iterable[str]) -> None:
    """Raise `UsageError` if uvloop is requested but not installed."""
    if "uvloop" in wanted and importlib.util.find_spec("uvloop") is None:
        raise errors.UsageError("uvloop is not installed", hint="install tiercast[speed], or use --loop asyncio")


def settle() -> None:
    """Exclude all existing objects from garbage collection. Use this only in processes with many clients, never
    in a coordinator or a site relay.
    """
    gc.collect()
    gc.freeze()


async def _serve(work: Callable[[Line], Awaitable[None]]) -> None:
    reader = asyncio.StreamReader(LINE_BYTES)
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    line = Line(reader)
    try:
        await work(line)
    except Exception as problem:
        line.print_reply(failed=redaction.summary(problem))
        raise


def _save(profile: cProfile.Profile) -> None:
    name = f"{pathlib.Path(sys.argv[0]).stem}-{os.getpid()}.pstats"
    directory = pathlib.Path(os.environ[PROFILE])
    directory.mkdir(parents=True, exist_ok=True)
    profile.dump_stats(directory / name)
