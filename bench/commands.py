"""`tiercast bench ...`: benchmarks on your machine. Each command is imported when it is used."""

import click

from bench import signals
from tiercast_cli.console import command_group

COMMANDS = {
    "applications": "bench.applications:applications",
    "artifacts": "bench.artifacts.command:artifacts",
    "branch": "bench.chain.branch_memory:branch",
    "chain": "bench.chain.command:chain",
    "compare": "bench.compare:compare",
    "convergence": "bench.convergence:convergence",
    "disks": "bench.disks:disks",
    "documents": "bench.documents:documents",
    "footprint": "bench.footprint:footprint",
    "growth": "bench.growth:growth",
    "herd": "bench.links:herd",
    "idle": "bench.links:idle",
    "api": "bench.api.command:api",
    "jobs": "bench.api.jobs:jobs",
    "kv": "bench.kv.command:kv",
    "lines": "bench.lines.command:lines",
    "metrics": "bench.chain.metrics_cpu:metrics",
    "outbox": "bench.outbox.command:outbox",
    "pages": "bench.api.browser:pages",
    "propagation": "bench.propagation.command:propagation",
    "reload": "bench.chain.reload_cpu:reload",
    "report": "bench.report:report",
    "roles": "bench.idle_roles:roles",
    "secrets": "bench.secret_rotation:secret_rotation",
    "startup": "bench.startup:startup",
    "store": "bench.store.command:store",
}


@click.group(cls=command_group.Group, commands=command_group.LazyCommands(COMMANDS))
def bench() -> None:
    """Run benchmarks on this machine, and compare Tiercast with other systems."""
    click.get_current_context().with_resource(signals.as_interrupts())
