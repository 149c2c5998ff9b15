"""Decide which worker processes to start and to stop, by comparing the accepted document with the observed
processes. The module is pure.

Unwanted processes stop first, because a role that has moved between processes must not run twice. Only then do
the missing ones start and the others receive their parameters. Repeating the actions until there are none leaves
exactly the wanted processes running, and a process whose name has not changed is never stopped.
"""

from collections.abc import Mapping
from collections.abc import Set as AbstractSet

import msgspec

from coordinator import names
from nodeagent.supervision import machine


class Actions(msgspec.Struct, frozen=True):
    """The next actions: first stop worker processes, and then start others if `settled` is set."""

    stop: tuple[names.NodeName, ...]
    start: tuple[names.NodeName, ...]
    settled: bool
    """Whether all unwanted worker processes have stopped, so that the wanted ones may receive their new
    parameters.
    """


def reconcile(
    wanted: AbstractSet[names.NodeName], observed: Mapping[names.NodeName, machine.State]
) -> Actions:
    """Return the next actions. `observed` has the supervision state of every known worker process."""
    unwanted = [name for name in sorted(observed) if name not in wanted]
    running = [name for name in unwanted if observed[name] is not machine.State.STOPPED]
    missing = [
        name for name in sorted(wanted) if observed.get(name, machine.State.STOPPED) is machine.State.STOPPED
    ]
    return Actions(tuple(running), () if running else tuple(missing), not running)
