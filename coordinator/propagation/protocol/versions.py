"""Records which protocol version introduced each frame, enum value and kind of object, and translates frames for
older peers.

A connection uses the lower of the protocol versions that its two ends support. Anything that the table `SINCE` does
not list counts as part of the newest protocol, so it is never sent to an older peer.

Invariants:

- `translate_frame(frame, n)` contains nothing newer than protocol n.
- A frame without newer parts is returned unchanged.
"""

import enum
from collections.abc import Iterator, Mapping
from typing import Final, TypeVar

import msgspec

from coordinator import names
from coordinator.propagation.protocol import messages, objects, split_acks
from coordinator.trust import signing
from tiercast import errors
from tiercast.common import limits

OLDEST: Final = 1
"""The oldest protocol that this version supports."""
MANY_LONG_POLLS: Final = 8
"""The first protocol in which a coordinator accepts `limits.LONG_POLLS` from a web role."""

SINCE: Final[Mapping[int, Mapping[str, tuple[str, ...]]]] = {
    1: {
        "frame": (
            *("Hello", "Welcome", "Chunk", "Offer", "Pull", "Ack"),
            *("Rollup", "Heartbeat", "Ask", "Answer", "Newest", "Bye"),
        ),
        "Level": ("none", "held", "accepted", "applied", "ready", "released"),
        "Outcome": ("ok", "refused", "failed"),
        "ChildKind": ("ic", "shell", "node", "ws", "dc", "local"),
        "Kind": ("target", "record", "trust", "admission", "fresh"),
        "AdmissionState": ("placed", "parked", "expelled"),
    },
    2: {"ChildKind": ("unknown",)},
    3: {"frame": ("SplitAck",)},
    5: {"frame": ("Excerpt",)},
}
"""The features that each protocol version introduced.

A peer with protocol 1 closes the connection on any unknown frame or enum value. A peer with protocol 2 or newer
skips unknown frames, and replaces unknown enum values through the enum's `_missing_` method.
"""

_Word = TypeVar("_Word", messages.Level, messages.Outcome)


def first_protocol_with(group: str, name: str) -> int:
    """Return the first protocol that has this frame or enum value. `group` is `frame` or the name of the enum
    class.
    """
    return next((n for n, table in SINCE.items() if name in table.get(group, ())), messages.PROTOCOL)


def negotiate(max_protocol: int) -> int:
    """Return the protocol to use with a peer whose newest protocol is `max_protocol`, or 0 if there is no common
    protocol.
    """
    return min(max_protocol, messages.PROTOCOL) if max_protocol >= OLDEST else 0


def concurrent_request_limit(protocol: int) -> int:
    """Return how many concurrent requests a coordinator with this protocol accepts from a web role or a domain
    centre.
    """
    if protocol >= MANY_LONG_POLLS:
        return limits.REQUESTS_IN_FLIGHT + limits.LONG_POLLS
    return limits.REQUESTS_IN_FLIGHT + (limits.ASKS_WAITING if protocol > 1 else 0)


def incompatibility_reason(greeting: messages.Hello | messages.Welcome) -> str:
    """Return why the peer that sent this greeting is incompatible, or an empty string if it is compatible."""
    if abs(greeting.protocol - messages.GREETING) > 1 or not negotiate(greeting.max_protocol):
        peer_protocol = max(greeting.protocol, greeting.max_protocol)
        return f"incompatible protocol version {peer_protocol} (supported: {OLDEST} to {messages.PROTOCOL})"
    return ""


def translate_frame(frame: messages.AnyFrame, protocol: int) -> messages.AnyFrame | None:
    """Translate a frame for a peer that uses `protocol`. Return None if the frame must not be sent to that peer."""
    if protocol >= messages.PROTOCOL:
        return frame
    if protocol < first_protocol_with("frame", "SplitAck"):
        frame = split_acks.with_full_acks(frame)
    if first_protocol_with("frame", type(frame).__name__) > protocol:
        return None
    newer = _NEWER[protocol]
    if isinstance(frame, messages.Offer):
        return _translate_offer(frame, protocol) if newer.kinds else frame
    if not newer.has_new_values:
        return frame
    match frame:
        case messages.Ack(state):
            return messages.Ack(_ack(state, protocol))
        case messages.Hello(ack=messages.AckState() as state):
            return msgspec.structs.replace(frame, ack=_ack(state, protocol))
        case messages.Rollup():
            rows = tuple(_translate_row(row, protocol) for row in frame.rows)
            return msgspec.structs.replace(frame, rows=rows)
        case _:
            return frame


