"""Gives the programs of a new document the identities that they have in the active one. The module is pure.

The *identity* of a program names its state directory, its job history and its instance in failover votes. A standby
group has an identity too. An identity is the first name of the role or group, and is written into the parameters only
once the name differs. Every revision therefore says which data each role uses, and a server needs no history.

A role inherits an identity only if the document states it, if the role's name had that identity before, if its site is
renamed, or if nothing but its name changes. Whatever else could be a rename is returned as a `Ambiguity`.
"""

import collections
import itertools
import re
from collections.abc import Collection, Container, Iterable, Iterator, Mapping

import msgspec

from tiercast_core import names
from tiercast_core.document import (
    artifact_references,
    document_pair,
    expansion,
    model,
    references,
    secret_references,
    standby,
    topology,
)

_Role = expansion.PlacedRole
_Sites = Mapping[names.SiteName, names.SiteName]
_Identities = Mapping[names.RoleName, names.RoleName]
_INCIDENTAL = frozenset((
    "artifacts", "stateful", "standby", "synced", "promote", "position", "standby_on", "lease", "voters",
))  # fmt: skip
"""Roles that differ only in these parameters may or may not be the same program."""


class InferredRename(msgspec.Struct, frozen=True):
    """A rename that the document does not state."""

    kind: str
    """`role` or `site`."""
    old: str
    new: str
    line: str
    """The line of the document that would state the rename."""


class Ambiguity(msgspec.Struct, frozen=True):
    """A change that can be read in several ways."""

    message: str
    readings: tuple[str, ...]
    """For each reading, how the document can state it."""
    forbids: bool = True
    """Whether the change is rejected. Otherwise, the plan warns."""


class History(msgspec.Struct, frozen=True):
    """The identities that the names of roles have had in the stored revisions."""

    last: _Identities = {}
    """The last identity of each added role that has existed before."""
    earlier: Mapping[names.RoleName, Collection[names.RoleName]] = {}
    """All identities that were ever written into the parameters of each role."""


class Resolution(msgspec.Struct, frozen=True):
    """A new document with its identities."""

    document: model.Document
    renames: tuple[InferredRename, ...] = ()
    ambiguities: tuple[Ambiguity, ...] = ()


def is_stateful(placed: _Role) -> bool:
    """Return whether a program is declared to keep data."""
    return placed.type in references.PROGRAMS and standby.declares_data(placed.params)


def carry_over_identities(
    old: expansion.Expanded,
    new: expansion.Expanded,
    returning: Mapping[names.RoleName, names.RoleName] | None = None,
) -> model.Document:
    """Return only the document of `resolve`. `returning` has the last identities of roles that were removed earlier."""
    return resolve(old, new, History(returning or {})).document


def resolve(old: expansion.Expanded, new: expansion.Expanded, history: History) -> Resolution:
    """Give a new document the identities of the old one."""
    matching = _PredecessorMatcher(old, new, history)
    chosen = matching.identities()
    params: dict[names.RoleName, dict[str, str]] = collections.defaultdict(dict)
    for name, identity in chosen.items():
        if identity != new.roles[name].identity:
            params[name][expansion.IDENTITY] = identity
    for name, group in _group_identities(old, new, chosen):
        params[name][expansion.GROUP_IDENTITY] = group
    roles = new.document.roles
    changed = {
        name: msgspec.structs.replace(roles[name], params={**roles[name].params, **added})
        for name, added in params.items()
    }
    document = msgspec.structs.replace(new.document, roles={**roles, **changed}) if changed else new.document
    return Resolution(document, matching.renames(), tuple(matching.ambiguities))


def renamed_sites(old: expansion.Expanded, new: expansion.Expanded) -> _Sites:
    """Return the new name of each renamed site."""
    if old.document.sites.keys() <= new.document.sites.keys():
        return {}
    return document_pair.renamed_sites(
        old, new, topology.site_by_server(old.document), topology.site_by_server(new.document)
    )


def renamed_secrets(old: expansion.Expanded, new: expansion.Expanded) -> Iterator[tuple[str, str]]:
    """Yield the old and the new name of each secret whose name changes only because it contains the name of a renamed
    site or role. The new document must already have its identities.
    """
    sites, earlier = renamed_sites(old, new), {one.identity: one for one in expansion.programs(old)}
    for placed in expansion.programs(new):
        if (before := earlier.get(placed.identity)) is None:
            continue
        known = {key: name for key, name, _pin in secret_references.entries(before.params)}
        for key, name, _pin in secret_references.entries(placed.params):
            if key in known and name in renamed_variants(known[key], before, placed, sites):
                yield known[key], name


