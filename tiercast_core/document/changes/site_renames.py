"""Finds the renames of sites that a document does not state, and the changes that could be such a rename. The module is
pure.

A rename is *guessed* if it rests on equal addresses alone. If the guess is wrong, the machines of a closed site run
another site, so any evidence against the guess rejects the change.
"""

import collections
from collections.abc import Container, Iterator, Mapping

import msgspec

from tiercast.common import wording
from tiercast_core import names
from tiercast_core.document import expansion, identities, model, secret_references
from tiercast_core.document.compiler import renamed_sites

Former = Mapping[names.SiteName, tuple[names.SiteName, ...]]
"""The sites for which the source writes `former`, with the written value."""


class EarlierSite(msgspec.Struct, frozen=True):
    """A site in the last revision that had it."""

    servers: tuple[names.ServerName, ...]
    former: tuple[names.SiteName, ...]

    @classmethod
    def from_document(cls, document: model.Document, site: names.SiteName) -> EarlierSite:
        return cls(tuple(sorted(document.structure.get(site, ()))), document.sites[site].former)


class RenameAnalysis(msgspec.Struct, frozen=True):
    """What a change may mean for the sites."""

    renames: tuple[identities.InferredRename, ...] = ()
    guessed: tuple[identities.InferredRename, ...] = ()
    """The part of `renames` that rests on equal addresses."""
    ambiguities: tuple[identities.Ambiguity, ...] = ()
    replacements: tuple[identities.Ambiguity, ...] = ()
    """The new sites that have the addresses of a removed site. Confirming the removal resolves these ambiguities."""


def analyze_added_sites(
    old: expansion.Expanded,
    new: expansion.Expanded,
    former: Former | None,
    earlier: Mapping[names.SiteName, EarlierSite],
    secrets: Container[str],
) -> RenameAnalysis:
    """Examine the sites that a change adds. `former` is None for a flat document, `earlier` has the added sites that
    have existed before, and `secrets` has the names of the stored secrets.
    """
    sites, renamed = new.document.sites, identities.renamed_sites(old, new)
    written = {name: site.former for name, site in sites.items()} if former is None else former
    renames, guessed, ambiguities = [], [], []
    for before, after in renamed.items():
        if written.get(after):
            continue
        renames.append(rename := identities.InferredRename("site", before, after, f"former: [{before}]"))
        if former is not None and before in sites[after].former and after not in old.document.sites[before].former:
            guessed.append(rename)
            if evidence := _evidence_against(rename, (old, new), earlier, secrets):
                ambiguities.append(ambiguity(rename, evidence))
    if former is None:
        return RenameAnalysis(tuple(renames))
    added = sorted(sites.keys() - old.document.sites.keys() - set(renamed.values()))
    unstated = [name for name in added if former.get(name) != ()]
    ambiguities += (
        one
        for name in unstated
        if name in earlier
        for one in _lost_server_name_ambiguities(name, new.document, earlier[name])
    )
    closed = sorted(old.document.sites.keys() - sites.keys() - renamed.keys())
    replacements = _replaced_site_ambiguities(old.document, new.document, closed, unstated)
    return RenameAnalysis(tuple(renames), tuple(guessed), tuple(ambiguities), tuple(replacements))


def ambiguity(rename: identities.InferredRename, evidence: str) -> identities.Ambiguity:
    """Return the ambiguity of a guessed rename that some evidence contradicts."""
    return identities.Ambiguity(
        f"the site {rename.new} has the addresses of the removed site {rename.old}, but {evidence}",
        (
            f"if {rename.old} is renamed, add `{rename.line}` to {rename.new}",
            f"if {rename.old} is closed, add `new: true` to {rename.new}",
        ),
    )


def _evidence_against(
    rename: identities.InferredRename,
    documents: tuple[expansion.Expanded, expansion.Expanded],
    earlier: Mapping[names.SiteName, EarlierSite],
    secrets: Container[str],
) -> str:
    (old, new), before, after = documents, names.SiteName(rename.old), names.SiteName(rename.new)
    if after in earlier:
        servers = earlier[after].servers
        is_same = any(one in new.document.structure[after] for one in servers)
        return "" if is_same else f"{after} last had the servers {wording.listing(servers)}"
    if foreign := sorted(
        one for one in _site_secret_names(new, after) - _site_secret_names(old, before) if one in secrets
    ):
        return f"the machines of {before} would get {wording.listing(foreign)}, which was not stored for them"
    return ""


def _site_secret_names(expanded: expansion.Expanded, site: names.SiteName) -> set[str]:
    roles = (one for server in expanded.document.structure[site] for one in expanded.by_server.get(server, ()))
    return {name for one in roles for _key, name, _pin in secret_references.entries(one.params)}


def _lost_server_name_ambiguities(
    name: names.SiteName, new: model.Document, earlier: EarlierSite
) -> Iterator[identities.Ambiguity]:
    """A site that was renamed and then removed no longer generates the names under which its machines have joined."""
    servers, last = new.structure.get(name, ()), set(earlier.servers)
    for former in earlier.former if last.isdisjoint(servers) else ():
        kept = sorted(last.intersection(one.replace(name, former, 1) for one in servers))
        if kept:
            yield identities.Ambiguity(
                f"the site {name} last had the servers {wording.listing(kept)}, and would get new ones",
                (
                    f'to use the same machines, add `names: {{server: "{former}-{{server}}"}}` to {name}',
                    f"to join new machines, add `new: true` to {name}",
                ),
            )


def _replaced_site_ambiguities(
    old: model.Document, new: model.Document, closed: list[names.SiteName], added: list[names.SiteName]
) -> Iterator[identities.Ambiguity]:
    owners = collections.defaultdict(list)
    for name in closed:
        owners[renamed_sites.addresses_of(old, name)].append(name)
    for name in added if closed else ():
        if (addresses := renamed_sites.addresses_of(new, name)) and (found := owners[addresses]):
            yield identities.Ambiguity(
                f"the new site {name} has the addresses of the removed site {wording.listing(found)}",
                tuple(f"if {one} is renamed, add `former: [{one}]` to {name}" for one in found[: wording.NAMES_LISTED]),
            )
