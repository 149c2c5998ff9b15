"""Shortens plans and diffs so that they fit into an API response. The module does no I/O.

A plan or diff that fits is returned unchanged. Otherwise, the first items of each list are kept, and the number of
omitted items is reported. Items that require action from the user take precedence.
"""

import itertools
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any

import msgspec

from tiercast.common import limits
from tiercast_core.document.changes import as_written, diff, group_summary, rendering, text_changes, transition

TEXTS_SHARE = 16  # part of the room that changed texts may take, so that roles are listed beside them
GROUPS_SHARE = 16  # the same for the summaries of groups
GROUPS = 200  # more rows than anyone reviews in a table


class _Plan(transition.Plan, frozen=True, kw_only=True):
    left_out: Mapping[str, int]
    """The number of omitted items of each kind, such as `roles` or `servers`."""


class _Difference(diff.Difference, frozen=True, kw_only=True):
    texts: tuple[text_changes.TextChange, ...]
    groups: tuple[group_summary.Summary, ...]
    """The groups of identical changes that fit into the response. Each group's count also covers the items that are
    not listed.
    """


class _Short(_Difference, frozen=True, kw_only=True):
    left_out: Mapping[str, int]


class Rendered(msgspec.Struct, frozen=True):
    """A plan or difference, formatted both as text and as JSON. Each form is within its size limit."""

    text: str
    left_out: int
    """The number of lines and items that the text omits."""
    data: msgspec.Raw


def plan(made: transition.Plan, *, full: bool, uninterrupted: Collection[str] = ()) -> Rendered:
    """Format a plan for an API response."""
    page = rendering.render_plan_with_omissions(
        made, full=full, room=limits.PLAN_TEXT_BYTES, uninterrupted=uninterrupted
    )
    return Rendered(page.text, page.left_out, encode_plan_json(made, limits.PLAN_BYTES))


def render_difference(difference: diff.Difference, *, full: bool) -> Rendered:
    """Format a difference for an API response."""
    page = rendering.render_diff_with_omissions(difference, full=full, room=limits.PLAN_TEXT_BYTES)
    return Rendered(page.text, page.left_out, encode_difference_json(difference, limits.PLAN_BYTES))


def encode_plan_json(made: transition.Plan, room_bytes: int) -> msgspec.Raw:
    """Encode a plan as JSON, shortened to about `room_bytes` if it is larger."""
    budget = _SizeBudget(room_bytes)
    refusals = budget.take_fitting("refusals", made.refusals)
    warnings = budget.take_fitting("warnings", made.warnings)
    renames = budget.take_fitting("renames", made.renames)
    absent = budget.take_fitting("absent", made.absent)
    differs = _truncate_difference(made.difference, budget)
    if not budget.left_out:
        return msgspec.Raw(msgspec.json.encode(msgspec.structs.replace(made, difference=differs)))
    short = _Plan(made.verdict, differs, refusals, warnings, absent, made.removals, renames, left_out=budget.left_out)
    return msgspec.Raw(msgspec.json.encode(short))


def encode_difference_json(difference: diff.Difference, room_bytes: int) -> msgspec.Raw:
    """Encode a difference as JSON, shortened to about `room_bytes` if it is larger."""
    budget = _SizeBudget(room_bytes)
    short = _truncate_difference(difference, budget)
    if budget.left_out:
        return msgspec.Raw(msgspec.json.encode(_Short(**_fields(short), left_out=budget.left_out)))
    return msgspec.Raw(msgspec.json.encode(short))


def _truncate_difference(difference: diff.Difference, budget: _SizeBudget) -> _Difference:
    fields, written = _fields(difference), as_written.without_internal_labels(difference)
    groups = budget.groups(group_summary.summaries(written))
    for name in ("sites", "servers", "settings", "templates", "idle", "renamed_sites"):
        fields[name] = budget.take_fitting(name, getattr(difference, name))
    texts = budget.texts(text_changes.find_all(written))
    for name in ("nodes", "roles"):
        fields[name] = budget.take_fitting(name, getattr(difference, name))
    return _Difference(**fields, texts=texts, groups=groups)


def _fields(struct: msgspec.Struct) -> dict[str, Any]:
    return {name: getattr(struct, name) for name in struct.__struct_fields__}


class _SizeBudget:
    """Divides the available bytes of a response among the kinds of items that it lists."""

    def __init__(self, room_bytes: int) -> None:
        self.left_out: dict[str, int] = {}
        self._room = room_bytes

    def take_fitting[Item](self, kind: str, items: Sequence[Item]) -> tuple[Item, ...]:
        """Return as many items from the start of the list as fit into the remaining bytes, and record how many
        items of this kind were omitted.
        """
        for index, item in enumerate(items):
            self._room -= len(msgspec.json.encode(item))
            if self._room < 0:
                self.left_out[kind] = len(items) - index
                return tuple(items[:index])
        return tuple(items)

    def groups(self, summaries: Iterable[group_summary.Summary]) -> tuple[group_summary.Summary, ...]:
        """Return as many group summaries as fit into their share of the response. Each summary describes a group of
        identical changes.
        """
        share = _SizeBudget(self._room // GROUPS_SHARE)
        fitting = share.take_fitting("groups", list(itertools.islice(summaries, GROUPS)))
        self._room -= sum(len(msgspec.json.encode(item)) for item in fitting)
        return fitting

    def texts(self, changes: Sequence[text_changes.SharedTextChange]) -> tuple[text_changes.TextChange, ...]:
        """Return the line diffs for `changes`, in order. Stop when the diffs have filled their share of the
        response.
        """
        fitting, share = list[text_changes.TextChange](), self._room // TEXTS_SHARE
        for change in changes:
            item = change.compute_diff()
            share -= len(msgspec.json.encode(item))
            if share < 0:
                self.left_out["texts"] = len(changes) - len(fitting)
                break
            fitting.append(item)
            self._room -= len(msgspec.json.encode(item))
        return tuple(fitting)
