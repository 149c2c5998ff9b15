"""Implements the `tiercast server rollback --local` command, which undoes a change that has locked out all
administrators.

The command uses the control socket of the active coordinator on this machine, so it needs no `ws` role, token or
network. Only the server's user and root can open the socket. The exit codes are the same as for `tiercast
rollback`. If the command stops waiting, the rollout continues.
"""

import enum
import os
import sys
import threading

import click
import msgspec

from coordinator.runtime import local_rollback
from coordinator.runtime.store import control_socket
from tiercast import errors
from tiercast.api import base as api_base
from tiercast.common import clock, durations, settings, wording
from tiercast_cli.console import command_group, revision_number
from tiercast_core import effects
from tiercast_core.support import states

POLL_INTERVAL_S = 2.0
PAUSE_S = 0.5  # interval of retries while MIC restarts
_INTERRUPTED = 130
_ENDED = {"converged": 0, "failed": 5, "aborted": 5, "superseded": 4}


class WaitLevel(enum.StrEnum):
    """Which servers must be ready before the command stops waiting."""

    NONE = "none"
    REACHABLE = "reachable"
    ALL = "all"


@click.command()
@click.option(
    "--local",
    is_flag=True,
    help=(
        "Use the active coordinator on this machine. This option is required. To roll back through the API, use "
        "`tiercast rollback`."
    ),
)
@click.option(
    "--to",
    type=revision_number.Revision(),
    default=None,
    help="Revision to restore [default: the one before the last change].",
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option("--dry-run", is_flag=True, help="Show the plan without changing anything.")
@click.option(
    "--wait",
    "level",
    type=click.Choice([level.value for level in WaitLevel]),
    default="reachable",
    show_default=True,
    help="Choose which servers to wait for.",
)
@click.option(
    "--timeout",
    default="10m",
    show_default=True,
    help="Stop waiting after this time (90s, 5m); the rollout continues.",
)
@click.option("-m", "message", default="", help="Record this reason with the revision.")
@click.option(
    "--strand",
    multiple=True,
    metavar="SERVER",
    help="Remove this server despite undelivered outbox entries. Can be repeated.",
)
@command_group.dir_option
def rollback(  # noqa: PLR0913 one parameter per option
    *, local: bool, to: int | None, yes: bool, dry_run: bool, level: str, timeout: str, message: str,
    directory: str | None, strand: tuple[str, ...]
) -> int:  # fmt: skip
    """Undo the last change when no administrator can connect.

    The coordinator on this machine creates a new revision with the content of an earlier one.
    """
    if not local:
        raise errors.UsageError(
            "this command requires --local, which uses the coordinator on this machine",
            hint="to roll back through the HTTP API, run `tiercast rollback`",
        )
    if not (yes or dry_run or sys.stdin.isatty()):
        raise errors.UsageError("the rollback needs confirmation, but there is no terminal", hint="confirm with --yes")
    timeout_s = durations.parse_seconds(timeout)
    layout = settings.find_layout(os.environ, directory)
    client = _ControlClient(layout.socket(control_socket.NAME))
    request = api_base.Rollback(to=to or 0, message=message, dry_run=True)
    planned = _show_plan(client, request)
    base = planned.applied.version
    if planned.applied.unchanged:
        click.echo(f"unchanged: revision {base.revision} already has this configuration")
        if dry_run or level == WaitLevel.NONE or not planned.applied.rollout:
            return 0
        return _Waiter(client, planned.applied.rollout, clock.SystemClock()).wait(WaitLevel(level), timeout_s)
    if dry_run:
        click.echo("dry run: nothing was changed")
        return 0
    if not yes and not click.confirm(f"roll back from revision {base.revision}?", err=True):
        _print_message("nothing was changed")
        return 0
    request = api_base.Rollback(
        to=planned.to, if_revision=base.revision, if_generation=base.generation, message=message
    )
    applied = client.rollback(request, tuple(name for one in strand for name in one.split(","))).applied
    new = applied.version.revision
    _print_message(
        f"revision {new} is active and restores revision {planned.to}; rollout "
        f"{applied.rollout}; audited as {local_rollback.NAME}"
    )
    if level == WaitLevel.NONE:
        click.echo(f"started: rollout {applied.rollout}")
        return 0
    return _Waiter(client, applied.rollout, clock.SystemClock()).wait(WaitLevel(level), timeout_s)


def _show_plan(client: _ControlClient, request: api_base.Rollback) -> local_rollback.RollbackResult:
    """Request a dry run of the rollback, and print the resulting plan. Raises `TiercastError` if the coordinator
    rejects the rollback or does not respond.
    """
    planned = client.rollback(request)
    _print_message(f"rollback to revision {planned.to}")
    _print_message(planned.applied.plan_text.rstrip())
    for warning in planned.applied.warnings:
        _print_message(f"warning: {warning}")
    return planned


class _ControlClient:
    """A client for the control socket of the coordinator on this machine."""

    def __init__(self, path: str) -> None:
        self._path = path

    def rollback(self, request: api_base.Rollback, strand: tuple[str, ...] = ()) -> local_rollback.RollbackResult:
        """Ask the coordinator to roll the configuration back, and return the result. Raises `TiercastError` if the
        coordinator rejects the request or is not running on this machine.
        """
        answer = self._request(control_socket.ControlRequest("rollback", back=request, strand=strand or msgspec.UNSET))
        assert answer.undone is not None, "a successful response must contain the result"
        return answer.undone

    def rollout(self, request: api_base.WaitRollout) -> api_base.RolloutView:
        """Ask the coordinator for the state of a rollout. Raises `TiercastError` if the coordinator rejects the
        request or is not running on this machine.
        """
        answer = self._request(control_socket.ControlRequest("rollout", awaited=request))
        assert answer.rollout is not None, "a successful response must contain the result"
        return answer.rollout

    def _request(self, ask: control_socket.ControlRequest) -> control_socket.ControlResponse:
        answer = control_socket.send_request(self._path, ask)
        if answer is None:
            raise errors.NoCoordinatorError(
                f"no coordinator is running on this machine (nothing is listening on {self._path})",
                hint="run this command on the active coordinator's machine (see `tiercast store status`), "
                "or start this server with `tiercast server run`",
            )
        return answer


class _Waiter:
    """Waits for one rollout, and tolerates a restart of the coordinator while it waits."""

    def __init__(self, client: _ControlClient, rollout: str, measured: effects.Clock) -> None:
        self._client = client
        self._rollout = rollout
        self._clock = measured
        self._view: api_base.RolloutView | None = None
        self._reported = ""

    def wait(self, level: WaitLevel, timeout_s: float) -> int:
        """Wait for the rollout, print the final status line to stdout, and return the exit code."""
        try:
            settled = self._wait_until(level, self._clock.monotonic() + timeout_s)
        except KeyboardInterrupt:
            _print_message(
                f"stopped waiting; the rollout continues. Follow it with: tiercast status {self._rollout} -w"
            )
            return _INTERRUPTED
        view = self._view
        if view is None:
            click.echo(f"timed out waiting for the status of rollout {self._rollout}")
            return 6
        click.echo(_status_line(view))
        if not settled:
            _print_message(
                "the rollout continues; check it with `tiercast status`, or with `tiercast server "
                "status` on this machine"
            )
        if view.state == "reached":
            return 7 if level is WaitLevel.ALL else 0
        return _ENDED.get(view.state, 6)

    def _wait_until(self, level: WaitLevel, end: float) -> bool:
        while (left_s := end - self._clock.monotonic()) > 0:
            before = self._view.index if self._view else 0
            try:
                request = api_base.WaitRollout(
                    rollout=self._rollout,
                    index=before,
                    wait_s=min(POLL_INTERVAL_S, left_s) if self._view else 0.0,
                )
                self._view = self._client.rollout(request)
            except (errors.NoCoordinatorError, errors.UnreachableError, errors.ProtocolError) as passing:
                self._print_progress(f"waiting for the coordinator to respond: {passing.message}")
                threading.Event().wait(min(PAUSE_S, left_s))
                continue
            state = self._view.state
            if state in _ENDED or (state == "reached" and level is not WaitLevel.ALL):
                return True  # `wait` prints it
            self._print_progress(_status_line(self._view))
        return False

    def _print_progress(self, line: str) -> None:
        if line != self._reported:
            _print_message(line)
        self._reported = line


def _print_message(line: str) -> None:
    click.echo(line, err=True)


def _status_line(view: api_base.RolloutView) -> str:
    """Return the status line: the rollout's state, its server counts, and the servers that are not ready."""
    line = (
        f"{view.state}: revision {view.version.revision} "
        f"({wording.format_servers_ready(view.ready, view.reachable, view.asked)})"
    )
    for label, servers in (("waiting for", view.blocking), ("absent", view.absent)):
        if servers and view.state != "converged":
            lines = [
                f"{entry.server} ({entry.site}): {states.label(entry.sync)}{entry.reason and ', ' + entry.reason}"
                for entry in servers
            ]
            line += f"; {label} {wording.listing(lines)}"
    return line
