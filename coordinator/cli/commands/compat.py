"""Defines `tiercast compat`, which turns the compatibility mode for an earlier release off or on."""

import click

from coordinator.cli import exits, options, session
from coordinator.cli.output import printing
from tiercast import errors
from tiercast.api import compatibility
from tiercast.common import wording
from tiercast.connection import api_client

ROLES_LISTED = 20


@click.command(epilog=options.examples("tiercast compat off --dry-run", "tiercast compat off"))
@click.argument("mode", type=click.Choice(("off", "on", "0.1", "0.2", "0.3", "0.5", "0.6", "0.6-commands")))
@options.yes
@options.dry_run
@options.system
@printing.output_option("table", "json", "yaml")
def compat(mode: str, form: str, *, yes: bool, dry_run: bool) -> int:
    """Turn the compatibility mode off or on for the whole system.

    A system that was upgraded directly from release 0.1.0 or 0.2.0 runs in the compatibility mode 0.1 or 0.2 until
    you turn the mode off. In that mode, commands and programs behave as they did in that release. Mode 0.3 keeps
    the rules of release 0.3.0 for file templates. Mode 0.5 keeps those of release 0.5.0 for standbys, `auto_revert`
    and numbers in file templates, and mode 0.6 only the rule for `auto_revert`. Mode 0.6-commands keeps
    the results of release 0.6.0 for `rollout abort --app` and for a `send` with an ID. `on` selects mode
    0.1. Entering or leaving mode 0.1 restarts the roles whose behaviour depends on it. To list the roles that would
    restart, use --dry-run.
    """
    console = session.current()
    if not (yes or dry_run or console.terminal):
        raise errors.UsageError(
            "this command needs confirmation, but there is no terminal to ask on", hint="confirm with --yes"
        )
    response = _request_compat_mode(console, mode, dry_run=dry_run or not yes)
    result = response.as_(compatibility.CompatibilitySet)
    if result.changed:
        roles = wording.listing(result.roles, ROLES_LISTED)
        console.message(f"roles that restart: {roles}" if roles else "no role restarts")
    if result.changed and not (yes or dry_run):
        if not console.confirmed(f"set the compatibility mode to {mode}?"):
            console.message("nothing was changed")
            return exits.Exit.OK
        response = _request_compat_mode(console, mode, dry_run=False)
    printing.print_structured(console, form, response.body)
    if not result.changed:
        console.message(f"the compatibility mode is already {mode}")
    else:
        console.message("dry run: nothing was changed" if dry_run else f"the compatibility mode is now {mode}")
    return exits.Exit.OK


def _request_compat_mode(console: session.Session, mode: str, *, dry_run: bool) -> api_client.Answer:
    release = {} if mode in {"off", "on", "0.1"} else {"release": mode}  # 0.3.0 rejects the field
    body = {"enabled": mode != "off", "dry_run": dry_run, **release}
    return console.post(f"{api_client.CFG}/compatibility", body)
