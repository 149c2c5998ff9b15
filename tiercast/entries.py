"""Takes the entries that servers have sent through their outboxes.

Invariant: an entry is removed only after its handler has finished, including the work that the handler has returned.
"""

import concurrent.futures
import contextlib
import functools
import inspect
import logging
import secrets
import time
from collections.abc import Awaitable, Callable, Sequence

import msgspec

from tiercast import errors, leases, transactions, transport
from tiercast.api import kv
from tiercast.connection import key_requests, taking
from tiercast.connection.portable import runtimes

LAST_REMOVAL_S = 5.0  # how long an interrupted consumer tries to remove the entry that it has finished
_CANNOT_AWAIT = "the blocking client cannot wait for an asynchronous handler; no entry was removed for it"
_USE_AIO = "use `await tiercast.aio.Client().take(...)`, or pass a plain function"
_LOG = logging.getLogger("tiercast")


class _UnfinishedError(errors.UsageError):
    """The handler is of a kind that cannot finish an entry, so trying further entries is pointless."""


class _StopIterationError(RuntimeError):
    """Carries a handler's `StopIteration`, which can pass neither a coroutine nor a future of asyncio."""

    def __init__(self, original: StopIteration) -> None:
        super().__init__("the handler of `take` raised StopIteration")
        self.original = original


class Entry(msgspec.Struct, frozen=True):
    """One outbox entry. Its `id` is the same in every delivery."""

    id: str
    key: str
    data: bytes
    lease: leases.Lease
    """No other consumer gets the entry while `lease.alive` is true."""


Handle = Callable[[Entry, Callable[[], None]], Awaitable[None]]
"""Runs the user's handler for an entry, and calls the second argument once the handler has finished."""


def call_handler(function: Callable[..., object], *arguments: object) -> object:
    """Return the result of a user's function. Its `StopIteration` is raised as a `RuntimeError`."""
    try:
        return function(*arguments)
    except StopIteration as error:
        raise _StopIterationError(error) from error


def check_finished(result: object) -> None:
    """Raise `UsageError` if the result of a handler stands for work that has not been done."""
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise _UnfinishedError(
            "the handler of `take` is a generator, so calling it processes nothing; the entry was kept",
            hint="remove `yield` from the handler",
        )
    if inspect.isawaitable(result):
        if inspect.iscoroutine(result):
            result.close()
        raise _UnfinishedError(_CANNOT_AWAIT, hint=_USE_AIO)


def take(  # noqa: PLR0913 the options of `Client.take`
    api: transport.Transport,
    prefix: str,
    process: Callable[[Entry], object],
    ttl_s: float,
    *,
    follow: bool,
    batch: int = 1,
    keep_going: bool = False,
) -> int:
    """Implement `Client.take`."""
    if inspect.iscoroutinefunction(process):
        raise errors.UsageError(_CANNOT_AWAIT, hint=_USE_AIO)

    async def handle(entry: Entry, finish: Callable[[], None]) -> None:
        result = call_handler(process, entry)
        while isinstance(result, concurrent.futures.Future):
            result = call_handler(result.result)
        check_finished(result)
        finish()

    try:
        return runtimes.run(consume(api, prefix, handle, ttl_s, taking.ConsumerOptions(follow, batch, keep_going)))
    except _StopIterationError as error:
        original = error.original
    raise original


async def consume(
    api: transport.Transport, prefix: str, handle: Handle, ttl_s: float, manner: taking.ConsumerOptions
) -> int:
    """Take entries through the runtime of `api`, and return their number."""
    transactions.check_key(prefix)
    token, follow = functools.partial(secrets.token_hex, 16), manner.follow
    consumer = taking.Consumer(api, prefix, token, follow=follow, batch=manner.batch, now=time.monotonic)
    count, first_failure = 0, None
    lease: leases.Lease | None = None
    try:
        while not consumer.has_ended:
            if lease is not None and lease.is_inherited:
                raise errors.UsageError(
                    "a forked process cannot continue its parent's call of `take`",
                    hint="end the child process before the handler returns, or fork before you call `take`",
                )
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
            if taken.item is not None and lease is not None:
                finished, failure = await _process(consumer, (taken.item, *taken.following), lease, handle, manner)
                count, first_failure = count + finished, first_failure or failure
    finally:
        if lease is not None and not lease.is_inherited:
            await _stop(api, consumer, lease)
    if first_failure is not None:
        raise first_failure
    return count


async def _process(
    consumer: taking.Consumer,
    items: Sequence[kv.Item],
    lease: leases.Lease,
    handle: Handle,
    manner: taking.ConsumerOptions,
) -> tuple[int, Exception | None]:
    """Process entries until one fails or the claim is lost. Return the number of finished entries, and the failure."""
    for count, item in enumerate(items):
        if not lease.alive:
            return count, None
        key = item.name
        try:
            await handle(Entry(key.rpartition("/")[2], key, item.data, lease), functools.partial(consumer.finish, key))
        except Exception as error:
            kind = type(error.original if isinstance(error, _StopIterationError) else error)
            consumer.fail(key, f"the handler raised {kind.__name__}")  # its message may quote the entry
            if not manner.keep_going or isinstance(error, _UnfinishedError):
                raise
            _LOG.exception("the handler has failed, so the entry %s holds up its outbox", key)
            return count, error
    return len(items), None


async def _stop(api: transport.Transport, consumer: taking.Consumer, lease: leases.Lease) -> None:
    """Report what the consumer has done just before it stops, and release its claim."""
    try:
        if (request := consumer.last_request(lease.id)) is not None:
            with contextlib.suppress(errors.TiercastError):
                await api.once(LAST_REMOVAL_S).send(request)
    finally:
        await lease.end(api.runtime)
