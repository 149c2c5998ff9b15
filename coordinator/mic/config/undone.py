"""Whose changes a document would take back, as warnings of its plan.

Revisions are looked at from the active one on, until one of them stands in the document whole: what is older stands there
too. Where several changed the same place, the document may have what an older one of them had: then the newest is undone.
"""

import functools

from coordinator.config.changes import transition, undone
from coordinator.mic.config import document_source, plan
from coordinator.mic.request import context
from coordinator.mic.request import rollout as request_rollout
from coordinator.support import wording

LOOKED_AT = 5  # revisions; each older one is another body to read
NAMED = 3
RULE = "undoes"


async def warnings(
    ctx: context.RequestContext, ready: document_source.Prepared
) -> tuple[transition.Warned, ...]:
    """One for each revision."""
    found: dict[int, undone.Found] = {}
    number, past = ctx.state.version.revision, ctx.state
    for _ in range(LOOKED_AT):
        parent = request_rollout.parent(ctx, number)
        before, after = await ctx.body(parent), await ctx.body(number)
        if before is None or after is None:
            break
        look = functools.partial(_with, found, number, (before, after, past.body, ready.body))
        found = await plan.beside(ready, look)
        if number not in found:
            break
        number = parent
    return tuple(_told(ctx, number, one.undone) for number, one in found.items() if one.undone)


def _with(
    found: dict[int, undone.Found], number: int, bodies: tuple[bytes, bytes, bytes, bytes]
) -> dict[int, undone.Found]:
    """With one more revision, and with what the document before it had of what newer ones changed.

    Without that revision where it stands in the new document whole.
    """
    before, after, active, target = bodies
    one = undone.places(before, after, active, target)
    replaced = [place for newer in found.values() for place in newer.replaced]
    if not one.undone and not one.replaced and not undone.touches(before, after, replaced):
        return found
    held = undone.holding(before, active, target, replaced) if replaced else frozenset()
    return {newer: _settled(known, held) for newer, known in found.items()} | {number: one}


def _settled(known: undone.Found, held: frozenset[undone.Place]) -> undone.Found:
    return undone.Found(
        (*known.undone, *(place for place in known.replaced if place in held)),
        tuple(place for place in known.replaced if place not in held),
    )


def _told(ctx: context.RequestContext, number: int, places: tuple[undone.Place, ...]) -> transition.Warned:
    record = ctx.state.records[number]
    why = f" ({record.message})" if record.message else ""
    told = wording.listing(map(undone.told, places), NAMED)
    return transition.Warned(
        RULE, f"the change of revision {number} by {record.author}{why} would be undone: {told}"
    )
