"""Decides which worker processes to start and to stop, by comparing the accepted document with the observed
processes. The module is pure.

Unwanted processes stop first, because a role that has moved to another process must not run twice. After that, the
missing processes start and the other processes receive their parameters. If the caller repeats the returned actions
until there are none, exactly the wanted processes are running. A process whose name has not changed is never
stopped.
"""

from collections.abc import Mapping
from collections.abc import Set as AbstractSet

import msgspec

from nodeagent.supervision import machine
from tiercast_core import names


class Actions(msgspec.Struct, frozen=True):
    """The worker processes to stop and to start next. `start` is empty until all unwanted processes have stopped."""

    stop: tuple[names.NodeName, ...]
    start: tuple[names.NodeName, ...]
    settled: bool
    """Whether all unwanted worker processes have stopped, so that the wanted ones may receive their new
    parameters.
    """


def reconcile(wanted: AbstractSet[names.NodeName], observed: Mapping[names.NodeName, machine.State]) -> Actions:
    """Return the worker processes to stop and to start next, so that the `wanted` processes end up running.
    `observed` holds the current state of every known worker process.
    """
    unwanted = [name for name in sorted(observed) if name not in wanted]
    running = [name for name in unwanted if observed[name] is not machine.State.STOPPED]
    missing = [name for name in sorted(wanted) if observed.get(name, machine.State.STOPPED) is machine.State.STOPPED]
    return Actions(tuple(running), () if running else tuple(missing), not running)