def renamed_variants(text: str, old: _Role, new: _Role, sites: _Sites) -> set[str]:
    """Return what a text may have become if it is derived from the name of a role or of its site."""
    result = {text}
    for before, after in ((old.name, new.name), (old.site, sites.get(old.site) if old.site else None)):
        if before and after and before != after:
            result |= {spelling for one in result for spelling in _with_word_replaced(one, before, after)}
    return result - {text}


def _with_word_replaced(text: str, old: str, new: str) -> Iterator[str]:
    word = _whole_word_pattern(old)
    yield word.sub(new, text)
    for match in itertools.islice(word.finditer(text), 8):
        yield text[: match.start()] + new + text[match.end() :]


def _whole_word_pattern(name: str) -> re.Pattern[str]:
    return re.compile(rf"(?<![A-Za-z0-9]){re.escape(name)}(?![A-Za-z0-9])")


def _programs(roles: Iterable[_Role]) -> list[_Role]:
    return [one for one in roles if one.type in references.PROGRAMS]


class _PredecessorMatcher:
    """Finds the role of the old document whose data each program of the new one continues. Every program has a state
    directory, so a program need not be declared stateful to keep it.
    """

    def __init__(self, old: expansion.Expanded, new: expansion.Expanded, history: History) -> None:
        self.ambiguities: list[Ambiguity] = []
        self._old, self._new, self._history = old, new, history
        self._chosen: dict[names.RoleName, names.RoleName] = {}
        self._inferred: list[tuple[_Role, _Role]] = []

    def identities(self) -> dict[names.RoleName, names.RoleName]:
        """Return the identity of each program, or nothing if every identity equals the name of its role."""
        old, new, chosen, last = self._old, self._new, self._chosen, self._history.last
        has_any = any(expansion.has_parameter(one, expansion.IDENTITY) for one in (old, new))
        if not has_any and not last and old.roles.keys() <= new.roles.keys():
            return {}
        added, kept = dict[names.RoleName, _Role](), list[_Role]()
        for placed in _programs(new.roles.values()):
            if expansion.IDENTITY in placed.params:
                chosen[placed.name] = placed.identity
            elif placed.name in old.roles:
                chosen[placed.name] = old.roles[placed.name].identity
                kept.append(placed)
            else:
                added[placed.name] = placed
        used = set(chosen.values())
        gone = {one.identity: one for one in _programs(old.roles.values()) if one.identity not in used}
        for placed in kept if gone else ():
            self._check_reused_name(placed, gone)
        self._match_names(gone, added)
        self._match_settings(gone.values(), added.values(), used | set(chosen.values()))
        used = set(chosen.values())
        for name in sorted(added.keys() - chosen.keys()):
            identity = last.get(name, name)
            chosen[name] = names.RoleName(_unused_name(name if identity in used else identity, used))
            used.add(chosen[name])
        return chosen

    def renames(self) -> tuple[InferredRename, ...]:
        """Return the renames that rest on equal settings. Roles of one site template share their line."""
        patterns = [_whole_word_pattern(old.site or "").sub("{site}", old.identity) for old, _new in self._inferred]
        counts = collections.Counter(patterns)
        return tuple(
            InferredRename(
                "role",
                old.name,
                new.name,
                _identity_yaml_line(pattern if counts[pattern] > 1 else old.identity),
            )
            for (old, new), pattern in zip(self._inferred, patterns, strict=True)
        )

    def _check_reused_name(self, placed: _Role, gone: Mapping[names.RoleName, _Role]) -> None:
        """An earlier file may list a role under a name that another role has taken since."""
        for identity in sorted({placed.name, *self._history.earlier.get(placed.name, ())}):
            other = gone.get(identity)
            if other is not None and other.name != placed.name and other.server == placed.server:
                self._record_ambiguity(placed, [other], self._chosen[placed.name], "once had the name")

    def _match_names(self, gone: dict[names.RoleName, _Role], added: dict[names.RoleName, _Role]) -> None:
        """Pair the roles whose names show that they belong together, and remove them from both arguments."""
        sites = renamed_sites(self._old, self._new)
        returning = {identity: name for name, identity in self._history.last.items()}
        for old in list(gone.values()):
            candidates = (
                old.identity,
                *sorted(renamed_variants(old.name, old, old, sites)),
                returning.get(old.identity),
            )
            new = next((added[names.RoleName(one)] for one in candidates if one and one in added), None)
            if new is not None and new.type == old.type:
                del gone[old.identity]
                self._chosen[new.name] = old.identity
                del added[new.name]

    def _match_settings(self, gone: Collection[_Role], added: Iterable[_Role], used: Container[str]) -> None:
        """Pair the roles that differ only in their names."""
        alike: dict[object, tuple[list[_Role], list[_Role]]] = collections.defaultdict(lambda: ([], []))
        servers = {one.server for one in gone}
        for side, roles in enumerate((gone, added)):
            for placed in (one for one in roles if one.server in servers):
                alike[placed.server, placed.type, _rename_invariant_params(placed, _INCIDENTAL)][side].append(placed)
        for olds, new_roles in alike.values():
            equal = {
                new.name: [old for old in olds if _rename_invariant_params(old) == _rename_invariant_params(new)]
                for new in new_roles
            }
            counts = collections.Counter(old.name for some in equal.values() for old in some)
            unpaired = []
            for new in new_roles:
                same, last = equal[new.name], self._history.last.get(new.name)
                has_own_data = last is not None and last not in used
                if len(same) != 1 or counts[same[0].name] > 1 or has_own_data:
                    unpaired.append((new, last if last and has_own_data else _unused_name(new.name, used)))
                else:
                    self._chosen[new.name] = same[0].identity
                    self._inferred.append((same[0], new))
            taken = {self._chosen.get(new.name) for new in new_roles}
            for new, own in unpaired:
                if others := [old for old in olds if old.identity not in taken]:
                    self._record_ambiguity(new, others, own, "may have been renamed to")

    def _record_ambiguity(self, placed: _Role, others: list[_Role], own: str, relation: str) -> None:
        removed = " or ".join(one.name for one in others)
        readings = (
            *(
                f"to give {placed.name} the data of {one.name}, add `{_identity_yaml_line(one.identity)}` to its params"
                for one in others
            ),
            f"to let {placed.name} use state/{own}/, add `{_identity_yaml_line(own)}`",
        )
        message = f"the removed role {removed} on {placed.server} {relation} {placed.name}"
        self.ambiguities.append(Ambiguity(message, readings, forbids=any(map(is_stateful, others))))


