"""Says in a plan which settings a new, renamed or relabelled site will get, and which it will lack.

A caller that may not read a whole folder learns only the names of the folder and of the sites.
"""

import collections
from collections.abc import Iterator, Sequence
from typing import Final

from coordinator.keys import site_changes
from coordinator.keyspace import key_access, owned_folders
from coordinator.keyspace.sites import effects, evaluation, losses, sections
from coordinator.request import context
from tiercast import errors
from tiercast.api import site_values
from tiercast.common import wording
from tiercast_core.document import model, published_keys, topology, upward_keys
from tiercast_core.support import long_work

LISTED: Final = 10  # warnings of each kind for one folder, and values in one warning
_PLACEHOLDER: Final = b"{site}"


async def for_document(ctx: context.RequestContext, caller: context.Caller, document: model.Document) -> list[str]:
    if (space := ctx.kv) is None:
        return []
    active = ctx.state.document
    if document.sites == active.sites and document.keys == active.keys:
        return []
    await space.load_schemas()
    messages = await _empty_folders(ctx, document)
    readable = key_access.Rights(caller.person, ctx.master_domain).prefixes(writes=False)
    for folder in list(space.owned.sections):
        audience = sections.find_audience(document, folder)
        own = space.owned.sections_of(folder).by_selector
        if gone := sorted(
            f"site:{site}" for site in active.sites.keys() - document.sites.keys() if f"site:{site}" in own
        ):
            messages.append(
                f"these sections of {upward_keys.format_key(folder)} will match no site: {wording.listing(gone)}"
            )
        if audience.is_published and audience != site_changes.audience(ctx, folder):
            try:
                outcome = await site_changes.evaluate_stored(ctx, folder, audience)
            except errors.TooLargeError as error:
                messages.append(f"the values by site cannot follow this change: {error.message}")
                continue
            found = _describe(outcome, shows_values=folder.startswith(readable))
            messages += await long_work.run(list, found)
    return messages


async def check_renames(ctx: context.RequestContext, document: model.Document) -> None:
    """Raise `RefusedError` if a site may get a new name, and would then lose its section. A site is renamed if a new
    one gets its servers. If they leave too, only `$optional` says that the site is meant to close.
    """
    active = ctx.state.document
    gone, new = active.sites.keys() - document.sites.keys(), document.sites.keys() - active.sites.keys()
    if ctx.kv is None or not (gone and new and await owned_folders.read_prefixes(ctx.store)):
        return
    await ctx.kv.load_schemas()
    places, moves = topology.site_by_server(document), collections.defaultdict[str, set[str]](set)
    for server, site in topology.site_by_server(active).items():
        moves[site].update(filter(None, [places.get(server)]))
    for site in new:
        for former in document.sites[site].former:
            moves[former].add(site)
    for folder, stored in sorted(ctx.kv.owned.sections.items()):
        own = stored.by_selector
        for site in sorted(one for one in gone if f"site:{one}" in own):
            successors = moves[site] & new if moves[site] or own[f"site:{site}"].optional else new
            if successors and not any(f"site:{one}" in own for one in successors):
                shown = upward_keys.format_key(folder)
                raise errors.RefusedError(
                    f"site {site} would lose its section of {shown}, because {wording.listing(sorted(successors))} "
                    "has none",
                    hint="with `tiercast kv apply --sites`, first copy the section to the new name, with `$optional: "
                    "true`, or remove it",
                )


def _describe(outcome: evaluation.Outcome, *, shows_values: bool) -> Iterator[str]:
    folder, rows = upward_keys.format_key(outcome.after.base.folder), outcome.table.rows
    for one in effects.invalid_sites(outcome):
        result = "the earlier values stay" if one.has_values else "reading the folder fails"
        causes = f": {wording.listing(one.problems, separator='; ')}" if shows_values else ""
        yield (
            f"the values of {folder} are invalid at {effects.format_sites(one.sites)}, so {result} there until "
            f"`tiercast kv apply --sites` or the labels correct them{causes}"
        )
    moved = {site: outcome.audience.sites[site] for one in outcome.groups if not one.problems for site in one.sites}
    for loss in [one for one in losses.find(outcome.after, moved) if one.sites][:LISTED] if shows_values else ():
        yield wording.escape_line_breaks(
            f"at {effects.format_sites(loss.sites)}, the section {loss.section} will replace "
            f"{upward_keys.format_key(loss.key.encode())} as a whole, and drop "
            f"{wording.listing(loss.entries, total=loss.count)}; to keep these entries, repeat them in that section"
        )
    changes = collections.defaultdict(list)
    for change in effects.value_changes(outcome):
        for site in change.sites:
            changes[site].append(change)
    by_text = collections.defaultdict(list)
    for sites, assignment, problems in outcome.groups:
        is_new = assignment.earlier.state.is_invalid and not assignment.earlier.cells
        for site in () if problems else (one for one in sites if changes[one] or one not in rows):
            own = [one for one in changes[site] if one.section or not is_new]
            by_text[_describe_values(own, assignment.selectors, is_new=is_new) if shows_values else ""].append(site)
    for text, sites in list(by_text.items())[:LISTED]:
        yield f"{effects.format_sites(sites)} will get {'its' if len(sites) == 1 else 'their'} values of {folder}{text}"
    if rest := [site for sites in list(by_text.values())[LISTED:] for site in sites]:
        yield f"{effects.format_sites(rest)} will also get other values of {folder}"


def _describe_values(changes: Sequence[site_values.ValueChange], selectors: Sequence[str], *, is_new: bool) -> str:
    def format_value(text: str | None) -> str:
        return "(none)" if text is None else wording.escape_line_breaks(wording.shorten(text, 40))

    texts = [
        f"{upward_keys.format_key(one.key.encode())}: {'' if is_new else f'{format_value(one.old)} -> '}"
        f"{format_value(one.new)}"
        for one in changes
    ]
    source = f" from {', '.join(selectors)}" if selectors else " from the base alone, because no section matches"
    return f"{source} ({wording.listing(texts, LISTED, separator='; ')})" if texts else source


async def _empty_folders(ctx: context.RequestContext, document: model.Document) -> list[str]:
    """Warn about each new site that lacks the folder which other sites have under their own names."""
    assert ctx.kv is not None
    active, published = published_keys.by_site(ctx.state.document), published_keys.by_site(document)
    new_sites = sorted(published.keys() - ctx.state.document.sites.keys())
    written = [published_keys.absolute_key(one) for one in (document.keys.publish if document.keys else ())]
    counts = collections.Counter[bytes]()
    for folder in ctx.kv.owned.prefixes if new_sites else ():
        for site in (site.encode() for site in active if site.encode() in folder):
            template = folder.replace(b"/" + site + b"/", b"/" + _PLACEHOLDER + b"/")
            counts.update({template} - {folder})
            for one in written:
                if _PLACEHOLDER in one and folder.startswith(own := one.replace(_PLACEHOLDER, site)):
                    counts[one + folder[len(own) :]] += 2  # the document says so, so that one site is enough
    messages = []
    for template in sorted(one for one, count in counts.items() if count > 1):
        folders = {site: template.replace(_PLACEHOLDER, site.encode()) for site in new_sites}
        empty = [
            upward_keys.format_key(folder)
            for site, folder in folders.items()
            if folder.startswith(published[site]) and not (await ctx.store.scan(folder, limit=1)).items
        ]
        if empty:
            messages.append(
                f"other sites have settings in {upward_keys.format_key(template)}, but there are none in "
                f"{wording.listing(empty)}, so programs there could not start; write them first with "
                "`tiercast kv apply`, or use one folder for all sites with --sites"
            )
    return messages
