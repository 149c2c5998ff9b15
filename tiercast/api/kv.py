"""Defines the requests for users' keys: range, transaction, watch and lease.

A key that starts with `/` is absolute, and any other key is relative to `/kv/`. Keys and values are text. With
`encoding: "base64"`, the keys and values of a request are base64. In a response, an item that is not valid UTF-8
is encoded in the same way and has `encoding: "base64"` too.
"""

import base64
from typing import Annotated, Literal

import msgspec

from tiercast.api import site_values
from tiercast.common import decoding, limits

Encoding = Literal["", "base64"]


class _Request(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    encoding: Encoding = ""


class Range(_Request, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Reads one key or, with `prefix`, all keys that start with it. An empty prefix selects everything under
    `/kv/`.
    """

    key: str = ""
    prefix: bool = False
    after: str = ""
    """Return only keys greater than this one, which is the last key of the previous page."""
    limit: int = 0
    revision: int = 0
    """Read at this store revision, or at the current one if 0."""
    keys_only: bool = False


class Pair(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A key and a value, as text or in base64."""

    key: str
    value: str = ""
    encoding: Annotated[str, decoding.open_enum("", "base64")] = ""

    @property
    def data(self) -> bytes:
        """Return the value as bytes. msgspec decodes base64 several times as fast as the standard library."""
        return msgspec.convert(self.value, bytes) if self.encoding == "base64" else self.value.encode()

    @property
    def text(self) -> str:
        """Return the value as text. Raises `UnicodeDecodeError` if the value is not UTF-8."""
        return self.data.decode()

    @property
    def name(self) -> str:
        """Return the key for display, with bytes that are not UTF-8 escaped."""
        return base64.b64decode(self.key).decode("utf-8", "backslashreplace") if self.encoding == "base64" else self.key


class Item(Pair, frozen=True, kw_only=True):
    """A key with its value."""

    create_revision: int = 0
    mod_revision: int = 0
    version: int = 0
    lease: int = 0


class Reporter(msgspec.Struct, frozen=True, kw_only=True):
    """Says how old the keys are that one server has reported. A time is null if it is unknown."""

    server: str
    online: bool
    age_s: float | None
    """For how long the server has been unable to report changes, which is 0 while it is online."""
    received_s: float | None
    """The time since the server's last change arrived."""


class Ranged(msgspec.Struct, frozen=True, kw_only=True):
    """The keys that a range request found at the store revision `revision`, in sorted order. If `more` is set,
    there is another page. To get that page, repeat the request at the same revision, with `after` set to the last
    key.
    """

    revision: int
    items: tuple[Item, ...]
    more: bool = False
    reporters: tuple[Reporter, ...] | msgspec.UnsetType = msgspec.UNSET
    """If some of the keys are reported keys, their servers."""
    overriding_sites: int | msgspec.UnsetType = msgspec.UNSET
    """The number of sites that have their own values for the requested keys, if there are any."""
    staged: tuple[int, ...] | msgspec.UnsetType = msgspec.UNSET
    """For a folder, the revisions at which it was written by staged changes that were still running at `revision`."""
    types: tuple[Item, ...] | msgspec.UnsetType = msgspec.UNSET
    """The hidden keys with the types and the order of applied files. Only the readers of settings need them."""
    is_development: bool | msgspec.UnsetType = msgspec.UNSET
    """Set by a development server, on which a program may start with its defaults."""


class _Change(_Request, frozen=True, forbid_unknown_fields=True, kw_only=True):
    request: str = ""
    """An idempotency id. A request that is repeated with the same id within ten minutes is executed only once."""


class Put(_Change, frozen=True, forbid_unknown_fields=True, kw_only=True):
    key: str
    value: str = ""
    lease: int = 0
    ttl_s: float | msgspec.UnsetType = msgspec.UNSET
    """Delete the key after this many seconds, unless it is written again. The key gets a lease that ends with it."""
    unless_used: bool | msgspec.UnsetType = msgspec.UNSET
    """In an applied folder, write nothing if a program may use the key, and respond with `succeeded` false. The
    caller then submits the write as a staged change. This does not apply to a key with a lease.
    """


class Delete(_Change, frozen=True, forbid_unknown_fields=True, kw_only=True):
    key: str
    prefix: bool = False
    unless_used: bool | msgspec.UnsetType = msgspec.UNSET
    """As in `Put`."""


class Compare(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """One condition of a transaction. A key that does not exist has version 0 and no value."""

    key: str
    target: Literal["version", "create", "mod", "lease", "value"] = "version"
    relation: Literal["=", "!=", "<", ">"] = "="
    number: int = 0
    value: str = ""


class Operation(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """One operation of a transaction. Depending on `op`, it has the fields of `Put`, `Delete` or `Range`."""

    op: Literal["put", "delete", "get"]
    key: str
    value: str = ""
    lease: int = 0
    prefix: bool = False
    limit: int = 0
    ttl_s: float | msgspec.UnsetType = msgspec.UNSET
    registration: bool | msgspec.UnsetType = msgspec.UNSET
    """Marks a put with a lease as a service registration, which does not start a history."""


class FolderGuard(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Requires that a folder still has `count` keys, and that neither these keys nor the folder's own schema or
    sections have changed after `revision`. Keys with a lease and the keys of servers do not count.
    """

    prefix: str
    revision: int
    count: int
    lenient: bool = False
    """Ignore `count`, and all writes except those of transactions that have a `folder` too. The condition then suits a
    folder of any size, and one with a busy key. It fails if the leader has changed after `revision`.
    """


class SchemaChange(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Gives a folder a schema of its own, which makes it an owned folder."""

    prefix: str
    text: str | None
    """The JSON Schema as JSON text, or null to remove the folder's schema."""


class Txn(_Change, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A transaction. If all conditions hold, `success` is executed, and otherwise `failure`. All operations take
    effect atomically at one revision.
    """

    compare: tuple[Compare, ...] = ()
    success: tuple[Operation, ...] = ()
    failure: tuple[Operation, ...] = ()
    folder: FolderGuard | msgspec.UnsetType = msgspec.UNSET
    """A further condition, which notices a new key. The transaction must write only in this folder, without a TTL."""
    schema: SchemaChange | msgspec.UnsetType = msgspec.UNSET
    """Takes effect with `success`. It needs `folder`, and all of the folder's resulting keys must fit the schema."""
    sections: site_values.SectionsChange | msgspec.UnsetType = msgspec.UNSET
    """Takes effect with `success`. It needs `folder`, and the resulting values of every site must fit the schema."""


class Response(msgspec.Struct, frozen=True, kw_only=True):
    """The result of one operation of a transaction."""

    op: Annotated[str, decoding.open_enum("put", "delete", "get")]
    deleted: int = 0
    items: tuple[Item, ...] = ()
    more: bool = False


class Done(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a write. If `repeated` is set, the request had already been executed earlier. The response then
    reports the original outcome. It lacks the results of the individual operations if they can no longer be determined.
    """

    revision: int
    succeeded: bool = True
    responses: tuple[Response, ...] = ()
    repeated: bool = False
    overriding_sites: int | msgspec.UnsetType = msgspec.UNSET
    """Without `folder`, the number of sites that have their own values for the written keys, if any do."""
    staged_folders: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    """Without `folder`, the folders whose staged change the write has ended in an early stage, if any."""
    is_followed: bool | msgspec.UnsetType = msgspec.UNSET
    """Whether a written key is published, or lies in a folder on which programs report. It is absent if that is not
    known, as shortly after a failover.
    """
    has_clients: bool | msgspec.UnsetType = msgspec.UNSET
    """True if a client of the coordinator was reporting on a written key at the time of the write."""


class Watch(_Request, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """Requests the changes to a key or prefix, starting at the store revision `revision`, or from now on if
    `revision` is 0. The response is sent as soon as there is a change, or after `wait_s` seconds.
    """

    key: str = ""
    prefix: bool = False
    revision: int = 0
    wait_s: float = 0.0
    previous: bool = False
    """Add the key's previous value to each event. If a previous value is no longer stored, the response is a reset."""


class Event(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A change to one key. For a deletion, the item contains only the key and the revision."""

    type: Annotated[str, decoding.open_enum("put", "delete")]
    item: Item
    previous: Item | None = None
    """The key before the change, if the watch has requested it and the key existed."""


class Watched(msgspec.Struct, frozen=True, kw_only=True):
    """The response to a watch, with all changes up to `revision`. The next request should start at `revision +
    1`. If `reset` is set, the changes have been compacted, and the client must read the keys again at `revision`
    or later.
    """

    revision: int
    events: tuple[Event, ...] = ()
    reset: bool = False
    overriding_sites: int | msgspec.UnsetType = msgspec.UNSET
    """As in `Ranged`, but only in the response to a long poll."""
    staged: tuple[int, ...] | msgspec.UnsetType = msgspec.UNSET
    """As in `Ranged`, but only in a response with events."""
    types: tuple[Event, ...] | msgspec.UnsetType = msgspec.UNSET
    """The changes of the hidden keys that `Ranged` describes."""


class Grant(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    ttl_s: float


class LeaseAsked(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    lease: int


class Lease(msgspec.Struct, frozen=True, kw_only=True):
    """A lease and its remaining time. The lease lasts at least `left_s` more seconds. The current leader computes
    this time from the last renewal that it saw.
    """

    lease: int
    ttl_s: float
    left_s: float
    holder: str = ""


class Ended(msgspec.Struct, frozen=True, kw_only=True):
    """Confirms that the lease was revoked and its keys were deleted."""

    lease: int


class Leases(msgspec.Struct, frozen=True, kw_only=True):
    leases: tuple[Lease, ...]
    omitted: int | msgspec.UnsetType = msgspec.UNSET
    """If puts with a TTL have created too many leases for one response, the number of those that are not listed."""


class Nothing(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The request of an operation that takes no parameters."""


class Usage(msgspec.Struct, frozen=True, kw_only=True):
    """How much of the quota the keys under `/kv/` use."""

    revision: int
    keys: int
    size_bytes: int
    quota_keys: int
    quota_bytes: int
    server_prefixes: tuple[str, ...] = ()
    """The prefixes of `keys.report` and `keys.outbox`, under which only servers write."""
    former_outboxes: tuple[str, ...] = ()
    """The outbox prefixes of earlier documents, under which only servers write entries."""
    history_prefixes: tuple[str, ...] = ()
    """The prefixes of `keys.history`, and the folders that are owned or have been applied or staged."""
    history_entries: int = 0
    """The entries of all histories. They are not a part of `keys`, but count against `quota_keys` too."""
    history_bytes: int = 0
    """The part of `size_bytes` that the histories use."""
    schema_prefixes: tuple[str, ...] = ()
    """The prefixes of `keys.schemas`, and the owned folders."""
    txn_conditions: int = limits.KV_TXN_OPERATIONS // 2
    """How many conditional writes fit into one transaction."""
    guarded_keys: int = 0
    """How many keys the `folder` of a transaction may have, or 0 if the coordinator lacks that condition."""
    sections_bytes: int = 0
    """How large the sections of a folder may be, or 0 if the coordinator lacks values by site."""
    hides_types: bool = False
    """Whether the coordinator hides the keys that hold types, so that a client may write them."""
    decides_stages: bool = False
    """Whether the coordinator takes a staged change of any keys, and decides whether it needs stages."""
    replaces_changes: bool = False
    """Whether a write to a key on trial replaces its change, and a change may have `replaces` and `restates`."""


class ReadHistory(_Request, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Reads the recent changes of one key or, with `prefix`, of all keys that start with it."""

    key: str = ""
    prefix: bool = False
    limit: int = 0
    after: str = ""
    """The field `next` of the previous page."""
    site: str = ""
    """Return the values that this site has had in an owned folder, instead of those of the base."""


class HistoryEntry(Pair, frozen=True, kw_only=True):
    """One change of a key. An entry of the type `gap` says that changes may be missing at its place. In an entry of
    the type `schema`, the key is an owned folder, and the value is its new schema, or empty if the schema was removed.
    An entry of the type `sections` has the folder's new sections in the same way. Beyond the newest 20 such entries,
    it has only the sections that were changed.
    """

    type: Annotated[str, decoding.open_enum("put", "delete", "expire", "gap", "schema", "sections")]
    revision: int = 0
    """The store revision of the change, or 0 if it is unknown."""
    time: float | None = None
    """The time of the change in seconds since 1970, or null if it is unknown."""
    account: str = ""
    """Who has made the change. It is empty for an expiry, and if the account is unknown."""
    lease: int = 0
    section: str | msgspec.UnsetType = msgspec.UNSET
    """In the history of a site, where the value comes from, as in `site_values.Value`."""
    sections: tuple[site_values.SectionChange, ...] | msgspec.UnsetType = msgspec.UNSET
    """For the type `sections`, those that have changed, if the history still has their earlier state."""


class History(msgspec.Struct, frozen=True, kw_only=True):
    """One page of changes, newest first."""

    revision: int
    recorded: bool
    """Whether the key, or a part of the prefix, has a history."""
    entries: tuple[HistoryEntry, ...] = ()
    mod_revision: int = 0
    """For a single key, its current revision, or 0 if the key does not exist."""
    next: str = ""
    """If there is another page, the value of `after` for it."""


class Check(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Checks the complete content of a folder against its schema, including rules across keys such as `required`."""

    prefix: str = ""
    """The folder, with its final slash."""
    values: dict[str, str] = {}
    """The text of every key that the folder would have, by its name relative to the folder."""
    partial: bool = False
    """Whether the folder may have further keys, so that the rules across keys do not apply."""
    schema: SchemaChange | msgspec.UnsetType = msgspec.UNSET
    """Check the keys as if this change had been made."""
    sections: site_values.SectionsChange | msgspec.UnsetType = msgspec.UNSET
    """Check the values of every site with these sections instead of the stored ones."""


class SchemaProblem(msgspec.Struct, frozen=True, kw_only=True):
    """A key or a folder that breaks a schema. The key is relative to `/kv/`."""

    key: str
    message: str
    sites: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    """If only the values of some sites have the problem, those sites. The message names some of them too."""


class Unusable(msgspec.Struct, frozen=True, kw_only=True):
    """A reason why roles with `settings` cannot take the keys of their folder."""

    code: str
    prefix: str
    """The absolute name of the roles' folder."""
    keys: tuple[str, ...] = ()
    """The keys at fault, relative to the folder. It is empty if the fault concerns the whole folder."""
    message: str


class Checked(msgspec.Struct, frozen=True, kw_only=True):
    """The rules across keys are checked only if each key is valid by itself."""

    problems: tuple[SchemaProblem, ...] = ()
    sites: site_values.Effect | msgspec.UnsetType = msgspec.UNSET
    """For a whole folder that has or had sections, what would change at the sites."""
    warnings: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    """For a whole folder, the keys that a role with `settings` cannot take, or gets in another form."""
    unusable: tuple[Unusable, ...] | msgspec.UnsetType = msgspec.UNSET
    """All faults that keep a role from taking the keys. Since 0.14.0, it is present whenever `warnings` is."""


class ReadSchemas(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Asks for the schemas that apply to any key that starts with `key`."""

    key: str = ""


class FolderSchema(msgspec.Struct, frozen=True, kw_only=True):
    prefix: str
    """The absolute name of the folder, with its final slash."""
    text: str
    """The JSON Schema as JSON text."""
    owned: bool = False
    """Whether the schema belongs to the folder. Otherwise, it comes from `keys.schemas` in the document."""
    has_sections: bool | msgspec.UnsetType = msgspec.UNSET
    """Set if the owned folder has values by site."""
    staged: str | msgspec.UnsetType = msgspec.UNSET
    """The state of the owned folder's last staged change, if it has had any."""


class FolderSchemas(msgspec.Struct, frozen=True, kw_only=True):
    schemas: tuple[FolderSchema, ...] = ()
    is_frozen: bool | msgspec.UnsetType = msgspec.UNSET
    """Set during a freeze of the whole system, which does not stop writes of keys."""
    has_roles: bool | msgspec.UnsetType = msgspec.UNSET
    """Set if the `settings` of a role include any of the keys, so that a check can have warnings without a schema."""


class ReadPast(_Request, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Asks what a key or, with `prefix`, all keys that start with it were at either a revision or a time."""

    key: str = ""
    prefix: bool = False
    revision: int = 0
    time_ms: int = 0
    """Milliseconds since 1970."""
    sections: bool = False
    """Whether the client restores sections too. If not, sections that were different are an obstacle."""


class Past(msgspec.Struct, frozen=True, kw_only=True):
    """The keys that were different at `revision`."""

    revision: int
    entries: tuple[HistoryEntry, ...] = ()
    """For each key, the `put` that was current, a `delete` if the key did not exist, or a `gap` if that is unknown."""
    obstacle: str = ""
    """If the entries may be wrong or incomplete, the reason."""
    purged: tuple[str, ...] = ()
    """The keys and prefixes that have been purged since then."""
    schemas: tuple[FolderSchema, ...] | msgspec.UnsetType = msgspec.UNSET
    """For a prefix, the folders within it whose own schema was different then. An empty text stands for no schema."""
    time_warning: str | msgspec.UnsetType = msgspec.UNSET
    """If the recorded times run backwards, why `time_ms` may have selected the wrong revision."""
    sections: tuple[site_values.FolderSections, ...] | msgspec.UnsetType = msgspec.UNSET
    """For a prefix, the folders within it whose sections were different then."""


class DropHistory(_Request, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Removes the old entries from the histories of the keys with a prefix, which is `/kv/` for all keys."""

    prefix: str = ""
    older_than_s: Annotated[float, msgspec.Meta(ge=0)] = 0.0


class DroppedHistory(msgspec.Struct, frozen=True, kw_only=True):
    entries: int
    size_bytes: int


class PurgeHistory(_Request, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Removes the earlier values from the histories of keys. A key that exists keeps its value."""

    keys: Annotated[tuple[str, ...], msgspec.Meta(min_length=1, max_length=limits.KV_TXN_CONDITIONS)]


class PurgedHistory(msgspec.Struct, frozen=True, kw_only=True):
    entries: int
    kept: tuple[str, ...] = ()
    """The keys that still have a value."""
    unchanged: tuple[str, ...] = ()
    """The keys whose history had no earlier value."""
    is_compacted: bool = False
    """Whether the store's recent revisions with the earlier values can no longer be read either."""


class Purge(_Change, frozen=True, forbid_unknown_fields=True, kw_only=True):
    key: str
    prefix: bool = False


class Purged(msgspec.Struct, frozen=True, kw_only=True):
    """The numbers of keys and of history entries that a purge has removed."""

    revision: int
    deleted: int
    entries: int
    is_compacted: bool = False
    """As in `PurgedHistory`."""


class Endpoint(msgspec.Struct, frozen=True, kw_only=True):
    """An address at which a coordinator accepts direct connections."""

    host: str
    port: int
    active: bool = True
    """Whether the address belongs to the active coordinator."""


class Endpoints(msgspec.Struct, frozen=True, kw_only=True):
    """The addresses for direct connections, in the order in which a client should try them."""

    endpoints: tuple[Endpoint, ...] = ()


class AwaitTurn(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Waits until `key`, which was created at `revision`, is the oldest key with the prefix `queue`. The response is
    sent after at most `wait_s` seconds.
    """

    queue: str
    key: str
    revision: int
    wait_s: float = 0.0


class Turn(msgspec.Struct, frozen=True, kw_only=True):
    """Reports whether the caller's key exists and is the oldest in a lock's queue."""

    first: bool


class AwaitDelivery(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Asks which servers have stored a change to a published key. `revision` identifies the change. The response is
    sent as soon as every reachable server has stored the change, or after `wait_s` seconds.
    """

    key: str = ""
    revision: int = 0
    """The store revision of the change, or 0 for the current revision."""
    wait_s: float = 0.0


class Delivery(msgspec.Struct, frozen=True, kw_only=True):
    """Reports which servers have stored a change to a published key, and which have not yet."""

    revision: int
    confirmed: int
    """The number of servers that have the change on disk."""
    waiting: tuple[str, ...] = ()
    """The reachable servers that have not confirmed the change yet."""
    offline: tuple[str, ...] = ()
    """The unreachable servers that have not confirmed the change."""


class LocalKeys(msgspec.Struct, frozen=True, kw_only=True):
    """Published keys that were read from a server's local copy, as of one store revision."""

    generation: int
    revision: int
    age_s: float
    """The seconds since the coordinator last confirmed that the server's copy of the keys was current."""
    items: tuple[Item, ...] = ()
    types: tuple[Item, ...] | msgspec.UnsetType = msgspec.UNSET
    """As in `Ranged`."""
    is_development: bool | msgspec.UnsetType = msgspec.UNSET
    """Set by a development server, on which a program may start with its defaults."""


class LocalChanges(msgspec.Struct, frozen=True, kw_only=True):
    """The changes between two states of a server's local copy of the published keys. If `reset` is set, `events`
    lists every existing key instead.
    """

    generation: int
    revision: int
    age_s: float
    events: tuple[Event, ...] = ()
    reset: bool = False
    types: tuple[Event, ...] | msgspec.UnsetType = msgspec.UNSET
    """As in `Watched`."""


class LocalWrite(msgspec.Struct, frozen=True, kw_only=True):
    """Confirms that a reported key or an outbox entry is on its server's disk."""

    key: str
    id: str = ""
    """The ID of an outbox entry, which is the last part of its key."""
    deleted: int = 0
    committed: bool = False
    """Whether the coordinator is known to have committed the write."""
    repeated: bool = False
    """Whether an earlier `send` with the same ID of the sender has appended the entry."""


class Take(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """Removes the outbox entries that a consumer has processed, and claims the next ones under `prefix` for as long as
    `lease` lasts. A lease holds entries of one outbox at a time. If no entry is free, the response is sent after at
    most `wait_s` seconds.
    """

    prefix: str
    lease: int
    done: str = ""
    """The key of the entry that the consumer has processed."""
    wait_s: float = 0.0
    limit: Annotated[int, msgspec.Meta(ge=0, le=limits.KV_PAGE_KEYS)] = 1
    """The most entries to claim. With 0, the request only reports."""
    processed: Annotated[tuple[str, ...], msgspec.Meta(max_length=limits.KV_PAGE_KEYS)] = ()
    """The keys of further entries that the consumer has processed."""
    failed: str = ""
    """The key of an entry that the consumer could not process. The entry stays, and becomes a problem."""
    cause: Annotated[str, msgspec.Meta(max_length=limits.DETAIL_CHARACTERS)] = ""
    """Why that entry has failed."""
    skip: tuple[str, ...] = ()
    """The keys of failed entries. While such an entry exists, the consumer gets nothing from its outbox."""


class Taken(msgspec.Struct, frozen=True, kw_only=True):
    """The entry that a consumer now holds, if there is one."""

    item: Item | None = None
    id: str = ""
    following: tuple[Item, ...] = ()
    """If the request has a `limit` above 1, the next entries of the same outbox, which the consumer holds too."""
    more: bool = False
    """Without an item, whether other consumers hold entries or connected servers are still delivering some."""
    backlog: int = 0
    """Without an item, the number of entries that are known to wait on the servers."""
    offline: tuple[str, ...] = ()
    """Without an item, the offline servers that may hold further entries."""
