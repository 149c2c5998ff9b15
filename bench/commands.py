"""`tiercast bench ...`: benchmarks on your machine. Each command is imported when it is used."""

import importlib

import click

from bench import signals
from coordinator.host import command_group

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
    "outbox": "bench.outbox.command:outbox",
    "pages": "bench.api.browser:pages",
    "propagation": "bench.propagation.command:propagation",
    "report": "bench.report:report",
    "roles": "bench.idle_roles:roles",
    "secrets": "bench.secret_rotation:secret_rotation",
    "store": "bench.store.command:store",
}


class _Group(command_group.Group):
    """The `bench` command group, which imports each subcommand only when it is used."""

    def list_commands(self, ctx: click.Context) -> list[str]:  # noqa: ARG002 click's own signature
        return sorted(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:  # noqa: ARG002 as above
        place = COMMANDS.get(cmd_name)
        if place is None:
            return None
        module, _, attribute = place.partition(":")
        command = getattr(importlib.import_module(module), attribute)
        assert isinstance(command, click.Command)
        return command


@click.group(cls=_Group)
def bench() -> None:
    """Run benchmarks on this machine, and compare Tiercast with other systems."""
    click.get_current_context().with_resource(signals.as_interrupts())
