"""The operator runs jobs, and removes releases that a job may still be using."""

from tests.simulation.chain import registry


@registry.action(often=lambda _draw: 0.4, needs=lambda draw: any(branch.jobs for branch in draw.branches))
def run_jobs(world):
    world.tiercast("run", "--like", "report", "--timeout", "1s")


@registry.action(weight=1, needs=lambda draw: draw.chain.artifacts)
def remove_releases(world):
    """Try to remove every release but the one in the operator's file. Tiercast must refuse those that are needed."""
    current = int(world.document["variables"]["version"])
    removed = world.tiercast("artifact", "rm", "--unused", "--yes").output.splitlines()
    world.releases[:] = [one for one in world.releases if f"removed: shop/{one}" not in removed]
    if f"removed: shop/{current}" in removed:  # no revision has used it yet
        world.upload(current)
    for version in [one for one in world.releases if one != current]:
        if world.tiercast("artifact", "rm", f"shop/{version}").status == 0:
            world.releases.remove(version)
