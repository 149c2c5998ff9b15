"""Remembers with which states of a folder its programs have run well, so that a return to one needs no trial.

A change that passes proves two states: the one with which its witnesses worked before, and its own.

Invariants:

- A proof counts only for the programs that it names, and only while they are the same release: for a role, while the
  document is unchanged, and for any other program, while one of its processes from that time is still running.
- A state that has gone back loses its proof.
"""

import hashlib
from collections.abc import Collection, Iterable
from typing import Final

import msgspec

from coordinator.keyspace.sites import evaluation
from coordinator.keyspace.stages import observations
from tiercast.api import readers
from tiercast_core import names

VALID_S: Final = 24 * 3600.0
KEPT: Final = 4  # proofs of one folder, each of which can name thousands of programs
_SLACK_S: Final = 1.0  # a process's age is counted on another clock, and from its first report


class Transition(msgspec.Struct, frozen=True, array_like=True):
    """The digests of a folder before and after a change, and the version of the document at its start."""

    before: bytes
    after: bytes
    version: names.Version


class Proof(msgspec.Struct, frozen=True, array_like=True):
    state: bytes
    version: names.Version
    wall: float
    """When the programs ran with the state."""
    programs: tuple[bytes, ...]


def digest(content: evaluation.FolderState) -> bytes:
    """Identify all values of a folder, apart from those that expire."""
    values = sorted((name, one.value) for name, one in content.base.entries.items() if not one.lease)
    return hashlib.sha256(msgspec.msgpack.encode((values, content.sections.text))).digest()[:16]


def add(proofs: Iterable[Proof], new: Iterable[Proof]) -> tuple[Proof, ...]:
    """Return the newest proofs, with one for each state."""
    latest = {one.state: one for one in sorted((*proofs, *new), key=lambda one: one.wall)}
    return tuple(sorted(latest.values(), key=lambda one: one.wall)[-KEPT:])


def covers(
    proof: Proof,
    seen: observations.Observation,
    present: Collection[readers.Reader],
    version: names.Version,
    wall: float,
) -> bool:
    """Return whether a proof holds for all `present` processes, which are those that a change concerns."""
    age_s = wall - proof.wall
    if seen.incomplete or seen.lacks_clients or seen.collecting_s or not 0 <= age_s <= VALID_S:
        return False
    same = (one for one in present if (version == proof.version if one.role else one.running_s + _SLACK_S >= age_s))
    return set(map(seen.identify_program, present)) <= set(map(seen.identify_program, same)).intersection(
        proof.programs
    )
