"""Decides what each site gets after a change of a folder's base, sections or schema, or of the document's sites.

Invariants:

- A site never gets values that break the schema. It keeps what it has, or does without the folder.
- A write is rejected if it gives any site a problem that the site does not already have.
- A write takes a staged change away from its sites.
- When a staged change goes back, an invalid site gives up as much of the change as its schema allows.
- Only the sites whose values may change are merged and checked.
"""

import collections
import dataclasses
import functools
from collections.abc import Hashable, Iterator, Mapping, Sequence
from typing import NamedTuple

from coordinator.keyspace.sites import resolution, sections, validation
from tiercast import errors
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import upward_keys
from tiercast_core.document.key_schemas import checking
from tiercast_core.propagation.keys import site_table

_Base = sections.Base  # within `FolderState`, a field hides the module
_Sections = sections.Sections


class FolderState(NamedTuple):
    """Everything in a folder from which the values of its sites follow."""

    base: _Base
    sections: _Sections
    checkers: Sequence[checking.Checker]


class Group(NamedTuple):
    """Sites that have had the same row, and that the same sections match."""

    sites: list[names.SiteName]
    assignment: resolution.Assignment
    problems: validation.Problems = ()
    """Why the sites do not get the values of their sections."""


@dataclasses.dataclass
class Outcome:
    """The result of `evaluate`. If there is any rejection, the change must not be written."""

    audience: sections.Audience
    table: site_table.Table
    """The stored table."""
    before: FolderState
    after: FolderState
    groups: list[Group] = dataclasses.field(default_factory=list)
    """The sites whose rows may change, which include all invalid sites."""
    rejections: dict[checking.Problem, list[names.SiteName]] = dataclasses.field(default_factory=dict)
    """The new problems with their sites. A key that is invalid by itself has no sites."""
    held: Mapping[names.SiteName, resolution.Assignment] = frozendict()
    """The sites that keep other values for the time being, whatever `groups` says."""

    def assignments(self) -> dict[names.SiteName, resolution.Assignment | None]:
        gone = dict.fromkeys(self.table.rows.keys() - self.audience.sites.keys())
        return gone | {site: group.assignment for group in self.groups for site in group.sites} | dict(self.held)

    @property
    def most_table_bytes(self) -> int:
        """An upper bound of the size of `next_table`, which is much cheaper to compute."""
        total, inheritable = self.table.size_bytes, site_table.most_bytes(self.after.base.values)
        for sites, (_, overrides, selectors, _), _ in self.groups:
            values, removed, _ = overrides()
            own = site_table.most_bytes((*values, *values.values(), *removed, *map(str.encode, selectors)))
            total += site_table.most_bytes(map(str.encode, sites)) + len(sites) * (inheritable + own)
        return total

    @functools.cached_property
    def next_table(self) -> site_table.Table:
        is_closed = bool(self.after.sections)
        return resolution.resolve(
            self.table, self.before.base, self.after.base, self.assignments(), is_closed=is_closed
        )


def evaluate(
    audience: sections.Audience,
    table: site_table.Table,
    before: FolderState,
    after: FolderState,
    *,
    is_return: bool = False,
) -> Outcome:
    """Call it in a thread. If only the document may have changed, `after` must be `before`, and nothing is rejected.
    Raises `TooLargeError` if a write would need too much work.

    `is_return` takes a staged change back: by a write, or from its early sites if `after` is `before`. The outcome is
    then complete even if it has rejections, which only a later write can have caused.
    """
    outcome = Outcome(audience, table, before, after)
    _Evaluation(outcome, is_return=is_return).run()
    return outcome


_Members = dict[tuple[site_table.Row, tuple[str, ...]], list[names.SiteName]]
"""The sites with each earlier row and each list of matching selectors."""


