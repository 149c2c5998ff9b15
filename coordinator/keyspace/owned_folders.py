"""Holds the schemas of the *owned folders*, each of which has its schema in the store instead of the document, and
their sections. Any folder can also have a history of its own, saved stages, a site table and a staged change.

Invariant: owned folders overlap neither each other nor the prefixes of the servers' keys.
"""

import bisect
import functools
from collections.abc import Iterable, Sequence

import anyio.to_thread
import msgspec

from coordinator.keyspace import ceilings
from coordinator.keyspace.sites import sections
from coordinator.keyspace.stages import record
from coordinator.state import keys
from coordinator.store import port
from tiercast import errors
from tiercast.api import staged_changes
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import model, upward_keys
from tiercast_core.document.key_schemas import checking
from tiercast_core.propagation.keys import site_table

RECORDS = (*keys.FOLDER_RECORDS, keys.KV_SITE_TABLES, keys.KV_STAGED, keys.KV_FOLDERS)
_Sections = sections.Sections  # within `OwnedFolders`, an attribute has the module's name


class Schema:
    """The schema of one owned folder. It is prepared when it is first needed."""

    def __init__(self, prefix: bytes, text: bytes, revision: int = 0) -> None:
        self.prefix, self.text, self.revision = prefix, text, revision
        self.prepared: checking.Checker | None = None

    async def prepare(self) -> checking.Checker:
        """Raises `UsageError` if the schema is invalid."""
        if self.prepared is None:
            self.prepared = await anyio.to_thread.run_sync(
                lambda: checking.Checker(self.prefix, checking.parse_schema(self.text.decode()), owned=True)
            )
        return self.prepared

    def equals(self, other: Schema) -> bool:
        """Return whether two valid schemas differ at most in their layout and in the order of names."""
        return len({msgspec.json.encode(msgspec.json.decode(one.text), order="sorted") for one in (self, other)}) == 1


class Defaults(msgspec.Struct, frozen=True, omit_defaults=True):
    """The record of a folder that has been applied or staged."""

    stages: tuple[str, ...] | None = None
    stage_s: float | None = None


class _StoredTable:
    def __init__(self, item: port.KeyValue) -> None:
        self.item = item

    @functools.cached_property
    def table(self) -> site_table.Table:
        return site_table.decode(self.item.value, self.item.mod_revision)


