"""Words what the commands say about values by site."""

from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

from tiercast.api import site_values
from tiercast.common import key_names, wording

NAMED: Final = 5  # sites that a line of a difference names
LOSSES: Final = 20  # mappings in one message, and entries of each


def format_folder(prefix: str) -> str:
    return wording.escape_line_breaks(prefix.removeprefix(key_names.ROOT))


def format_place(change: site_values.ValueChange | site_values.Loss) -> str:
    """Return where a value changes, as in `at 31 sites (label:country=fr)`."""
    text = (
        f"at {wording.count(len(change.sites), 'site') if change.sites else 'no site yet'} ({change.section or 'base'})"
    )
    is_named = 0 < len(change.sites) <= NAMED and not change.section.startswith("site:")
    return wording.escape_line_breaks(f"{text}: {', '.join(change.sites)}" if is_named else text)


def format_author(change: site_values.ValueChange) -> str:
    if change.author is None:
        return " (last changed by an unknown account)"
    return change.author and wording.escape_line_breaks(f" (last changed by {change.author.strip('()')})")


def describe_losses(effect: site_values.Effect) -> list[str]:
    """Return a line for each of the first mappings that lose entries. Those of changed sections come first."""
    changed = {one.selector for one in effect.sections}
    found = sorted(effect.losses or (), key=lambda one: one.section not in changed)
    lines = [
        f"{format_folder(one.key)} loses {wording.listing(one.entries, LOSSES, total=one.count)} {format_place(one)}"
        for one in found[:LOSSES]
    ]
    rest = [f"{wording.count(len(found) - LOSSES, 'more mapping')} with lost entries"] * (len(found) > LOSSES)
    return [*map(wording.escape_line_breaks, lines), *rest]


def select_invalid(groups: Iterable[site_values.InvalidSites], site: str) -> tuple[site_values.InvalidSites, ...]:
    """Return what concerns one site or, without a site, all groups."""
    own = (msgspec.structs.replace(one, sites=(site,)) for one in groups if site in one.sites)
    return tuple(own if site else groups)


def describe_invalid(prefix: str, groups: Iterable[site_values.InvalidSites]) -> Iterator[str]:
    for one in groups:
        sites = f"{'site' if len(one.sites) == 1 else 'the sites'} {wording.listing(one.sites, 2 * NAMED)}"
        result = "the earlier values stay in use" if one.has_values else "reading the folder fails"
        causes = f": {wording.listing(one.problems, separator='; ')}" if one.problems else ""
        yield wording.escape_line_breaks(
            f"the values of {format_folder(prefix)} are invalid at {sites}, so {result} there{causes}"
        )


def describe_effect(effect: site_values.Effect, site: str = "") -> Iterator[str]:
    """Yield the warnings and notes of a dry run. With a site, leave out the other invalid sites."""
    folder = format_folder(effect.prefix)
    yield from (f"warning: {text}" for text in describe_invalid(effect.prefix, select_invalid(effect.invalid, site)))
    if lines := describe_losses(effect):
        yield (
            f"warning: a section replaces these mappings as a whole: {'; '.join(lines)}; to keep the entries, repeat "
            "them in the section, and to drop them without this warning, give the mapping the tag !override"
        )
    if effect.unmatched:
        listed = wording.escape_line_breaks(wording.listing(effect.unmatched))
        yield f"warning: these sections of {folder} match no site: {listed}; remove them, or add `$optional: true`"
    if not any(one.action != "delete" for one in effect.sections):
        return
    if not effect.is_published:
        yield f"warning: no site gets these values until you run `tiercast kv configure {folder} --publish`"
    yield "note: only readers of a server's copy get their site's values; clients of the coordinator get the base"


def describe_read(count: int, *, is_prefix: bool) -> str:
    """Return the note for a plain read, given `overriding_sites` of its response."""
    what = "some of these keys" if is_prefix else "this key"
    return f"note: this is the base, and {_subject(count)} {what}; add --site NAME to see the values of a site"


def describe_use(count: int, key: str) -> str:
    """Return the note for a command that also has --local, given `overriding_sites` of its response."""
    what = f"values of {format_folder(key) or key_names.ROOT}"
    return f"note: this is the base, and {_subject(count)} {what}; on a server, add --local to get its site's values"


def describe_export(count: int) -> list[str]:
    text = f"note: the export has only the base, and {_subject(count)} some keys; export the sections with --sites"
    return [text] if count else []


def describe_write(count: int, *, is_prefix: bool) -> str:
    """Return the note for a plain write, given `overriding_sites` of its response."""
    what = "some of these keys" if is_prefix else "this key"
    return (
        f"note: {_subject(count)} {what}, and only --site NAME or `tiercast kv apply --sites` changes the values there"
    )


def _subject(count: int) -> str:
    return f"{wording.count(count, 'site')} {'overrides' if count == 1 else 'override'}"
