"""Receives the acknowledgements of the programs that follow settings, and lists those programs."""

from coordinator.mic.kv import operations
from coordinator.mic.request import context
from tiercast.api import readers


async def acknowledge(ctx: context.RequestContext, caller: context.Caller, request: readers.Ack) -> readers.Acked:
    """Raises `NotAllowedError` unless the caller may read the folder."""
    operations.Access(ctx, caller).prefix(request.prefix, "", writes=False)
    return readers.Acked()


async def list_readers(
    ctx: context.RequestContext, caller: context.Caller, request: readers.ListReaders
) -> readers.Readers:
    """Raises `NotAllowedError` unless the caller may read the folder."""
    access = operations.Access(ctx, caller)
    access.prefix(request.prefix, "", writes=False)
    return readers.Readers(revision=access.space.usage.revision)
