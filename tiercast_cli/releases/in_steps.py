"""The options of `apply` and `rollback` for migrations.

The option `--yes` is not enough to start a migration that would wait for an offline server or that cannot be
undone.
"""

from collections.abc import Mapping
from typing import Any

import click

from tiercast import errors
from tiercast.api import base
from tiercast.common import wording
from tiercast.connection import api_client
from tiercast_cli.console import completion
from tiercast_cli.console import options as shared_options

ALL = -1
CONNECT_S, POLL_S = 30.0, 0.5  # a server that has just been started connects within seconds


options = shared_options.combine(
    click.option(
        "--step",
        type=click.IntRange(min=1),
        default=None,
        metavar="N",
        help="Take only the first N steps of a migration, and then pause.",
    ),
    click.option(
        "--strand",
        callback=shared_options.split_entries,
        multiple=True,
        metavar="SERVER",
        help=(
            "Do not wait for this offline server, or remove it despite undelivered outbox entries. The server may "
            "need a new address to reconnect. Can be repeated."
        ),
        shell_complete=completion.servers,
    ),
)


def migration_request_fields(
    planned: base.Planned | None, step: int | None, strand: tuple[str, ...]
) -> Mapping[str, Any]:
    """Return the migration fields of the request, or none for a change with a single step."""
    if step is None and not strand and (planned is None or not planned.steps):
        return {}
    return {"steps": step or ALL, "strand": strand}


def confirmation_prompt(planned: base.Planned, step: int | None) -> str:
    """Return the wording for a migration's confirmation prompt, such as `take these 3 steps`."""
    step_count = len(planned.steps)
    if step is not None and step < step_count:
        if step > 1:
            return f"take the first {step} of these {step_count} steps"
        return f"take the first of these {step_count} steps"
    return f"take these {step_count} steps"


def awaited_members(planned: base.Planned) -> tuple[str, ...]:
    """Return the offline servers to which a migration would copy the store."""
    return tuple(server for step in planned.steps if step.action == "store.members" for server in step.waits_for)


def refuse_risky_migration(planned: base.Planned) -> None:
    """Raise `RefusedError` if a migration would wait for offline servers or cannot be undone. Such a migration
    starts only with an explicit `--step`.
    """
    offline = dict.fromkeys(server for step in planned.steps for server in step.waits_for)
    final = next((step.final for step in planned.steps if step.final), "")
    count = len(planned.steps)
    hint = f"to start the migration anyway, add --step {count}"
    if offline:  # an action, such as copying the store, cannot do without its servers
        needed = {server for step in planned.steps for server in step.needs}
        awaited = (server for step in planned.steps if not step.action for server in step.waits_for)
        skippable = "" if needed else next(awaited, "")
        raise errors.RefusedError(
            f"the change needs {wording.count(count, 'step')}, and would wait for {wording.listing(offline)}",
            hint=hint + (f"; to start it without waiting, add --strand {skippable}" if skippable else ""),
        )
    if final:
        raise errors.RefusedError(
            f"the change needs {wording.count(count, 'step')} and cannot be undone: {final}", hint=hint
        )


def may_be_rule_refusal(error: errors.TiercastError) -> bool:
    """Return whether the error may mean that a change rule rejected the change."""
    return api_client.code_of(error) == "refused"
