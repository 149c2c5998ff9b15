"""Hashes a document faster by reusing the hash states of a similar document up to their first difference.

sha256 is sequential, so a common prefix need not be hashed again. Finding the first difference costs a twentieth
of hashing up to it.

Invariant: the result is the digest of the whole document, whichever base is given. The trail must have been
computed by this module from exactly the bytes of that base.
"""

import hashlib
from typing import Protocol

from coordinator import names

STEP_BYTES = 64 * 1024  # a state has 0.4 KiB: 6 KiB for a body of 1 MiB


class State(Protocol):
    """A sha256 state."""

    def copy(self) -> "State": ...
    def update(self, data: memoryview, /) -> None: ...
    def hexdigest(self) -> str: ...


Trail = tuple[State, ...]
"""The hash state after each complete block of `STEP_BYTES` in a document."""


def walk(
    body: bytes, base: bytes | None = None, trail: Trail = (), *, step: int = STEP_BYTES
) -> tuple[names.Digest, Trail]:
    """Return the digest of `body` and its hash states. `trail` has the hash states of `base`."""
    same = _same_steps(body, base, trail, step) if base is not None else 0
    states = list(trail[:same])
    state: State = states[-1].copy() if states else hashlib.sha256()
    view, whole = memoryview(body), len(body) // step
    for number in range(same, whole):
        state.update(view[number * step : (number + 1) * step])
        states.append(state.copy())
    state.update(view[whole * step :])
    return names.Digest(state.hexdigest()), tuple(states)


def _same_steps(body: bytes, base: bytes, trail: Trail, step: int) -> int:
    """Return the number of complete blocks at the start of `body` that equal those of `base`."""
    for number in range(min(len(trail), len(body) // step)):
        start = number * step
        if not body.startswith(base[start : start + step], start):
            return number
    return min(len(trail), len(body) // step)
