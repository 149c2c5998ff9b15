"""The options of `apply`, `plan` and `edit` that say how a change is rolled out."""

import shlex
from collections.abc import Callable
from typing import Any

import click

from tiercast import errors
from tiercast.connection import api_client
from tiercast_cli.console import options, token_rights

VARIABLE = "TIERCAST_STAGES"

_STAGE_HELP = "A stage is a number, a percentage, site:NAME, server:NAME, label:KEY=VALUE or rest."
# fmt: off
_FLAGS: dict[str, tuple[str, dict[str, Any]]] = {
    "by": ("--by", {"type": click.Choice(["server", "site"]),
           "help": "Choose whether servers join a stage individually or as whole sites [default: server]."}),
    "stage_s": ("--stage-time", {"type": options.Duration(),
                "help": "Set how long a stage must stay healthy before the next one starts [default: 30s, or 60s if "
                "a program restarts in the default stages]."}),
    "keep": ("--keep", {"type": click.IntRange(min=0), "metavar": "N",
             "help": "Keep N replicas of each template up while the others restart [default: 1]."}),
    "keep_per": ("--keep-per", {"type": click.Choice(["system", "site"]),
                 "help": "Choose whether --keep counts replicas in the whole system or at each site. By default, N "
                 "replicas stay up in the system and 1 at each site. With --by site, the default is N replicas at "
                 "each site."}),
    "auto_revert": ("--auto-revert", {"is_flag": True, "help": "Revert the change automatically if a server fails."}),
    "confirm_s": ("--confirm", {"type": options.Duration(), "metavar": "TIME",
                  "help": "Revert the change unless `tiercast rollout confirm` is run within this time."}),
    "window": ("--window", {"metavar": "22:00-05:00",
               "help": "Apply the change at each site only during this daily period, in the site's local time."}),
    "at_once": ("--now", {"is_flag": True,
                "help": "Start now at every site. Windows and default stages are ignored, replicas restart together, "
                "and the same applications' changes that wait for a window start too."}),
    "replace": ("--replace", {"is_flag": True, "help": "End the rollout in progress and make this change instead."}),
    "urgent": ("--urgent", {"is_flag": True,
               "help": "Start now, only where this change applies. Replicas restart in turn, other servers keep "
                       "waiting for their windows, and a rollout in progress continues."}),
    "skip_frozen": ("--skip-frozen", {"is_flag": True,
                    "help": (
                        "Change the other sites although a site is frozen. The frozen site follows after the thaw."
                    )}),
}
"""The flag and the settings of each option, by its field in `tiercast.api.stages.Options`. `--stages` is defined apart,
because its value is parsed and can come from the environment.
"""
# fmt: on


def option(field: str, help_text: str = "") -> Callable[[Any], Any]:
    """Return the command-line option for a field of the request. `help_text` replaces the option's usual help."""
    flag, settings = _FLAGS[field]
    return click.option(flag, field, **dict(settings, help=help_text) if help_text else settings)


replace = option("replace")
_shared = options.combine(*(option(field) for field in _FLAGS if field not in {"urgent", "at_once", "replace"}))
unstaged = options.combine(option("urgent"), option("at_once"), _shared, replace)
# fmt: off
given = options.combine(
    option("urgent"),
    option("at_once"),
    click.option("--stages", default="", metavar="1,10%,rest", envvar=VARIABLE,
                 help=f"Roll out in these stages, and stop at the first failure ({VARIABLE}). {_STAGE_HELP} "
                 "By default, one site tries the change, and a failure reverts it; `none` omits the stages."),
    _shared,
    replace,
)
for_rollback = options.combine(
    option("urgent"),
    option("at_once", "Roll back now at every site, and restart replicas together."),
    click.option("--stages", default="", metavar="1,10%,rest",
                 help=f"Roll back in stages, and stop at the first failure. {_STAGE_HELP}"),
    _shared,
    replace,
)
# fmt: on
COMMON = ("--urgent", "--now", "--stages", "--auto-revert", "--confirm")
"""The rollout options that `--help` lists. `--help-all` lists the others."""


