"""Defines `tiercast kv lock`, which runs a command while holding a lock.

Each client that wants the lock writes a key with a lease below the lock's name. The client with the oldest key
holds the lock. `etcdctl lock` and etcd's client libraries use the same scheme, so they share the locks with this
command.

Unless the `tiercast` process itself dies, two guarantees hold:

- The user's command and its descendants exit before the lease can expire.
- The lock is released only after the command and its descendants have exited.
"""

import math
import signal
import subprocess
import threading
from collections.abc import Mapping
from typing import Final, NamedTuple

import click
import msgspec

from coordinator.cli import options, session
from coordinator.cli.commands.keys import kv_programs, kv_requests, user_command
from tiercast import errors
from tiercast.api import kv as apitypes_kv
from tiercast.common import wording
from tiercast.connection import api_client, key_requests, time_limits

LEAST_S: Final = 5.0  # a shorter lease could expire during a coordinator failover
RENEWALS: Final = 3  # renewals per TTL
GRACE_S: Final = 5.0  # time to exit for a command that has already lost its lock


class LostError(errors.ConflictError):
    """The lock was lost, because its lease has expired or its key was deleted."""


class Lease:
    """A lease that a command renews while it runs the user's command."""

    def __init__(self, console: session.Session, ttl_s: float, cut_off: float = math.inf) -> None:
        """The requests fail after the time `cut_off`, until the caller changes `client.deadline`."""
        self._console = console
        self.client = time_limits.LimitedClient(console.client(), console.clock.monotonic, cut_off)
        self.ttl_s = ttl_s
        begun = console.clock.monotonic()
        granted = self.client.call(self._build_post("leases", {"ttl_s": ttl_s})).as_(apitypes_kv.Lease)
        self.number, self.until = granted.lease, begun + ttl_s

    def _build_post(self, path: str, parameters: Mapping[str, object] | None = None) -> api_client.Ask:
        return self._console.build_post(f"{key_requests.KV}/{path}", b"" if parameters is None else parameters)

    @property
    def renewed_at(self) -> float:
        """The time at which the lease was granted or last renewed."""
        return self.until - self.ttl_s

    def renew(self) -> None:
        """Renew the lease, or do nothing if no coordinator responds. Raises `LostError` if the lock is lost."""
        begun = self._console.clock.monotonic()
        try:
            self._send(self._build_post(f"leases/{self.number}/keepalive"))
            self._check()
        except (api_client.ProblemError, errors.UnreachableError, errors.UnknownOutcomeError) as error:
            code = api_client.code_of(error)
            if code == errors.NotFoundError.code:
                raise LostError("the lock's lease has expired") from error
            if code not in errors.RECOVERABLE:
                raise
            return
        self.until = begun + self.ttl_s

    def _check(self) -> None:
        """Raise `LostError` if what the lease protects is lost, although the lease exists."""

    def _send(self, ask: api_client.Ask) -> api_client.Answer:
        """Send a request with a short timeout, so that one slow response does not use up the lease."""
        timeout_s = self.ttl_s / RENEWALS / 2
        return self.client.call(msgspec.structs.replace(ask, timeout_s=timeout_s, patient=False))

    def end(self) -> None:
        """Revoke the lease. If no coordinator responds, keep trying until the lease expires. A command that has given
        up waiting at its timeout makes only one short attempt.
        """
        now, is_limited = self._console.clock.monotonic, self.client.deadline < math.inf
        if is_limited:
            self.client.deadline = now() + time_limits.LEAVE_S
        is_announced = False
        while (failure := self._request_revocation()) is not None:
            if is_limited or api_client.code_of(failure) not in errors.RECOVERABLE or now() >= self.until:
                self._console.message(
                    f"could not release lease {self.number}, which stays until it expires: {failure.message}"
                )
                return
            if not is_announced:
                self._console.message(f"cannot release lease {self.number} yet: {failure.message}; retrying")
            is_announced = True
            self._console.sleep(kv_requests.AGAIN_S)

    def _request_revocation(self) -> errors.TiercastError | None:
        """Make one attempt, and return its error unless the lease is gone."""
        try:
            self._send(self._build_post(f"leases/{self.number}/revoke"))
        except errors.TiercastError as error:
            return None if api_client.code_of(error) == errors.NotFoundError.code else error
        return None


