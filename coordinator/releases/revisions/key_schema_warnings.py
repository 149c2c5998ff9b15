"""Warns in a plan about the rules of a new schema that writes cannot enforce, and about stored values that break it.

A caller learns nothing about keys that it may not read, not even a count: many plans would reveal their values.
"""

import contextlib
from collections.abc import AsyncGenerator, Sequence
from typing import Final

import anyio.lowlevel
import msgspec

from coordinator.keyspace import key_access, owned_folders
from coordinator.releases.revisions import site_value_warnings
from coordinator.request import context
from coordinator.store import port
from tiercast import errors
from tiercast.common import limits, wording
from tiercast_core.document import model, published_keys, upward_keys
from tiercast_core.document.changes import transition
from tiercast_core.document.key_schemas import checking, preparation

RULE: Final = "keys"
LISTED: Final = 20  # stored values for each schema
_MAX_COST: Final = 20 * checking.MAX_COST  # for each schema; other changes of the configuration wait for a plan


async def for_document(
    ctx: context.RequestContext, caller: context.Caller, document: model.Document
) -> list[transition.RuleWarning]:
    """Return the warnings about each schema that the document adds or changes, and about values by site. Raises
    the errors of `owned_folders.check_document` and `site_value_warnings.for_document`.
    """
    await owned_folders.check_document(ctx.store, ctx.state.document, document)
    active = published_keys.schemas(ctx.state.document)
    messages = []
    # Without an owned folder, a plan must not wait for a new leader to count the keys.
    if (ctx.kv is not None and ctx.kv.fence.knows_schemas) or await owned_folders.read_prefixes(ctx.store):
        messages += await site_value_warnings.for_document(ctx, caller, document)
    for prefix, schema in published_keys.schemas(document).items():
        if _differs(schema, active.get(prefix)):
            shown = upward_keys.format_key(prefix) or prefix.decode()
            notes = (*preparation.prepare(schema).notes, *await _stored_values(ctx, caller, document, prefix))
            messages += [f"schema of {shown}: {note}" for note in notes]
    return [transition.RuleWarning(RULE, message) for message in messages]


def for_stages(active: model.Document, staged: model.Document) -> list[transition.RuleWarning]:
    """Return a warning about each schema that stays in force while the first stages already run without it."""
    later = published_keys.schemas(staged)
    return [
        transition.RuleWarning(
            RULE,
            f"schema of {upward_keys.format_key(prefix) or prefix.decode()}: the change takes effect only in the last "
            "stage, and until then the old schema checks every write; if the earlier stages need new keys or values, "
            "change the schema first with `tiercast kv configure`",
        )
        for prefix, schema in published_keys.schemas(active).items()
        if _differs(schema, later.get(prefix))
    ]


def _differs(one: object, other: object) -> bool:
    return msgspec.json.encode(one, order="sorted") != msgspec.json.encode(other, order="sorted")


async def _stored_values(
    ctx: context.RequestContext, caller: context.Caller, document: model.Document, prefix: bytes
) -> Sequence[str]:
    try:
        key_access.Rights(caller.person, ctx.master_domain).check_read(prefix)
    except errors.NotAllowedError:
        return ["the stored values were not checked, because you may not read all of them"]
    folder, problems = checking.Schemas(document).folder(prefix), list[checking.Problem]()
    count, cost, is_complete = 0, 0, True
    async with contextlib.aclosing(_items(ctx, prefix)) as items:
        async for item in items:
            if count >= limits.KV_CHECKED_KEYS or cost >= _MAX_COST:
                is_complete = False
                break
            count, cost = count + 1, cost + min(folder.cost(item.key, item.value), checking.MAX_COST)
            if problem := folder.problem(item.key, item.value, item.lease):
                problems.append(problem)
            await anyio.lowlevel.checkpoint()
    notes = [f"a stored key breaks it and stays as it is: {problem}" for problem in problems[:LISTED]]
    if len(problems) > LISTED:
        notes.append(f"it is also broken by {wording.count(len(problems) - LISTED, 'more stored key')}")
    return notes if is_complete else [*notes, f"only the first {count} stored keys were checked"]


async def _items(ctx: context.RequestContext, prefix: bytes) -> AsyncGenerator[port.KeyValue]:
    after, has_more = b"", True
    while has_more:
        page = await ctx.store.scan(prefix, limit=limits.KV_PAGE_KEYS, after=after)
        for item in page.items:
            yield item
        after, has_more = page.items[-1].key if page.items else after, page.more