def pop_request_fields(values: dict[str, Any], *, runs: bool = True) -> dict[str, Any]:
    """Remove the rollout options from `values`, and return the fields of the request. Raises `UsageError` if the
    options are invalid or contradict each other.
    """
    given_values = {name: values.pop(name) for name in _FLAGS}
    request = {name: value for name, value in given_values.items() if value is not None and value is not False}
    if application := values.pop("application", ""):
        request["application"] = application
    stages = values.pop("stages")
    source = click.get_current_context().get_parameter_source("stages")
    is_default = source is click.core.ParameterSource.ENVIRONMENT
    if stages and not (is_default and ("at_once" in request or "urgent" in request or not runs)):
        request["stages"] = [stage.strip() for stage in stages.split(",")]
        request |= {"stages_default": True} if is_default else {}
    if not runs:
        request.pop("at_once", None)
    _check(request, runs=runs)
    return request


def with_implied_application(
    client: api_client.Client, request: dict[str, Any], role: str = "administrator"
) -> dict[str, Any]:
    """Return the fields of a request with the application of a team's token, unless they name an application."""
    implied = "application" not in request and token_rights.implied_application(client, role)
    return request | {"application": implied} if implied else request


def _check(request: dict[str, Any], *, runs: bool) -> None:
    if not runs and "application" in request:
        raise errors.UsageError(
            "--app cannot be used here, because a prepared revision covers the whole system",
            hint="omit --app",
        )
    if not runs and request.keys() - {"replace"}:
        raise errors.UsageError(
            "rollout options cannot be used here, because preparing or withdrawing a revision does not roll it out",
            hint="pass the options when you activate the revision with `tiercast apply --prepared`",
        )
    if request.get("confirm_s") == 0:  # the request could not tell this from no confirmation
        raise errors.UsageError(
            "the confirmation time must be between 5 s and 24 h, not 0 s",
            hint="pass a longer time, such as `--confirm 5m`",
        )
    if request.keys() >= {"window", "at_once"}:
        raise errors.UsageError("--window and --now cannot be combined")


def extract_from_request(request: dict[str, Any]) -> dict[str, Any]:
    """Return the rollout options of an apply or rollback request."""
    return {
        name: value for name, value in request.items() if name in {"stages", "stages_default", "application", *_FLAGS}
    }


def for_plan_file(request: dict[str, Any]) -> dict[str, Any]:
    """Return the rollout options to save in a plan file. Default stages from an environment variable are omitted,
    because they are a setting of this machine and not part of the plan.
    """
    omitted = {"stages", "stages_default"} if request.get("stages_default") else set()
    return {name: value for name, value in request.items() if name not in omitted}


def merge_saved_options(request: dict[str, Any], saved: dict[str, Any]) -> dict[str, Any]:
    """Add the options of a plan file to those of the command. Raises `UsageError` if they contradict each other."""
    hint = "run `tiercast plan --out` again with the options that you want"
    if unknown := sorted(saved.keys() - {"stages", "application", *_FLAGS}):
        raise errors.UsageError(f"the plan has an unknown rollout option: {unknown[0][:64]}", hint=hint)
    if "application" in request and "application" not in saved:
        raise errors.UsageError("the plan covers the whole document, so --app cannot limit it", hint=hint)
    request = for_plan_file(request) if saved.keys() & {"stages", "at_once", "urgent"} else request
    if different := {name: value for name, value in request.items() if saved.get(name, value) != value}:
        raise errors.UsageError(
            f"the rollout options in the plan file conflict with{to_command_line(different)}", hint=hint
        )
    _check(saved | request, runs=True)
    return saved | request


def to_command_line(request: dict[str, Any]) -> str:
    """Convert the rollout fields of a request back into command-line options, so that a hint can show the user a
    complete command.
    """
    flags = {parameter.name: parameter.opts[0] for parameter in click.get_current_context().command.params}
    words = []
    for name, value in request.items():
        if value is True and name in flags:
            words.append(flags[name])
        elif name == "stages" and not request.get("stages_default"):
            words += ["--stages", ",".join(value)]
        elif name in _FLAGS or name == "application":
            words += [flags[name], f"{value:g}s" if isinstance(value, float) else str(value)]
    return f" {shlex.join(words)}" if words else ""
