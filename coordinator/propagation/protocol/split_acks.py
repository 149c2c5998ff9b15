"""Splits the ack of a healthy server into the part that it shares with others and its own numbers. Pure.

The acks of a revision differ only in their epoch and in the number of the server's admission. An IC decodes, checks and
reports the shared part once. No state is involved. Laws: `joined(split(ack)) == ack`; the bytes of two epochs compare
as the epochs do; every epoch that the bytes can hold is within `ack_bounds`.
"""

import struct
from collections.abc import Iterable

import msgspec

from coordinator import names
from coordinator.propagation.protocol import messages, objects

OWN = struct.Struct(">4I")
"""Boot and seq of the epoch, generation and seq of the admission."""
EPOCH_BYTES = 8
_NO_EPOCH = names.Epoch(0, 0)
_OK = messages.Outcome.OK


def is_healthy(ack: messages.AckState) -> bool:
    """Whether it reports nothing but its progress."""
    return ack.outcome is _OK and not (ack.code or ack.detail or ack.roles)


def split(ack: messages.AckState) -> messages.SplitAck | messages.Ack:
    """The frame for an ack; a whole one where it reports a problem, or a number exceeds 32 bits."""
    if not is_healthy(ack):
        return messages.Ack(ack)
    epoch, holds = ack.epoch, ack.holds
    try:
        own = OWN.pack(epoch.boot, epoch.seq, holds.admission.generation, holds.admission.seq)
    except struct.error:
        return messages.Ack(ack)
    common = objects.Numbers(holds.target, holds.trust)
    return messages.SplitAck(msgspec.structs.replace(ack, epoch=_NO_EPOCH, holds=common), own)


def joined(ack: messages.SplitAck) -> messages.AckState:
    """The whole ack."""
    return states(ack.shared, ack.own)[0]


def epoch_of(own: bytes) -> names.Epoch:
    boot, seq, _, _ = OWN.unpack(own)
    return names.Epoch(boot, seq)


def rows(groups: Iterable[messages.Group]) -> list[messages.Row]:
    """A row for each server of these groups."""
    row = messages.Row
    return [
        row(server, True, ack)
        for group in groups
        for server, ack in zip(group.servers, states(group.shared, group.own), strict=True)
    ]


def whole(frame: messages.AnyFrame) -> messages.AnyFrame:
    """The same frame without split acks."""
    if isinstance(frame, messages.SplitAck):
        return messages.Ack(joined(frame))
    if isinstance(frame, messages.Rollup) and frame.groups:
        return messages.Rollup(frame.seq, frame.full, (*frame.rows, *rows(frame.groups)))
    return frame


def states(shared: messages.AckState, own: bytes) -> list[messages.AckState]:
    """The whole acks of one or more own parts."""
    state, epoch, numbers, serial = messages.AckState, names.Epoch, objects.Numbers, names.Serial
    version, digest, level, outcome, _, code, detail, roles, holds, issuer, program, speaks = (
        msgspec.structs.astuple(shared)
    )
    target, trust = holds.target, holds.trust
    return [
        state(
            version, digest, level, outcome, epoch(boot, seq), code, detail, roles,
            numbers(target, trust, serial(generation, admission)), issuer, program, speaks,
        )
        for boot, seq, generation, admission in OWN.iter_unpack(own)
    ]  # fmt: skip
