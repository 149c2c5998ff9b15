"""Chooses the sites of each stage.

Invariants:

- An early stage has only sites whose values change, and whose programs can show whether the change works.
- The first stage tries every new value of the base and of a `label:` section that any such site gets. It
  also tries those of `site:` sections, if that takes few further sites.
- By default, the second stage has one site for each common label that the first stage lacks, because a value can be
  wrong only for the hardware or the country that a label stands for.
"""

import collections
import functools
import math
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from coordinator.keyspace.sites import evaluation, sections
from tiercast import errors
from tiercast.api import staged_changes
from tiercast_core import names
from tiercast_core.document import rollout_settings

OWN_SITES: Final = 2  # that the first stage may add for their own values, or a tenth of all sites if that is more
UNTRIED: Final = "with values that no earlier stage tries"
MANY_SITES: Final = 30  # with fewer, the second of the default stages has only the sites that try labels
LABEL_SITES: Final = 5  # that the second stage may have for their labels, or its own size if that is more


class Difference(NamedTuple):
    """The change of one key at a site."""

    name: bytes
    value: bytes | None
    section: str


Differences = Mapping[str, frozenset[Difference]]
"""The changes at each site that has any."""


def overrides(content: evaluation.FolderState, name: names.SiteName, site: sections.Site) -> sections.Overrides:
    return content.sections.merge(content.sections.matching(name, site), content.base)


def find_differences(
    sites: sections.Sites, before: evaluation.FolderState, after: evaluation.FolderState
) -> Differences:
    known: dict[tuple[tuple[str, ...], ...], frozenset[Difference]] = {}
    found: dict[str, frozenset[Difference]] = {}
    distinct: dict[frozenset[Difference], frozenset[Difference]] = {}
    share = functools.cache(Difference)  # without sharing, each site would have a copy of its labels' changes
    for name, site in sites.items():
        selectors = before.sections.matching(name, site), after.sections.matching(name, site)
        if selectors not in known:
            own = overrides(after, name, site)
            old, new = overrides(before, name, site).over(before.base), own.over(after.base)
            changed = {key for key, _ in old.items() ^ new.items()}
            differences = frozenset(share(key, new.get(key), own.source(key)) for key in changed)
            known[selectors] = distinct.setdefault(differences, differences)
        if known[selectors]:
            found[name] = known[selectors]
    return found