def _identity_yaml_line(identity: str) -> str:
    return f'{expansion.IDENTITY}: "{identity}"' if "{" in identity else f"{expansion.IDENTITY}: {identity}"


def _rename_invariant_params(placed: _Role, ignored: Collection[str] = ()) -> bytes:
    """Encode the parameters that a plain rename leaves unchanged, without what the coordinator adds to them."""
    params, word = dict(placed.params), _whole_word_pattern(placed.name)
    params[secret_references.PARAMETER] = {
        key: word.sub("", name) for key, name, _pin in secret_references.entries(placed.params)
    }
    if isinstance(artifacts := params.get("artifacts"), Mapping):
        params["artifacts"] = {
            key: str(text).partition(artifact_references.PINNED)[0] for key, text in artifacts.items()
        }
    for name in (expansion.IDENTITY, expansion.GROUP_IDENTITY, *ignored):
        params.pop(name, None)
    return msgspec.json.encode(params, order="sorted")


def _unused_name(name: str, used: Container[str]) -> str:
    numbered = (f"{name}-{number}" for number in itertools.count(2))
    return next(one for one in itertools.chain([name], numbered) if one not in used)


def _standby_groups(expanded: expansion.Expanded) -> dict[str, list[_Role]]:
    result = collections.defaultdict(list)
    for placed in expanded.roles.values() if expansion.has_parameter(expanded, "standby") else ():
        if placed.group and placed.type == references.PROCESS and "standby" in placed.params:
            result[placed.group].append(placed)
    return result


def _group_identities(
    old: expansion.Expanded,
    new: expansion.Expanded,
    roles: Mapping[names.RoleName, names.RoleName],
) -> Iterator[tuple[names.RoleName, str]]:
    """Yield each role whose group needs an identity, with that identity. `roles` has the identities of the roles."""
    before, after = _standby_groups(old), _standby_groups(new)
    if before.keys() <= after.keys() and not any(
        expansion.has_parameter(one, expansion.GROUP_IDENTITY) for one in (old, new)
    ):
        return
    known = {group: _written_identity(members) or group for group, members in before.items()}
    chosen = {
        group: identity
        for group, members in after.items()
        if (identity := _written_identity(members) or known.get(group))
    }
    former = {one.identity: group for group, members in before.items() for one in members if group not in after}
    used = set(chosen.values())
    for group in sorted(after.keys() - chosen.keys()):
        sources = {former.get(roles.get(one.name, one.name)) for one in after[group]} - {None}
        inherited = known[sources.pop() or ""] if len(sources) == 1 else group
        chosen[group] = inherited if inherited not in used else _unused_name(group, used)
        used.add(chosen[group])
    for group, identity in chosen.items():
        for placed in after[group]:
            if identity != placed.params.get(expansion.GROUP_IDENTITY, group):
                yield placed.name, identity


def _written_identity(members: Iterable[_Role]) -> str:
    return next((str(text) for one in members if (text := one.params.get(expansion.GROUP_IDENTITY))), "")
