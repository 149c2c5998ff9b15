"""Sets or removes one value in the section of a site, for `tiercast kv put --site` and `tiercast kv del --site`.

Invariant: the sections are read after the folder's guard has its revision, so no other change of them can be lost.
"""

import functools
from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec

from tiercast import errors
from tiercast.api import kv, site_values
from tiercast.common import backoff, key_names
from tiercast.connection import api_client, key_requests
from tiercast_cli.console import session
from tiercast_cli.keys import kv_requests, kv_writes
from tiercast_cli.keys.settings import kv_changes, kv_checks, kv_schemas, kv_sites, site_text

_BUSY_PAUSES_S: Final = (0.5, 5.0)  # the first and the longest


class _Edit(NamedTuple):
    key: str
    site: str
    value: str | None

    @property
    def selector(self) -> str:
        return f"site:{self.site}"

    def is_about(self, change: site_values.ValueChange) -> bool:
        return (change.section, change.key) == (self.selector, self.key)

    def overlaps(self, key: str) -> bool:
        return f"{self.key}/".startswith(f"{key}/") or key.startswith(f"{self.key}/")


def write(
    console: session.Session, key: str, site: str, data: bytes | None, writer: kv_writes.Writer, form: str
) -> int:
    """Set a key at a site or, without `data`, let the site inherit it again. Print the result, and return the exit
    code. Raises `SchemaError` if the site would become invalid.
    """
    kv_sites.reject_empty(site)
    try:
        edit = _Edit(key_names.absolute(key), site, None if data is None else data.decode())
    except UnicodeDecodeError:
        raise errors.UsageError("a value by site must be UTF-8 text") from None
    plan, result = _write_patiently(console, edit, writer)
    deleted = int(data is None and not plan.is_empty)
    response = kv.Response(op="delete" if data is None else "put", deleted=deleted)
    fields = result.fields | {"responses": (response,), "sites": plan.effects}
    fields["is_followed"] = True  # a folder has values by site only where it is published
    text = str(deleted) if data is None else f"revision {fields['revision']}"
    writer.wait = writer.wait and writer.wait._replace(site=site)
    if plan.is_empty and writer.wait is not None and writer.wait.is_explicit:
        fields["revision"], text = None, ""
    return writer.finish(plan.prefix, result._replace(fields=fields), form, text=text)


def _write_patiently(
    console: session.Session, edit: _Edit, writer: kv_writes.Writer
) -> tuple[kv_changes.Plan, kv_writes.Result]:
    """Each check counts heavily against the token's rate limit, which a few simultaneous commands already reach."""
    attempt, show = 0, functools.partial(_show, console, edit)
    while True:
        try:
            return kv_changes.write_latest(console, lambda: _plan(console, edit), writer, show, edit.is_about)
        except errors.TiercastError as error:
            attempt += 1
            if api_client.code_of(error) != errors.BusyError.code or attempt == kv_changes.ATTEMPTS:
                raise
        console.sleep(console.random.uniform(0, backoff.delay_s(attempt, *_BUSY_PAUSES_S)))


def _plan(console: session.Session, edit: _Edit) -> kv_changes.Plan:
    owner = kv_schemas.read(console, edit.key).find_owner(edit.key)
    if owner is None:
        raise errors.NotFoundError(
            f"{site_text.format_folder(edit.key)} is not a key of an owned folder, so it has no values by site",
            hint="give its folder a schema with `tiercast kv apply --schema`",
        )
    stored = kv_changes.read_keys(console, owner.prefix)
    found = console.client().call(key_requests.get("sites", {"key": owner.prefix})).as_(site_values.FolderSites)
    sections = _edit_sections(found.sections, edit.key.removeprefix(owner.prefix), edit)
    is_leftover = edit.value is None and any(one.selector == edit.selector for one in found.sections)
    if edit.site not in found.sites and not is_leftover:
        kv_sites.read(console, owner.prefix, edit.site)  # raises the error that says why
    plan = kv_changes.Plan(owner.prefix, kv_schemas.read(console, owner.prefix))
    plan.sections = kv_checks.NewSections(site_values.SectionsChange(prefix=owner.prefix, sections=sections))
    own = (one for one in found.sections if one.selector == edit.selector)
    plan.site_section = next(own, site_values.Section(selector=edit.selector))
    plan.is_intended = lambda loss: edit.site not in loss.sites or not edit.overlaps(loss.key)
    kv_changes.check_and_guard(console, plan, kv_requests.read_usage(console), stored)
    for loss in (one for effect in plan.effects for one in effect.losses or () if one.section == edit.selector):
        if edit.value is not None and edit.key.startswith(f"{loss.key}/"):
            whole = site_text.format_folder(loss.key)
            raise errors.RefusedError(
                f"nothing was written, because {whole} is one key, whose other entries the site would lose",
                hint=f"set {whole} as a whole, with all entries that the site should have",
            )
    return plan


def _edit_sections(stored: Sequence[site_values.Section], name: str, edit: _Edit) -> tuple[site_values.NewSection, ...]:
    sections = {one.selector: site_values.NewSection(**msgspec.structs.asdict(one)) for one in stored}
    old = sections.get(edit.selector, site_values.NewSection(selector=edit.selector))
    if edit.value is not None:
        sections[edit.selector] = msgspec.structs.replace(old, values=old.values | {name: edit.value})
    elif name in old.values or name in old.removed:
        values = {own: text for own, text in old.values.items() if own != name}
        removed = tuple(own for own in old.removed if own != name)
        sections[edit.selector] = msgspec.structs.replace(old, values=values, removed=removed)
        if not (values or removed or old.optional):
            del sections[edit.selector]
    return tuple(sections.values())


def _show(console: session.Session, edit: _Edit, plan: kv_changes.Plan) -> None:
    for line in (*_describe(plan, edit), *(note for note in plan.notes if note.startswith("warning"))):
        console.message(line)


def _describe(plan: kv_changes.Plan, edit: _Edit) -> list[str]:
    if not plan.is_empty:
        effects = (_add_withheld_change(plan, one, edit) for one in plan.effects)
        return [line for effect in effects for line in kv_changes.format_effect(effect, plan)]
    state = "has no value of its own for" if edit.value is None else "already has this value of its own for"
    return [f"nothing was written, because site {edit.site} {state} {site_text.format_folder(edit.key)}"]


def _add_withheld_change(plan: kv_changes.Plan, effect: site_values.Effect, edit: _Edit) -> site_values.Effect:
    """Add the change of the section if the site stays invalid, and so does not get the value."""
    if plan.site_section is None or not site_text.select_invalid(effect.invalid, edit.site):
        return effect
    old = plan.site_section.values.get(edit.key.removeprefix(plan.prefix))
    change = site_values.ValueChange(key=edit.key, old=old, new=edit.value, section=edit.selector)
    return effect if old == edit.value else msgspec.structs.replace(effect, changes=(*effect.changes, change))
