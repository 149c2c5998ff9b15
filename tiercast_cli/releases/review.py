"""Shows the plan of a change, and asks the user to confirm it."""

import re
from typing import Any

import msgspec

from tiercast import errors
from tiercast.api import base, forecast, forecast_text
from tiercast.common import wording
from tiercast.connection import api_client
from tiercast_cli.console import rollout_wait, session, sources
from tiercast_cli.console.output import findings, plan_text
from tiercast_cli.releases import in_steps, plan
from tiercast_core.document import identities
from tiercast_core.document.changes import removal_guard, renames


class ChangeOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The command-line options that `apply` and `rollback` share."""

    level: rollout_wait.Level
    timeout: float
    if_revision: int | None
    allow_removals: int | None
    message: str
    yes: bool
    dry_run: bool
    form: str
    step: int | None = None
    strand: tuple[str, ...] = ()
    overwrite: bool = False
    edits_active: bool = False
    """Whether the command has built the document from the active one, so that it undoes nothing by accident."""

    def without_needless_warnings(self, text: str) -> str:
        return re.sub(r"(?m)^warning (undoes|overwrite): .*\n?", "", text) if self.edits_active else text

    def unconfirmed_overwrites(self, planned: base.Planned) -> list[base.Overwrite]:
        """Return the work of other accounts that the user must agree to overwrite."""
        return [one for one in planned.overwrites if not self.overwrite and (one.is_prepared or not self.edits_active)]

    @property
    def removal_limit(self) -> int:
        """Return the limit on removals, for the request's field `allow_removals`.

        If the user gave no number, the limit forbids removing a whole site.
        """
        return removal_guard.NO_SITE if self.allow_removals is None else self.allow_removals


def require_terminal_or_yes(console: session.Session, choice: ChangeOptions) -> None:
    if not (choice.yes or choice.dry_run or console.terminal):
        raise errors.UsageError(
            "this command changes the system, and there is no terminal to ask for confirmation",
            hint="add --yes to confirm the change in advance",
        )


def fetch_plan(
    client: api_client.Client, named: sources.DocumentRef, rollout: dict[str, Any] | None = None
) -> base.Planned:
    return plan.request_plan(client, named, rollout or {}).as_(base.Planned)


def fetch_rollback_plan(client: api_client.Client, named: sources.DocumentRef, rollout: dict[str, Any]) -> base.Planned:
    """Return the coordinator's plan for a rollback, which ignores the stages and the windows of the document."""
    return fetch_plan(client, named, {**rollout, "rollback": True})


class _PlanRemovals(msgspec.Struct, frozen=True):
    """The parts of a plan that list what the change removes and renames."""

    removals: removal_guard.Removals = removal_guard.Removals()
    renames: tuple[identities.InferredRename, ...] = ()


def confirm_plan(
    console: session.Session,
    planned: base.Planned,
    choice: ChangeOptions,
    verb: str = "apply",
    whole: str = "",
) -> bool:
    """Print the plan, and return whether the user confirms it. The user is not asked if nothing changes. Raises
    `RefusedError` if a change rule rejects the change.
    """
    plan_text.print_to_stderr(console, choice.without_needless_warnings(planned.text), planned.left_out, whole)
    if planned.findings:
        console.message(findings.lines(planned.findings, {}))
    if planned.verdict == "unchanged" and not (planned.forecast and planned.forecast.early):
        return True
    if planned.verdict == "refused" and not planned.steps:
        raise errors.RefusedError(
            "the change is rejected by the rules listed above",
            hint="follow the steps that the plan lists for each rule",
        )
    if planned.steps:
        verb = in_steps.confirmation_prompt(planned, choice.step)
    action = f"{verb} on top of revision {planned.base.revision}"
    if bytes(planned.plan) != b"null":  # a saved plan has no data, and the coordinator checks it again
        effects = msgspec.json.decode(planned.plan, type=_PlanRemovals)
        removal_guard.check(effects.removals, choice.removal_limit)
        if effects.renames:
            action += f", and rename {renames.describe_inferred(effects.renames)}"
    return _confirm_overwrites(console, choice.unconfirmed_overwrites(planned)) and confirm_action(
        console, action, planned.forecast
    )


def _confirm_overwrites(console: session.Session, found: list[base.Overwrite]) -> bool:
    for one in found:
        console.message(one.message)
    if found and not console.confirmed(
        f"overwrite the work of {wording.listing(sorted({one.author for one in found}))}?"
    ):
        console.message("nothing was changed")
        return False
    return True


def confirm_action(console: session.Session, action: str, predicted: forecast.Forecast | None) -> bool:
    """Ask whether to carry out an action. If the action starts waiting changes elsewhere, the question says so."""
    plan_text.suggest_isolated_change(console, predicted)
    early = (
        f", and start {forecast_text.format_early_start(predicted.early, predicted.restarts)}"
        if predicted and predicted.early
        else ""
    )
    if not console.confirmed(f"{action}{early}?"):
        console.message("nothing was changed")
        return False
    return True