class OwnedFolders:
    """The owned folders, as of the last change that the count of keys includes."""

    def __init__(self) -> None:
        self.schemas: dict[bytes, Schema] = {}
        self.prefixes: tuple[bytes, ...] = ()
        self.sections: dict[bytes, _Sections] = {}
        self._tables: dict[bytes, _StoredTable] = {}
        self.site_folders: tuple[bytes, ...] = ()
        """The folders with sections or a site table. A table outlasts the sections while it has inherit cells."""
        self.staged: dict[bytes, record.Stored] = {}
        self.applied: dict[bytes, Defaults] = {}
        self.recorded: tuple[bytes, ...] = ()
        """The owned and the `applied` folders, which have a history."""
        self.followed: tuple[bytes, ...] = ()
        """The `site_folders`, and the folders with a staged change."""
        self.last_writes: dict[bytes, int] = {}
        """For the followed folders, a revision that rises with every change of a key."""
        self.size_bytes = 0
        self.last_removal = 0
        """The last revision of this term that has removed a schema or the last section of a folder."""
        self.pending: set[bytes] = set()
        """The folders whose first schema or record is being committed."""

    def covering(self, key: bytes) -> Schema | None:
        """Return the schema of the owned folder in which a key or a prefix lies."""
        return self.schemas[next(filter(key.startswith, self.prefixes))] if key.startswith(self.prefixes) else None

    def overlapping(self, prefix: bytes) -> list[Schema]:
        return [self.schemas[own] for own in self.prefixes if overlap(own, prefix)]

    def sections_of(self, folder: bytes) -> _Sections:
        return self.sections.get(folder, sections.NONE)

    def table_of(self, folder: bytes) -> site_table.Table:
        return self._tables[folder].table if folder in self._tables else site_table.EMPTY

    def overriding_sites(self, key: bytes, *, is_prefix: bool = False) -> set[names.SiteName]:
        """Return the sites that have their own value for a key, or for any key with a prefix."""
        found: set[names.SiteName] = set()
        for folder in self.sections:
            if key.startswith(folder) or (is_prefix and folder.startswith(key)):
                found |= self.table_of(folder).overriding_sites(key[len(folder) :], is_prefix=is_prefix)
        return found

    def sites_spared_by_write(
        self, selected: Sequence[tuple[bytes, bool]], document: model.Document
    ) -> set[names.SiteName]:
        """Return the sites at which a write of these keys or prefixes has no effect. A write of a staged key ends the
        early stages, so a pilot counts only if the stored sections override one of the keys there.
        """
        found: set[names.SiteName] = set()
        for folder, own in self.sections.items():
            table = self.table_of(folder)
            inside = [
                (key[len(folder) :], is_prefix)
                for key, is_prefix in selected
                if key.startswith(folder) or (is_prefix and folder.startswith(key))
            ]
            for name, is_prefix in inside:
                found |= table.overriding_sites(name, is_prefix=is_prefix) - table.staged_sites
            if inside and table.staged_sites:
                matching = own.matching_by_site(sections.find_audience(document, folder).sites)
                pilots = {site: matching.get(site, ()) for site in table.staged_sites}
                overriding = {one for one in set[str]().union(*pilots.values()) if own.overrides_any(one, inside)}
                found.update(site for site, selectors in pilots.items() if overriding.intersection(selectors))
        return found

    def staged_changes_of(self, selected: Sequence[tuple[bytes, bool]]) -> list[record.Stored]:
        """Return the last changes of the folders that have any of these keys, with the running or latest one first."""
        found = (one for folder, one in self.staged.items() if touches(selected, folder))
        return sorted(found, key=lambda one: (one.is_running, one.change.started), reverse=True)

    def early_stages_ended_by(self, selected: Sequence[tuple[bytes, bool]]) -> list[bytes]:
        """Return the folders whose change is in an early stage, and writes one of these keys."""
        early = (one for one in self.staged_changes_of(selected) if one.is_running and not one.change.is_in_folder)
        return [one.change.prefix.encode() for one in early if one.writes_any(selected)]

    def saved_stages(self, key: bytes) -> staged_changes.SavedStages | None:
        """Return those of the innermost folder that has any, and in which a key or a prefix lies."""
        above = filter(self.applied.__contains__, (key[:length] for length in range(len(key), 0, -1)))
        if (folder := next((one for one in above if self.applied[one] != Defaults()), None)) is None:
            return None
        return staged_changes.SavedStages(prefix=folder.decode(), **msgspec.structs.asdict(self.applied[folder]))

    def find_unused(self, names: Iterable[bytes], ended_before: float) -> list[bytes]:
        """Return the applied or staged folders that have none of these keys, no schema, no saved stages, and no change
        that is open or has ended after a time.
        """
        busy = [
            (folder, True)
            for folder, one in self.staged.items()
            if one.is_running or one.change.has_problem or one.change.ended > ended_before
        ]
        saved = (folder for folder, one in self.applied.items() if one != Defaults())
        if not (folders := {*self.applied, *self.staged}.difference(saved, self.schemas, self.site_folders)):
            return []
        used = {name[: name.rfind(b"/") + 1] for name in names}
        folders -= {one[: index + 1] for one in used for index, byte in enumerate(one) if byte == ord("/")}
        return sorted(one for one in folders if not touches(busy, one))

    def has_changed(self, prefix: bytes, revision: int) -> bool:
        """Return whether the schema or the sections for any key with this prefix may have changed after a revision."""
        revisions = (max(one.revision, self.sections_of(one.prefix).revision) for one in self.overlapping(prefix))
        return max(self.last_removal, *revisions, 0) > revision

    def note_write(self, item: port.KeyValue) -> None:
        """Take note of a change of a key in one of the `followed` folders."""
        self.last_writes |= dict.fromkeys(filter(item.key.startswith, self.followed), item.mod_revision)

    def apply(self, event: port.Event) -> None:
        """Follow a change of one of the `RECORDS`."""
        if not event.deleted:
            self._add(event.item)
        elif (key := event.item.key).startswith(keys.KV_SITE_TABLES):
            self._tables.pop(keys.folder_of_record(key), None)
        elif key.startswith((keys.KV_STAGED, keys.KV_FOLDERS)):
            (self.staged if key.startswith(keys.KV_STAGED) else self.applied).pop(keys.folder_of_record(key), None)
        else:
            (self.schemas if key.startswith(keys.KV_SCHEMAS) else self.sections).pop(keys.folder_of_record(key), None)
            self.last_removal = event.item.mod_revision
        self._update_recorded(keys.folder_of_record(event.item.key))
        self._summarise()

    def _update_recorded(self, folder: bytes) -> None:
        """Keep the same tuple unless the folder joins or leaves it, because a new one makes the histories compare all
        their prefixes.
        """
        start, end = bisect.bisect_left(self.recorded, folder), bisect.bisect_right(self.recorded, folder)
        own = (folder,) if folder in self.schemas or folder in self.applied else ()
        if self.recorded[start:end] != own:
            self.recorded = self.recorded[:start] + own + self.recorded[end:]

    def reset(self, items: Iterable[port.KeyValue], revision: int) -> None:
        """Start again with all `RECORDS`."""
        schemas, own = self.schemas, self.sections
        self.schemas, self.sections, self._tables, self.staged, self.applied = {}, {}, {}, {}, {}
        for item in items:
            self._add(item)
        if schemas.keys() - self.schemas.keys() or own.keys() - self.sections.keys():
            self.last_removal = revision
        self.recorded = tuple(sorted({*self.schemas, *self.applied}))
        self._summarise()
        self.last_writes = dict.fromkeys(self.followed, revision)

    def _add(self, item: port.KeyValue) -> None:
        folder = keys.folder_of_record(item.key)
        if item.key.startswith(keys.KV_SCHEMAS):
            self.schemas[folder] = Schema(folder, item.value, item.mod_revision)
        elif item.key.startswith(keys.KV_SECTIONS):
            self.sections[folder] = sections.from_store(item.value, item.mod_revision)
        elif item.key.startswith(keys.KV_STAGED):
            self.staged[folder] = record.Stored(item)
        elif item.key.startswith(keys.KV_FOLDERS):
            self.applied[folder] = msgspec.json.decode(item.value, type=Defaults)
        else:
            self._tables[folder] = _StoredTable(item)

    def _summarise(self) -> None:
        self.prefixes = tuple(sorted(self.schemas))
        self.site_folders = tuple(sorted({*self.sections, *self._tables}))
        self.followed = tuple({*self.site_folders, *self.staged})
        self.size_bytes = sum(len(one.prefix) + len(one.text) for one in self.schemas.values())
        self.size_bytes += sum(one.size_bytes for one in self.staged.values()) + sum(map(len, self.applied))
        self.size_bytes += sum(self.section_sizes().values()) + sum(
            len(one.item.value) for one in self._tables.values()
        )

    def section_sizes(self) -> dict[bytes, int]:
        """Return the size of each folder's sections, which counts once for every site that gets the folder."""
        return {folder: len(own.text) for folder, own in self.sections.items()}

    def check_room(self, prefix: bytes, servers: upward_keys.Templates) -> None:
        """Raise `UsageError` or `NoSpaceError` unless a folder is owned already, or may become owned."""
        if prefix in self.schemas:
            return
        shown = upward_keys.format_key(prefix)
        if others := self.overlapping(prefix):
            other = upward_keys.format_key(others[0].prefix)
            raise errors.UsageError(
                f"{shown} cannot have a schema of its own, because it overlaps {other}, which has one",
                hint=f"choose another folder, or remove the schema of {other} with `tiercast kv apply --no-schema`",
            )
        if template := next((one for one in servers.both if upward_keys.overlap(one, prefix.decode())), ""):
            raise errors.UsageError(
                f"{shown} cannot have a schema, because servers write keys under {upward_keys.format_key(template)}",
                hint="choose a folder outside the prefixes of `keys.report` and `keys.outbox`",
            )
        if len({prefix, *self.prefixes, *self.pending}) > limits.KV_OWNED_FOLDERS:
            raise ceilings.LimitError(
                f"too many folders with a schema of their own (limit {limits.KV_OWNED_FOLDERS})",
                hint="remove an unused schema with `tiercast kv apply --no-schema`, or let one schema cover a parent",
            )


