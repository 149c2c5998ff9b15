"""Takes the entries that servers have sent through their outboxes."""

import secrets
import time
from collections.abc import Callable

import msgspec

from coordinator import errors
from coordinator.apitypes import kv
from coordinator.client import key_requests, taking
from tiercast import leases, transport


class Entry(msgspec.Struct, frozen=True):
    """One outbox entry. Its `id` is the same in every delivery."""

    id: str
    key: str
    data: bytes
    lease: leases.Lease
    """No other consumer gets the entry while `lease.alive` is true."""


def take(
    api: transport.Transport, prefix: str, process: Callable[[Entry], object], ttl_s: float, *, follow: bool
) -> int:
    """Implement `Client.take`."""
    consumer, count = taking.Consumer(api, prefix, lambda: secrets.token_hex(16), follow=follow), 0
    lease: leases.Lease | None = None
    try:
        while not consumer.has_ended:
            try:
                if lease is not None and not lease.alive:
                    lease.revoke()
                    lease = None
                lease = lease or leases.Lease(api, ttl_s)
                taken = consumer.next(lease.id, key_requests.POLL_S)
            except errors.TiercastError as error:
                if lease is not None and isinstance(error, errors.NotFoundError):
                    lease.revoke()
                elif not (follow and transport.is_temporary(error)):
                    raise
                time.sleep(transport.PAUSE_S)
                taken = kv.Taken()
            if taken.item is not None and lease is not None and lease.alive:
                process(Entry(taken.id, taken.item.name, taken.item.data, lease))
                consumer.done, count = taken.item.name, count + 1
    finally:
        if lease is not None:
            lease.revoke()
    return count
