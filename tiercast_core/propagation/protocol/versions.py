"""Decides which protocol versions may talk to each other. The module is pure.

Frames are never translated. A peer skips an unknown frame or a trailing field, and replaces an unknown enum value
through the enum's `_missing_` method. Whatever a peer must not miss needs a row in `tiercast_core.features`.
"""

from typing import Final

from tiercast_core import features, program
from tiercast_core.propagation.protocol import messages

OLDEST: Final = 14
"""The oldest protocol that this version supports."""
BY_HAND: Final = f"run `tiercast server stop` there, install Tiercast {program.VERSION}, and start the server"
"""The steps that upgrade a server which cannot get its release from the coordinator."""


def is_too_old(greeting: messages.Hello | messages.Welcome) -> bool:
    """Return whether the sender of a greeting must be rejected because of its age. A local command announces no
    version.
    """
    is_local = isinstance(greeting, messages.Hello) and greeting.kind is messages.ChildKind.LOCAL
    return greeting.max_protocol < OLDEST and not is_local


def incompatibility_reason(greeting: messages.Hello | messages.Welcome) -> str:
    """Return why the peer that sent this greeting is incompatible, or an empty string if it is compatible."""
    if is_too_old(greeting):
        version = greeting.program[: program.VERSION_CHARACTERS] or features.release(greeting.max_protocol)
        sender = "the server" if isinstance(greeting, messages.Hello) else "the parent"
        return f"{sender} runs Tiercast {version}, which is too old for this system; {BY_HAND}"
    if greeting.protocol != messages.GREETING:
        return f"incompatible protocol version {greeting.protocol} (supported: {OLDEST} to {messages.PROTOCOL})"
    return ""