def overlap(first: bytes, second: bytes) -> bool:
    return first.startswith(second) or second.startswith(first)


def touches(selected: Iterable[tuple[bytes, bool]], folder: bytes) -> bool:
    """Return whether a folder has any of some keys, each of which comes with whether it stands for a prefix."""
    return any(key.startswith(folder) or (is_prefix and folder.startswith(key)) for key, is_prefix in selected)


async def read_prefixes(store: port.Reader) -> list[bytes]:
    """Return the owned folders from the store itself."""
    return [keys.folder_of_record(item.key) for item in (await store.scan(keys.KV_SCHEMAS)).items]


async def check_document(store: port.Reader, active: model.Document, new: model.Document) -> None:
    """Raise `RefusedError` if a new document lets servers write in an owned folder."""
    added = sorted(set(upward_keys.of_document(new).both) - set(upward_keys.of_document(active).both))
    for prefix in await read_prefixes(store) if added else ():
        if template := next((one for one in added if upward_keys.overlap(one, prefix.decode())), ""):
            raise errors.RefusedError(
                f"servers cannot write keys under {upward_keys.format_key(template)}, because the folder "
                f"{upward_keys.format_key(prefix)} has a schema of its own",
                hint="choose another prefix in `keys.report` or `keys.outbox`",
            )
