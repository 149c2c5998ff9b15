"""S08 for `start_after`: it names other roles of the document, and no role waits for itself, through others either.

A role that is disabled or on another server is a warning: it may be so for a while.
"""

import graphlib
from collections.abc import Mapping, Sequence

from coordinator import names
from coordinator.config import expansion, findings, references
from coordinator.config.rules import rule_input


def possible(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """Every role can become ready at some time, as far as the others let it."""
    if b'"start_after"' not in judged.body:
        return
    waiting = {
        placed.name: _names(placed.params.get("start_after"))
        for placed in rule_input.enabled(judged)
        if placed.type == references.PROCESS
    }
    for name, before in waiting.items():
        placed = judged.expanded.roles[name]
        for index, other in enumerate(before):
            if other is not None:
                _named(judged, placed, index, other, collector)
    if circle := _circle(waiting):
        path = rule_input.written_at(judged, judged.expanded.roles[circle[0]], "params", ("start_after",))
        order = " after ".join((*circle, circle[0]))
        collector.error("S08", path, f"none of these would start: {order}")


def _names(value: object) -> tuple[str | None, ...]:
    """The names of the list by their place; what is no text is a fault of S18."""
    return tuple(one if isinstance(one, str) else None for one in value) if isinstance(value, list) else ()


def _named(
    judged: rule_input.Scope,
    placed: expansion.PlacedRole,
    index: int,
    other: str,
    collector: findings.Findings,
) -> None:
    path = rule_input.written_at(judged, placed, "params", ("start_after", index))
    meant = judged.expanded.roles.get(names.RoleName(other))
    if meant is None:
        if not judged.doubt.names_of("roles"):
            hint = collector.near(other, judged.expanded.roles)
            collector.error("S08", path, f"no role is called {other!r}, which start_after names", hint)
    elif other == placed.name:
        collector.error("S08", path, "start_after names the role itself: it would never start")
    elif not meant.enabled:
        collector.warn("S08", path, f"{placed.name} does not start while {other} is disabled")
    elif meant.server != placed.server and not judged.doubt.misnamed:
        where = f"on {meant.server}" if meant.server else "on no server"
        message = f"{placed.name} does not start on {placed.server} while {other} is {where}"
        collector.warn("S08", path, message, "start_after names roles of the same server")
    elif meant.type == references.PROCESS and _is_ready_while_running(meant.params):
        message = f"{placed.name} may start before {other} has finished, because {other} counts as ready while it runs"
        hint = f"if {other} is a one-off program, set `ready: {{done: true}}` on it"
        collector.warn("S08", path, message, hint)


def _is_ready_while_running(params: Mapping[str, object]) -> bool:
    """Return whether a program is expected to exit, yet has no readiness probe other than a timer."""
    ready = params.get("ready")
    timed = ready is None or (isinstance(ready, Mapping) and ready.get("after") is not None)
    return timed and params.get("restart") in ("on-failure", "never")


def _circle(waiting: Mapping[names.RoleName, Sequence[str | None]]) -> Sequence[names.RoleName]:
    """Roles that wait for one another, each for the next and the last for the first; none where all can start."""
    known = {
        name: [one for one in before if one in waiting and one != name] for name, before in waiting.items()
    }
    try:
        graphlib.TopologicalSorter(known).prepare()
    except graphlib.CycleError as found:
        return [names.RoleName(name) for name in reversed(found.args[1][1:])]
    return ()
