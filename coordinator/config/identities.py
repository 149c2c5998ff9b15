"""Gives the programs of a new document the identities that they have in the active one. The module is pure.

The *identity* of a program names its state directory, its job history and its instance in failover votes. A standby
group has an identity too. An identity is the first name of the role or group, and is written into the parameters only
once the name differs. Every revision therefore says which data each role uses, and a server needs no history.

A rename is recognised only if it is certain. `changes.data_sets` rejects the doubtful cases.
"""

import collections
import itertools
import re
from collections.abc import Collection, Container, Iterable, Iterator, Mapping

import msgspec

from coordinator import names
from coordinator.config import document_pair, expansion, model, references, secret_references, topology

_Role = expansion.PlacedRole
_Sites = Mapping[names.SiteName, names.SiteName]
_NOT_COMPARED = frozenset((
    expansion.IDENTITY, expansion.GROUP_IDENTITY, secret_references.PARAMETER, "artifacts", "stateful",
    "standby", "synced", "promote", "position", "standby_on", "lease", "voters",
))  # fmt: skip
"""The parameters that do not tell one program from another, or that the coordinator completes later."""


def is_stateful(placed: _Role) -> bool:
    """Return whether a program is declared to keep data."""
    return placed.type in references.PROGRAMS and (
        placed.params.get("stateful") is True or "standby" in placed.params
    )


def carried_over(
    old: expansion.Expanded,
    new: expansion.Expanded,
    older: Collection[names.ServerName] = (),
    returning: Mapping[names.RoleName, names.RoleName] | None = None,
) -> model.Document:
    """Return the new document with the identities of the old one.

    The servers in `older` do not know identities, so they get one only where data depends on it. `returning` has the
    last identities of roles that were removed earlier.
    """
    if not set(older).isdisjoint(document_pair.servers_of_mic(old)):
        older = new.document.servers.keys()
    chosen = _role_identities(old, new, older, returning or {})
    params: dict[names.RoleName, dict[str, str]] = collections.defaultdict(dict)
    for name, identity in chosen.items():
        if identity != new.roles[name].identity:
            params[name][expansion.IDENTITY] = identity
    for name, group in _group_identities(old, new, chosen, older):
        params[name][expansion.GROUP_IDENTITY] = group
    if not params:
        return new.document
    roles = new.document.roles
    changed = {
        name: msgspec.structs.replace(roles[name], params={**roles[name].params, **added})
        for name, added in params.items()
    }
    return msgspec.structs.replace(new.document, roles={**roles, **changed})


def renamed_sites(old: expansion.Expanded, new: expansion.Expanded) -> _Sites:
    """Return the new name of each renamed site."""
    if old.document.sites.keys() <= new.document.sites.keys():
        return {}
    return document_pair.renamed_sites(old, new, topology.places(old.document), topology.places(new.document))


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
            if key in known and name in respellings(known[key], before, placed, sites):
                yield known[key], name


def respellings(text: str, old: _Role, new: _Role, sites: _Sites) -> set[str]:
    """Return what a text may have become if it is derived from the name of a role or of its site."""
    result = {text}
    for before, after in ((old.name, new.name), (old.site, sites.get(old.site) if old.site else None)):
        if before and after and before != after:
            result |= {spelling for one in result for spelling in _with_word_replaced(one, before, after)}
    return result - {text}


def _with_word_replaced(text: str, old: str, new: str) -> Iterator[str]:
    word = _word(old)
    yield word.sub(new, text)
    for match in itertools.islice(word.finditer(text), 8):
        yield text[: match.start()] + new + text[match.end() :]


def _word(name: str) -> re.Pattern[str]:
    return re.compile(rf"(?<![A-Za-z0-9]){re.escape(name)}(?![A-Za-z0-9])")


def _programs(roles: Iterable[_Role]) -> list[_Role]:
    return [one for one in roles if one.type in references.PROGRAMS]


