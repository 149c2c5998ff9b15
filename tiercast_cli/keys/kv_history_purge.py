"""Defines `tiercast kv purge-history`, which removes the earlier values of keys."""

from collections.abc import Sequence

import click

from tiercast.api import kv
from tiercast.common import wording
from tiercast_cli.console import exits, options, session, yes_option
from tiercast_cli.console.output import printing
from tiercast_cli.keys import kv_remaining_copies, kv_requests


@click.command("purge-history", epilog=options.examples("tiercast kv purge-history shop/DB_PASSWORD shop/DATABASE_URL"))
@click.argument("keys", metavar="KEY...", nargs=-1, required=True)
@options.system
@printing.output_option("plain", "json", "yaml")
@yes_option.accepted
def purge_history(keys: Sequence[str], form: str) -> int:
    """Remove the earlier values of keys from their history, such as a password that was stored by mistake.

    A key that exists keeps its value, so no program notices. The command cannot be undone, and is recorded in the audit
    log. If no key has an earlier value, the exit code is 1.
    """
    console = session.current()
    answer = kv_requests.post(console, "purge-history", {"keys": keys})
    purged = answer.as_(kv.PurgedHistory)
    entries = wording.count(purged.entries, "history entry", "history entries")
    console.say(printing.format_structured(form, answer.body) or f"removed {entries}")
    if purged.kept:
        names = wording.escape_line_breaks(wording.listing(purged.kept))
        console.message(
            f"note: these keys keep their current value: {names}; if that is the password, make it a secret with "
            "--secrets of `kv apply`, and purge again"
        )
    if purged.unchanged:
        names = wording.escape_line_breaks(wording.listing(purged.unchanged))
        console.message(f"warning: the history has no earlier value of {names}")
    console.message(kv_remaining_copies.describe(is_compacted=purged.is_compacted))
    return exits.Exit.OK if purged.entries else exits.Exit.UNEXPECTED
