"""Computes which signed objects a child lacks, and builds the frames that send those objects. This module does no
I/O.

Invariants:

- An offer contains only objects with higher serial numbers than the child has.
- A child that applies the frames in order reaches the serial numbers that `permitted_numbers` returns, and skips no
  membership record.
"""

from collections.abc import Iterable, Mapping, Sequence

import msgspec

from tiercast_core import names
from tiercast_core.propagation import mirror
from tiercast_core.propagation.parent import children
from tiercast_core.propagation.protocol import messages, objects, permissions
from tiercast_core.propagation.transfer import chunks

Scope = permissions.Scope
# Every heartbeat needs these enum members, and looking one up costs a function call in Python 3.11.
_EVERYTHING, _PARKED = Scope.EVERYTHING, Scope.PARKED
_NODE, _NO_SCOPE = Scope.NODE, Scope.NOTHING
_NOTHING = names.Digest("")


def initial_sent_serials(content: mirror.Content, hello: messages.Hello) -> objects.SerialNumbers:
    """Return the serial numbers that the parent treats as already sent to a newly connected child.

    The numbers come from the child's hello. If the child has rejected the current target, that target also counts
    as sent, so that it is not offered again.
    """
    numbers, ack, target = hello.numbers, hello.ack, content.target
    refused = (
        ack is not None
        and target is not None
        and ack.outcome is messages.Outcome.REFUSED
        and ack.version == target.content.version
    )
    return numbers if not refused else msgspec.structs.replace(numbers, target=content.numbers.target)


_Kind = tuple[names.Serial, names.Serial, str, bool, bool]


class MissingObjects(msgspec.Struct, frozen=True):
    """The objects that a child lacks, which are sent in one offer."""

    raws: tuple[bytes, ...]
    wants: names.Digest
    """The digest of the document that the child needs, or an empty digest if it needs none."""
    base: str
    after: names.Serial
    local: bool = False
    """Whether the document is for children on this machine."""


def group_children(
    content: mirror.Content, below: Iterable[children.Child], *, same_admissions: bool = False
) -> Mapping[MissingObjects, Sequence[names.LinkId]]:
    """Group the children by the signed objects that they lack, so that each group can be sent one offer. Also mark
    those objects as sent.

    Most servers differ only in their own membership record. If no membership record has changed since the last
    offer, the caller can set `same_admissions` to skip checking each server's record.
    """
    groups: dict[MissingObjects, list[names.LinkId]] = {}
    alike: dict[_Kind, tuple[objects.SerialNumbers, MissingObjects | None]] = {}
    kind: _Kind | None = None
    wanted, lack, digest = objects.SerialNumbers(), None, content.digest
    links: list[names.LinkId] = []
    for child in below:
        sent = child.sent
        if not child.placed or not (same_admissions or _has_admission(content, child)):
            own, own_lack = _compute_next_offer(content, child)
            if own_lack is not None:
                child.sent = own
                groups.setdefault(own_lack, []).append(child.link)
            continue
        child_kind = (sent.target, sent.trust, child.holds, child.pulled == digest, child.local)
        if child_kind != kind:
            kind = child_kind
            known = alike.get(kind)
            if known is None:
                known = alike[kind] = _compute_next_offer(content, child)
            wanted, lack = known
            links = [] if lack is None else groups.setdefault(lack, [])
        if lack is not None:
            child.sent = objects.SerialNumbers(wanted.target, wanted.trust, sent.admission)
            links.append(child.link)
    return groups


def _has_admission(content: mirror.Content, child: children.Child) -> bool:
    own = content.admissions.get(child.peer)
    return own is not None and own.content.serial <= child.sent.admission


def _compute_next_offer(
    content: mirror.Content, child: children.Child
) -> tuple[objects.SerialNumbers, MissingObjects | None]:
    """Compute the next offer to a child, and return a pair:

    - The serial numbers that the child will have after the offer.
    - The objects to send, or None if the child is up to date.
    """
    wanted, sent = permitted_numbers(content, child), child.sent
    raws = for_child(content, child, wanted)
    if not raws:
        return sent, None
    after = sent.admission if child.admit.scope is Scope.EVERYTHING else names.NO_SERIAL
    new = wanted.target > sent.target and content.digest not in {child.holds, child.pulled}
    if not new:
        return max_numbers(wanted, sent), MissingObjects(raws, _NOTHING, "", after)
    return max_numbers(wanted, sent), MissingObjects(raws, content.digest, child.holds, after, is_local(child))