def _role_identities(
    old: expansion.Expanded,
    new: expansion.Expanded,
    older: Container[names.ServerName],
    returning: Mapping[names.RoleName, names.RoleName],
) -> dict[names.RoleName, names.RoleName]:
    """Return the identity of each program, or nothing if every identity equals the name of its role."""
    has_any = any(expansion.has_parameter(one, expansion.IDENTITY) for one in (old, new))
    if not has_any and not returning and old.roles.keys() <= new.roles.keys():
        return {}
    chosen, added = dict[names.RoleName, names.RoleName](), list[_Role]()
    for placed in _programs(new.roles.values()):
        if expansion.IDENTITY in placed.params:
            chosen[placed.name] = placed.identity
        elif placed.name in old.roles:
            chosen[placed.name] = old.roles[placed.name].identity
        else:
            added.append(placed)
    used = set(chosen.values())
    gone = [one for one in _programs(old.roles.values()) if one.identity not in used]
    for before, placed in _renames(gone, added, renamed_sites(old, new)):
        if is_stateful(before) or placed.server not in older:
            chosen[placed.name] = before.identity
    used = set(chosen.values())
    for placed in added:
        if placed.name not in chosen:
            last = returning.get(placed.name, placed.name)
            chosen[placed.name] = names.RoleName(_unused(placed.name if last in used else last, used))
            used.add(chosen[placed.name])
    return chosen


def _renames(gone: list[_Role], added: list[_Role], sites: _Sites) -> Iterator[tuple[_Role, _Role]]:
    """Pair the roles that have lost their names with the roles that have new ones. Every program has a state
    directory, so a program need not be declared stateful to keep it.
    """
    unpaired = {one.name: one for one in added}
    remaining = []
    for before in gone:
        candidates = (before.identity, *sorted(respellings(before.name, before, before, sites)))
        name = next((one for one in candidates if one in unpaired), None)
        if name is not None and unpaired[names.RoleName(name)].type == before.type:
            yield before, unpaired.pop(names.RoleName(name))
        else:
            remaining.append(before)
    alike: dict[object, tuple[list[_Role], list[_Role]]] = collections.defaultdict(lambda: ([], []))
    servers = {one.server for one in remaining}
    for side, roles in enumerate((remaining, unpaired.values())):
        for placed in roles:
            if placed.server in servers:
                alike[placed.server, placed.type, _settings(placed)][side].append(placed)
    for olds, news in alike.values():
        if len(olds) == len(news) == 1:
            yield olds[0], news[0]


def _settings(placed: _Role) -> bytes:
    """Encode the parameters that a plain rename leaves unchanged."""
    params = {name: value for name, value in placed.params.items() if name not in _NOT_COMPARED}
    word = _word(placed.name)
    secrets = {key: word.sub("", name) for key, name, _pin in secret_references.entries(placed.params)}
    return msgspec.json.encode((params, secrets), order="sorted")


def _unused(name: str, used: Container[str]) -> str:
    numbered = (f"{name}-{number}" for number in itertools.count(2))
    return next(one for one in itertools.chain([name], numbered) if one not in used)


def _groups(expanded: expansion.Expanded) -> dict[str, list[_Role]]:
    result = collections.defaultdict(list)
    for placed in expanded.roles.values() if expansion.has_parameter(expanded, "standby") else ():
        if placed.group and placed.type == references.PROCESS and "standby" in placed.params:
            result[placed.group].append(placed)
    return result


def _group_identities(
    old: expansion.Expanded,
    new: expansion.Expanded,
    roles: Mapping[names.RoleName, names.RoleName],
    older: Collection[names.ServerName],
) -> Iterator[tuple[names.RoleName, str]]:
    """Yield each role whose group needs an identity, with that identity. `roles` has the identities of the roles."""
    before, after = _groups(old), _groups(new)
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
    former = {
        one.identity: group for group, members in before.items() for one in members if group not in after
    }
    old_sites = {site for server, site in topology.places(new.document).items() if server in older}
    used = set(chosen.values())
    for group in sorted(after.keys() - chosen.keys()):
        sources = {former.get(roles.get(one.name, one.name)) for one in after[group]} - {None}
        inherited = known[sources.pop() or ""] if len(sources) == 1 else group
        is_usable = inherited not in used and old_sites.isdisjoint(one.site for one in after[group])
        chosen[group] = inherited if is_usable else _unused(group, used)
        used.add(chosen[group])
    for group, identity in chosen.items():
        for placed in after[group]:
            if identity != placed.params.get(expansion.GROUP_IDENTITY, group):
                yield placed.name, identity


def _written_identity(members: Iterable[_Role]) -> str:
    return next((str(text) for one in members if (text := one.params.get(expansion.GROUP_IDENTITY))), "")
