"""Says how close the key-value service is to each of its limits, for both the metrics and the problems.

Invariant: every limit that has a metric here also opens a problem before it is reached.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from typing import Final, NamedTuple

from coordinator.keys import operations
from coordinator.keyspace import server_keys
from coordinator.request import context
from tiercast.api import measurements
from tiercast.common import limits
from tiercast_core.document import upward_keys
from tiercast_core.propagation.outbox import receiving
from tiercast_core.support import metric_catalogue

WARNING_RATIO = 0.9


class Scope(NamedTuple):
    """Whatever a limit applies to."""

    metric: str
    problem_prefix: str
    subject: str
    command: str = "tiercast admin token list"


ACCOUNT: Final = Scope("account", "", "an account")
TOKEN: Final = Scope("token", "token-", "a token")
SITE: Final = Scope("site", "site-", "a site", "tiercast kv usage")
ETCD_PORT: Final = Scope("etcd_port", "etcd-port-", "the etcd port")
DIRECT_PORT: Final = Scope("direct_port", "direct-port-", "the port for direct connections")

RELAY_PORT: Final = Scope("relay_port", "", "the relay's etcd port")
SERVER_KEYS: Final = Scope("server_keys", "server-keys-", "the space for servers' keys", "tiercast kv usage")
STORE: Final = Scope("kv", "", "the key-value store", "tiercast kv usage")


class Usage(NamedTuple):
    """How much of a resource is in use, and the amount at which clients are refused or must wait."""

    scope: Scope
    noun: str
    amount: float
    limit: float
    holder: str = ""
    """The account, token or site that has the most."""

    @property
    def is_near_limit(self) -> bool:
        return self.amount > WARNING_RATIO * self.limit

    @property
    def summary(self) -> str:
        return f"{self.scope.subject} is close to its limit of {self.noun}"

    @property
    def cause(self) -> str:
        subject = f"{self.holder} has" if self.holder else "its clients together have"
        return f"{subject} more than {WARNING_RATIO:.0%} of the limit of {self.limit:.0f} {self.noun}"


class Ports:
    """The functions with which the active coordinator's listeners measure their own usage."""

    def __init__(self) -> None:
        self.meters: dict[Scope, Callable[[], Iterable[Usage]]] = {}


def measure_coordinator(ctx: context.RequestContext) -> Iterator[Usage]:
    """Yield the usage of the active coordinator."""
    if (space := ctx.kv) is not None:
        now = ctx.clock.monotonic()
        yield from measure_clients(space, now)
        account, records = next(iter(space.records.by_account(now).most_common(1)), ("", 0))
        yield Usage(ACCOUNT, "idempotency records", records, limits.KV_REPEATABLE, account)
        totals = space.usage.published.totals()
        for column, (noun, limit) in enumerate((("keys", limits.PUBLISHED_KEYS), ("bytes", limits.PUBLISHED_BYTES))):
            amount, site = max(((total[column], site) for site, total in totals.items()), default=(0, ""))
            yield Usage(SITE, f"published {noun}", amount, limit, site)
        yield from _measure_server_keys(space.server_keys)
        yield Usage(STORE, "owned folders", len(space.usage.owned.prefixes), limits.KV_OWNED_FOLDERS, "the store")
    for meter in ctx.component(Ports).meters.values():
        yield from meter()


def _measure_server_keys(stored: server_keys.ServerKeys) -> Iterator[Usage]:
    """Yield the total, and the usage of the largest prefix, whose deliveries are the first to stop."""
    yield Usage(SERVER_KEYS, "bytes", stored.total_bytes, receiving.TOTAL_BYTES, "that space")
    prefix = max(stored.used, key=stored.used.__getitem__, default=b"")
    holder = f"the prefix {upward_keys.format_key(prefix)}"
    yield Usage(SERVER_KEYS, "prefix bytes", stored.used.get(prefix, 0), stored.limit_bytes(prefix), holder)


def measure_clients(space: operations.ReadSpace, now: float) -> Iterator[Usage]:
    """Yield the largest usage of an account or a token, at any coordinator."""
    for ceiling in space.ceilings:
        account, amount = next(iter(ceiling.by_account.most_common(1)), ("", 0))
        yield Usage(ACCOUNT, ceiling.noun, amount, ceiling.limit, account)
    buckets = ((space.rates.peek(token, space.pace, now).spent, str(token)) for token in space.rates)
    spent, token = max(buckets, default=(0.0, ""))
    yield Usage(TOKEN, "burst requests", round(spent), space.pace.burst, f"the token {token}")


def first_warning(usages: Iterable[Usage]) -> str:
    """Describe a limit that is nearly reached, for a role's report. Return an empty string if there is none."""
    return next((f"{usage.summary}: {usage.cause}" for usage in usages if usage.is_near_limit), "")


def metrics(usages: Iterable[Usage]) -> Iterator[measurements.Family]:
    by_scope: dict[Scope, dict[str, Usage]] = defaultdict(dict)
    for usage in usages:
        by_scope[usage.scope][usage.noun.replace(" ", "_")] = usage
    for scope, resources in by_scope.items():
        amounts = {name: usage.amount for name, usage in resources.items()}
        allowed = {name: usage.limit for name, usage in resources.items()}
        yield metric_catalogue.by_label(f"{scope.metric}_usage", amounts)
        yield metric_catalogue.by_label(f"{scope.metric}_limit", allowed)
