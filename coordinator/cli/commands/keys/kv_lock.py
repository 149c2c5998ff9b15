"""Defines `tiercast kv lock`, which runs a command while holding a lock.

Each waiter writes a leased key below KEY, and the oldest of these keys holds the lock. `etcdctl lock` and etcd's
client libraries use the same scheme, so they share these locks. Unless this process dies, the command and its
descendants exit before the lease can expire, and the lock is released only after they have exited.
"""

import contextlib
import signal
import subprocess
import threading
from typing import Final

import click
import msgspec

from coordinator import errors
from coordinator.apitypes import kv as apitypes_kv
from coordinator.cli import exits, options, session
from coordinator.cli.commands.keys import kv_programs, kv_requests, user_command
from coordinator.cli.http import api_client, key_requests
from coordinator.support import wording

LEAST_S: Final = 5.0  # a shorter lease could expire during a coordinator failover
RENEWALS: Final = 3  # renewals per TTL
GRACE_S: Final = 5.0  # time to exit for a command that has already lost its lock
_GONE: Final = frozenset({exits.Exit.NO_COORDINATOR, exits.Exit.TIMED_OUT})
"""Errors that do not mean that the lease is lost, so the renewal is retried."""


class _LostError(errors.ConflictError):
    """The lease has expired, or the key was deleted."""


class _Lease:
    """The lease of one lock request, together with its key in the lock's queue."""

    def __init__(self, console: session.Session, key: str, ttl_s: float) -> None:
        self._console = console
        self.ttl_s = ttl_s
        begun = console.clock.monotonic()
        granted = kv_requests.post(console, "leases", {"ttl_s": ttl_s}).as_(apitypes_kv.Lease)
        self.number, self.until = granted.lease, begun + ttl_s
        self.key = f"{key_requests.queue_of(key)}{self.number:x}"
        put = {"op": "put", "key": self.key, "lease": self.number}
        try:
            done = kv_requests.post(console, "txn", {"success": [put]})
        except errors.TiercastError:
            self.end()
            raise
        self.revision = done.as_(apitypes_kv.Done).revision

    @property
    def renewed(self) -> float:
        """The time at which the lease was granted or last renewed."""
        return self.until - self.ttl_s

    def renew(self) -> None:
        """Renew the lease, or do nothing if no coordinator responds. Raises `_LostError` if the lock is lost."""
        begun = self._console.clock.monotonic()
        path = f"{key_requests.KV}/leases/{self.number}/keepalive"
        try:
            self._asked(api_client.post(path, b"", self._console.random.token(16)))
            found = self._asked(key_requests.get("keys", {"key": self.key, "keys_only": True}))
            items = found.as_(apitypes_kv.Ranged).items
        except (api_client.ProblemError, errors.UnreachableError, errors.UnknownOutcomeError) as error:
            code = api_client.code_of(error)
            if code == errors.NotFoundError.code:
                raise _LostError("its lease has expired") from error
            if exits.of_code(code) not in _GONE:
                raise
            return
        if not items or items[0].create_revision != self.revision:
            raise _LostError("its key was deleted")
        self.until = begun + self.ttl_s

    def _asked(self, ask: api_client.Ask) -> api_client.Answer:
        """Send a request with a short timeout, so that one slow response does not use up the lease."""
        timeout_s = self.ttl_s / RENEWALS / 2
        return self._console.client().call(msgspec.structs.replace(ask, timeout_s=timeout_s, patient=False))

    def end(self) -> None:
        """Release the lock. If no coordinator responds, the lease expires after its TTL instead."""
        with contextlib.suppress(errors.TiercastError):
            kv_requests.post(self._console, f"leases/{self.number}/revoke")


class _Deadline:
    """Stops the command before the lease expires, with SIGTERM and then SIGKILL, even while a request is
    blocking.
    """

    def __init__(self, command: user_command.UserCommand) -> None:
        self._command = command
        self._timers: tuple[threading.Timer, ...] = ()
        self.passed = False

    def set(self, left_s: float, grace_s: float) -> None:
        """Kill the command in `left_s` seconds, and send it SIGTERM `grace_s` seconds earlier. The new deadline
        replaces the previous one.
        """
        self.clear()
        terminate = threading.Timer(max(0.0, left_s - grace_s), self._ask)
        kill = threading.Timer(left_s, self._command.kill)
        self._timers = (terminate, kill)
        for one in self._timers:
            one.daemon = True
            one.start()

    def _ask(self) -> None:
        self.passed = True
        self._command.send_signal(signal.SIGTERM)

    def clear(self) -> None:
        for one in self._timers:
            one.cancel()


