"""Builds the responses of an etcd port within the port's budget, for both versions of HTTP."""

import abc
import contextlib
from collections.abc import Awaitable, Callable
from typing import Any, Final

import grpc

from coordinator.api.etcd import budgets, refusals

_DROPPED: Final = (
    "tiercast: the request was executed, but its response was dropped because too many responses are unread"
)


class Responder(abc.ABC):
    """The part of a call that counts its responses towards the budget."""

    def __init__(self, share: budgets.ConnectionShare) -> None:
        self.response_claim = budgets.MessageReservation(share)

    @abc.abstractmethod
    async def reserve_response(self, size_bytes: int) -> None:
        """Wait until the budget has room for the next response message, and reserve that room. Raises
        `TimedOutError` if that takes too long.
        """

    @abc.abstractmethod
    def scan_slot(self) -> contextlib.AbstractAsyncContextManager[object]:
        """Return a context manager that limits how many reads of key ranges are being built at the same time."""

    async def build(
        self,
        handle: Callable[[Any, Any], Awaitable[Any]],
        encode: Callable[[Any], bytes],
        request: Any,
        only_reads: Callable[[Any], bool],
    ) -> bytes:
        """Call `handle` with a request and this call. Return the encoded response, and count it towards the budget.

        If the response to a read does not fit, it is discarded and built again when there is room. Raises
        `TiercastError` if no room becomes free, or if the response to a write exceeds the budget by far.
        """
        is_scan = getattr(request, "range_end", b"") and only_reads(request)
        while True:
            if is_scan:
                async with self.scan_slot():
                    data = encode(await handle(request, self))
            else:
                data = encode(await handle(request, self))
            size_bytes = len(data)
            if size_bytes <= budgets.SMALL_BYTES or self.response_claim.resize(size_bytes):
                return data
            if not only_reads(request):
                if self.response_claim.resize(size_bytes, budgets.OVERDRAFT):
                    return data
                raise refusals.etcd_error(grpc.StatusCode.UNAVAILABLE, _DROPPED)
            del data
            await self.reserve_response(size_bytes)
