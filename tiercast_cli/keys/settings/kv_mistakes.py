"""Rejects a plan of `tiercast kv apply` that is certainly wrong.

Invariant: a mistake that the folder already has stays a warning, so that it blocks no other change.
"""

import os
import shlex
from collections.abc import Collection, Sequence

import msgspec

from tiercast import errors
from tiercast.api import kv, site_values
from tiercast.common import key_tree, wording
from tiercast_cli.console import session
from tiercast_cli.keys.settings import kv_changes, kv_checks, settings_formats, site_text


class MistakeError(errors.TiercastError):
    code = "invalid"


def check_prefix(prefix: str, stored: kv_changes.Stored) -> None:
    """Raise `UsageError` if the last argument is a file and not a folder that exists."""
    is_file = os.path.isfile(prefix) or settings_formats.has_known_suffix(prefix)  # noqa: PTH113 it never raises
    if is_file and not (prefix.endswith("/") or stored.items):
        raise errors.UsageError(
            f"the last argument must be PREFIX, but {prefix} is the name of a file",
            hint=f"add the folder; for a folder with this name, write {shlex.quote(prefix + '/')}",
        )


def check_leftovers(plan: kv_changes.Plan, leftovers: Collection[kv.Item]) -> None:
    """Raise `MistakeError` if a mapping changes between one key and a folder, and its old form would stay."""
    old = {one.key: one.data for one in leftovers if not one.encoding}
    new = {one.key.decode(): one.new for one in plan.changes if one.old is None and one.new is not None}
    for keys, others in ((new, old), (old, new)):
        for name in sorted(key_tree.folders(others) & keys.keys()):
            if keys[name].startswith(b'{"'):
                raise MistakeError(
                    f"nothing was written, because {site_text.format_folder(name)} would be both a key and a folder",
                    hint="a mapping with a slash in a name is one key; add --prune to delete its earlier form",
                )


def check_published(plan: kv_changes.Plan) -> None:
    """Raise `MistakeError` if the plan writes sections that no site would get."""
    for effect in plan.effects if plan.sections else ():
        if not effect.is_published and any(one.action != "delete" for one in effect.sections):
            folder = site_text.format_folder(effect.prefix)
            raise MistakeError(
                f"nothing was written, because {folder} is not published, so no site would get its own values",
                hint=f"first run `tiercast kv configure {shlex.quote(folder)} --publish`, or list the folder under "
                "`keys.publish` in the document",
            )


def check_effects(console: session.Session, plan: kv_changes.Plan) -> None:
    """Raise `MistakeError` if the coordinator's check has found new sections that no site gets, a new loss in the
    plan's sections, or new keys that a role cannot take.
    """
    check_published(plan)
    losing = [one for one in plan.effects if one.losses and plan.sections]
    if plan.is_empty or not (plan.unusable or losing):
        return
    before = [_check_stored(console, one) for one in {plan.prefix, *(effect.prefix for effect in plan.effects)}]
    lost = [loss for one in before if one.sites for loss in one.sites.losses or ()]
    new = [msgspec.structs.replace(one, losses=_new_losses(one.losses or (), lost)) for one in losing]
    if lines := [line for effect in new for line in site_text.describe_losses(effect)]:
        raise MistakeError(
            "\n  ".join(("nothing was written, because a section replaces these mappings as a whole:", *lines)),
            hint="to keep the entries, repeat them in the section; to drop them, give the mapping the tag !override",
        )
    known = {(one.prefix, one.code, one.keys) for checked in before for one in kv_checks.list_unusable(checked)}
    if lines := [one.message for one in plan.unusable if (one.prefix, one.code, one.keys) not in known]:
        listed = wording.listing(lines, kv_checks.NAMED, separator="\n  ")
        raise MistakeError(
            f"nothing was written, because a role cannot take these keys:\n  {listed}",
            hint="rename or correct the keys; with `settings_json`, a role gets all names as they are written",
        )


def _check_stored(console: session.Session, folder: str) -> kv.Checked:
    values = kv_changes.apply_changes(kv_changes.read_keys(console, folder), ())
    return kv_checks.request(
        console, folder.encode(), {key: data or b"" for key, data in values.items()}, partial=False
    )


def _new_losses(after: Sequence[site_values.Loss], before: Sequence[site_values.Loss]) -> tuple[site_values.Loss, ...]:
    known: dict[tuple[str, str], list[site_values.Loss]] = {}
    for loss in before:
        known.setdefault((loss.key, loss.section), []).append(loss)

    def is_part_of(new: site_values.Loss, old: site_values.Loss) -> bool:
        return new.count <= old.count and (old.count > len(old.entries) or set(new.entries) <= set(old.entries))

    return tuple(one for one in after if not any(is_part_of(one, old) for old in known.get((one.key, one.section), ())))
