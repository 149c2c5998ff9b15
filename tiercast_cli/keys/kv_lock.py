"""Defines `tiercast kv lock`, which runs a command while holding a lock.

Each client that wants the lock writes a key with a lease below the lock's name. The client with the oldest key
holds the lock. `etcdctl lock` and etcd's client libraries use the same scheme, so they share the locks with this
command.

Two guarantees hold, even if the `tiercast` process is killed (see `watchdog`):

- The user's command and its descendants exit before the lease can expire.
- The lock is released only after the command and its descendants have exited.
"""

import contextlib
import signal
import subprocess
import time
from collections.abc import Mapping
from typing import Final, NamedTuple

import click

from tiercast import errors, leases, transport
from tiercast.api import kv
from tiercast.common import wording
from tiercast.connection import api_client, key_requests
from tiercast.connection.portable import runtimes
from tiercast_cli.console import options, session
from tiercast_cli.keys import kv_programs, user_command, watchdog

LEAST_S: Final = 5.0  # a shorter lease could expire during a coordinator failover
RENEWALS: Final = leases.RENEWALS  # the command gets SIGTERM when one such part of the TTL is left
GRACE_S: Final = 5.0  # time to exit for a command that has already lost its lock
CHECK_S: Final = 0.2  # between the checks of the lease; a timer would not count a suspension of the machine


def check_ttl(ttl_s: float) -> None:
    if ttl_s < LEAST_S:
        raise errors.UsageError(f"--ttl is too short: {ttl_s:g} s (must be at least {LEAST_S:g} s)")


def _create_transport(console: session.Session) -> transport.Transport:
    return transport.Transport(console.client(), 0.0, is_patient=True)


def grant_lease(console: session.Session, ttl_s: float) -> leases.Lease:
    return runtimes.run(leases.Lease.grant(_create_transport(console), ttl_s, in_foreground=True))


def wait_for_reserve(lease: leases.Lease) -> bool:
    """After an outage, wait for a renewal, so that a command is not stopped right after its start. Return whether the
    lease is still alive.
    """
    while lease.left_s < lease.ttl_s / 2 and not lease.wait_lost(CHECK_S):
        pass
    return lease.alive


class _Lock(leases.Lock):
    """The client's lock, with the messages and errors of the command."""

    _in_foreground = True

    def __init__(self, console: session.Session, name: str, ttl_s: float, timeout_s: float | None, limit: int) -> None:
        super().__init__(_create_transport(console), name, "", ttl_s, timeout_s, limit)
        self._console, self.shown = console, wording.escape_line_breaks(name)
        self._ahead: list[kv.Item] = []
        self._error: errors.TiercastError | None = None

    def _on_queue(self, ahead: list[kv.Item]) -> None:
        was_plain = self._ahead and not self._obstacle
        super()._on_queue(ahead)
        if ahead and not self._obstacle and not was_plain:
            position = max(1, len(ahead) - self._limit + 1)
            self._console.message(f"{self.shown} is locked; waiting at position {position} in the queue")
        self._ahead, self._error = ahead, None

    def _on_error(self, error: errors.TiercastError) -> None:
        self._error = error
        if not self.revision:  # without a server at the start, the command fails instead of waiting
            raise error
        if transport.is_temporary(error):
            self._console.progress(f"{error.message}; retrying")

    def wait(self) -> leases.Lease:
        """Acquire the lock, and return its lease."""
        try:
            self.acquire()
            while self._lease is None or not wait_for_reserve(self._lease):
                self.release()
                self.acquire()
        except errors.TiercastError as error:
            raise self._explain(error) from error
        return self._lease

    def _explain(self, error: errors.TiercastError) -> errors.TiercastError:
        cause = self._error or error
        if not self.revision and isinstance(cause.__cause__, api_client.ProblemError):
            return cause.__cause__  # the web role's own response decides the exit code
        if isinstance(cause, errors.UnknownOutcomeError):
            message = f"no coordinator has responded to the request for the lock {self.shown}"
            return errors.UnknownOutcomeError(message, hint="the command was not run, so you can try again")
        if self._error is None and self._ahead:
            oldest = min(self._ahead, key=lambda item: item.create_revision)
            hint = self._obstacle or f"run `tiercast kv lease list` to see who holds the lock's lease, {oldest.lease}"
            return errors.TimedOutError(f"{self.shown} is still locked after the timeout", hint=hint)
        if self.revision and transport.is_temporary(cause):
            return errors.TimedOutError(f"gave up waiting for the lock {self.shown}", hint=cause.message)
        return cause


