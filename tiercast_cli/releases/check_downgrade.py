"""Defines `tiercast check-downgrade`, which lists what stands in the way of a downgrade."""

import click

from tiercast.api import compatibility
from tiercast.connection import api_client
from tiercast_cli.console import exits, options, session
from tiercast_cli.console.output import printing


@click.command("check-downgrade", epilog=options.examples("tiercast check-downgrade"))
@click.argument("release", type=click.Choice([compatibility.PREVIOUS_RELEASE]), default=compatibility.PREVIOUS_RELEASE)
@options.system
@printing.output_option("table", "json", "yaml")
def check_downgrade(release: str, form: str) -> int:
    """List what stands in the way of a downgrade to the previous version.

    The command changes nothing. It exits with code 4 if there is an obstacle.
    """
    console = session.current()
    response = console.client().call(api_client.Ask(path=f"{api_client.CFG}/downgrade?release={release}"))
    result = response.as_(compatibility.Downgrade)
    if not printing.print_structured(console, form, response.body):
        for obstacle in result.obstacles:
            console.say(f"{obstacle.message}\n  hint: {obstacle.hint}")
        for warning in result.warnings:
            console.message(f"warning: {warning}")
        if not result.obstacles:
            console.say(_summarise(result, release))
    return exits.Exit.CONFLICT if result.obstacles else exits.Exit.OK


def _summarise(result: compatibility.Downgrade, release: str) -> str:
    """Return the last line for a result without obstacles."""
    means = f" with `{result.command}`" if result.command else ""
    if len(result.warnings) > bool(result.command):  # the command has a warning of its own
        warnings = "warnings" if len(result.warnings) > 1 else "warning"
        return f"a downgrade to {release} is possible{means}, but has side effects; read the {warnings} first"
    caveat = ", but a downgrade by hand would undo itself" if result.command else ""
    return f"nothing stands in the way of a downgrade to {release}{means}{caveat}"
