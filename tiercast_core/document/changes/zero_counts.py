"""Shows a `count` that becomes or stops being 0 as that change. The result is only for display.

The compiler omits a template that a `count` of 0 leaves without roles, so the stored documents differ in that template.
"""

from collections import Counter
from collections.abc import Collection, Iterator, Sequence

import msgspec

from tiercast_core.document.changes import diff, groups


def has_candidates(difference: diff.Difference) -> bool:
    """Return whether a difference adds or removes a template, so that `for_display` may change it."""
    return any(item.action != "changed" for item in difference.templates)


def for_display(
    difference: diff.Difference, old_declared: Collection[str], new_declared: Collection[str]
) -> diff.Difference:
    """Return a difference without the templates that only the compiler adds or removes. `old_declared` and
    `new_declared` are the templates in the two sources.
    """
    declared = {"added": old_declared, "removed": new_declared}
    omitted = {item.name for item in difference.templates if item.name in declared.get(item.action, ())}
    if not omitted:
        return difference
    return msgspec.structs.replace(
        difference,
        roles=tuple(_with_counts(difference.roles, omitted)),
        templates=tuple(item for item in difference.templates if item.name not in omitted),
        settings=tuple(_without_templates(difference.settings, omitted)),
    )


def _with_counts(roles: Sequence[diff.RoleChange], omitted: Collection[str]) -> Iterator[diff.RoleChange]:
    def copies_of(change: diff.RoleChange) -> tuple[str, str, str] | None:
        stem, _, number = change.role.rpartition("-")
        is_copy = number.isdecimal() and change.template in omitted and None in {change.old, change.new}
        return (groups.placement_of(change).server, stem, change.action) if is_copy else None

    counts = Counter(map(copies_of, roles))
    for change in roles:
        if (key := copies_of(change)) is None:
            yield change
        else:
            old, new = (0 if place is None else counts[key] for place in (change.old, change.new))
            yield msgspec.structs.replace(change, changes=(diff.Change("count", old, new),))


def _without_templates(settings: Sequence[diff.Change], omitted: set[str]) -> Iterator[diff.Change]:
    for change in settings:
        section, _, rest = change.path.partition(".")
        if section != "applications" or rest.partition(".")[2] != "templates":
            yield change
            continue
        old, new = set(change.old or ()), set(change.new or ())
        kept = (old | new) & omitted
        if old | kept != new | kept:
            yield diff.Change(change.path, sorted(old | kept), sorted(new | kept))
