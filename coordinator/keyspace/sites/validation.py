"""Checks the values of many sites against a folder's schemas, and checks only once what the sites have in common."""

from collections.abc import Hashable, Iterable, Sequence
from typing import Final

from coordinator.keyspace.sites import sections
from tiercast_core.document.key_schemas import checking, discriminators

PLACEHOLDERS: Final = frozenset({b"", sections.EMPTY_MAPPING})
"""The values with which a key may only stand for a folder."""
_REMEMBERED_SHAPES: Final = 64  # each holds all names of a site

Problems = tuple[checking.Problem, ...]


class Validator:
    """Checks values for one request. Call its methods in a thread."""

    def __init__(self, folder: bytes, checkers: Sequence[checking.Checker]) -> None:
        self._folder, self._checkers = folder, checkers
        self.has_conditions = any(one.has_conditions for one in checkers)
        """Whether the rules across keys depend on values. If not, they depend only on which keys exist."""
        self._valid: set[tuple[bytes, bytes]] = set()
        self._across: dict[Hashable, Problems] = {}

    def of_keys(self, items: Iterable[tuple[bytes, bytes]]) -> Problems:
        """Return the problems that keys have by themselves."""
        found = []
        for name, value in sorted(set(items) - self._valid):
            key = self._folder + name
            problems = (one.problem(key, value) for one in self._checkers if key.startswith(one.prefix))
            if problem := next(filter(None, problems), None):
                found.append(problem)
            else:
                self._valid.add((name, value))
        return tuple(found)

    def of_site(self, values: sections.Values) -> Problems:
        """Return the problems of a site's keys and, if they have none, of its whole folder."""
        if found := self.of_keys(values.items()):
            return found
        tagged = [one for one in self._checkers if one.has_tags]
        keys = {self._folder + name: value for name, value in values.items()} if tagged else {}
        return (*self._of_folder(values), *(found for one in tagged for found in discriminators.missing(one, keys)))

    def _of_folder(self, values: sections.Values) -> Problems:
        if self.has_conditions:
            return self._across_keys(values)
        shape = frozenset(values), frozenset(item for item in values.items() if item[1] in PLACEHOLDERS)
        if (problems := self._across.get(shape)) is None:
            problems = self._across_keys(values)
            if len(self._across) < _REMEMBERED_SHAPES:
                self._across[shape] = problems
        return problems

    def _across_keys(self, values: sections.Values) -> Problems:
        keys = {self._folder + name: value for name, value in values.items()}
        found: list[checking.Problem] = []
        for one in self._checkers:
            prefix = max(one.prefix, self._folder, key=len)
            inside = keys if prefix == self._folder else {key: keys[key] for key in keys if key.startswith(prefix)}
            found += one.problems_across_keys(prefix, inside) if inside or prefix == self._folder else ()
        return tuple(dict.fromkeys(found))