class _LockLease(Lease):
    """The lease of one client that holds or waits for a lock, together with the key that marks the client's place
    in the lock's queue.
    """

    def __init__(self, console: session.Session, key: str, ttl_s: float, cut_off: float, limit: int) -> None:
        super().__init__(console, ttl_s, cut_off)
        self.key, self.limit = key_requests.queue_key(key, self.number, limit), limit
        put = {"op": "put", "key": self.key, "lease": self.number}
        try:
            done = self.client.call(self._build_post("txn", {"success": [put]}))
        except errors.TiercastError:
            self.end()
            raise
        self.revision = done.as_(apitypes_kv.Done).revision

    def _check(self) -> None:
        response = self._send(key_requests.get("keys", {"key": self.key, "keys_only": True}))
        items = response.as_(apitypes_kv.Ranged).items
        if not items or items[0].create_revision != self.revision:
            raise LostError("the lock's key was deleted")


def check_ttl(ttl_s: float) -> None:
    if ttl_s < LEAST_S:
        raise errors.UsageError(f"--ttl is too short: {ttl_s:g} s (must be at least {LEAST_S:g} s)")


class _KillTimer:
    """Stops the user's command with SIGTERM and then SIGKILL before the lock's lease expires. Timer threads send
    the signals, so a blocked renewal request cannot delay them.
    """

    def __init__(self, command: user_command.UserCommand) -> None:
        self._command = command
        self._timers: tuple[threading.Timer, ...] = ()
        self.passed = False

    def set(self, left_s: float, grace_s: float) -> None:
        """Schedule SIGKILL for the command in `left_s` seconds, and SIGTERM `grace_s` seconds before the SIGKILL.
        Any signals that were scheduled earlier are cancelled.
        """
        self.clear()
        terminate = threading.Timer(max(0.0, left_s - grace_s), self._terminate)
        kill = threading.Timer(left_s, self._command.kill)
        self._timers = (terminate, kill)
        for timer in self._timers:
            timer.daemon = True
            timer.start()

    def _terminate(self) -> None:
        self.passed = True
        self._command.send_signal(signal.SIGTERM)

    def clear(self) -> None:
        for timer in self._timers:
            timer.cancel()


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
    SIGTERM and then SIGKILL, and `tiercast kv lock` exits with code 4. The environment of COMMAND contains
    TIERCAST_LOCK_KEY and TIERCAST_LOCK_REVISION. Without --limit, the revision is greater for each new holder.
    `tiercast kv lock` and `etcdctl lock` share the same locks.
    """
    console = session.current()
    if not key.strip("/"):
        raise errors.UsageError("no key was specified")
    check_ttl(ttl)
    deadline_s = None if timeout is None else console.clock.monotonic() + timeout
    cut_off = console.clock.monotonic() + time_limits.limit_s(timeout)
    while True:
        try:
            lease = _LockLease(console, key, ttl, cut_off, limit)
        except errors.UnknownOutcomeError as error:
            raise errors.UnknownOutcomeError(
                f"no coordinator has responded to the request for the lock {wording.escape_line_breaks(key)}",
                hint="the command was not run, so you can try again",
            ) from error
        try:
            with kv_programs.exit_on_signals():
                _wait_for_lock(console, key, lease, deadline_s)
            lease.client.deadline = math.inf
            variables = {"TIERCAST_LOCK_KEY": lease.key, "TIERCAST_LOCK_REVISION": str(lease.revision)}
            return run(console, lease, f"the lock {wording.escape_line_breaks(key)}", variables).code
        except LostError:  # the lease expired while waiting, so join the queue again
            continue
        finally:
            lease.end()


def _wait_for_lock(console: session.Session, key: str, lease: _LockLease, deadline_s: float | None) -> None:
    """Wait until this client holds the lock, which is when its key is among the oldest in the queue. Raises
    `LostError` if the client's lease expires, and `TimedOutError` if the lock is still taken at the deadline.
    """
    announced: str | None = None
    while True:
        try:
            before, revision = key_requests.read_queue_blocking(lease.client, key, lease.revision)
            if key_requests.is_turn(key, before, lease.limit):
                lease.renew()
                return
            blocker = key_requests.describe_obstacle(key, before)
            if announced != blocker:
                position = max(1, len(before) - lease.limit + 1)
                name = wording.escape_line_breaks(key)
                console.message(blocker or f"{name} is locked; waiting at position {position} in the queue")
                announced = blocker
            left_s = min(lease.ttl_s / RENEWALS, 25.0 if deadline_s is None else deadline_s - console.clock.monotonic())
            if left_s <= 0:
                oldest = min(before, key=lambda item: item.create_revision)
                raise errors.TimedOutError(
                    f"{wording.escape_line_breaks(key)} is still locked after the timeout",
                    hint=blocker or f"run `tiercast kv lease list` to see who holds the lock's lease, {oldest.lease}",
                )
            _wait_for_change(console, key, lease, (before, revision), left_s)
        except (api_client.ProblemError, errors.UnreachableError) as error:
            if api_client.code_of(error) not in errors.RECOVERABLE:
                raise
            if (left_s := lease.client.deadline - console.clock.monotonic()) <= 0:
                message = f"gave up waiting for the lock {wording.escape_line_breaks(key)}"
                raise errors.TimedOutError(message, hint=error.message) from error
            console.progress(f"{error.message}; retrying")
            console.sleep(min(kv_requests.AGAIN_S, left_s))
        lease.renew()
        if console.clock.monotonic() >= lease.until:
            raise LostError("the lock's lease has expired")


def _wait_for_change(
    console: session.Session, key: str, lease: _LockLease, queue: tuple[list[apitypes_kv.Item], int], wait_s: float
) -> None:
    """Wait until it may be this client's turn, but no longer than `wait_s` seconds."""
    if lease.limit == 1:
        key_requests.wait_for_turn_blocking(lease.client, *queue, wait_s)
    else:
        now = console.clock.monotonic
        until = now() + wait_s
        key_requests.wait_for_permit_blocking(lease.client, key, lease.limit, queue, lambda: until - now())