def is_local(child: children.Child) -> bool:
    """Return whether a child is on this machine, in which case its documents need less compression. A site relay
    always counts as remote, because it forwards the compressed document to its own children.
    """
    return child.local and child.admit.scope is not Scope.EVERYTHING


def permitted_numbers(content: mirror.Content, child: children.Child) -> objects.SerialNumbers:
    """Return the serial numbers of the newest signed objects that this child is permitted to receive."""
    scope = child.admit.scope
    is_spared = scope is not _NODE and content.spares(child.sent.target)
    if scope is _EVERYTHING:
        return msgspec.structs.replace(content.numbers, target=names.NO_SERIAL) if is_spared else content.numbers
    if scope is _NO_SCOPE:
        return objects.SerialNumbers()
    own, numbers = None if scope is _NODE else content.admissions.get(child.peer), content.numbers
    target = names.NO_SERIAL if scope is _PARKED or is_spared else numbers.target
    return objects.SerialNumbers(target, numbers.trust, names.NO_SERIAL if own is None else own.content.serial)


def heartbeat_groups(
    content: mirror.Content, below: Iterable[children.Child]
) -> Mapping[objects.SerialNumbers, Sequence[names.LinkId]]:
    """Group the children so that each group can share one heartbeat frame. Return a mapping from the serial numbers
    in a heartbeat to the connections that get this heartbeat.

    Each server's membership record has a different serial number, which would make every heartbeat different. The
    heartbeat therefore omits that number for assigned servers that were up to date at their last heartbeat. If such
    a server loses its membership record, the server's own next heartbeat reveals the loss.
    """
    groups: dict[objects.SerialNumbers, list[names.LinkId]] = {}
    up_to_date: list[names.LinkId] = []
    has_recovered = content.target is not None and bool(content.target.content.recovered)
    for child in below:
        if has_recovered and content.spares(child.sent.target):
            # An older target makes the child repeat its offer, so the coordinator learns if that offer changes.
            older = names.Serial(child.sent.target.generation, 1)
            groups.setdefault(msgspec.structs.replace(permitted_numbers(content, child), target=older), []).append(
                child.link
            )
        elif child.placed and not child.missing:
            up_to_date.append(child.link)
        else:
            groups.setdefault(permitted_numbers(content, child), []).append(child.link)
    if up_to_date:
        groups.setdefault(objects.SerialNumbers(content.numbers.target, content.numbers.trust), []).extend(up_to_date)
    return groups


def for_child(content: mirror.Content, child: children.Child, wanted: objects.SerialNumbers) -> tuple[bytes, ...]:
    """Return the objects that the child lacks, in the order in which the child must accept them."""
    raws: list[bytes] = []
    if wanted.trust > child.sent.trust and content.trust.raw:
        raws.append(content.trust.raw)
    if wanted.admission > child.sent.admission:
        raws += _admissions(content, child)
    if wanted.target > child.sent.target:
        assert content.target is not None
        assert content.record is not None
        raws += [content.record.raw, content.target.raw]
    return tuple(raws)


def _admissions(content: mirror.Content, child: children.Child) -> list[bytes]:
    if child.admit.scope is not Scope.EVERYTHING:
        own = content.admissions.get(child.peer)
        return [] if own is None else [own.raw]
    newer = [a for a in content.admissions.values() if a.content.serial > child.sent.admission]
    return [a.raw for a in sorted(newer, key=lambda a: a.content.serial)]


def build_offer_frames(
    content: mirror.Content, raws: tuple[bytes, ...], body: messages.Chunk | None, after: names.Serial
) -> list[messages.Offer]:
    """Build the offer that sends signed objects to a child, or several offers if the objects do not fit into one
    frame. The last offer carries the document chunk `body`.
    """
    *before, last = chunks.parts(raws)
    offers = []
    serials = {a.raw: a.content.serial for a in content.admissions.values()} if before else {}
    for piece in before:
        offers.append(messages.Offer(piece, None, after))
        after = max((serials[raw] for raw in piece if raw in serials), default=after)
    runs = ("", 0) if content.runs is None else (content.runs.digest, content.runs.revision)
    return [*offers, messages.Offer(last, body, after, *runs)]


def max_numbers(numbers: objects.SerialNumbers, other: objects.SerialNumbers) -> objects.SerialNumbers:
    """Merge two sets of serial numbers by taking the higher number for each kind of signed object."""
    return objects.SerialNumbers(
        max(numbers.target, other.target),
        max(numbers.trust, other.trust),
        max(numbers.admission, other.admission),
    )
