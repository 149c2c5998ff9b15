"""Reads what `keyspace.sites.timeline` needs to list the values that a site has had."""

import itertools
import sys
from collections.abc import Iterable

import anyio.to_thread

from coordinator.keys import operations, site_changes, site_listing
from coordinator.keyspace import history_recorder
from coordinator.keyspace.sites import section_history, sections, timeline
from coordinator.request import context, tracks
from coordinator.state import key_history, keys
from coordinator.store import commands
from tiercast.api import kv, site_values
from tiercast.common import key_names
from tiercast_core import names
from tiercast_core.document import model
from tiercast_core.support import long_work


def _copy_log(recorder: history_recorder.Recorder, key: bytes) -> timeline.Log:
    """Return a copy that a thread may read."""
    slots, only = list(recorder.index.slots.get(key, ())), recorder.current_entry(key)
    first = slots[0] if slots else only
    is_cut = recorder.horizons.may_lack_start(key, sys.maxsize if first is None else first.revision, len(slots))
    return timeline.Log(itertools.chain((slot.entry for slot in slots), filter(None, [only])), is_cut)


def _sections_log(history: section_history.Snapshot, placements: Iterable[timeline.Placement]) -> timeline.Log:
    """Return the history of only those sections that have matched the site."""
    selectors = {own for one in placements if one.site for own in (f"site:{one.name}", *one.site.labels)}
    return timeline.Log(history.of_selectors(selectors), history.known_from(selectors) is not None)


async def read(
    ctx: context.RequestContext, access: operations.Access, key: bytes, site: names.SiteName, *, is_prefix: bool
) -> list[timeline.Change]:
    """Return the changes of a key or a prefix at a site, oldest first. Raises the errors of `site_listing.read`."""
    space, folder = access.space, await site_listing.find_folder(ctx, access, key, site)

    def selects(own: bytes) -> bool:
        return own.startswith(key) and not key_names.is_type_marker(own) if is_prefix else own == key

    async with space.hold(folder):
        await space.usage.catch_up(space.history.written)
        content, table = await site_changes.read_written(ctx, space, folder)
        recorded = space.history.index.keys_in([(folder, commands.prefix_end(folder))])
        recorded.update(folder + name for name in content.base.entries)
        recorded.update(keys.folder_record(kind, folder) for kind in (keys.KV_SECTIONS, keys.KV_SCHEMAS))
        logs = {one: _copy_log(space.history, one) for one in recorded}
        by_section = space.history.sections.copy(keys.folder_record(keys.KV_SECTIONS, folder))
        histories = [*filter(None, map(space.history.index.slots.get, recorded)), *by_section.slots.values()]
        count, since = sum(map(len, histories)), min((own[0].time for own in histories if own), default=0.0)
        pilot = staged.change.author if (staged := space.owned.staged.get(folder)) else ""
    access.charge(count)
    dropped = space.history.horizons.overlapping(folder, commands.prefix_end(folder), key_history.Cause.DROPPED)
    placements = await _read_placements(ctx, folder, site, max([since, *(one.time for one in dropped)]))

    def replay() -> list[timeline.Change]:
        if by_section.slots:
            logs[by_section.key] = _sections_log(by_section, placements)
        values = site_listing.list_values(content, table, table.row(site))
        current = [_to_change(one, pilot) for one in values if one.value is not None and selects(one.key.encode())]
        return timeline.end_with(timeline.replay(folder, logs, placements, selects), current)

    return await long_work.run(replay)


def _to_change(value: site_values.Value, pilot: str) -> timeline.Change:
    """`pilot` is the author of the folder's staged change."""
    data = kv.Pair(key="", value=value.value or "", encoding=value.encoding).data
    account = pilot if value.section == site_values.STAGED else ""
    entry = key_history.Entry(
        value.key.encode(), key_history.Type.PUT, 0.0, account, data, value.lease, value.mod_revision, is_late=True
    )
    return timeline.Change(entry, value.section)


async def _read_placements(
    ctx: context.RequestContext, folder: bytes, site: names.SiteName, since: float
) -> list[timeline.Placement]:
    """Return how the documents have changed a site since a time, oldest first. The first applies from the start."""
    found: list[timeline.Placement] = []
    known_as, active = [site], ctx.state.document
    for rollout in tracks.history_of_applications(ctx.state, ()):
        if (body := await ctx.body(rollout.version.revision)) is None:
            break
        audience = await anyio.to_thread.run_sync(_find_audience, body, active, folder)
        name = next((one for one in known_as if one in audience.sites), site)
        own = audience.sites.get(name) if audience.is_published else None
        known_as += own.former if own else ()
        if found and found[-1][2:] == (name, own):
            found.pop()
        found.append(timeline.Placement(rollout.started, rollout.author, name, own))
        if rollout.started <= since:
            return [found.pop()._replace(time=0.0), *reversed(found)]
    return [timeline.Placement(0.0, "", None), *reversed(found)]


def _find_audience(body: bytes, active: model.Document, folder: bytes) -> sections.Audience:
    return sections.find_audience(model.from_canonical(body, active), folder)
