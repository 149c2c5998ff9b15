"""The operator waits, and looks at the status."""

import datetime as dt
import json
import zoneinfo

from tests.simulation.chain import document, registry
from tests.simulation.chain.promises import status
from tests.simulation.linux.kernel import KERNEL

LOOK_AFTER_S = 15


@registry.action(weight=0, seconds=(1,))
def wait(world, seconds):
    world.wait(seconds)
    if seconds >= LOOK_AFTER_S:
        servers(world)


@registry.action(
    weight=1,
    often=lambda draw: 0.7 * registry.has_windows(draw),
    site=registry.site,
    hour=(23, 23, 12),
    seconds=(20, 80),
)
def wait_until(world, site, hour, seconds):
    """Let the time pass until it is this hour at a site."""
    local = dt.datetime.fromtimestamp(KERNEL.wall, zoneinfo.ZoneInfo(world.branches[site].zone))
    world.skip((hour - local.hour) % 24 * 3600)
    wait(world, seconds)


@registry.action(weight=1)
def servers(world):
    """Check `tiercast servers` against the truth, and return its rows, or None without a current answer."""
    result = world.tiercast("servers", "-o", "json")
    now = KERNEL.now
    if result.status or result.errors:
        return None
    rows = result.json()
    for row in rows:
        if row["sync"] == "converged":
            status.check_server(world.records, row, _programs(world, row["revision"]), now)
    if world.records.replicated_at:
        result = world.tiercast("status", "-o", "json")
        if not (result.status or result.errors):
            status.check_groups(world.records, result.json()["groups"], KERNEL.now)
    return rows


def _programs(world, revision):
    """Return the programs of the document that the operator is shown for a revision."""
    known = world.notes.setdefault("revisions", {})
    if revision not in known:
        shown = world.tiercast("show", revision.rpartition("r")[2], "--document", quiet=True)
        if shown.status:
            return {}
        is_own = '"variables"' in shown.output  # a step of a migration is not a document of the operator
        if is_own and is_migrating(world):
            return {}  # the active revision is shown with the migration's final document
        known[revision] = document.programs(json.loads(shown.output), {}) if is_own else {}
    return known[revision]


def is_migrating(world):
    rollout = world.tiercast("rollout", "-o", "json")
    return not rollout.status and rollout.json()["migration"] and rollout.json()["state"] != "done"
