"""Takes the entries that servers have sent through their outboxes.

Invariant: an entry is removed only after its handler has finished, including the work that the handler has returned.
"""

import concurrent.futures
import contextlib
import functools
import inspect
import secrets
from collections.abc import Awaitable, Callable

import msgspec

from coordinator import errors
from coordinator.apitypes import kv
from coordinator.client import key_requests, taking
from coordinator.client.portable import runtimes
from tiercast import leases, transactions, transport

LAST_REMOVAL_S = 5.0  # how long an interrupted consumer tries to remove the entry that it has finished
_CANNOT_AWAIT = "the blocking client cannot wait for an asynchronous handler; no entry was removed for it"
_USE_AIO = "use `await tiercast.aio.Client().take(...)`, or pass a plain function"


class Entry(msgspec.Struct, frozen=True):
    """One outbox entry. Its `id` is the same in every delivery."""

    id: str
    key: str
    data: bytes
    lease: leases.Lease
    """No other consumer gets the entry while `lease.alive` is true."""


Handle = Callable[[Entry, Callable[[], None]], Awaitable[None]]
"""Runs the user's handler for an entry, and calls the second argument once the handler has finished."""


def check_finished(result: object) -> None:
    """Raise `UsageError` if the result of a handler stands for work that has not been done."""
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise errors.UsageError(
            "the handler of `take` is a generator, so calling it processes nothing; the entry was kept",
            hint="remove `yield` from the handler",
        )
    if inspect.isawaitable(result):
        if inspect.iscoroutine(result):
            result.close()
        raise errors.UsageError(_CANNOT_AWAIT, hint=_USE_AIO)


def take(
    api: transport.Transport, prefix: str, process: Callable[[Entry], object], ttl_s: float, *, follow: bool
) -> int:
    """Implement `Client.take`."""
    if inspect.iscoroutinefunction(process):
        raise errors.UsageError(_CANNOT_AWAIT, hint=_USE_AIO)

    async def handle(entry: Entry, finish: Callable[[], None]) -> None:
        result = process(entry)
        while isinstance(result, concurrent.futures.Future):
            result = result.result()
        check_finished(result)
        finish()

    return runtimes.run(consume(api, prefix, handle, ttl_s, follow=follow))


async def consume(
    api: transport.Transport, prefix: str, handle: Handle, ttl_s: float, *, follow: bool
) -> int:
    """Take entries through the runtime of `api`, and return their number."""
    transactions.check_key(prefix)
    consumer, count = taking.Consumer(api, prefix, lambda: secrets.token_hex(16), follow=follow), 0
    lease: leases.Lease | None = None
    try:
        while not consumer.has_ended:
            try:
                if lease is not None and not lease.alive:
                    await lease.end(api.runtime)
                    lease = None
                lease = lease or await leases.Lease.grant(api, ttl_s)
                taken = consumer.accept(await api.send(consumer.request(lease.id, key_requests.POLL_S)))
            except errors.TiercastError as error:
                if lease is not None and isinstance(error, errors.NotFoundError):
                    await lease.end(api.runtime)
                elif not (follow and transport.is_temporary(error)):
                    raise
                await api.pause()
                taken = kv.Taken()
            if taken.item is not None and lease is not None and lease.alive:
                entry = Entry(taken.id, taken.item.name, taken.item.data, lease)
                await handle(entry, functools.partial(setattr, consumer, "done", entry.key))
                count += 1
    finally:
        if lease is not None:
            await _stop(api, consumer, lease)
    return count


async def _stop(api: transport.Transport, consumer: taking.Consumer, lease: leases.Lease) -> None:
    """Remove an entry that was finished just before an interruption, and release the consumer's claim."""
    try:
        if consumer.done:
            with contextlib.suppress(errors.TiercastError):
                await api.once(LAST_REMOVAL_S).send(consumer.request(lease.id, 0.0))
    finally:
        await lease.end(api.runtime)
