"""Warns in a plan about receivers that would get no notifications. An error would also block a rollback."""

from coordinator.request import context
from coordinator.secrets import records
from tiercast_core.document import model, receivers
from tiercast_core.document.changes import transition

RULE = "notify"


async def for_document(ctx: context.RequestContext, document: model.Document) -> list[transition.RuleWarning]:
    """Return a warning for each missing secret."""
    listed = receivers.of_document(document)
    messages = [
        f"the receiver {name} gets no notifications until you run `tiercast secret put {receiver.secret}`"
        for name, receiver in listed.items()
        if receiver.secret and await records.get(ctx, receiver.secret) is None
    ]
    return [transition.RuleWarning(RULE, message) for message in messages]