@click.command(cls=kv_programs.ProgramRequiredCommand)
@click.argument("key")
@click.option(
    "--ttl",
    type=options.Duration(),
    default="30s",
    show_default=True,
    help=(
        "Set the lock's time to live. If this process is killed, the lock stays taken for that long. The minimum is 5s."
    ),
)
@click.option(
    "--timeout",
    type=options.Duration(),
    default=None,
    help="Stop waiting for the lock after this time, and exit with code 6 [default: never].",
)
@click.option(
    "--limit",
    type=click.IntRange(1, key_requests.MOST_HOLDERS),
    default=1,
    show_default=True,
    metavar="N",
    help="Let up to N callers hold the lock at the same time. If the holders have another limit, the exit code is 4.",
)
@options.system
def lock(key: str, ttl: float, timeout: float | None, limit: int = 1) -> int:
    """Run COMMAND while holding the lock KEY.

    If the lock is taken, the callers wait and get the lock in the order in which they requested it. `tiercast kv
    lock` exits with the exit code of COMMAND. The lock is released only after COMMAND and the processes that it
    started have stopped. There is one exception: COMMAND may start a daemon in a separate session. If COMMAND then
    exits on its own, the daemon keeps running without the lock.

    If the lock cannot be renewed, COMMAND is stopped before another caller can get the lock. COMMAND receives
    SIGTERM and then SIGKILL, and `tiercast kv lock` exits with code 4. If `tiercast kv lock` is killed, so is COMMAND
    with its descendants. The environment of COMMAND contains TIERCAST_LOCK_KEY and TIERCAST_LOCK_REVISION. Without
    --limit, the revision is greater for each new holder. `tiercast kv lock` and `etcdctl lock` share the same locks.
    """
    console = session.current()
    if not key.strip("/"):
        raise errors.UsageError("no key was specified")
    check_ttl(ttl)
    held = _Lock(console, key, ttl, timeout, limit)
    with kv_programs.printing_client_log(console), watchdog.kill_marked_on_death() as mark:
        try:
            with kv_programs.exit_on_signals():
                lease = held.wait()
            variables = {"TIERCAST_LOCK_KEY": held.key, "TIERCAST_LOCK_REVISION": str(held.revision)}
            return run_with_lease(console, lease, f"the lock {held.shown}", variables, mark=mark).code
        finally:
            held.release()


def _supervise(command: user_command.UserCommand, lease: leases.Lease) -> tuple[int, str]:
    """Wait for the command, and stop it before its lease can expire. Return its exit status and, if it had to be
    stopped, the reason. Other threads renew the lease, so no request can delay the signals.
    """
    while lease.alive and (spare_s := lease.left_s - lease.ttl_s / RENEWALS) > 0:
        with contextlib.suppress(subprocess.TimeoutExpired):
            return command.wait(min(CHECK_S, spare_s)), ""
    rejection = lease.rejection
    reason = "no coordinator renewed its lease in time" if rejection is None else rejection.message
    kill_at = time.monotonic() + (lease.left_s if rejection is None else GRACE_S)
    command.send_signal(signal.SIGTERM)
    while (left_s := min(kill_at - time.monotonic(), lease.left_s)) > 0:
        with contextlib.suppress(subprocess.TimeoutExpired):
            return command.wait(min(CHECK_S, left_s)), reason
    command.kill()
    return command.wait(), reason


class CommandResult(NamedTuple):
    """The exit code of the user's command, and the signals that this process received while the command ran."""

    code: int
    signals: list[int]
    may_have_quit: bool = False


def run_with_lease(
    console: session.Session,
    lease: leases.Lease,
    held: str,
    variables: Mapping[str, str],
    stdin: int | None = None,
    *,
    mark: int,
) -> CommandResult:
    """Run the user's command while the lease lasts. Raises `ConflictError` if the command had to be stopped. `held`
    names what the lease protects. `mark` comes from `watchdog.kill_marked_on_death`.
    """
    environment = {**console.environment, **variables}
    starting = user_command.start(kv_programs.program(), environment, stdin, is_tied=True, mark=mark)
    with kv_programs.start_forwarding_signals(starting, terminal=console.terminal) as (command, signals):
        code, reason = _supervise(command, lease)
    if reason:
        hint = "the command has been stopped; run it again if its work is incomplete"
        raise errors.ConflictError(f"{held} was lost: {reason}", hint=hint)
    return CommandResult(kv_programs.exit_code(code), signals, command.may_have_quit)
