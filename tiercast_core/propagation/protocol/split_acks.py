"""Splits a healthy server's ack into a part that all servers share and a per-server part. This module has no state.

The acks of healthy servers for one revision differ only in their epoch (boot counter and sequence number) and in
the serial number of the server's membership record. With split acks, a site relay decodes, checks and reports the
shared part only once.

Invariants:

- `join(split(ack)) == ack`.
- Encoded epochs sort in the same order as the epochs themselves.
- Every epoch that can be encoded is within the limits of `ack_bounds`.
"""

import struct
from collections.abc import Iterable

import msgspec

from tiercast_core import names
from tiercast_core.propagation.protocol import messages, objects

OWN = struct.Struct(">4I")
"""The binary layout of an ack's per-server part: the boot counter and sequence number of the ack, followed by the
generation and sequence number of the server's membership record.
"""
EPOCH_BYTES = 8
_OK = messages.Outcome.OK


def reports_no_problem(ack: messages.AckState) -> bool:
    """Return whether the ack reports only progress and no problem."""
    return ack.outcome is _OK and not (ack.code or ack.detail or ack.roles)


def split(ack: messages.AckState) -> messages.SplitAck | messages.Ack:
    """Return the frame in which to send an ack, which is normally a compact `SplitAck`. A plain `Ack` is returned
    if the ack reports a problem, or if one of its numbers exceeds 32 bits.
    """
    if not reports_no_problem(ack):
        return messages.Ack(ack)
    epoch, serials = ack.epoch, ack.stored_serials
    try:
        own = OWN.pack(epoch.boot, epoch.seq, serials.admission.generation, serials.admission.seq)
    except struct.error:
        return messages.Ack(ack)
    common = objects.SerialNumbers(serials.target, serials.trust)
    return messages.SplitAck(msgspec.structs.replace(ack, epoch=messages.NO_EPOCH, stored_serials=common), own)


def join(ack: messages.SplitAck) -> messages.AckState:
    """Rebuild a complete ack from its shared part and its per-server part."""
    return rebuild_group_acks(ack.shared, ack.own)[0]


def epoch_of(own: bytes) -> names.Epoch:
    boot, seq, _, _ = OWN.unpack(own)
    return names.Epoch(boot, seq)


def expand_groups_to_rows(groups: Iterable[messages.Group]) -> list[messages.Row]:
    """Expand the compact server groups of a site relay's report into one row per server, each with a complete ack."""
    row = messages.Row
    return [
        row(server, True, ack)
        for group in groups
        for server, ack in zip(group.servers, rebuild_group_acks(group.shared, group.own), strict=True)
    ]


def with_full_acks(frame: messages.AnyFrame) -> messages.AnyFrame:
    """Return an equivalent frame in which every compact (split) ack is replaced by a complete ack."""
    if isinstance(frame, messages.SplitAck):
        return messages.Ack(join(frame))
    if isinstance(frame, messages.Rollup) and frame.groups:
        return messages.Rollup(frame.seq, frame.full, (*frame.rows, *expand_groups_to_rows(frame.groups)))
    return frame


def rebuild_group_acks(shared: messages.AckState, own: bytes) -> list[messages.AckState]:
    """Rebuild the complete acks of a group of servers. `shared` is the content that the acks have in common, and
    `own` contains the concatenated per-server parts.
    """
    replace, epoch, numbers, serial = msgspec.structs.replace, names.Epoch, objects.SerialNumbers, names.Serial
    target, trust = shared.stored_serials.target, shared.stored_serials.trust
    return [
        replace(shared, epoch=epoch(boot, seq), stored_serials=numbers(target, trust, serial(generation, admission)))
        for boot, seq, generation, admission in OWN.iter_unpack(own)
    ]
