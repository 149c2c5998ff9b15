"""An unconfirmed release cuts its site off, which is the case that `--confirm` exists for."""

from tests.simulation.chain import registry
from tests.simulation.chain.actions import lines
from tests.simulation.linux.kernel import KERNEL

START_S = 25.0


@registry.fault(weight=6, when=lambda world, **_: world.records.accepted()[-1].option("confirm"), site=registry.site)
def cut_line_at_next_start(world, site):
    """The line fails at the moment when a program of the site starts with the newest change."""
    newest = world.number - 1

    def has_started():
        return any(run.site == site and newest in run.settings.values() for run in world.records.running())

    KERNEL.run(START_S, has_started)
    lines.cut_line(world, site, lines.SECONDS[0], "both")