def choose(  # noqa: PLR0913 the last three only refine the choice
    selectors: Sequence[str],
    matches: Mapping[str, Collection[str]],
    differences: Differences,
    ready: Collection[str],
    impaired: Collection[str] = (),
    labels: Mapping[str, Collection[str]] | None = None,
    *,
    rank: Callable[[str], int] = lambda _: 0,
) -> tuple[staged_changes.Stage, ...]:
    """Return the stages, of which the last has all other sites that change. `matches` has the named selectors of every
    site that gets the folder. A stage takes `impaired` sites only if it has no `ready` one, so that a broken program
    holds up no change that another site can try. Sites with a lower `rank` go first. Raises `UsageError` if a selector
    matches no site.
    """
    left = dict.fromkeys(sorted(sorted(differences.keys() & ready or differences.keys() & impaired), key=rank))
    stages: list[staged_changes.Stage] = []
    taken: set[str] = set()
    for selector in (one for one in selectors if one != rollout_settings.REST):
        if selector[0].isdigit():
            number = int(selector.removesuffix("%"))
            total = math.ceil(len(differences) * number / 100) if selector.endswith("%") else number
            count, is_second = max(0, total - len(taken)), len(stages) == 1
            new, proven = _cover_labels(left, labels, taken, count) if labels and is_second else ([], left)
            chosen = new + _spread(proven, differences, max(0, count - len(new)))
        elif any(selector in own for own in matches.values()):
            named = [site for site in sorted(differences) if selector in matches[site]]
            qualified = [site for site in named if site in ready] or [site for site in named if site in impaired]
            chosen = [site for site in qualified if site not in taken]
        else:
            raise errors.UsageError(
                f"the stage {selector[:64]} matches no site that gets the folder",
                hint="compare it with the names and labels under `sites` in the document",
            )
        selected = set(chosen)
        if not stages:
            chosen += cover(left, differences, chosen)
            chosen = chosen or list(left)[:1]
            own_sites = _cover_own(left, differences, chosen)
            chosen += own_sites if len(own_sites) <= max(OWN_SITES, len(matches) // 10) else []
        if chosen:
            added = tuple(sorted(set(chosen) - selected))
            stages.append(staged_changes.Stage(selector=selector, sites=tuple(sorted(chosen)), added=added))
            taken.update(chosen)
            left = {site: None for site in left if site not in taken}
    rest = tuple(sorted(differences.keys() - taken))
    return (*stages, staged_changes.Stage(selector=rollout_settings.REST, sites=rest))


def mark_brief(
    stages: Sequence[staged_changes.Stage], differences: Differences, labels: Mapping[str, Collection[str]]
) -> tuple[staged_changes.Stage, ...]:
    """Mark the stages that try no new value, and no new label that several sites share. `labels` has the sites with
    programs, which alone can try anything.
    """
    sizes = collections.Counter(label for own in labels.values() for label in own)
    tried, marked = set[object](), []
    for stage in stages:
        sites = [site for site in stage.sites if site in labels]
        own: set[object] = {(one.name, one.value) for kind in {differences[site] for site in sites} for one in kind}
        own.update(label for site in sites for label in labels[site] if sizes[label] > 1)
        marked.append(msgspec.structs.replace(stage, is_brief=bool(tried) and own <= tried))
        tried |= own
    return tuple(marked)


def find_absent_pilots(
    selectors: Sequence[str], matches: Mapping[str, Collection[str]], stages: Sequence[staged_changes.Stage]
) -> dict[str, list[str]]:
    """Return the changed sites of each `site:` or `label:` selector that has none of them in an early stage."""
    *early, last = stages
    served = {selector for stage in early for site in stage.sites for selector in matches[site]}
    found = {one: [site for site in last.sites if one in matches[site]] for one in selectors if one not in served}
    return {selector: sites for selector, sites in found.items() if sites}


def find_untried(stages: Sequence[staged_changes.Stage], differences: Differences) -> tuple[str, ...]:
    """Return the sites of the last stage that get a value which no early stage gives to any site."""
    *early, last = stages
    tried = {(one.name, one.value) for stage in early for site in stage.sites for one in differences[site]}
    return tuple(
        site for site in last.sites if early and any((one.name, one.value) not in tried for one in differences[site])
    )


def _shared(own: Iterable[Difference]) -> frozenset[Difference]:
    """Leave out the values of `site:` sections, which only their own site could try."""
    return frozenset(one for one in own if not one.section.startswith("site:"))


def _spread(sites: Iterable[str], differences: Differences, count: int) -> list[str]:
    """Choose some sites, with as many different changes among them as possible."""
    seen, ranks = collections.Counter[frozenset[Difference]](), {}
    for site in sites:
        seen[kind := _shared(differences[site])] += 1
        ranks[site] = seen[kind], -len(kind)
    return sorted(ranks, key=ranks.__getitem__)[:count]


def cover(sites: Iterable[str], differences: Differences, chosen: Iterable[str]) -> list[str]:
    """Return further sites, which try the shared values that the chosen ones do not get."""
    tried, added = set[Difference]().union(*(differences[site] for site in chosen)), []
    for site in sorted(sites, key=lambda one: -len(_shared(differences[one]))):
        if not _shared(differences[site]) <= tried:
            tried |= differences[site]
            added.append(site)
    return added


def _cover_labels(
    sites: Collection[str], labels: Mapping[str, Collection[str]], pilots: Collection[str], count: int
) -> tuple[list[str], Collection[str]]:
    """Return sites that try the labels which several sites have and no pilot has, and the sites without such labels."""
    tried = {label for site in pilots for label in labels.get(site, ())}
    sizes = collections.Counter(label for site in sites for label in labels.get(site, ()) if label not in tried)
    own = {site: frozenset(label for label in labels.get(site, ()) if sizes[label] > 1) for site in sites}
    kinds, covered, added = {kind: site for site, kind in reversed(own.items()) if kind}, set[str](), list[str]()
    while (open_kinds := [kind for kind in kinds if kind - covered]) and len(added) < max(LABEL_SITES, count):
        best = max(open_kinds, key=lambda kind: (-len(kind & covered), sum(sizes[label] for label in kind - covered)))
        covered |= best
        added.append(kinds[best])
    return added, [site for site in sites if not own[site]]


def _cover_own(sites: Iterable[str], differences: Differences, chosen: Iterable[str]) -> list[str]:
    """Return further sites, which try all remaining values."""
    tried, added = {(one.name, one.value) for site in chosen for one in differences[site]}, []
    for site in sites:
        if new := {(one.name, one.value) for one in differences[site]} - tried:
            tried |= new
            added.append(site)
    return added
