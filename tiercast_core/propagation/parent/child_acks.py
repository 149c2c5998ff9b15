"""Decides which of a child's acks are accepted, and stores the latest ack in the child's `Child` object. This
module does no I/O.

Invariant: an ack results in the same `Child.ack` and `Child.holds` whether it arrives whole or in the compact form
that `split_acks` defines.
"""

from collections.abc import Mapping, Sequence

from tiercast_core import names
from tiercast_core.propagation.parent import children
from tiercast_core.propagation.protocol import ack_bounds, messages, permissions, split_acks

Parts = Sequence[tuple[names.LinkId, bytes, float]]
"""The per-server parts of split acks (see `split_acks`) whose shared part is identical. Each comes with its
connection and arrival time.
"""
Counted = dict[names.ServerId, messages.SplitAck]
# Every ack needs these enum members, and looking one up costs a function call in Python 3.11.
_ACCEPTED, _REFUSED = messages.Level.ACCEPTED, messages.Outcome.REFUSED


def limit_to_scope(scope: permissions.Scope, ack: messages.AckState) -> messages.AckState | None:
    """Return a child's ack, truncated to the size limits that apply to the child's permission `scope`. Return None
    if that scope does not allow acks, or if the ack is invalid.
    """
    if scope not in permissions.ACKS:
        return None
    return ack_bounds.truncate_node_ack(ack) if scope is permissions.Scope.NODE else ack_bounds.truncate_ack(ack)


def record_ack(child: children.Child, ack: messages.AckState, now: float) -> messages.AckState | None:
    """Record a child's ack, and return the ack truncated to the size limits. Return None if the child may not send
    acks, or if the ack is not newer than the child's previous ack.
    """
    child.heard = now
    known = child.epoch
    state = ack_bounds.truncate_ack(ack) if child.placed else limit_to_scope(child.admit.scope, ack)
    if state is None or (known is not None and state.epoch <= known):
        return None  # repeated or out of order
    child.told = state
    if state.level >= _ACCEPTED and state.outcome is not _REFUSED:
        child.holds = state.digest
    return state


def record_group(
    linked: Mapping[names.LinkId, children.Child],
    digest: names.Digest,
    shared: messages.AckState,
    parts: Parts,
) -> tuple[Counted, Parts]:
    """Record a group of acks in one pass, if they report that healthy servers have accepted the document `digest`.

    `shared` is the content that the acks have in common, and `parts` holds the bytes that differ for each server.
    Return the recorded acks by server, and the parts that were not recorded. The caller must pass the acks of those
    remaining parts to `record_ack`.
    """
    is_accepted = split_acks.reports_no_problem(shared) and shared.level >= _ACCEPTED and shared.digest == digest
    if not is_accepted or ack_bounds.truncate_ack(shared) is not shared:
        return {}, parts
    recorded, remaining, split, epoch_slice = {}, [], messages.SplitAck, slice(split_acks.EPOCH_BYTES)
    for link, own, now in parts:
        child = linked.get(link)
        if child is None or not child.placed:
            remaining.append((link, own, now))
            continue
        child.heard, known = now, child.told
        if isinstance(known, split):
            # Also true for an equal epoch, because a prefix sorts before the whole value.
            if own[epoch_slice] <= known.own:
                continue
        elif known is not None and split_acks.epoch_of(own) <= known.epoch:
            continue
        child.told = recorded[child.peer] = split(shared, own)
        child.holds = digest
    return recorded, remaining
