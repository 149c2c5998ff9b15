"""Finds the keys that a role with `settings` cannot take, or would get in another form than they were meant.

Invariant: a warning names only keys that the caller has submitted or may read.
"""

import collections
import itertools
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from coordinator.keys import operations
from coordinator.keyspace import folder_keys, owned_folders
from coordinator.keyspace.sites import evaluation
from coordinator.request import context
from tiercast.api import kv
from tiercast.common import key_names, wording
from tiercast_core.document import expansion, published_keys, references
from tiercast_core.settings import settings_variables
from tiercast_core.support import long_work

WARNINGS: Final = 20  # in one response
_Values = Mapping[bytes, bytes]


class _Use(NamedTuple):
    """How roles take their settings."""

    folder: bytes
    json_name: str | None
    keeps_names: bool


def find_roles(ctx: context.RequestContext, prefix: bytes) -> dict[_Use, list[expansion.PlacedRole]]:
    """Return the roles whose folder is at, above or below a prefix."""
    expanded, found = ctx.state.expanded, collections.defaultdict[_Use, list[expansion.PlacedRole]](list)
    for placed in expanded.by_type.get(references.PROCESS, ()) if expansion.has_parameter(expanded, "settings") else ():
        if isinstance(name := placed.params.get("settings"), str) and placed.enabled and placed.site:
            folder = published_keys.absolute_key(name)
            if owned_folders.overlap(folder, prefix):
                keeps_names = bool(placed.params.get("settings_keep_names"))
                found[_Use(folder, placed.params.get("settings_json"), keeps_names)].append(placed)
    return found


class Check:
    """The check of all keys that a folder would have."""

    def __init__(
        self,
        ctx: context.RequestContext,
        access: operations.Access,
        prefix: bytes,
        values: _Values,
    ) -> None:
        self._ctx, self._access, self._prefix, self._values = ctx, access, prefix, values

    async def add_to(self, checked: kv.Checked, outcome: evaluation.Outcome | None = None) -> kv.Checked:
        """Add the findings to a response. `outcome` has the values by site, if the folder has sections."""
        ctx, access = self._ctx, self._access
        # The values at the sites of a subfolder are known only in the check of that subfolder.
        by_site = tuple(one for one in access.space.owned.sections if len(one) > len(self._prefix))
        roles = {use: own for use, own in find_roles(ctx, self._prefix).items() if not use.folder.startswith(by_site)}
        if not roles:
            return checked
        others: dict[bytes, bytes] = {}
        readable = access.rights.prefixes(writes=False)
        for folder in {use.folder for use in roles if len(use.folder) < len(self._prefix)}:
            if folder.startswith(readable):
                items = await folder_keys.read(ctx.store, folder, lambda item: not item.key.startswith(self._prefix))
                access.charge(len(items))
                others |= {one.key: one.value for one in items if not _is_lock(one.key, one.lease)}
        warnings, unusable = await long_work.run(self._describe, roles, others, outcome)
        return msgspec.structs.replace(checked, warnings=warnings, unusable=unusable) if warnings else checked

    def _describe(
        self, roles: Mapping[_Use, list[expansion.PlacedRole]], others: _Values, outcome: evaluation.Outcome | None
    ) -> tuple[tuple[str, ...], tuple[kv.Unusable, ...]]:
        found = collections.defaultdict[str | kv.Unusable, list[str]](list)
        for use, placed in roles.items():
            own = {key: value for key, value in others.items() if key.startswith(use.folder)}
            for values, group in self._group_by_values(placed, outcome):
                for warning in self._find_warnings(use, {**own, **values}):
                    found[warning] += group
        lines = [_format_warning(warning, group) for warning, group in itertools.islice(found.items(), WARNINGS)]
        rest = [f"the roles have {wording.count(len(found) - WARNINGS, 'more warning')}"] * (len(found) > WARNINGS)
        unusable = (
            msgspec.structs.replace(one, message=_format_warning(one, group))
            for one, group in found.items()
            if isinstance(one, kv.Unusable)
        )
        return (*lines, *rest), tuple(unusable)

    def _group_by_values(
        self, placed: Sequence[expansion.PlacedRole], outcome: evaluation.Outcome | None
    ) -> Iterator[tuple[_Values, Sequence[str]]]:
        """Yield each distinct result of the sections once, with the roles that get it."""
        if outcome is None:
            yield self._values, [one.name for one in placed]
            return
        base, sections = outcome.after.base, outcome.after.sections
        matching, groups = sections.matching_by_site(outcome.audience.sites), collections.defaultdict(list)
        for one in placed:
            if one.site is not None and one.site in matching:
                groups[matching[one.site]].append(one.name)
        for selectors, group in groups.items():
            values = sections.merge(selectors, base).over(base)
            yield {self._prefix + name: value for name, value in values.items()}, group

    def _find_warnings(self, use: _Use, values: _Values) -> Iterator[str | kv.Unusable]:
        folder, start = use.folder.decode(), len(use.folder)
        texts = {
            key[start:].decode(errors="replace"): value.decode(errors="replace")
            for key, value in values.items()
            if key.startswith(use.folder) and not key_names.is_type_marker(key)  # the write may replace the markers
        }
        if not texts and start < len(self._prefix):  # the rest of the role's folder may be unknown
            return
        converter = settings_variables.choose_for_role(folder, use.json_name, keeps_names=use.keeps_names)
        shown = folder.removeprefix(key_names.ROOT)
        problems = [
            kv.Unusable(
                code=one.cause,
                prefix=folder,
                keys=one.keys,
                message=f"no change of {shown} can reach the program: {one.message}",
            )
            for one in converter.find_errors(texts)
        ]
        yield from problems or (f"in {shown}, {one}" for one in converter.warnings(texts, None))


def _is_lock(key: bytes, lease: int) -> bool:
    return key_names.is_named_after_lease(key.decode(errors="replace"), lease)


def _format_warning(warning: str | kv.Unusable, group: Sequence[str]) -> str:
    text = warning if isinstance(warning, str) else warning.message
    return wording.escape_line_breaks(f"for the role{'s' * (len(group) > 1)} {wording.listing(sorted(group))}, {text}")
