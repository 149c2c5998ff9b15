"""Fetches the schemas that apply to a prefix, which say who owns a folder and which values must not be shown."""

import dataclasses
import functools
from collections.abc import Callable
from typing import Final

import msgspec

from tiercast.api import kv
from tiercast.common import key_names
from tiercast.connection import key_requests
from tiercast_cli.console import session
lazy from tiercast_core.document.key_schemas import checking

HIDDEN: Final = "(hidden)"


@dataclasses.dataclass(frozen=True)
class Schemas:
    """The schemas at, above and below a prefix, and the change that a command is about to make."""

    stored: tuple[kv.FolderSchema, ...] = ()
    change: kv.SchemaChange | None = None
    is_frozen: bool = False
    """Whether the whole system is frozen."""
    has_roles: bool = False
    """Whether a role takes any of the keys as its settings."""

    def find_owner(self, key: str) -> kv.FolderSchema | None:
        """Return the owned folder that contains an absolute key or prefix."""
        return next((one for one in self.stored if one.owned and key.startswith(one.prefix)), None)

    def has_sections(self, folder: str) -> bool:
        return any(one.has_sections for one in self.stored if one.prefix == folder)

    def own_text(self, folder: str) -> str | None:
        return next((one.text for one in self.stored if one.owned and one.prefix == folder), None)

    def with_change(self, change: kv.SchemaChange) -> Schemas:
        """Add a change, unless the folder already has that schema."""
        old, new = (
            text and msgspec.json.encode(msgspec.json.decode(text), order="sorted")
            for text in (self.own_text(change.prefix), change.text)
        )
        return self if old == new else dataclasses.replace(self, change=change)

    @functools.cached_property
    def resulting(self) -> Schemas:
        """The schemas after the change."""
        if (change := self.change) is None:
            return self
        kept = (one for one in self.stored if not (one.owned and one.prefix == change.prefix))
        added = () if change.text is None else (kv.FolderSchema(prefix=change.prefix, text=change.text, owned=True),)
        return Schemas((*kept, *added))

    def hides(self, key: bytes) -> bool:
        """Return whether a key is or contains a `writeOnly` field, before or after the change."""
        return any(key.startswith(prefix) and holds_secret(key) for prefix, holds_secret in self._masks)

    @functools.cached_property
    def has_secrets(self) -> bool:
        """Whether `hides` can be true for any key."""
        return bool(self._masks)

    @functools.cached_property
    def _masks(self) -> list[tuple[bytes, Callable[[bytes], bool]]]:
        masks: list[tuple[bytes, Callable[[bytes], bool]]] = []
        for one in {*self.stored, *self.resulting.stored}:
            if "writeOnly" in one.text:
                folder = checking.Checker(one.prefix.encode(), msgspec.json.decode(one.text))
                masks.append((one.prefix.encode(), folder.holds_secret))
        return masks


def read(console: session.Session, key: str) -> Schemas:
    """Return the schemas for the keys that start with `key`."""
    key = key_names.absolute(key)
    if not (key.startswith(key_names.ROOT) or key_names.ROOT.startswith(key)):
        return Schemas()
    answer = console.client().call(key_requests.get("schemas", {"key": max(key, key_names.ROOT, key=len)}))
    found = answer.as_(kv.FolderSchemas)
    return Schemas(found.schemas, is_frozen=bool(found.is_frozen), has_roles=bool(found.has_roles))
