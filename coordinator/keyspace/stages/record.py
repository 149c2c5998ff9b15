"""Defines what the store keeps about the last staged change of a folder.

Invariant: a record is written only while its folder is held, and only after a check for other writes. Every key that is
newer than the record has therefore been written by somebody else.
"""

import functools
from collections.abc import Iterable
from typing import Final

import msgspec

from coordinator.keyspace.sites import sections
from coordinator.keyspace.stages import proofs, withdrawals
from coordinator.store import commands, port
from tiercast.api import staged_changes
from tiercast.common import key_names, wording
from tiercast_core.propagation.keys import messages

EARLIER: Final = 10  # outcomes of previous changes
NAMED: Final = 10  # keys, and also sites, in the `reach` of a change
CLIENTS: Final = ""  # the site of the coordinator's clients, which read the base
_Withdrawal = withdrawals.Withdrawal  # within `Record`, fields hide the modules
_Proof = proofs.Proof
_Transition = proofs.Transition


class FolderPatch(msgspec.Struct, frozen=True):
    """The parts of a folder that a change replaces."""

    values: dict[bytes, bytes | None] = {}
    """By relative name. None stands for no key."""
    schema: bytes | None = None
    sections: bytes | None = None
    """The stored form, as for `schema`. It is empty if there is none, and None means unchanged."""

    @property
    def names(self) -> tuple[bytes, ...]:
        """The names of the keys. An empty name stands for the schema and the sections."""
        return *self.values, *[b""] * ((self.schema, self.sections) != (None, None))

    def operations(self, folder: bytes) -> tuple[commands.Operation, ...]:
        return tuple(
            commands.delete(folder + name) if value is None else commands.put(folder + name, value)
            for name, value in sorted(self.values.items())
        )


class Witness(msgspec.Struct, frozen=True, array_like=True):
    """A program that has confirmed the previous values, or a process that has rejected them, whose digest is then in
    `Record.unconfirmed`. A client of the coordinator has neither a site nor a server.
    """

    site: str
    server: str
    name: str
    digest: bytes


class Requested(msgspec.Struct, frozen=True, array_like=True):
    """The options that a request or its folder has set. None stands for the default."""

    stages: tuple[str, ...] | None = None
    stage_s: float | None = None


class Deferral(msgspec.Struct, frozen=True, array_like=True):
    """What `deferrals` knows about a change whose readers were all offline."""

    sites: tuple[str, ...] = ()
    """The held sites, and the pilot."""
    expected: tuple[str, ...] = ()
    """Those whose programs have ended on a running server. They stay held even if they have no program."""
    jobs: tuple[str, ...] = ()
    """Those of them whose programs have finished by themselves."""
    has_witnesses: bool = False
    was_failing: bool = False
    """Whether a pilot without witnesses has failed with the earlier values."""
    lost_pilots: int = 0
    requests: tuple[str, ...] = ()
    """The IDs that the latest requests would have given a change of their own."""


