"""`tiercast rollout confirm`, and its alias `tiercast confirm`."""

import click

from tiercast.api import stages
from tiercast.connection import api_client
from tiercast_cli.console import exits, options, revision_number, session, yes_option
from tiercast_cli.console.output import printing


@click.command(epilog=options.examples("tiercast rollout confirm", "tiercast confirm --revision 43"))
@click.option(
    "--revision",
    type=revision_number.Revision(),
    default=None,
    metavar="N",
    help="Confirm only if revision N is the revision that awaits confirmation.",
)
@options.system
@printing.output_option("table", "json", "yaml")
@yes_option.accepted
def confirm(revision: int | None, form: str) -> int:
    """Confirm a change that was applied with `apply --confirm`, so that it is not reverted.

    After the deadline, the command changes nothing and exits with code 4.
    """
    console = session.current()
    answer = console.post(f"{api_client.CFG}/confirm", {"revision": revision or 0})
    printing.print_structured(console, form, answer.body)
    confirmation = answer.as_(stages.Trial)
    console.message(f"revision {confirmation.version.revision} was confirmed by {confirmation.by}")
    return exits.Exit.OK
