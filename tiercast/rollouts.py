"""Implements `Client.wait` with the same code as the command line, so that a script and `tiercast apply` always
report the same outcome.

The client imports this module only when `wait` is called, because importing the command line's modules is slow.
"""

import io
import time
from collections.abc import Callable

from coordinator import errors, role
from coordinator.apitypes import base, stages
from coordinator.cli import exits, migration_wait, rollout_wait, session, stages_wait
from coordinator.cli.http import api_client
from coordinator.host import clock, contexts
from tiercast import outcome

_LEVEL = rollout_wait.Level.REACHABLE
_LEAST_S = 1.0  # enough for one request, even with a timeout of 0

Connect = Callable[[contexts.Context], api_client.Client]


class _Silent(session.Session):
    """A command-line session for the Python client, which prints nothing. If the API moves to a new address, the
    session calls `on_move` instead of updating the contexts file.
    """

    def __init__(self, system: contexts.Context, connect: Connect, on_move: Callable[[str], None]) -> None:
        super().__init__(
            environment={}, stdin=io.BytesIO(), out=io.StringIO(), talk=io.StringIO(), terminal=False,
            clock=clock.SystemClock(), random=clock.SystemRandom(), sleep=time.sleep, connect=connect,
            catalogue=_no_catalogue,
        )  # fmt: skip
        self._system, self._on_move = system, on_move

    def system(self) -> contexts.Context:
        return self._system

    def learn(self, url: str) -> None:
        self._on_move(url)


def _no_catalogue(_report: Callable[[str], None]) -> role.Catalogue:
    raise AssertionError("waiting for a rollout must not load the role types")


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
    console, timeout_s = _Silent(system, connect, on_move), max(timeout_s, _LEAST_S)
    client, deadline, rollout = console.client(), time.monotonic() + timeout_s, applied.rollout
    if applied.migration:
        return _of_migration(
            migration_wait.Waiter(console, client, applied.migration, applied.version).wait(_LEVEL, timeout_s)
        )
    if applied.staged or applied.auto_revert:
        waiter = stages_wait.Waiter(console, client, applied.version.revision, any_kind=applied.auto_revert)
        try:
            code, rollout = waiter.wait(timeout_s, for_window=True)
        except errors.ConflictError as error:
            return outcome.Outcome("superseded", error.message)
        _check_interrupt(code)
        if not rollout:
            view = stages_wait.current(client).as_(stages.StagesView)
            if view.version != applied.version:
                return outcome.Outcome("superseded" if view.version > applied.version else "running")
            return outcome.Outcome("running" if view.state == "done" else view.state, view.reason)
    left_s = max(deadline - time.monotonic(), _LEAST_S)
    return _of_rollout(rollout_wait.Waiter(console, client, rollout).wait(_LEVEL, left_s))


def _check_interrupt(code: exits.Exit) -> None:
    if code is exits.Exit.INTERRUPTED:
        raise KeyboardInterrupt


def _of_rollout(waited: rollout_wait.Waited) -> outcome.Outcome:
    _check_interrupt(waited.exit)
    if waited.view is None:
        return outcome.Outcome("running", "the coordinator did not respond")
    return outcome.Outcome(waited.view.state, rollout=waited.view)


def _of_migration(waited: migration_wait.Waited) -> outcome.Outcome:
    _check_interrupt(waited.exit)
    view, reason = waited.view, waited.line(clock.SystemClock().wall())
    if view is not None and view.state in {"paused", "stopped"}:
        return outcome.Outcome(view.state, reason)
    if view is not None and view.failed:
        return outcome.Outcome("failed", reason)
    if waited.rollout is not None and view is not None and not view.back:
        return _of_rollout(waited.rollout)
    if waited.exit in {exits.Exit.ABSENT, exits.Exit.TIMED_OUT}:
        return outcome.Outcome("running", reason)
    return outcome.Outcome("aborted" if view is not None and view.back else "superseded", reason)