def _renew_until_exit(
    console: session.Session, command: user_command.UserCommand, lease: Lease, deadline: _KillTimer
) -> int:
    """Keep renewing the lock's lease until the user's command and its descendants have exited, and return the
    command's exit status. Raises `TiercastError` if the lock is lost or a renewal is rejected.
    """
    until = 0.0
    while True:
        now = console.clock.monotonic()
        if lease.until != until:
            until = lease.until
            deadline.set(until - now, lease.ttl_s / RENEWALS)
        try:
            return command.wait(max(lease.renewed_at + lease.ttl_s / RENEWALS - now, kv_requests.AGAIN_S))
        except subprocess.TimeoutExpired:
            if not deadline.passed:
                lease.renew()


class CommandResult(NamedTuple):
    """The exit code of the user's command, and the signals that this process received while the command ran."""

    code: int
    signals: list[int]


def run(  # noqa: PLR0913 those of `user_command.start`
    console: session.Session,
    lease: Lease,
    held: str,
    variables: Mapping[str, str],
    stdin: int | None = None,
    *,
    is_tied: bool = False,
    mark: int = 0,
) -> CommandResult:
    """Run the user's command while the lease lasts. Raises `ConflictError` if the command had to be stopped. `held`
    names what the lease protects. For `is_tied` and `mark`, see `user_command.start`.
    """
    environment = {**console.environment, **variables}
    starting = user_command.start(kv_programs.program(), environment, stdin, is_tied=is_tied, mark=mark)
    with kv_programs.start_forwarding_signals(starting, terminal=console.terminal) as (command, signals):
        command.leaves_background = bool(console.mode)
        deadline, lost = _KillTimer(command), ""
        try:
            code = _renew_until_exit(console, command, lease, deadline)
        except errors.TiercastError as error:
            lost = error.message
            deadline.set(GRACE_S, GRACE_S)
            code = command.wait()
        finally:
            deadline.clear()
    if lost or deadline.passed:
        raise errors.ConflictError(
            f"{held} was lost: {lost or 'no coordinator renewed its lease in time'}",
            hint="the command has been stopped; run it again if its work is incomplete",
        )
    return CommandResult(kv_programs.exit_code(code), signals)
