"""Defines `tiercast recovery`, which decides about sites that have a newer revision than a restored coordinator."""

import click

from tiercast.api import backups, base
from tiercast.connection import api_client
from tiercast_cli.console import command_group, exits, options, session
from tiercast_cli.console.output import printing, status_summary

PATH = f"{api_client.CFG}/recovery"


@click.group(cls=command_group.Group)
def recovery() -> None:
    """Decide about sites that have a newer revision than the restored one.

    A site that connects after `tiercast server restore` keeps its revision if the restore found only older ones.
    `tiercast status` lists such sites.
    """


def _post(console: session.Session, decision: str, request: backups.Decide) -> api_client.Answer:
    return console.post(f"{PATH}/{decision}", request)


def _is_confirmed(console: session.Session, question: str, *, yes: bool, dry_run: bool) -> bool:
    if not dry_run and (yes or console.confirmed(question)):
        return True
    console.message("nothing was changed")
    return False


@recovery.command()
@options.dry_run
@options.yes
@options.system
@printing.output_option("table", "json", "yaml")
def adopt(form: str, *, dry_run: bool, yes: bool) -> int:
    """Roll the newest revision of the sites out to the whole system.

    The revision replaces the active one, including any changes that were applied after the restore. The site that
    already runs the revision does not restart its programs.
    """
    console = session.current()
    sites = _post(console, "overwrite", backups.Decide(dry_run=True)).as_(backups.Overwritten).sites
    revision = max(sites.values(), default=0)
    show = console.say if form == "table" else console.message
    show(status_summary.newer_sites(sites))
    planned = _post(console, "adopt", backups.Decide(revision, dry_run=True))
    show(planned.as_(base.Applied).plan_text)
    show(f"the plan compares the two revisions; servers that already run revision {revision} do not restart")
    if not _is_confirmed(console, f"adopt revision {revision}?", yes=yes, dry_run=dry_run):
        printing.print_structured(console, form, planned.body)
        return exits.Exit.OK
    response = _post(console, "adopt", backups.Decide(revision))
    applied = response.as_(base.Applied)
    for warning in applied.warnings:
        console.message(f"warning: {warning}")
    printing.print_structured(console, form, response.body)
    show(f"adopted revision {revision} of the sites as revision {applied.version.revision}")
    console.message("run `tiercast status` to follow the rollout, and to see which secrets must be set again")
    return exits.Exit.OK


@recovery.command()
@options.dry_run
@options.yes
@options.system
def overwrite(*, dry_run: bool, yes: bool) -> int:
    """Replace the newer revisions of the sites with the active revision.

    Programs at these sites restart with the releases and secrets of the active revision.
    """
    console = session.current()
    planned = _post(console, "overwrite", backups.Decide(dry_run=True)).as_(backups.Overwritten)
    active = planned.version.revision
    console.say(status_summary.newer_sites(planned.sites))
    console.say(f"programs there may restart with the releases and secrets of the active revision {active}")
    if not _is_confirmed(console, "overwrite the newer revisions?", yes=yes, dry_run=dry_run):
        return exits.Exit.OK
    _post(console, "overwrite", backups.Decide(max(planned.sites.values(), default=0)))
    console.say(f"the sites now receive revision {active}")
    return exits.Exit.OK
