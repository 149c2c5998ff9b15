"""Waits for conditions, and for effects: a signal that was sent may not have taken effect, and a socket whose file
exists may not listen yet.
"""

import asyncio  # noqa: TID251 the tools for released versions import this module without anyio
import contextlib
import inspect
import os
import pathlib
import signal
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Any, TypeVar

EFFECT_S = 60.0
POLL_S = 0.001
LONGEST_EXTRA_PAUSE_S = 1.0
_STOPPED = frozenset("TtDZX")
_ACCEPTS = 0x10000  # __SO_ACCEPTCON
_Result = TypeVar("_Result")

Description = str | Callable[[], object]
"""What a test waits for. A function is called only after the timeout, so it can describe the last state."""


class NotReachedError(AssertionError):
    def __init__(self, what: Description, within_s: float, last: Exception | None = None) -> None:
        cause = "" if last is None else f" ({last})"
        super().__init__(f"not within {within_s:g} s: {what() if callable(what) else what}{cause}")


def until(
    condition: Callable[[], _Result],
    what: Description = "",
    within_s: float = EFFECT_S,
    *,
    pause_s: float = 0.1,
    ignoring: tuple[type[Exception], ...] = (),
) -> _Result:
    """Return the first true result of `condition`, or raise `NotReachedError`. An error of a type in `ignoring`
    counts as a false result.

    A condition that runs a command would occupy a whole core. A pause therefore lasts as long as the check before it,
    and once more for each second of the wait so far.
    """
    deadline, last = time.monotonic() + within_s, None
    while True:
        started = time.monotonic()
        try:
            if result := condition():
                return result
        except ignoring as error:
            last = error
        if time.monotonic() > deadline:
            raise NotReachedError(what or repr(condition), within_s, last)
        check_s, waited_s = time.monotonic() - started, within_s - (deadline - started)
        time.sleep(max(pause_s, min(check_s * (1 + waited_s), LONGEST_EXTRA_PAUSE_S)))


async def eventually(
    condition: Callable[[], object],
    what: Description = "",
    within_s: float = EFFECT_S,
    *,
    pause_s: float = 0.005,
    ignoring: tuple[type[Exception], ...] = (),
) -> Any:
    """Like `until`, but wait in an event loop. `condition` may be asynchronous."""
    loop = asyncio.get_running_loop()
    deadline, last = loop.time() + within_s, None
    while True:
        try:
            if result := (await value if inspect.iscoroutine(value := condition()) else value):
                return result
        except ignoring as error:
            last = error
        if loop.time() > deadline:
            raise NotReachedError(what or repr(condition), within_s, last)
        await asyncio.sleep(pause_s)


def stopped(pids: Iterable[int]) -> None:
    """Stop these programs; returns once all their threads are stopped."""
    wanted = tuple(pids)
    for pid in wanted:
        os.kill(pid, signal.SIGSTOP)
    until(
        lambda: all(state in _STOPPED for pid in wanted for state in _states(pid)),
        "the programs stop",
        pause_s=POLL_S,
    )


@contextlib.contextmanager
def frozen(*pids: int) -> Iterator[None]:
    """Stop these programs for the duration of the context."""
    try:
        stopped(pids)
        yield
    finally:
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):  # killed meanwhile
                os.kill(pid, signal.SIGCONT)


def listens(path: str | pathlib.Path) -> bool:
    """Whether a program accepts connections at this Unix socket; the kernel tells, so the program is not affected."""
    for line in pathlib.Path("/proc/net/unix").read_text(encoding="utf-8", errors="replace").splitlines()[1:]:
        _slot, _references, _protocol, flags, _type, _state, _inode, *bound = line.split(maxsplit=7)
        if bound == [str(path)] and int(flags, 16) & _ACCEPTS:
            return True
    return False


def _states(pid: int) -> Iterator[str]:
    """The state of every thread: one in an uninterruptible sleep stops before it continues."""
    tasks: list[pathlib.Path] = []
    with contextlib.suppress(FileNotFoundError):  # it has ended
        tasks += pathlib.Path(f"/proc/{pid}/task").iterdir()
    for task in tasks:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            yield (task / "stat").read_text(encoding="utf-8", errors="replace").rpartition(")")[2].split()[0]
