"""Describes each group of identical changes as data, which the web UI displays as a table.

The groups are the same as in the text plan. Values are included only if they are short, equal for the whole
group, and not secret. `text_changes` provides the long values.
"""

from collections.abc import Iterator, Sequence
from typing import Literal

import msgspec

from tiercast.common import redaction
from tiercast_core.document.changes import diff, groups, renames, text_changes

EXAMPLES = 5  # names of one group
VALUES = 8  # changed values of one group

Kind = Literal["site", "server", "setting", "template", "inactive role", "role"]


class DisplayedValueChange(msgspec.Struct, frozen=True):
    """A changed value as JSON text. `old` and `new` are None if the value is not displayed."""

    path: str
    old: str | None = None
    new: str | None = None


class Summary(msgspec.Struct, frozen=True):
    """A summary of several roles, servers or sites that change in the same way."""

    kind: Kind
    name: str
    action: str
    count: int
    examples: tuple[str, ...]
    changes: tuple[DisplayedValueChange, ...]
    sites: int = 0
    note: str = ""


def summaries(difference: diff.Difference) -> Iterator[Summary]:
    """Yield one summary for each group of identical changes, in the order of the text plan."""
    yield from _summarize_items("site", difference.sites)
    yield from _summarize_items("server", difference.servers)
    for change in difference.settings:
        yield Summary("setting", change.path.partition(".")[0], "changed", 1, (), (_value(change),))
    yield from _summarize_items("template", difference.unused_templates)
    yield from _summarize_items("inactive role", difference.idle)
    yield from map(_summarize_role_group, groups.of_roles(difference))


def _summarize_items(kind: Kind, items: Sequence[diff.SiteOrServerChange]) -> Iterator[Summary]:
    for group in groups.group_item_changes(items):
        first = group[0]
        values = tuple(
            _value(change) if all(change in item.changes for item in group) else DisplayedValueChange(change.path)
            for change in first.changes[:VALUES]
        )
        name = first.name if len(group) == 1 else f"{kind}s"
        examples = tuple(item.name for item in group[:EXAMPLES])
        note = f"{renames.CARRIED_OVER.capitalize()}." if first.action == "renamed" else _total_note(first.changes)
        yield Summary(kind, name, first.action, len(group), examples, values, note=note)


def _summarize_role_group(group: groups.Group) -> Summary:
    first = group.changes[0]
    site = groups.placement_of(first).site
    values = tuple(
        _value(change)
        if all(change in other.changes for other in group.changes)
        else DisplayedValueChange(groups.site_independent_path(change, site))
        for change in first.changes[:VALUES]
    )
    notes = (
        _total_note(first.changes),
        "" if group.same_values else "The values differ between the roles.",
        first.keeps and f"The data {'carries over' if renames.former_name(first) else 'stays on the old server'}.",
    )
    return Summary(
        kind="role",
        name=first.role if len(group.changes) == 1 else group.name,
        action=first.action,
        count=len(group.changes),
        examples=tuple(f"{item.role} on {groups.placement_of(item).server}" for item in group.changes[:EXAMPLES]),
        changes=values,
        sites=group.site_count,
        note=" ".join(filter(None, notes)),
    )


def _total_note(changes: Sequence[diff.Change]) -> str:
    return f"{len(changes)} values change in total." if len(changes) > VALUES else ""


def _value(change: diff.Change) -> DisplayedValueChange:
    old, new = text_changes.format_inline(change.old), text_changes.format_inline(change.new)
    if old is None or new is None or redaction.is_secret_name(change.path.rpartition(".")[2]):
        return DisplayedValueChange(change.path)
    return DisplayedValueChange(change.path, old, new)
