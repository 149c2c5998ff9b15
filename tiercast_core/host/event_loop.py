"""Chooses the event loop for server processes: uvloop if it is installed (`tiercast[speed]`), and otherwise the
loop of asyncio.

Tiercast behaves the same with both loops. They differ only in the CPU time that each protocol frame takes.
"""

import asyncio
import gc
from collections.abc import Awaitable, Callable
from typing import Any

import anyio

from tiercast_core.host import logs
from tiercast_core.support import connection_errors, syscalls

_LOG = logs.Log("connections")

COLLECT_AFTER = 20_000
"""The number of new objects after which the garbage collector runs. Decoding the combined acks of a large site
creates thousands of long-lived objects. With Python's default of 700, the collector took half of the time and
freed nothing.
"""


REUSED_BYTES = 2 * 1024 * 1024
"""The size up to which glibc reuses freed buffers. uvloop allocates 256 KiB for every TLS record. By default,
glibc requests each such buffer from the kernel and then returns it, which took two thirds of a connection's CPU
time. The size is fixed, because glibc would otherwise raise it to that of a large document, and then keep every
temporary copy of the document.
"""


def factory() -> Callable[[], asyncio.AbstractEventLoop]:
    """Return the function that creates the event loop."""
    try:
        import uvloop  # noqa: PLC0415 it may be missing
    except ImportError:
        return asyncio.new_event_loop
    return uvloop.new_event_loop


def tune_garbage_collection() -> None:
    """Tune this process's garbage collection and memory reuse."""
    gc.set_threshold(COLLECT_AFTER, 20, 20)
    syscalls.set_malloc_thresholds(REUSED_BYTES)


def run(main: Callable[[], Awaitable[None]]) -> None:
    """Run the event loop until `main` returns. Exceptions from `main` propagate."""
    tune_garbage_collection()

    async def run_with_handler() -> None:
        asyncio.get_running_loop().set_exception_handler(handle_exception)
        await main()

    anyio.run(run_with_handler, backend_options={"loop_factory": factory()})


def _is_abandoned_handshake(context: dict[str, Any]) -> bool:
    """Return whether uvloop has tried to finish TLS on a connection that it has closed itself. That happens if the
    peer's handshake arrives just as the attempt to connect times out. The caller has already got its timeout.
    """
    error = context.get("exception")
    is_of_tls = isinstance(error, RuntimeError) and context["message"] == "Fatal error on SSL protocol"
    return is_of_tls and f"{context.get('transport')!r}; the handler is closed" in str(error)


def handle_exception(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Log an exception that has reached the event loop, and count it if it comes from a connection."""
    error, listener = context.get("exception"), context.get(connection_errors.LISTENER)
    if isinstance(error, asyncio.InvalidStateError) and "set_result" in context["message"]:
        return  # anyio wakes a cancelled wait if its Unix socket becomes ready in the same iteration, and loses nothing
    if _is_abandoned_handshake(context):
        return
    if error is None or not (listener or "protocol" in context):
        loop.default_exception_handler(context)
        return
    listener = listener or connection_errors.listener_of(context["protocol"])
    connection_errors.count(listener, error)
    _LOG.failed("unexpected error in a connection", error, listener=listener)
