"""`tiercast kv lock`: run a program while a lock is held.

Each that waits puts a key below KEY, under a lease, and the oldest of these keys holds the lock: as `etcdctl lock` and
etcd's client libraries do, which lock the same over etcd's API. Laws: as long as this command lives, its program has
ended before the lease can have; the lock is released once the program has ended.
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
from coordinator.cli.http import api_client
from coordinator.support import wording

LEAST_S: Final = 5.0  # a shorter lease would end while a coordinator takes over
RENEWALS: Final = 3  # of a lease's time
GRACE_S: Final = 5.0  # for a program whose lock is another one's already
_GONE: Final = frozenset({exits.Exit.NO_COORDINATOR, exits.Exit.TIMED_OUT})
"""Nothing is known against the lease: it is renewed again."""


class _LostError(errors.ConflictError):
    """The lease has ended, or the key was deleted."""


class _Lease:
    """One lease and its key in the queue."""

    def __init__(self, shown: session.Session, key: str, ttl_s: float) -> None:
        self._shown = shown
        self.ttl_s = ttl_s
        begun = shown.clock.monotonic()
        granted = kv_requests.post(shown, "leases", {"ttl_s": ttl_s}).as_(apitypes_kv.Lease)
        self.number, self.until = granted.lease, begun + ttl_s
        self.key = f"{key.rstrip('/')}/{self.number:x}"
        put = {"op": "put", "key": self.key, "lease": self.number}
        try:
            done = kv_requests.post(shown, "txn", {"success": [put]})
        except errors.TiercastError:
            self.end()
            raise
        self.revision = done.as_(apitypes_kv.Done).revision

    @property
    def renewed(self) -> float:
        """When it was renewed last, or granted."""
        return self.until - self.ttl_s

    def renew(self) -> None:
        """Nothing changes where no coordinator answers. Raises `_LostError`."""
        begun = self._shown.clock.monotonic()
        path = f"{kv_requests.KV}/leases/{self.number}/keepalive"
        try:
            self._asked(api_client.post(path, b"", self._shown.random.token(16)))
            found = self._asked(kv_requests.get("keys", {"key": self.key, "keys_only": True}))
            held = found.as_(apitypes_kv.Ranged).items
        except (api_client.ProblemError, errors.UnreachableError, errors.UnknownOutcomeError) as wrong:
            code = api_client.code_of(wrong)
            if code == errors.NotFoundError.code:
                raise _LostError("its lease has ended") from wrong
            if exits.of_code(code) not in _GONE:
                raise
            return
        if not held or held[0].create_revision != self.revision:
            raise _LostError("its key was deleted")
        self.until = begun + self.ttl_s

    def _asked(self, ask: api_client.Ask) -> api_client.Answer:
        """Nothing waits long for an answer while a program runs."""
        timeout_s = self.ttl_s / RENEWALS / 2
        return self._shown.client().call(msgspec.structs.replace(ask, timeout_s=timeout_s, patient=False))

    def end(self) -> None:
        """Others may have the lock; where no coordinator answers, its time ends it."""
        with contextlib.suppress(errors.TiercastError):
            kv_requests.post(self._shown, f"leases/{self.number}/revoke")


class _Deadline:
    """Ends a program in time, whatever this command waits for: first by SIGTERM, then by SIGKILL."""

    def __init__(self, command: user_command.UserCommand) -> None:
        self._command = command
        self._timers: tuple[threading.Timer, ...] = ()
        self.passed = False

    def set(self, left_s: float, grace_s: float) -> None:
        """It has ended in `left_s`, of which it has `grace_s` to end by itself; what was set before counts no more."""
        self.clear()
        asked = threading.Timer(max(0.0, left_s - grace_s), self._ask)
        forced = threading.Timer(left_s, self._command.kill)
        self._timers = (asked, forced)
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
    help="How long the lock stays if this command is killed; at least 5s.",
)
@click.option(
    "--timeout",
    type=options.Duration(),
    default=None,
    help="Stop waiting for the lock after this time [default: never].",
)
@options.system
def lock(key: str, ttl: float, timeout: float | None) -> int:
    """Run COMMAND while it holds the lock KEY; others wait, and get the lock in the order in which they asked.

    The exit code is that of COMMAND. If the lock cannot be renewed, COMMAND is ended (SIGTERM, then SIGKILL) before another
    holder can begin, and the exit code is 4. The environment of COMMAND has TIERCAST_LOCK_KEY and TIERCAST_LOCK_REVISION,
    which rises with every holder. `etcdctl lock` uses the same locks.
    """
    shown, words = session.current(), kv_programs.program()
    if not key.strip("/"):
        raise errors.UsageError("name a key")
    if ttl < LEAST_S:
        raise errors.UsageError(f"a lock needs at least {LEAST_S:g} s (got {ttl:g} s)")
    over = None if timeout is None else shown.clock.monotonic() + timeout
    while True:
        lease = _Lease(shown, key, ttl)
        try:
            with kv_programs.ending_by_signals():
                _wait(shown, key, lease, over)
            return _run(shown, key, words, lease)
        except _LostError:  # no coordinator answered for too long: at the end of the queue again
            continue
        finally:
            lease.end()


def _wait(shown: session.Session, key: str, lease: _Lease, over: float | None) -> None:
    """Until it is the oldest. Raises `_LostError`, `TimedOutError`."""
    announced: str | None = None
    queue = f"{key.rstrip('/')}/"
    while True:
        try:
            found = [
                page
                for page, _ in kv_requests.pages(shown, {"key": queue, "prefix": True, "keys_only": True})
            ]
            before = [one for page in found for one in page.items if one.create_revision < lease.revision]
            if not before:
                lease.renew()
                return
            blocker = _ordinary_keys(key, before)
            if announced != blocker:
                shown.message(blocker or f"{key} is locked; waiting at position {len(before)} in the queue")
                announced = blocker
            left_s = min(lease.ttl_s / RENEWALS, 25.0 if over is None else over - shown.clock.monotonic())
            if left_s <= 0:
                raise errors.TimedOutError(
                    f"{key} is still locked",
                    hint=blocker or "`tiercast kv lease list` shows who holds its lease",
                )
            last = max(before, key=lambda one: one.create_revision)
            wanted = {
                "key": last.key, "encoding": last.encoding, "revision": found[0].revision + 1, "wait": f"{left_s:.1f}s",
            }  # fmt: skip
            shown.client().call(kv_requests.get("watch", wanted, patient=False))
        except (api_client.ProblemError, errors.UnreachableError) as wrong:
            if exits.of_code(api_client.code_of(wrong)) not in _GONE:
                raise
            shown.progress(f"{wrong.message}; retrying")
            shown.sleep(kv_requests.AGAIN_S)
        lease.renew()
        if shown.clock.monotonic() >= lease.until:
            raise _LostError("its lease has ended")


def _ordinary_keys(key: str, queued: list[apitypes_kv.Item]) -> str:
    """Return an explanation if keys without a lease are in the queue, since those never expire."""
    ordinary = [item.key for item in queued if not item.lease]
    if not ordinary:
        return ""
    return (
        f"the lock {key} is blocked by ordinary keys below its name: {wording.listing(ordinary)}; "
        "choose a lock name that has no keys below it, or delete those keys"
    )


def _watched(
    shown: session.Session, command: user_command.UserCommand, lease: _Lease, deadline: _Deadline
) -> int:
    """Renew the lease until the program has ended. Raises what `renew` raises."""
    until = 0.0
    while True:
        now = shown.clock.monotonic()
        if lease.until != until:
            until = lease.until
            deadline.set(until - now, lease.ttl_s / RENEWALS)
        try:
            return command.wait(max(lease.renewed + lease.ttl_s / RENEWALS - now, kv_requests.AGAIN_S))
        except subprocess.TimeoutExpired:
            if not deadline.passed:
                lease.renew()


def _run(shown: session.Session, key: str, words: tuple[str, ...], lease: _Lease) -> int:
    variables = {"TIERCAST_LOCK_KEY": lease.key, "TIERCAST_LOCK_REVISION": str(lease.revision)}
    with (
        user_command.started(words, {**shown.environment, **variables}) as command,
        kv_programs.passing_signals(command, terminal=shown.terminal),
    ):
        deadline, lost = _Deadline(command), ""
        try:
            code = _watched(shown, command, lease, deadline)
        except errors.TiercastError as wrong:
            lost = wrong.message
            deadline.set(GRACE_S, GRACE_S)
            code = command.wait()
        finally:
            deadline.clear()
    if lost or deadline.passed:
        raise errors.ConflictError(
            f"the lock {key} was lost: {lost or 'no coordinator renewed it'}", hint="its command was ended"
        )
    return kv_programs.exit_code(code)
