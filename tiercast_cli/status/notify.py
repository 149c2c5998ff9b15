"""Defines `tiercast notify`, which tests the receivers of notifications."""

import click

from tiercast.api import problems
from tiercast.connection import api_client
from tiercast_cli.console import command_group, exits, options, session
from tiercast_cli.console.output import printing


@click.group(cls=command_group.Group)
def notify() -> None:
    """Test the receivers of notifications.

    The section `notify` of the document lists the receivers.
    """


@notify.command(epilog=options.examples("tiercast notify test ops"))
@click.argument("receiver", callback=options.not_empty)
@options.system
@printing.output_option("table", "json", "yaml")
def test(receiver: str, form: str) -> int:
    """Send a trial message to a receiver.

    The coordinator sends the message. The command exits with 5 if the receiver does not accept it.
    """
    console = session.current()
    answer = console.post(f"{api_client.CFG}/notify/test", problems.TestReceiver(receiver))
    result = answer.as_(problems.Tested)
    if not printing.print_structured(console, form, answer.body) and result.delivered:
        console.say(f"the receiver {result.receiver} has accepted the trial message")
    if not result.delivered:
        console.message(f"error: the receiver {result.receiver} has not accepted the trial message: {result.cause}")
    return exits.Exit.OK if result.delivered else exits.Exit.FAILED
