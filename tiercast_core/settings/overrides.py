"""Finds the keys that a program does not get, because its environment has their variables. The module is pure."""

import contextlib
from collections.abc import Mapping

from tiercast import errors
from tiercast.api import readers
from tiercast.common import limits
from tiercast_core.settings import settings_variables


class Overrides:
    """Follows the folder of one program."""

    def __init__(self, converter: settings_variables.Converter, environment: Mapping[str, str]) -> None:
        self._converter, self._environment = converter, environment
        self._keys: Mapping[str, str | None] | None = None
        self.found: dict[str, int | None] = {}
        """The field `overridden` of the program's reports."""

    def update(self, keys: Mapping[str, str | None], revision: int) -> None:
        """Take the latest keys."""
        previous, self._keys, found = self._keys, keys, dict[str, int | None]()
        for key, text in keys.items() if isinstance(self._converter, settings_variables.Variables) else ():
            if (own := self._find_own_value(key)) is not None and len(key) <= limits.DETAIL_CHARACTERS:
                has_changed = previous is not None and previous.get(key) != text
                found[key] = None if own == text else revision if has_changed else self.found.get(key) or 0
        self.found = dict(sorted(found.items(), key=lambda one: -(one[1] or 0))[: readers.OVERRIDDEN])

    def _find_own_value(self, key: str) -> str | None:
        with contextlib.suppress(errors.UsageError):
            return next(map(self._environment.get, self._converter.convert({key: "0"})), None)
        return None
