"""Translates between the identities in a failover record and the names that a revision gives to the same roles and
sets. A record uses only identities, so a rename never changes it. This module does no I/O.
"""

from collections.abc import Mapping

import msgspec
from msgspec.structs import replace

from tiercast_core import names
from tiercast_core.document import expansion, references, standby
from tiercast_core.propagation.failover import evidence, records


def _renamed[Name: str](current: Mapping[Name, Name], earlier: Mapping[Name, Name]) -> dict[Name, Name]:
    taken = set(current.values())
    removed = {identity: name for identity, name in earlier.items() if name not in taken}
    return {identity: name for identity, name in {**removed, **current}.items() if identity != name}


class Names(msgspec.Struct, frozen=True):
    """The current name of each renamed role and set, by identity."""

    roles: Mapping[names.RoleName, names.RoleName] = {}
    sets: Mapping[str, str] = {}

    @classmethod
    def from_revision(cls, expanded: expansion.Expanded, earlier: Names | None = None) -> Names:
        """Return the names of one revision. A record outlives a removal for a while, so a role or a set that the
        revision no longer has keeps its name from `earlier`.
        """
        programs = expanded.by_type.get(references.PROCESS, ())
        members = (one for one in programs if one.lease or (one.group and "standby" in one.params))
        earlier = earlier or cls()
        return cls(
            _renamed({one.identity: one.name for one in programs}, earlier.roles),
            _renamed({standby.identity_of(one): standby.name_of(one) for one in members}, earlier.sets),
        )

    def inverse(self) -> Names:
        """Return the translation from names to identities."""
        return Names(
            {name: identity for identity, name in self.roles.items()},
            {name: identity for identity, name in self.sets.items()},
        )

    def set(self, name: str) -> str:
        """Translate the name of a set."""
        return self.sets.get(name, name)

    def instance(self, one: standby.Instance) -> standby.Instance:
        """Translate an instance."""
        return standby.Instance(one.server, self.roles[one.role]) if one.role in self.roles else one

    def record(self, record: records.Record) -> records.Record:
        """Translate a record. The result is for display only, and must never be proposed to the voters."""
        if not self.roles and not self.sets:
            return record
        members = tuple(
            replace(
                one,
                instance=self.instance(one.instance),
                moves_to=self._translate_optional_instance(one.moves_to),
            )
            for one in record.settings.members
        )
        return replace(
            record,
            name=self.set(record.name),
            settings=replace(record.settings, members=members),
            holder=self._translate_optional_instance(record.holder),
            synced=tuple(map(self.instance, record.synced)),
            successor=self._translate_optional_instance(record.successor),
            copies=record.copies and tuple(replace(one, instance=self.instance(one.instance)) for one in record.copies),
        )

    def view(self, view: evidence.View) -> evidence.View:
        """Translate what a participant knows about the instances."""
        if not self.roles:
            return view
        seen = {
            self.instance(one): replace(
                state, told=replace(state.told, heirs=tuple(map(self.instance, state.told.heirs)))
            )
            for one, state in view.seen.items()
        }
        return replace(
            view,
            seen=seen,
            behind=frozenset(map(self.instance, view.behind)),
            unsteady=frozenset(map(self.instance, view.unsteady)),
        )

    def _translate_optional_instance(self, one: standby.Instance | None) -> standby.Instance | None:
        return None if one is None else self.instance(one)
