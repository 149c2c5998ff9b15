"""Warns in a plan about receivers that would get no notifications. An error would also block a rollback."""

from coordinator import features
from coordinator.config import model, receivers
from coordinator.config.changes import transition
from coordinator.mic.config import known_versions
from coordinator.mic.request import context
from coordinator.mic.secrets import records
from tiercast.common import wording

RULE = "notify"


async def for_document(ctx: context.RequestContext, document: model.Document) -> list[transition.RuleWarning]:
    """Return a warning for each missing secret, and one for the coordinators that cannot send notifications."""
    listed = receivers.of_document(document)
    messages = [
        f"the receiver {name} gets no notifications until you run `tiercast secret put {receiver.secret}`"
        for name, receiver in listed.items()
        if receiver.secret and await records.get(ctx, receiver.secret) is None
    ]
    if listed and (older := known_versions.servers_lacking(ctx, features.NOTIFICATIONS, ctx.state.document.servers)):
        release = features.release(features.NOTIFICATIONS.since)
        messages.append(f"a coordinator before version {release} sends no notifications: {wording.listing(older)}")
    return [transition.RuleWarning(RULE, message) for message in messages]
