"""Compares and writes the schemas and sections of owned folders for `tiercast kv import`."""

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

import msgspec

from tiercast import errors
from tiercast.api import kv, site_values
from tiercast_cli.console import session
from tiercast_cli.console.output import key_lines
from tiercast_cli.keys import kv_requests, kv_writes
from tiercast_cli.keys.settings import kv_changes, kv_checks, kv_schemas, kv_sites, site_text


def _read_one(console: session.Session, folder: str) -> key_lines.Folder | None:
    return next((one for one in kv_sites.read_owned_folders(console, folder) if one.folder == folder), None)


class Change(NamedTuple):
    """An import of a folder whose schema or sections differ from the stored ones."""

    wanted: key_lines.Folder
    stored: key_lines.Folder | None
    plan: kv_changes.Plan

    def describe(self) -> Iterator[str]:
        folder = site_text.format_folder(self.plan.prefix)
        if self.plan.schemas.change:
            yield f"{'~' if self.stored else '+'} schema of {folder}"
        for effect in self.plan.effects:
            yield from kv_changes.format_effect(effect, self.plan)
        yield from (note for note in self.plan.notes if note.startswith("warning"))

    def last_keys(self, values: Mapping[bytes, bytes], at_once: int) -> list[bytes]:
        """Return the keys to write together with the sections. If not all fit, those that sites override go first."""
        folder = self.plan.prefix.encode()
        own = (folder + name.encode() for one in self.wanted.sections for name in (*one.values, *one.removed))
        overridden = tuple({name + b"/" for name in own})
        keys = sorted((one.key for one in self.plan.changes), key=lambda key: not (key + b"/").startswith(overridden))
        return next(kv_requests.batches(keys, values, at_once), [])


def compare(console: session.Session, wanted: key_lines.Folder, values: Mapping[bytes, bytes]) -> Change | None:
    """Return None if the folder has the schema and the sections already. Raises `SchemaError` if the folder or a site
    would be invalid with these keys.
    """
    stored = _read_one(console, wanted.folder)
    if stored is not None and stored.schema == wanted.schema and wanted.sections in ((), stored.sections):
        return None
    plan = _plan(console, wanted, values)
    return Change(wanted, stored, plan) if plan.schemas.change or plan.section_changes else None


def _plan(console: session.Session, wanted: key_lines.Folder, values: Mapping[bytes, bytes]) -> kv_changes.Plan:
    folder, stored = wanted.folder, kv_changes.read_keys(console, wanted.folder)
    schema = kv.SchemaChange(prefix=folder, text=msgspec.json.encode(wanted.schema).decode())
    plan = kv_changes.Plan(folder, kv_schemas.read(console, folder).with_change(schema))
    inside = (key for key in values if key.startswith(folder.encode()))
    plan.changes += (kv_changes.KeyChange(key, stored.items.get(key), values[key]) for key in inside)
    if wanted.sections:
        plan.sections = kv_checks.NewSections(site_values.SectionsChange(prefix=folder, sections=wanted.sections))
    kv_changes.check_and_guard(console, plan, kv_requests.read_usage(console), stored)
    return plan


def write(
    console: session.Session, change: Change, keys: Sequence[bytes], writer: kv_writes.Writer
) -> kv_writes.Result:
    """Write the schema, the sections and some keys in one transaction. Raises `ConflictError` if the difference is no
    longer the one that was shown.
    """
    chosen = set(keys)
    shown = {one.key: one for one in change.plan.changes if one.key in chosen}

    def make_plan() -> kv_changes.Plan:
        plan = _plan(console, change.wanted, {key: one.new or b"" for key, one in shown.items()})
        has_same_keys = all(one.revision == shown[one.key].revision for one in plan.changes)
        if not has_same_keys or _read_one(console, plan.prefix) != change.stored:
            raise errors.ConflictError(
                f"another client changed {site_text.format_folder(plan.prefix)} during the import",
                hint="run the import again; keys that were already written are skipped",
            )
        return plan

    return kv_changes.write_latest(console, make_plan, writer, lambda _plan: None)[1]