class Record(msgspec.Struct, frozen=True):
    change: staged_changes.Change
    generation: int
    key_count: int
    """The number of the folder's keys without a lease, after the transaction that has stored this record."""
    has_sections: bool
    digest: bytes = b""
    """Identifies a repetition of the request. This field and the following ones are emptied when the change has ended,
    and is not being watched.
    """
    new: FolderPatch = FolderPatch()
    old: FolderPatch = FolderPatch()
    witnesses: tuple[Witness, ...] = ()
    unconfirmed: tuple[bytes, ...] = ()
    """The digests of the processes that had not confirmed the previous values."""
    restless: tuple[bytes, ...] = ()
    """The digests of the programs that restarted often before the change, and may never show a long run."""
    crashing: tuple[bytes, ...] = ()
    """Those of them that failed regularly with the previous values, and the `Failure.fault` of these failures."""
    roles: tuple[bytes, ...] = ()
    """The digests of the roles that worked with the previous values, also of those that do not report."""
    deliveries: tuple[int, ...] = ()
    """The revision at which each stage has begun. The transaction that begins a stage stores it as 0."""
    withdrawals: tuple[_Withdrawal, ...] = ()
    """Those of this change and of the previous ones. They outlast the change, because a server may be offline."""
    has_schema: bool = True
    """Like `has_sections`."""
    undone: tuple[bytes, ...] = ()
    """If the change went back, and no other change has been submitted since, its `FolderPatch.names`."""
    undone_at: int = 0
    """The revision at which it went back. That transaction stores it as 0."""
    proofs: tuple[_Proof, ...] = ()
    """The states of the folder that have worked. They outlast the change."""
    transition: _Transition | None = None
    requested: Requested = Requested()
    replaced: tuple[int, ...] = ()
    """The `Change.revision` of each of the changes in a row that this one has replaced."""
    returning: tuple[bytes, ...] = ()
    """The digests of the witnesses of those changes."""
    authors: dict[bytes, str] = {}
    """The accounts whose values this change has kept from those changes, by the name of the key."""
    retesting: tuple[str, ...] = ()
    """During the watch, the sites that give their programs the earlier values."""
    deferral: Deferral = Deferral()
    surviving: tuple[bytes, ...] = ()
    """Those of `unconfirmed` that have rejected the previous values but run with older ones, and their programs."""

    @property
    def trial_sites(self) -> dict[str, messages.Trial]:
        """The sites that must be able to undo the change without the coordinator's help, or at its request."""
        change, found = self.change, dict[str, messages.Trial]()
        for number, (stage, first) in enumerate(zip(change.stages, self.deliveries, strict=False), 1):
            unproven = () if change.is_written else stage.sites if number == change.stage else stage.left
            for phase, sites in (
                (messages.WATCHED, stage.sites if change.watch_s else ()),
                (messages.ON_TRIAL, unproven),
                (messages.RETESTED, [site for site in self.retesting if site in stage.sites]),
            ):
                found |= dict.fromkeys(sites, messages.Trial(change.prefix.encode(), first, phase))
        return found

    def list_staged_names(self) -> set[bytes]:
        """Return the names of the keys that the change writes, in the base or in any section."""
        return {*self.new.values, *list_changed_names(self.old.sections, self.new.sections)}

    def find_reach(self) -> staged_changes.Reach:
        names, sites = (
            [one for one in self.list_staged_names() if not key_names.is_type_marker(one)],
            self.change.reached_sites,
        )
        return staged_changes.Reach(
            keys=tuple(one.decode(errors="replace") for one in sorted(names)[:NAMED]), key_count=len(names),
            sites=tuple(sites[:NAMED]), site_count=len(sites), is_in_folder=self.change.is_in_folder,
        )  # fmt: skip

    def with_change(self, **fields: object) -> Record:
        return msgspec.structs.replace(self, change=msgspec.structs.replace(self.change, **fields))

    def after(self, last: Record) -> Record:
        """Take over what outlasts the folder's previous change."""
        kept = withdrawals.keep_latest(last.withdrawals, EARLIER)
        return msgspec.structs.replace(
            self.with_change(earlier=outcomes(last.change)), withdrawals=kept, proofs=last.proofs
        )

    def with_proofs(self, present: bytes, wall: float) -> Record:
        """Record what a change has proved that passes now. `present` is the digest of its folder."""
        if (own := self.transition) is None:  # release 0.13.0 has started the change
            return self
        programs = tuple(sorted({one.digest for one in self.witnesses}.difference(self.unconfirmed, self.crashing)))
        found = [proofs.Proof(own.after, own.version, wall, programs)] * (present == own.after)
        if not {one.digest for one in self.witnesses}.intersection(self.unconfirmed):
            found.append(proofs.Proof(own.before, own.version, self.change.started, programs))
        return msgspec.structs.replace(self, proofs=proofs.add(self.proofs, found))

    def ended(self, wall: float, **fields: object) -> Record:
        change = self.with_change(ended=wall, watched_until=0.0, reach=self.find_reach(), **fields).change
        has_gone_back = change.state in {staged_changes.WENT_BACK, staged_changes.ABORTED}
        failed = self.transition.after if self.transition and change.state != staged_changes.PASSED else b""
        return Record(
            change, self.generation, self.key_count, self.has_sections, withdrawals=self.withdrawals,
            undone=self.new.names if has_gone_back else (),
            proofs=tuple(one for one in self.proofs if one.state != failed),
        )  # fmt: skip


