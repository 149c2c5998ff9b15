"""Offers the released lease of `kv lock` on top of the client's lease. Tiercast itself must not import this module."""

from collections.abc import Mapping
from typing import Any

from coordinator.cli import session
from coordinator.cli.commands.keys import kv_lock


class Lease:
    """A lease that renews itself until `end` is called."""

    def __init__(self, console: session.Session, ttl_s: float) -> None:
        self.kept, self._now = kv_lock.grant_lease(console, ttl_s), console.clock.monotonic
        self.number, self.ttl_s = self.kept.id, ttl_s

    @property
    def until(self) -> float:
        return self._now() + self.kept.left_s

    @property
    def renewed(self) -> float:
        return self.until - self.ttl_s

    def renew(self) -> None:
        """Raise `LostError` if the lease is lost."""
        if not self.kept.alive:
            raise kv_lock.LostError("the lock's lease has expired")

    def end(self) -> None:
        self.kept.revoke()


def run(
    console: session.Session,
    lease: Lease,
    held: str,
    variables: Mapping[str, str],
    stdin: int | None = None,
    **options: Any,  # noqa: ANN401 those of `run_with_lease`
) -> kv_lock.CommandResult:
    return kv_lock.run_with_lease(console, lease.kept, held, variables, stdin, **options)
