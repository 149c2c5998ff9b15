"""Hashes a document faster by reusing the saved hash states of a similar document (the base), up to the first
difference between the two documents.

sha256 is sequential, so a common prefix need not be hashed again. Finding the first difference takes a twentieth of
the time that hashing the common prefix would take.

Invariant: the result is the digest of the whole document, whichever base is given. The saved hash states (the
trail) must have been computed by this module from exactly the bytes of that base.
"""

import hashlib
from typing import Protocol

from tiercast_core import names

STEP_BYTES = 64 * 1024  # a hash state takes 0.4 KiB, which makes 6 KiB for a body of 1 MiB


class State(Protocol):
    """The intermediate state of a sha256 computation, which can be copied and resumed."""

    def copy(self) -> State: ...
    def update(self, data: memoryview, /) -> None: ...
    def hexdigest(self) -> str: ...


Trail = tuple[State, ...]
"""The hash state after each complete block of `STEP_BYTES` in a document."""


def hash_incrementally(
    body: bytes, base: bytes | None = None, trail: Trail = (), *, step: int = STEP_BYTES
) -> tuple[names.Digest, Trail]:
    """Return the sha256 digest of the document `body`, and the intermediate hash states for reuse by a later call.

    To save time, pass a similar document as `base` and its hash states as `trail`. The common prefix of the two
    documents is then not hashed again.
    """
    same = _count_common_prefix_blocks(body, base, trail, step) if base is not None else 0
    states = list(trail[:same])
    state: State = states[-1].copy() if states else hashlib.sha256()
    view, whole = memoryview(body), len(body) // step
    for number in range(same, whole):
        state.update(view[number * step : (number + 1) * step])
        states.append(state.copy())
    state.update(view[whole * step :])
    return names.Digest(state.hexdigest()), tuple(states)


def _count_common_prefix_blocks(body: bytes, base: bytes, trail: Trail, step: int) -> int:
    """Return the number of complete blocks at the start of `body` that equal those of `base`."""
    for number in range(min(len(trail), len(body) // step)):
        start = number * step
        if not body.startswith(base[start : start + step], start):
            return number
    return min(len(trail), len(body) // step)
