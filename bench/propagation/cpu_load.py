"""Measures the CPU load of other programs during a benchmark."""

import contextlib
import os
import pathlib
import resource
import time
from collections.abc import Callable, Iterator

from bench.chain import counters
from bench.propagation import programs, running_system
from tiercast_core.host import process_tree

_TICKS = os.sysconf("SC_CLK_TCK")
_CORES = os.cpu_count() or 1


class Watch:
    """Measures how much CPU unrelated programs use during a benchmark. The measurement starts when the object is
    created.
    """

    def __init__(self) -> None:
        self._began = time.monotonic()
        self._busy = busy_s()
        self._own = time.process_time()
        self._children = _children_s()
        self._stood: dict[int, float] = {}

    def foreign(self, made: running_system.Stand) -> float:
        """Return the share of all cores that unrelated programs have used. This process and the running system
        under test (`made`) are excluded.
        """
        own = (
            time.process_time()
            - self._own
            + sum(self._used(program.pid, program.weight().cpu_s) for program in _all(made))
        )
        return self._share(own)

    def foreign_excluding_children(self, running_s: float = 0.0) -> float:
        """Return the share of all cores that unrelated programs have used. Use this instead of `foreign` if the
        benchmark's child processes have already exited. `running_s` is the CPU time of those that have not.
        """
        return self._share(time.process_time() - self._own + _children_s() - self._children + running_s)

    def _share(self, own_s: float) -> float:
        """Return the share of all cores that unrelated programs used, given the benchmark's own CPU time `own_s`.
        The result is clamped to the range 0 to 1, because the kernel counts in steps of 10 ms, which is imprecise
        over short periods.
        """
        others_s = busy_s() - self._busy - own_s
        return min(1.0, max(0.0, others_s / ((time.monotonic() - self._began) * _CORES)))

    def begin(self, made: running_system.Stand) -> Watch:
        """Record the CPU time that the system's processes have used so far, so that it is excluded from the
        measurement. Return this watch.
        """
        self._stood = {program.pid: program.weight().cpu_s for program in _all(made)}
        return self

    def _used(self, pid: int, cpu_s: float) -> float:
        return cpu_s - self._stood.get(pid, 0.0)


@contextlib.contextmanager
def watch_with_orphans() -> Iterator[Callable[[], float]]:
    """Yield a function that returns the share of unrelated programs, for a benchmark whose processes outlive their
    parents. This process adopts such orphans, so that their CPU time counts as the benchmark's own.
    """
    process_tree.set_subreaper()
    try:
        watch, before_s = Watch(), counters.tree_cpu_s(os.getpid())
        yield lambda: watch.foreign_excluding_children(counters.tree_cpu_s(os.getpid()) - before_s)
    finally:
        process_tree.set_subreaper(enabled=False)


def _all(testbed: running_system.Stand) -> list[programs.Program]:
    return [program for some in testbed.programs.values() for program in some]


def _children_s() -> float:
    """Return the CPU time of all exited child processes and their descendants."""
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


def busy_s() -> float:
    """Return the CPU seconds for which the whole machine has not been idle."""
    words = pathlib.Path("/proc/stat").read_text().splitlines()[0].split()
    user, nice, system, _idle, _wait, irq, soft, *_ = (int(word) for word in words[1:])
    return (user + nice + system + irq + soft) / _TICKS
