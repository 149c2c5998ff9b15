"""Lets a server undo the values that its site has on trial, without the coordinator. The module is pure.

The signed head lists the folders on trial. When a trial begins, the server records the entries that it replaces. A
*rescue* shows those entries to the programs again, while the verified copy stays as the coordinator has signed it.
During the watch of a change that has passed, the coordinator can ask for the same as a *retest*.

Invariants:

- A server rescues itself only until its site has passed its stage, so values that have passed never expire.
- A rescue lasts until then, because the same values would cut the server off again.
- A rescue never undoes a later write.
"""

from collections.abc import Iterable
from typing import Final

import msgspec

from tiercast_core.propagation.keys import hash_tree, messages, snapshot

CUT_OFF: Final = "cut_off"
CRASHED: Final = "crashed"
RETEST: Final = "retest"


class Replaced(msgspec.Struct, frozen=True, array_like=True):
    key: bytes
    earlier: hash_tree.Entry | None
    tried_revision: int
    """The `mod_revision` of the value on trial, or 0 if the change deletes the key."""


class Trial(msgspec.Struct, frozen=True, array_like=True):
    generation: int
    listed: messages.Trial
    replaced: tuple[Replaced, ...]
    rescue: str = ""
    """Why the server has returned to the earlier values, if it has."""

    @property
    def is_at_risk(self) -> bool:
        """Whether silence or a crash would cause a rescue."""
        return self.listed.phase == messages.ON_TRIAL and not self.rescue


class Stored(msgspec.Struct, frozen=True, array_like=True):
    boot: str
    """Identifies the machine's run in which the trials were last active. It is empty after an orderly stop."""
    trials: tuple[Trial, ...]


def keep_listed(trials: Iterable[Trial], current: snapshot.Snapshot | None) -> tuple[Trial, ...]:
    """Return the trials that a head lists, in the phases that it gives them."""
    if current is None:
        return ()
    listed = {(current.generation, one.folder, one.first): one for one in current.head.trials}
    pairs = ((one, listed.get((one.generation, one.listed.folder, one.listed.first))) for one in trials)
    return tuple(
        one
        if new == one.listed
        else Trial(one.generation, new, one.replaced, RETEST * (new.phase == messages.RETESTED))
        for one, new in pairs
        if new is not None
    )


def follow(trials: tuple[Trial, ...], old: snapshot.Snapshot | None, new: snapshot.Snapshot) -> tuple[Trial, ...]:
    """Return the trials of `new`, given those of `old`. A server without earlier values has nothing to return to."""
    kept = keep_listed(trials, new)
    begun = set(new.head.trials).difference(one.listed for one in kept)
    if old is not None:
        begun = {one for one in begun if one.first > old.revision or old.generation != new.generation}
    if old is None or not begun:
        return kept
    unproven = (one for one in trials if one.listed.phase == messages.ON_TRIAL)  # one change can replace another
    earlier = _undo(unproven, old)
    changes = [one for one in snapshot.changes(earlier.trees, new.trees) if one[0].startswith(tuple(old.trees))]
    for listed in sorted(begun, key=lambda one: one.folder):
        own = ((key, entry) for key, entry in changes if key.startswith(listed.folder))
        if replaced := tuple(Replaced(key, earlier.get(key), _revision(entry)) for key, entry in own):
            kept += (Trial(new.generation, listed, replaced),)
    return kept


def rescue(trials: Iterable[Trial], cause: str) -> tuple[Trial, ...]:
    return tuple(msgspec.structs.replace(one, rescue=cause) if one.is_at_risk else one for one in trials)


def resume(stored: Stored, current: snapshot.Snapshot | None, boot: str) -> tuple[Trial, ...]:
    """Return the trials with which an agent starts. Only an orderly stop or a restart of the agent resumes them."""
    trials = keep_listed(stored.trials, current)
    return trials if stored.boot in {"", boot} else rescue(trials, CRASHED)


def show(trials: Iterable[Trial], current: snapshot.Snapshot) -> snapshot.Snapshot:
    """Return the keys that the server's programs get."""
    return _undo([one for one in trials if one.rescue], current)


def _undo(trials: Iterable[Trial], current: snapshot.Snapshot) -> snapshot.Snapshot:
    earlier = {
        one.key: one.earlier and msgspec.structs.replace(one.earlier, mod_revision=trial.listed.first)
        for trial in trials
        for one in trial.replaced
        if _revision(current.get(one.key)) == one.tried_revision
    }
    if not earlier:
        return current
    trees = {
        prefix: hash_tree.apply_changes(tree, {key: entry for key, entry in earlier.items() if key.startswith(prefix)})
        for prefix, tree in current.trees.items()
    }
    head = msgspec.structs.replace(current.head, digests={prefix: tree.digest for prefix, tree in trees.items()})
    return snapshot.Snapshot(head, b"", trees, current.confirmed)


def _revision(entry: hash_tree.Entry | None) -> int:
    return 0 if entry is None else entry.mod_revision
