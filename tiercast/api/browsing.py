"""Defines the requests with which the web UI lists and finds keys, and describes the store."""

from typing import Annotated

import msgspec

from tiercast.common import decoding

SHORT_VALUE_BYTES = 120  # about two lines of a table's cell
LISTED_FOLDERS = 4000  # their names fit into one response, and a browser can still draw the table
FOUND_KEYS = 20  # more than a search box displays


class Browse(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Lists one page of the keys that start with `key`. An empty `key` selects everything under `/kv/`."""

    key: str = ""
    after: str = ""
    """Return only keys greater than this one, which is the last key of the previous page."""
    limit: int = 0
    short_values: bool = False
    """Include the values that are text of at most 120 bytes."""
    folders: bool = False
    """If the keys are under `/kv/` and need several pages, list all folders instead of the keys in those folders."""
    schemas: bool = False
    """Mark the keys that may hold a `writeOnly` field and omit their values, and describe `key` under its schemas."""


class KeySummary(msgspec.Struct, frozen=True, kw_only=True):
    """A key with the size of its value, and with its remaining time."""

    key: str
    encoding: Annotated[str, decoding.open_enum("", "base64")] = ""
    """`base64` if the key is not valid UTF-8. The key is then encoded, and has no `short_value`."""
    mod_revision: int = 0
    size_bytes: int = 0
    short_value: str | None = None
    lease: int = 0
    left_s: float | None = None
    """The seconds until the key expires unless its lease is renewed. Null without a lease, or if that is unknown."""
    is_secret: bool | msgspec.UnsetType = msgspec.UNSET


class Setting(msgspec.Struct, frozen=True, kw_only=True):
    """A field of a folder's schema. Its values are given as the texts that a key would have."""

    key: str
    type: str
    description: str = ""
    default: str | None = None
    is_required: bool = False
    is_missing: bool = False
    """Whether the schema requires a value here, and neither a key nor a default gives one. Sections are ignored."""
    is_secret: bool = False
    choices: tuple[str, ...] = ()
    """All allowed values, if the schema lists them or the type is `boolean`."""
    choice: str | None = None
    """The one of `choices` that the key has."""
    item: KeySummary | None = None
    """The key, or null if the setting is unset."""


class SchemaView(msgspec.Struct, frozen=True, kw_only=True):
    """What the schemas say about a key or a folder."""

    is_owned: bool = False
    is_secret: bool = False
    """Whether the value of this key may hold a `writeOnly` field."""
    published: Annotated[str, decoding.open_enum("", "partly", "wholly")] = ""
    """Whether every site that gets any of the folder's keys gets all of them."""
    settings: tuple[Setting, ...] = ()
    """For the first page of a folder, the fields of its schema, including those of nested objects."""
    has_sections: bool = False
    """Whether some sites may have values of their own."""


class Browsed(msgspec.Struct, frozen=True, kw_only=True):
    """The keys in sorted order. If `more` is set, there is another page."""

    items: tuple[KeySummary, ...]
    more: bool = False
    folders: tuple[str, ...] = ()
    """The first 4,000 prefixes that extend `key` up to the next slash, regardless of `after`."""
    omitted_folders: int = 0
    schema: SchemaView | msgspec.UnsetType = msgspec.UNSET
    """Present if `schemas` was requested and a schema covers `key`."""


class Search(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Finds the keys whose names contain every word of `text`, in upper or lower case. Values are not searched."""

    text: str = ""


class Found(msgspec.Struct, frozen=True, kw_only=True):
    """The 20 shortest matching keys that the caller may read. Keys that are not valid UTF-8 are never found."""

    keys: tuple[str, ...]
    total: int
    """The number of all matching keys that the caller may read."""


class StoreMember(msgspec.Struct, frozen=True, kw_only=True):
    """One member of the store."""

    name: str
    state: Annotated[str, decoding.open_enum("leader", "follower", "lagging", "silent", "unknown")]
    """The state is `unknown` if the store does not report the member's progress, as with etcd."""
    server: str = ""
    """The server of a member of the built-in store."""
    silent_s: float | None = None
    """The time since the member last responded to the leader, if that is known."""
    note: str = ""
    """Any problem that the member has, or has had during the current leader's term."""


class StoreView(msgspec.Struct, frozen=True, kw_only=True):
    """The store's members, and how much of the quota the keys under `/kv/` use."""

    backend: str
    members: tuple[StoreMember, ...]
    keys: int
    size_bytes: int
    quota_keys: int
    quota_bytes: int
    history_entries: int = 0
    """The recorded changes of keys, which count against `quota_keys` too."""
    history_bytes: int = 0
    """The part of `size_bytes` that the recorded changes use."""