_DECODER: Final = msgspec.msgpack.Decoder(Record)


class Stored:
    """One version of a record. It is decoded when it is first needed."""

    def __init__(self, item: port.KeyValue) -> None:
        self.revision, self._data, self.size_bytes = item.mod_revision, item.value, len(item.value)
        self.waits_for, self.trying = staged_changes.FIRST_REPORTS, ""
        self.metrics: staged_changes.Metrics | None = None
        """From the latest reports of the programs."""

    @functools.cached_property
    def record(self) -> Record:
        record, replace = _DECODER.decode(self._data), msgspec.structs.replace
        record = replace(
            record,
            deliveries=tuple(one or self.revision for one in record.deliveries),
            withdrawals=tuple(replace(one, end=one.end or self.revision) for one in record.withdrawals),
            undone_at=record.undone_at or self.revision if record.undone else 0,
        )
        is_commit = record.change.state == staged_changes.RUNNING and record.change.is_written
        record = record.with_change(revision=self.revision) if is_commit else record
        return record.with_change(reach=record.find_reach()) if record.new.names else record

    @property
    def change(self) -> staged_changes.Change:
        return self.record.change

    @property
    def is_running(self) -> bool:
        return self.change.state == staged_changes.RUNNING

    @property
    def is_held(self) -> bool:
        """Whether the folder has a running change, and some sites keep the earlier values."""
        return self.is_running and self.change.is_deferred and not self.change.is_written

    @property
    def is_untried(self) -> bool:
        """Whether such a change waits for a program to try it, which has no deadline."""
        return self.is_held and self.change.stage == 1 and not self.record.deferral.has_witnesses

    @property
    def is_watched(self) -> bool:
        return self.change.state == staged_changes.PASSED and bool(self.change.watched_until)

    def describe(self) -> staged_changes.Change:
        """An untried change has a state of its own, because no client should wait for it."""
        if self.is_untried:
            first, last = self.change.stages
            waits_for = f"{'a run' if first.sites else 'a program'} at {wording.listing(first.sites or last.sites)}"
            return self.record.with_change(state=staged_changes.UNTRIED, waits_for=waits_for).change
        if self.is_running:
            return self.record.with_change(waits_for=self.waits_for, trying=self.trying, metrics=self.metrics).change
        return self.record.with_change(metrics=self.metrics).change if self.is_watched else self.change

    @functools.cached_property
    def new_sections(self) -> sections.Sections | None:
        text = self.record.new.sections
        return None if text is None else sections.Sections(text)

    @functools.cached_property
    def staged_names(self) -> set[bytes]:
        """The names of the keys that a running change writes, in the base or in any section."""
        return self.record.list_staged_names()

    def writes_any(self, selected: Iterable[tuple[bytes, bool]]) -> bool:
        """Return whether the change writes one of some keys, each of which comes with whether it is a prefix."""
        own = {self.change.prefix.encode() + name for name in self.staged_names}
        return any(any(one.startswith(key) for one in own) if is_prefix else key in own for key, is_prefix in selected)


def list_changed_names(old_sections: bytes | None, new_sections: bytes | None) -> set[bytes]:
    """Return the names of the keys that differ in any section."""
    return {name.encode() for _, name, _ in _list_values(old_sections) ^ _list_values(new_sections)}


def _list_values(text: bytes | None) -> set[tuple[str, str, str | None]]:
    found = sections.Sections(text or b"").by_selector.values()
    return {(one.selector, *item) for one in found for item in (dict.fromkeys(one.removed) | one.values).items()}


def outcomes(last: staged_changes.Change) -> tuple[staged_changes.Outcome, ...]:
    """Return the field `earlier` of the change that follows an ended one."""
    own = staged_changes.Outcome(**{name: getattr(last, name) for name in staged_changes.Outcome.__struct_fields__})
    return (own, *last.earlier)[:EARLIER]