class _Evaluation:
    def __init__(self, outcome: Outcome, *, is_return: bool) -> None:
        self._outcome, self._table, self._is_return = outcome, outcome.table, is_return
        self._before, self._after = before, after = outcome.before, outcome.after
        self._is_write = after is not before
        self._has_new_schema = list(before.checkers) != list(after.checkers)
        self._changed_sections = after.sections.changes_from(before.sections)
        self._changed_items = before.base.values.items() ^ after.base.values.items()
        is_checked = after.sections or (not is_return and (before.sections or self._has_new_schema))
        self._validator = validation.Validator(after.base.folder, after.checkers if is_checked else ())
        self._merger = sections.Merger(after.sections, after.base)
        self._earlier_validator = validation.Validator(after.base.folder, before.checkers)

    def run(self) -> None:
        outcome = self._outcome
        is_new = self._is_write and not self._is_return
        if is_new:
            self._check_size()
        outcome.rejections = {problem: [] for problem in self._invalid_keys()} if self._is_write else {}
        if is_new and outcome.rejections:
            return
        for (row, selectors), sites in self._affected_sites().items():
            outcome.groups.append(group := self._assign(sites, row, selectors))
            for problem in self._new_problems(group) if is_new else ():
                outcome.rejections.setdefault(problem, []).extend(sites)

    def _check_size(self) -> None:
        key_count, own = len(self._after.base.values), self._after.sections.by_selector
        sites = self._outcome.audience.sites

        def size(selector: str) -> int:
            return len(own[selector].values) + len(own[selector].removed)

        shared = key_count + sum(map(size, self._after.sections.labels))
        # A `site:` section counts only once, and each of its names takes more than a byte.
        if shared * len(sites) + len(self._after.sections.text) <= limits.KV_SITE_VALUES:
            return
        distinct = set(self._after.sections.matching_by_site(sites).values())
        total = sum(key_count + sum(map(size, selectors)) for selectors in distinct)
        if total > limits.KV_SITE_VALUES:
            raise errors.TooLargeError(
                f"the sites of {upward_keys.format_key(self._after.base.folder)} have too many values to check: "
                f"{total} in {len(distinct)} combinations of sections (limit {limits.KV_SITE_VALUES})",
                hint="move the keys that are the same at all sites to a folder of their own",
            )

    def _invalid_keys(self) -> Iterator[checking.Problem]:
        """A section is checked even if it matches no site, so that it cannot store a secret or wait with a typo."""
        yield from self._validator.of_keys(self._after.base.values.items())
        own = self._after.sections.by_selector
        for selector in own if self._has_new_schema else filter(own.__contains__, self._changed_sections):
            items = ((name.encode(), text.encode()) for name, text in own[selector].values.items())
            for key, message in self._validator.of_keys(items):
                yield checking.Problem(key, f"in the section {selector}, {message}")

    def _affected_sites(self) -> _Members:
        is_reshaped = self._before.base.values.keys() != self._after.base.values.keys()
        is_reshaped |= any(value in validation.PLACEHOLDERS for _, value in self._changed_items)
        affects_all = is_reshaped or self._has_new_schema or not self._after.sections
        affected: _Members = collections.defaultdict(list)
        others: _Members = collections.defaultdict(list)
        rows, sites, changed = self._table.rows, self._outcome.audience.sites, set(self._changed_sections)
        matching = self._after.sections.matching_by_site(sites)
        if not (affects_all or self._changed_items) and self._table.current_selectors == matching:
            matching = {name: selectors for name, selectors in matching.items() if not changed.isdisjoint(selectors)}
        for name, selectors in matching.items():
            if (row := rows.get(name)) is None:
                row = next((rows[one] for one in sites[name].former if one in rows), self._table.row(name))
                affected[row, selectors].append(name)
            elif not self._is_write and (row.state is site_table.State.STAGED) != self._is_return:
                continue  # only a return changes the row of an early site, and it changes no other row
            elif affects_all or row.state or row.selectors != selectors or not changed.isdisjoint(selectors):
                affected[row, selectors].append(name)
            elif self._changed_items:
                others[row, selectors].append(name)
        for key in self._broken_by_base(others):
            affected[key] += others[key]
        return affected

    def _broken_by_base(self, members: _Members) -> Iterator[tuple[site_table.Row, tuple[str, ...]]]:
        """Yield the sites that keep their rows, but are invalid with the new values of the base."""
        is_broken: dict[Hashable, bool] = {}
        cells = self._table.cells
        for row, selectors in members:
            own = row.cells if self._validator.has_conditions else tuple([cells[one].name for one in row.cells])
            if (kind := (own, row.removed)) not in is_broken:
                values = resolution.overrides_of(self._table, row).over(self._after.base)
                is_broken[kind] = self._has_changed(row, values) and bool(self._validator.of_site(values))
            if is_broken[kind]:
                yield row, selectors

    def _has_changed(self, row: site_table.Row, values: sections.Values) -> bool:
        return values != resolution.overrides_of(self._table, row).over(self._before.base)

    def _assign(self, sites: list[names.SiteName], row: site_table.Row, selectors: tuple[str, ...]) -> Group:
        overrides = functools.partial(self._merger.merge, selectors)
        values = overrides().over(self._after.base)
        is_first = self._is_write and not self._before.sections
        must_check = row.state or self._has_new_schema or is_first or self._has_changed(row, values)
        if must_check and (problems := self._validator.of_site(values)):
            kept = resolution.keep(self._table, row, self._before.base, self._after.base)
            if row.state is site_table.State.STAGED or (self._is_return and row.state is not site_table.State.WITHHELD):
                if (taken_back := self._take_back(row)) is not None:
                    kept = kept._replace(overrides=functools.partial(sections.difference, taken_back, self._after.base))
                elif not row.state and row.selectors == selectors:
                    for problem in problems:
                        self._outcome.rejections.setdefault(problem, []).extend(sites)
            return Group(sites, kept._replace(selectors=selectors), problems)
        return Group(sites, resolution.Assignment(row, overrides, selectors))

    def _take_back(self, row: site_table.Row) -> sections.Values | None:
        """Return the values with which an invalid site leaves a staged change, or None if it must keep everything."""
        before, after = self._before.base, self._after.base
        held = resolution.overrides_of(self._table, row).over(before)
        if row.state is site_table.State.KEPT:  # the row has its new selectors, so only its values show their origin
            origins = ((name, self._earlier_values.get((name, held.get(name)), ())) for name in {*held, *after.values})
            earlier = {name: next(iter(values)) for name, values in origins if len(values) == 1}
        else:
            earlier = self._merge_earlier(row.selectors)
        added = {name for name, _ in held.items() & self._changed_items} - after.values.keys()
        choices = [earlier] if row.state is site_table.State.STAGED else []  # exactly what the site had before
        choices += ({name: held[name] for name in held.keys() - added} | earlier, held | earlier)
        known = set(self._validator.of_site(held))
        return next((one for one in choices if one != held and known.issuperset(self._validator.of_site(one))), None)

    def _merge_earlier(self, selectors: Sequence[str]) -> dict[bytes, bytes]:
        remaining = tuple(filter(self._after.sections.by_selector.__contains__, selectors))
        return self._merger.merge(remaining).over(self._after.base)

    @functools.cached_property
    def _earlier_values(self) -> Mapping[tuple[bytes, bytes | None], set[bytes]]:
        """For each name and withdrawn value, what a return writes in its place, in the base and in any section."""
        found, withdrawn = collections.defaultdict(set), self._before
        for name, value in self._changed_items & self._after.base.values.items():
            found[name, withdrawn.base.values.get(name)].add(value)
        for selector in self._changed_sections.keys() & withdrawn.sections.by_selector.keys():
            earlier, own = self._merge_earlier((selector,)), withdrawn.sections.merge((selector,), withdrawn.base)
            for name in own.values.keys() & earlier.keys():
                found[name, own.values[name]].add(earlier[name])
        return found

    def _new_problems(self, group: Group) -> Sequence[checking.Problem]:
        """Return the problems of a group, without those that a change of the document has already caused."""
        row, name, (base, earlier, _) = group.assignment.earlier, group.sites[0], self._before
        if not (group.problems and earlier and self._after.sections) or row.state is site_table.State.STAGED:
            return group.problems
        known: set[checking.Problem] = set(group.problems)
        for selectors in {earlier.matching(name, self._outcome.audience.sites[name]) for name in group.sites}:
            if not row.state and row.selectors == selectors and name in self._table.rows:
                return group.problems
            known.intersection_update(self._earlier_validator.of_site(earlier.merge(selectors, base).over(base)))
        return [problem for problem in group.problems if problem not in known]


def invalid_groups(groups: Sequence[Group]) -> Mapping[tuple[bool, validation.Problems], list[names.SiteName]]:
    """Return the invalid sites, by whether they have values and by their problems."""
    found: dict[tuple[bool, validation.Problems], list[names.SiteName]] = collections.defaultdict(list)
    for sites, assignment, problems in groups:
        if problems:
            found[assignment.state is site_table.State.KEPT, problems] += sites
    return found
