"""Remembers the outbox prefixes of earlier documents. Servers still deliver the entries that they have accepted under
such a prefix, and consumers still take them.
"""

import anyio
import msgspec

from coordinator.keyspace import transactions
from coordinator.request import context
from coordinator.store import commands
from tiercast.common import limits
from tiercast_core.document import model, upward_keys

KEY = b"/private/outbox/templates"
KEPT = 3 * limits.UPWARD_PREFIXES  # including those of the active document


class Record(msgspec.Struct, frozen=True):
    """The templates that documents have listed in `keys.outbox`, with the newest last."""

    templates: tuple[str, ...] = ()


class _PrefixCache:
    def __init__(self) -> None:
        self.lock = anyio.Lock()
        self.document: model.Document | None = None
        self.record: Record | None = None


async def follow(ctx: context.RequestContext) -> None:
    """Add the active document's prefixes to the stored ones, and pass them all to the keyspace. The call is cheap if
    the document has not changed. Raises the errors of the store.
    """
    followed, space = ctx.component(_PrefixCache), ctx.kv
    if followed.document is ctx.state.document or space is None:
        return
    async with followed.lock:
        document = ctx.state.document
        if followed.record is None:
            item = await ctx.store.get(KEY)
            followed.record = Record() if item is None else msgspec.msgpack.decode(item.value, type=Record)
        known, listed = followed.record.templates, upward_keys.of_document(document).outbox
        record = Record((*(one for one in known if one not in listed), *listed)[-KEPT:])
        if record != followed.record:
            await space.commit(transactions.Branches(success=(commands.put(KEY, msgspec.msgpack.encode(record)),)))
        space.remember_outboxes(record.templates)
        followed.document, followed.record = document, record
