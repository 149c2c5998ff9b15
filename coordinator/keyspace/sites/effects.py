"""Describes the outcome of an evaluation for a reader of the whole folder, grouped by site."""

import collections
from collections.abc import Collection, Iterator

from coordinator.keyspace.sites import edits, evaluation, losses, resolution
from tiercast.api import kv, site_values
from tiercast.common import key_names, wording
from tiercast_core import names
from tiercast_core.document.key_schemas import checking
from tiercast_core.propagation.keys import site_table


def format_sites(sites: Collection[str]) -> str:
    """Return a text such as `site b017` or `3 sites (b001, b002, b003)`."""
    listed = wording.listing(sorted(sites))
    return f"site {listed}" if len(sites) == 1 else f"{len(sites):,} sites ({listed})"


def rejections(outcome: evaluation.Outcome) -> list[kv.SchemaProblem]:
    return [
        kv.SchemaProblem(key=key, message=f"at {format_sites(sites)}, {message}", sites=tuple(sorted(sites)))
        if sites
        else kv.SchemaProblem(key=key, message=message)
        for (key, message), sites in outcome.rejections.items()
    ]


def rejected_keys(outcome: evaluation.Outcome) -> list[checking.Problem]:
    return [checking.Problem(one.key, one.message) for one in rejections(outcome)]


def invalid_sites(outcome: evaluation.Outcome) -> tuple[site_values.InvalidSites, ...]:
    return tuple(
        site_values.InvalidSites(sites=tuple(sorted(sites)), has_values=has_values, problems=tuple(map(str, problems)))
        for (has_values, problems), sites in evaluation.invalid_groups(outcome.groups).items()
    )


def describe(outcome: evaluation.Outcome, authors: edits.Authors) -> site_values.Effect:
    """Call it in a thread."""
    before, after = outcome.before, outcome.after
    folder, changed = after.base.folder, after.sections.changes_from(before.sections)
    unmatched = after.sections.unmatched(outcome.audience.sites)
    required = [one for one in unmatched if not after.sections.by_selector[one].optional]
    stored, waiting = before.sections.by_selector, [one for one in unmatched if one in changed]
    changed_keys = (
        () if outcome.rejections else {name for name, _ in before.base.values.items() ^ after.base.values.items()}
    )
    counts = ((name, len(outcome.next_table.overriding_sites(name))) for name in changed_keys)
    return site_values.Effect(
        prefix=folder.decode(),
        sections=tuple(site_values.SectionChange(selector=one, action=action) for one, action in changed.items()),
        changes=(*value_changes(outcome, authors), *_waiting_changes(outcome, waiting, authors)),
        overridden={
            _text(folder + name): count for name, count in counts if count and not key_names.is_type_marker(name)
        },
        unmatched=tuple(required),
        newly_unmatched=tuple(one for one in required if one not in stored or stored[one].optional),
        invalid=invalid_sites(outcome),
        is_published=outcome.audience.is_published,
        losses=() if outcome.rejections else losses.find(after, outcome.audience.sites),
    )


def value_changes(outcome: evaluation.Outcome, authors: edits.Authors | None = None) -> list[site_values.ValueChange]:
    """Return the changes at the sites, apart from those that the sites inherit from the base."""
    before, after = outcome.before.base, outcome.after.base
    found = collections.defaultdict[tuple[bytes, bytes | None, bytes | None, str, str | None], list[names.SiteName]](
        list
    )
    for sites, assignment, _ in outcome.groups:
        own = assignment.overrides()
        old, new = resolution.overrides_of(outcome.table, assignment.earlier).over(before), own.over(after)
        for name in {name for name, _ in old.items() ^ new.items() if not key_names.is_type_marker(name)}:
            if (old.get(name), new.get(name)) != (before.values.get(name), after.values.get(name)):
                is_inherited = name in new and name not in own.values
                author = _find_author(authors, assignment, name) if authors else ""
                found[name, old.get(name), new.get(name), "" if is_inherited else own.source(name), author] += sites
    changes = (
        site_values.ValueChange(
            key=_text(after.folder + name),
            old=None if old is None else _text(old),
            new=None if new is None else _text(new),
            section=selector,
            sites=tuple(sorted(sites)),
            author=author,
        )
        for (name, old, new, selector, author), sites in found.items()
    )
    return sorted(changes, key=lambda one: (one.key, one.sites))


def _find_author(authors: edits.Authors, assignment: resolution.Assignment, name: bytes) -> str | None:
    selectors = reversed((*assignment.selectors, *assignment.earlier.selectors))
    places = ((selector, _text(one)) for selector in selectors for one in (name, *site_table.parents(name)))
    return next((authors[place] for place in places if place in authors), "")


def _waiting_changes(
    outcome: evaluation.Outcome, selectors: list[str], authors: edits.Authors
) -> Iterator[site_values.ValueChange]:
    """Yield the changed values of sections that match no site."""
    folder, stored = outcome.after.base.folder.decode(), outcome.before.sections.by_selector
    for selector in selectors:
        old, new = (
            stored[selector].values if selector in stored else {},
            outcome.after.sections.by_selector[selector].values,
        )
        for name in sorted({name for name, _ in old.items() ^ new.items()}):
            yield site_values.ValueChange(
                key=folder + name,
                old=old.get(name),
                new=new.get(name),
                section=selector,
                author=authors.get((selector, name), ""),
            )


def _text(data: bytes) -> str:
    return data.decode(errors="backslashreplace")
