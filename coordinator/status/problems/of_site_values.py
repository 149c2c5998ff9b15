"""Finds the folders whose sites do not get their own values. A problem names only the folder and the sites."""

import shlex
from collections.abc import Iterator

from coordinator.keys import site_changes
from coordinator.keyspace.sites import effects
from coordinator.request import context
from coordinator.settings import site_controller
from tiercast.api import problems
from tiercast.common import limits, wording
from tiercast_core.document import upward_keys
from tiercast_core.propagation.keys import site_table

INVALID_SITE = "invalid_site"


def find_problems(ctx: context.RequestContext) -> Iterator[problems.OpenProblem]:
    if ctx.kv is None or not ctx.kv.owned.sections:
        return
    for folder in sorted(ctx.kv.owned.sections):
        table, name = ctx.kv.owned.table_of(folder), wording.escape_line_breaks(upward_keys.format_key(folder))
        causes = [
            text.format(effects.format_sites(sites))
            for state, text in (
                (site_table.State.WITHHELD, "the folder cannot be read at {}"),
                (site_table.State.KEPT, "the earlier values stay in use at {}"),
            )
            if (sites := [site for site in table.invalid_sites if table.rows[site].state is state])
        ]
        causes += filter(None, [ctx.component(site_controller.Progress).failures.get(folder)])
        if causes and site_changes.audience(ctx, folder).is_published:
            yield problems.OpenProblem(
                f"{problems.SETTINGS}/{wording.shorten(name, limits.DETAIL_CHARACTERS // 2)}:sites",
                problems.SETTINGS,
                problems.WARNING,
                f"some sites have no valid settings in {name}",
                "; ".join(causes),
                f"tiercast kv readers {shlex.quote(name)}",
                code=INVALID_SITE,
            )
