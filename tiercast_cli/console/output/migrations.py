"""Formats the state of a migration."""

from collections.abc import Iterator

from tiercast.api import migration
from tiercast.connection import migration_text
from tiercast_cli.console.output import printing


def page(view: migration.MigrationView, wall_s: float) -> Iterator[str]:
    """Yield the lines that describe a migration in full."""
    yield f"{view.id} by {view.author}, {printing.format_time(view.begun)}{view.message and f': {view.message}'}"
    yield migration_text.line(view, wall_s)
    yield from (f"  waiting until {condition}" for condition in view.waits)
    if view.hint:
        yield f"  hint: {view.hint}"
    if view.stranded:
        yield f"  may be unable to reconnect: {', '.join(view.stranded)}"
    if view.outdated:
        yield (
            "  these clients or join tokens "
            f"{'need' if view.state in {'done', 'cancelled'} else 'will need'} a new address:"
        )
    yield from (f"    {item}" for item in view.outdated)