@click.command(cls=kv_programs.Runner)
@click.argument("key")
@click.option(
    "--ttl",
    type=options.Duration(),
    default="30s",
    show_default=True,
    help="Keep the lock for this long if this process is killed. Must be at least 5s.",
)
@click.option(
    "--timeout",
    type=options.Duration(),
    default=None,
    help="Stop waiting for the lock after this time [default: never].",
)
@options.system
def lock(key: str, ttl: float, timeout: float | None) -> int:
    """Run COMMAND while holding the lock KEY.

    Other callers wait and get the lock in the order in which they asked. The exit code is that of COMMAND. The
    lock is released only after COMMAND and the processes that it started have stopped; if COMMAND exits on its
    own, a daemon that started its own session keeps running.

    If the lock cannot be renewed, COMMAND is stopped (SIGTERM, then SIGKILL) before another holder can start, and
    the exit code is 4. The environment of COMMAND contains TIERCAST_LOCK_KEY and TIERCAST_LOCK_REVISION, which
    increases with every holder. `etcdctl lock` uses the same locks.
    """
    console, words = session.current(), kv_programs.program()
    if not key.strip("/"):
        raise errors.UsageError("no key was specified")
    if ttl < LEAST_S:
        raise errors.UsageError(f"--ttl is too short: {ttl:g} s (must be at least {LEAST_S:g} s)")
    deadline_s = None if timeout is None else console.clock.monotonic() + timeout
    while True:
        lease = _Lease(console, key, ttl)
        try:
            with kv_programs.ending_by_signals():
                _wait(console, key, lease, deadline_s)
            return _run(console, key, words, lease)
        except _LostError:  # the lease expired while waiting, so join the queue again
            continue
        finally:
            lease.end()


def _wait(console: session.Session, key: str, lease: _Lease, deadline_s: float | None) -> None:
    """Wait until this lease's key is the oldest in the queue. Raises `_LostError` if the lease expires, and
    `TimedOutError` if the lock is still taken after the timeout.
    """
    announced: str | None = None
    while True:
        try:
            before, revision = key_requests.ahead(console.client(), key, lease.revision)
            if not before:
                lease.renew()
                return
            blocker = _ordinary_keys(key, before)
            if announced != blocker:
                console.message(blocker or f"{key} is locked; waiting at position {len(before)} in the queue")
                announced = blocker
            left_s = min(
                lease.ttl_s / RENEWALS, 25.0 if deadline_s is None else deadline_s - console.clock.monotonic()
            )
            if left_s <= 0:
                raise errors.TimedOutError(
                    f"{key} is still locked",
                    hint=blocker or "`tiercast kv lease list` shows who holds its lease",
                )
            key_requests.await_turn(console.client(), before, revision, left_s)
        except (api_client.ProblemError, errors.UnreachableError) as error:
            if exits.of_code(api_client.code_of(error)) not in _GONE:
                raise
            console.progress(f"{error.message}; retrying")
            console.sleep(kv_requests.AGAIN_S)
        lease.renew()
        if console.clock.monotonic() >= lease.until:
            raise _LostError("its lease has expired")


def _ordinary_keys(key: str, queued: list[apitypes_kv.Item]) -> str:
    """Return an explanation if the lock is blocked by keys that have no lease and therefore never expire.
    Otherwise return an empty string.
    """
    ordinary = [item.key for item in queued if not item.lease]
    if not ordinary:
        return ""
    return (
        f"the lock {key} is blocked by ordinary keys below its name: {wording.listing(ordinary)}; "
        "choose a lock name that has no keys below it, or delete those keys"
    )


def _watched(
    console: session.Session, command: user_command.UserCommand, lease: _Lease, deadline: _Deadline
) -> int:
    """Renew the lease until the command and its descendants have exited. Raises the errors of `renew`."""
    until = 0.0
    while True:
        now = console.clock.monotonic()
        if lease.until != until:
            until = lease.until
            deadline.set(until - now, lease.ttl_s / RENEWALS)
        try:
            return command.wait(max(lease.renewed + lease.ttl_s / RENEWALS - now, kv_requests.AGAIN_S))
        except subprocess.TimeoutExpired:
            if not deadline.passed:
                lease.renew()


def _run(console: session.Session, key: str, words: tuple[str, ...], lease: _Lease) -> int:
    variables = {"TIERCAST_LOCK_KEY": lease.key, "TIERCAST_LOCK_REVISION": str(lease.revision)}
    with (
        user_command.started(words, {**console.environment, **variables}) as command,
        kv_programs.passing_signals(command, terminal=console.terminal),
    ):
        deadline, lost = _Deadline(command), ""
        try:
            code = _watched(console, command, lease, deadline)
        except errors.TiercastError as error:
            lost = error.message
            deadline.set(GRACE_S, GRACE_S)
            code = command.wait()
        finally:
            deadline.clear()
    if lost or deadline.passed:
        raise errors.ConflictError(
            f"the lock {key} was lost: {lost or 'no coordinator renewed it'}",
            hint="the command has been stopped; run it again if its work is incomplete",
        )
    return kv_programs.exit_code(code)
