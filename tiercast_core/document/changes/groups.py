"""Groups the identical changes of a plan. A change that affects a hundred sites then takes one line, and a change
that affects only a few roles is easy to spot.

Every changed role belongs to exactly one group.
"""

import functools
import operator
import re
from collections.abc import Container, Hashable, Iterable, Sequence

import msgspec

from tiercast_core.document import model
from tiercast_core.document.changes import diff

SMALLEST = 5
"""The minimum size of a group. A smaller number of identical changes is listed individually."""
_OF_THE_PLACE = frozenset({"site", "server", "address", "node"})
_path_of = operator.attrgetter("path")


class Group(msgspec.Struct, frozen=True):
    """Roles with the same action and the same changed parameters."""

    changes: Sequence[diff.RoleChange]
    same_values: bool = True
    """False if the roles change the same parameters to different values."""

    @property
    def name(self) -> str:
        """Return the name of the roles' template. If they have none, return their common name or type."""
        return _template_or_generic_name(self.changes[0])

    @property
    def site_count(self) -> int:
        return len({placement_of(change).site for change in self.changes})


def placement_of(change: diff.RoleChange) -> diff.Placement:
    """Return where the role will run, or where it ran if it stops."""
    result = change.new or change.old
    assert result is not None, "a changed role runs before or after the change"
    return result


@model.cached_on_argument
def of_roles(difference: diff.Difference) -> Sequence[Group]:
    """Group identical role changes. Stopped roles come first, followed by the other groups from smallest to
    largest.
    """
    alike: dict[Hashable, dict[Hashable, list[diff.RoleChange]]] = {}
    shared = shared_values(difference)
    for change in difference.roles:
        paths, values = tuple(map(_path_of, change.changes)), tuple[str, ...]()
        if not _OF_THE_PLACE.issuperset(paths):
            site = placement_of(change).site
            paths = tuple([site_independent_path(item, site) for item in change.changes])
            values = tuple([grouping_key(item, site, shared) for item in change.changes])
        alike.setdefault((change.action, _template_or_generic_name(change), paths), {}).setdefault(values, []).append(
            change
        )
    result: list[Group] = []
    for variants in alike.values():
        result += [Group(same) for same in variants.values() if len(same) >= SMALLEST]
        rest = [change for same in variants.values() if len(same) < SMALLEST for change in same]
        result += [Group(rest, same_values=False)] if len(rest) >= SMALLEST else [Group([change]) for change in rest]
    result.sort(
        key=lambda group: (
            group.changes[0].action is not diff.RoleAction.STOP,
            len(group.changes),
            group.changes[0].role,
        )
    )
    return result


def group_item_changes(items: Iterable[diff.SiteOrServerChange]) -> list[list[diff.SiteOrServerChange]]:
    """Group identical changes to sites, to servers, or to roles that are not running. Changes are identical if they
    have the same action and the same changed fields. Removals come first, followed by the other groups from
    smallest to largest.
    """
    alike: dict[Hashable, list[diff.SiteOrServerChange]] = {}
    for item in items:
        alike.setdefault((item.action, *map(_path_of, item.changes)), []).append(item)
    result = [
        group for same in alike.values() for group in ([same] if len(same) >= SMALLEST else ([item] for item in same))
    ]
    return sorted(result, key=lambda group: (group[0].action != "removed", len(group), group[0].name))


def site_independent_path(change: diff.Change, site: str) -> str:
    """Return the path of a changed value in a form that is the same on every site. In a reference such as
    `{address:b001-pg}`, the site's name is replaced with `*`.
    """
    return _without_site(change.path, site) if change.path.startswith("{") else change.path


def grouping_key(change: diff.Change, site: str, shared: Container[str] = ()) -> str:
    """Return a key for grouping changed values. Two roles have the same change if their keys are equal. The key
    ignores the site's name, unchanged lines and the role's placement. A key in `shared` stays as it is.
    """
    text = _changed_part(change)
    return text if text in shared else _without_site(text, site)


@model.cached_on_argument
def shared_values(difference: diff.Difference) -> set[str]:
    """Return the changed values that some role has although they lack the name of its site. If such a value contains
    the name of another site, as a digest may, that is a coincidence.
    """
    found = ((_changed_part(item), placement_of(change).site) for change in difference.roles for item in change.changes)
    return {text for text, site in found if site not in text}


def _without_site(text: str, site: str) -> str:
    """Replace a site's name with `*`: where it is a word of its own or, if it never is, wherever it occurs."""
    if site not in text:
        return text
    result, count = re.subn(rf"(?<![A-Za-z0-9]){re.escape(site)}(?![A-Za-z0-9])", "*", text)
    return result if count else text.replace(site, "*")


def _changed_part(change: diff.Change) -> str:
    if change.path in _OF_THE_PLACE or change.path.startswith("{"):
        return ""
    old, new = change.old, change.new
    if isinstance(old, str) and isinstance(new, str):
        return _changed_lines(old, new)
    if isinstance(old, list) and isinstance(new, list):
        old, new = _without_common(old, new)
    return repr((old, new))


@functools.lru_cache(64)  # the roles of a template share their texts
def _changed_lines(old: str, new: str) -> str:
    return repr(_without_common(old.split("\n"), new.split("\n")))


def _without_common(old: Sequence[object], new: Sequence[object]) -> tuple[Sequence[object], Sequence[object]]:
    if len(old) == len(new):
        differing = [index for index, pair in enumerate(zip(old, new, strict=True)) if pair[0] != pair[1]]
        return [old[index] for index in differing], [new[index] for index in differing]
    start, end, shorter = 0, 0, min(len(old), len(new))
    while start < shorter and old[start] == new[start]:
        start += 1
    while end < shorter - start and old[-1 - end] == new[-1 - end]:
        end += 1
    return old[start : len(old) - end], new[start : len(new) - end]


def _template_or_generic_name(change: diff.RoleChange) -> str:
    if change.template:
        return change.template
    place = placement_of(change)
    for name in (place.server, place.site):
        if f"-{name}-" in f"-{change.role}-" and name != str(change.role):
            return f"-{change.role}-".replace(f"-{name}-", "-").strip("-")
    return change.placed.type if change.placed else "role"
