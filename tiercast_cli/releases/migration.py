"""`tiercast migration`: shows and controls a migration. `tiercast rollout` does the same for rollouts of every kind."""

import urllib.parse

import click

from tiercast.api import migration as api_migration
from tiercast.connection import api_client
from tiercast_cli.console import command_group, exits, options, rollout_wait, session, token_rights, yes_option
from tiercast_cli.console.output import migrations, printing
from tiercast_cli.releases import migration_wait


@click.group(
    cls=command_group.Group,
    alone="show",
    invoke_without_command=True,
    epilog=options.examples("tiercast migration", "tiercast migration show --watch", "tiercast migration cancel"),
)
@click.pass_context
def migration(context: click.Context) -> int | None:
    """Show and control a migration, which is a change that needs several steps."""
    return None if context.invoked_subcommand else context.invoke(show)


@migration.command(epilog=options.examples("tiercast migration show --watch"))
@click.option("-w", "--watch", is_flag=True, help="Wait until the migration ends.")
@options.timeout
@options.system
@printing.output_option("table", "json", "yaml")
def show(form: str, timeout: float, *, watch: bool) -> int:
    """Show the migration in progress, or the most recent one."""
    console = session.current()
    client = console.client()
    if watch:
        waited = migration_wait.Waiter(console, client).wait(rollout_wait.Level.REACHABLE, timeout)
        if waited.view is not None:
            _print_view(console, form, waited.body, waited.view)
        return waited.exit
    answer = client.call(api_client.Ask(path=migration_wait.PATH))
    _print_view(console, form, answer.body, answer.as_(api_migration.MigrationView))
    return exits.Exit.OK


def _print_view(console: session.Session, form: str, body: bytes, view: api_migration.MigrationView) -> None:
    structured = printing.format_structured(form, body)
    lines = (token_rights.annotate_hint(console, line) for line in migrations.page(view, console.clock.wall()))
    console.say(structured or "\n".join(lines))


def _add_action_command(act: str, text: str) -> click.Command:
    """Register a subcommand of `tiercast migration` that sends the action `act`. `text` is its help text."""

    @migration.command(act, help=text, epilog=options.examples(f"tiercast migration {act}"))
    @options.system
    @printing.output_option("table", "json", "yaml")
    @yes_option.accepted
    def steer(form: str) -> int:
        return send_action(act, form)

    return steer


pause = _add_action_command("pause", "Pause the migration before its next step.")
resume = _add_action_command("resume", "Continue a paused migration.")
retry = _add_action_command("retry", "Continue a migration after you have fixed what blocked it.")


@migration.command(epilog=options.examples("tiercast migration cancel"))
@options.yes
@options.system
@printing.output_option("table", "json", "yaml")
def cancel(form: str, *, yes: bool) -> int:
    """Undo the migration step by step, and restore the document that it started from."""
    console = session.current()
    if not yes and console.terminal:
        answer = console.client().call(api_client.Ask(path=migration_wait.PATH))
        view = answer.as_(api_migration.MigrationView)
        if not console.confirmed(f"return to revision {view.base.revision}?"):
            console.message("nothing was changed")
            return exits.Exit.OK
    return send_action("cancel", form)


def send_action(act: str, form: str) -> int:
    """Apply an action to the migration in progress, and print its new state."""
    console = session.current()
    path = f"{migration_wait.PATH}/{urllib.parse.quote(act)}"
    answer = console.post(path, b"{}")
    _print_view(console, form, answer.body, answer.as_(api_migration.MigrationView))
    return exits.Exit.OK
