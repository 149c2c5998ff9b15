"""Implements `Client.wait` with the same code as the command line, so that a script and `tiercast apply` always
report the same outcome.
"""

import time
from collections.abc import Callable

from tiercast import errors, outcome, transport
from tiercast.api import base, stages
from tiercast.common import clock
from tiercast.connection import api_client, contexts, migration_text, polling, time_limits, waiting

_LEAST_S = 1.0  # enough for one request, even with a timeout of 0
_SEVERITIES = {"converged": 0, "reached": 1, "superseded": 2, "running": 3, "paused": 4}
"""Orders the outcomes as the exit codes do. Every other state is a failure."""
_UNKNOWN = outcome.Outcome("running", "the coordinator did not respond")

Connect = Callable[[contexts.Context], api_client.Client]


def wait(
    applied: base.Applied,
    timeout_s: float,
    system: contexts.Context,
    connect: Connect,
    on_move: Callable[[str], None],
) -> outcome.Outcome:
    """Wait for the migration steps or rollout stages of an applied change, and then for the servers to become
    ready. Return the outcome. Raises `TiercastError` on failure.
    """
    cut_off = time.monotonic() + time_limits.limit_s(timeout_s) + _LEAST_S * max(1, len(applied.parts))

    def connect_limited(context: contexts.Context) -> api_client.Client:
        return time_limits.LimitedClient(connect(context), time.monotonic, cut_off)

    poller = polling.Poller(connect_limited(system), clock.SystemClock(), time.sleep)
    deadline = poller.clock.monotonic() + max(timeout_s, _LEAST_S)
    try:
        if applied.migration:
            addresses = waiting.AddressCallbacks(lambda: system, connect_limited, on_move)
            return _of_migration(
                poller,
                waiting.MigrationWatcher(poller, addresses, applied.migration, applied.version),
                deadline,
            )
        outcomes = [_of_release(poller, one, deadline) for one in applied.parts or (applied,)]
        return max(outcomes, key=lambda one: _SEVERITIES.get(one.state, len(_SEVERITIES)))
    except errors.TiercastError as error:
        if transport.is_temporary(error) and time.monotonic() >= cut_off:
            return _UNKNOWN
        raise transport.to_typed_error(error) from None
    finally:
        if poller.moved:
            on_move(poller.moved)


def _of_release(poller: polling.Poller, applied: base.Applied, deadline: float) -> outcome.Outcome:
    if applied.staged or applied.auto_revert:
        return _of_stages(poller, applied, max(deadline, poller.clock.monotonic() + _LEAST_S))
    return _of_rollout(poller, applied.rollout, deadline, is_unchanged=applied.unchanged)


def _of_rollout(
    poller: polling.Poller, rollout: str, deadline: float, *, is_unchanged: bool = False
) -> outcome.Outcome:
    result = _UNKNOWN
    deadline = max(deadline, poller.clock.monotonic() + _LEAST_S)
    for view in waiting.rollout_views(
        poller, rollout, deadline, for_interrupted=not is_unchanged, for_change=not is_unchanged
    ):
        result = outcome.Outcome(view.state, rollout=view)
    return result


def _of_stages(poller: polling.Poller, applied: base.Applied, deadline: float) -> outcome.Outcome:
    try:
        for view in waiting.stage_views(
            poller,
            applied.version.revision,
            deadline,
            any_kind=applied.auto_revert,
            path=waiting.stages_path(applied),
        ):
            if waiting.has_passed_stages(view) and view.rollout:
                return _of_rollout(poller, view.rollout, deadline)
    except errors.ConflictError as error:
        return outcome.Outcome("superseded", error.message)
    own = api_client.Ask(path=waiting.stages_path(applied))
    answer = poller.client.call(own) if applied.applications else waiting.current_stages(poller.client)
    view = answer.as_(stages.StagesView)
    if view.version != applied.version and view.first_revision != applied.version.revision:
        return outcome.Outcome("superseded" if view.version > applied.version else "running")
    return outcome.Outcome("running" if view.state == "done" else view.state, view.reason)


def _of_migration(poller: polling.Poller, migration: waiting.MigrationWatcher, deadline: float) -> outcome.Outcome:
    reason = migration_text.NOT_REPORTED
    for latest in migration.views(deadline):
        reason = migration_text.line(latest, poller.clock.wall())
    view = migration.view
    if view is not None and view.state in {"paused", "stopped"}:
        return outcome.Outcome(view.state, reason)
    if view is not None and view.failed:
        return outcome.Outcome("failed", reason)
    if view is None or migration.is_running:
        return outcome.Outcome("running", reason)
    if migration.is_diverted:
        return outcome.Outcome("aborted" if view.back else "superseded", reason)
    result = _of_rollout(poller, view.rollout, deadline)
    return outcome.Outcome("aborted", reason) if view.back else result