def translate_ack(state: messages.AckState, protocol: int) -> messages.AckState:
    """Translate an ack to the given protocol, for sending or storing."""
    return _ack(state, protocol) if needs_ack_translation(protocol) else state


def needs_ack_translation(protocol: int) -> bool:
    """Return whether this protocol version lacks some of the values that an ack can contain. If so, the caller must
    translate each ack with `translate_ack`.
    """
    return protocol < messages.PROTOCOL and _NEWER[protocol].has_new_values


def frames_by_protocol(
    links: tuple[names.LinkId, ...], frame: messages.AnyFrame, older: Mapping[names.LinkId, int]
) -> Iterator[tuple[tuple[names.LinkId, ...], messages.AnyFrame]]:
    """Translate a frame for each protocol version that the connections in `links` use. Yield each group of
    connections together with its translated frame.

    `older` gives the protocol version of each connection that does not use the newest protocol.
    """
    if isinstance(frame, messages.Ack):
        frame = split_acks.split(frame.state)
    behind = [link for link in links if link in older] if older else []
    if not behind:
        yield links, frame
        return
    for protocol in sorted({older[link] for link in behind}):
        translated = translate_frame(frame, protocol)
        if translated is not None:
            yield tuple(link for link in behind if older[link] == protocol), translated
    others = tuple(link for link in links if link not in older)
    if others:
        yield others, frame


class _MissingFeatures(msgspec.Struct, frozen=True):
    """Describes which features of the current protocol one older protocol version lacks."""

    has_new_values: bool
    """Whether acks can contain enum values that the older protocol lacks."""
    kinds: bool


def _missing_features(protocol: int) -> _MissingFeatures:
    words = (*_enum_names(messages.Level), *_enum_names(messages.Outcome))
    return _MissingFeatures(
        any(first_protocol_with(*word) > protocol for word in words),
        any(first_protocol_with(*kind) > protocol for kind in _enum_names(objects.Kind)),
    )


def _enum_names(enumeration: type[enum.Enum]) -> list[tuple[str, str]]:
    return [(enumeration.__name__, member.name.lower()) for member in enumeration]


_NEWER: Final = {protocol: _missing_features(protocol) for protocol in range(OLDEST, messages.PROTOCOL)}


def _ack(state: messages.AckState, protocol: int) -> messages.AckState:
    roles = tuple(
        msgspec.structs.replace(
            role,
            level=_translate_enum(role.level, messages.Level.NONE, protocol),
            outcome=_translate_enum(role.outcome, messages.Outcome.OK, protocol),
        )
        for role in state.roles
    )
    level = _translate_enum(state.level, messages.Level.NONE, protocol)
    outcome = _translate_enum(state.outcome, messages.Outcome.OK, protocol)
    return msgspec.structs.replace(state, level=level, outcome=outcome, roles=roles)


def _translate_enum(word: _Word, otherwise: _Word, protocol: int) -> _Word:
    """Translate the enum value `word` for a peer with an older protocol. If that protocol lacks the value, return
    `otherwise`.

    `otherwise` must be the enum's own fallback for unknown values.
    """
    return word if first_protocol_with(type(word).__name__, word.name.lower()) <= protocol else otherwise


def _translate_row(row: messages.Row, protocol: int) -> messages.Row:
    return row if row.ack is None else msgspec.structs.replace(row, ack=_ack(row.ack, protocol))


def _translate_offer(offer: messages.Offer, protocol: int) -> messages.Offer | None:
    known_objects = tuple(raw for raw in offer.objects if _is_known(raw, protocol))
    if not known_objects and offer.objects and offer.body is None:
        return None
    return msgspec.structs.replace(offer, objects=known_objects)


def _is_known(raw: bytes, protocol: int) -> bool:
    try:
        return first_protocol_with("Kind", signing.decode_envelope(raw).kind) <= protocol
    except errors.SignatureError:
        return True  # the receiver checks it
