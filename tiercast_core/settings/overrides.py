"""Finds the keys and secrets that a program does not get, because it inherits their variables. The module is pure."""

import contextlib
from collections.abc import Mapping

from tiercast import errors
from tiercast.api import readers
from tiercast.common import limits
from tiercast_core.settings import settings_variables

_Texts = Mapping[str, str | None]


class Overrides:
    """Follows the folder of one program."""

    def __init__(self, converter: settings_variables.Converter, environment: Mapping[str, str]) -> None:
        self._converter, self._environment = converter, environment
        self._keys: _Texts | None = None
        self.found: dict[str, int | None] = {}
        """The field `overridden` of the program's reports."""

    def update(self, keys: _Texts, revision: int, secrets: _Texts | None = None) -> None:
        """Take the latest keys and secrets."""
        previous, self._keys, found = self._keys, keys, dict[str, int | None]()
        for key, text in keys.items():
            if (own := self._find_own_value(key)) is not None and key not in (secrets or ()):
                has_changed = previous is not None and previous.get(key) != text
                found[key] = None if own == text else revision if has_changed else self.found.get(key) or 0
        ignored = (name for name, text in (secrets or {}).items() if self._find_own_value(name) not in {None, text})
        found |= dict.fromkeys(ignored, readers.OVERRIDDEN_SECRET)
        self.found = dict(sorted(found.items(), key=lambda one: -abs(one[1] or 0))[: readers.OVERRIDDEN])

    def _find_own_value(self, key: str) -> str | None:
        if isinstance(self._converter, settings_variables.Variables) and len(key) <= limits.DETAIL_CHARACTERS:
            with contextlib.suppress(errors.UsageError):
                return next(map(self._environment.get, self._converter.convert({key: "0"})), None)
        return None
