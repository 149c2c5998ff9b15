"""Checks `start_after` (rule S08): it must list other roles of the document, and must not create a cycle.

If a listed role is disabled or not placed, the result is only a warning, because that state may be temporary.
"""

import graphlib
from collections.abc import Mapping, Sequence

from tiercast.api import findings
from tiercast_core import names
from tiercast_core.document import expansion, references
from tiercast_core.document.rules import rule_input


def check(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that no role waits for another role that can never become ready (rule S08)."""
    if b'"start_after"' not in judged.body:
        return
    waiting = {
        placed.name: _names(placed.params.get("start_after"))
        for placed in rule_input.enabled_roles(judged)
        if placed.type in references.PROGRAMS
    }
    for name, before in waiting.items():
        placed = judged.expanded.roles[name]
        for index, other in enumerate(before):
            if other is not None:
                _check_dependency(judged, placed, index, other, collector)
    if cycle := _find_cycle(waiting):
        path = rule_input.source_path_of(judged, judged.expanded.roles[cycle[0]], "params", ("start_after",))
        order = " after ".join((*cycle, cycle[0]))
        collector.error("S08", path, f"these roles wait for each other, so none of them would start: {order}")


def _names(value: object) -> tuple[str | None, ...]:
    """Return the role names in a `start_after` list, with None in place of each item that is not a string. Rule S18
    reports such items.
    """
    return tuple(one if isinstance(one, str) else None for one in value) if isinstance(value, list) else ()


def _check_dependency(
    scope: rule_input.Scope,
    placed: expansion.PlacedRole,
    index: int,
    other: str,
    collector: findings.Findings,
) -> None:
    path = rule_input.source_path_of(scope, placed, "params", ("start_after", index))
    dependency = scope.expanded.roles.get(names.RoleName(other))
    both = [("roles", placed.name), ("roles", other)]
    if dependency is None:
        if not scope.doubt.has_unknown_names("roles"):
            hint = collector.suggest(other, scope.expanded.roles)
            collector.error("S08", path, f"start_after lists the role {other!r}, which does not exist", hint)
    elif other == placed.name:
        collector.error("S08", path, "start_after lists the role itself, so the role would never start")
    elif not dependency.enabled:
        collector.warn("S08", path, f"{placed.name} does not start while {other} is disabled")
    elif dependency.server != placed.server and not scope.doubt.misnamed:
        where = f"on {dependency.server}" if dependency.server else "not placed on a server"
        message = f"{placed.name} does not start on {placed.server} while {other} is {where}"
        hint = "list only roles on the same server in `start_after`"
        if dependency.server and placed.server:
            collector.error_if_changed("S08", path, message, hint, concerns=both)
        else:
            collector.warn("S08", path, message, hint)
    elif dependency.type == references.PROCESS and _is_ready_while_running(dependency.params):
        message = f"{placed.name} may start before {other} has finished, because {other} counts as ready while it runs"
        if dependency.params.get("restart") == "never" and dependency.params.get("ready") is None:
            hint = f"set `ready: {{done: true}}` on {other}, or give it a probe if it keeps running"
            collector.error_if_changed("S08", path, message, hint, concerns=both)
        else:
            collector.warn("S08", path, message, f"if {other} is a one-off program, set `ready: {{done: true}}` on it")


def _is_ready_while_running(params: Mapping[str, object]) -> bool:
    """Return whether a run-to-completion program would count as ready before it has finished. This is the case if
    the program has no readiness probe, or if its probe is only a timer.
    """
    ready = params.get("ready")
    timed = ready is None or (isinstance(ready, Mapping) and ready.get("after") is not None)
    return timed and params.get("restart") in ("on-failure", "never")


def _find_cycle(waiting: Mapping[names.RoleName, Sequence[str | None]]) -> Sequence[names.RoleName]:
    """Find a cycle in the `start_after` dependencies. Return its roles in an order in which each waits for the
    next, or an empty sequence if there is no cycle.
    """
    known = {name: [one for one in before if one in waiting and one != name] for name, before in waiting.items()}
    try:
        graphlib.TopologicalSorter(known).prepare()
    except graphlib.CycleError as error:
        return [names.RoleName(name) for name in reversed(error.args[1][1:])]
    return ()
