"""The parameters of the role type `job`. This module is cheap to import."""

from typing import Annotated

import msgspec

from nodeagent.roles import process_params
from nodeagent.roles.jobs import schedule as schedules
from tiercast.common import units
from tiercast_core import role
from tiercast_core.document import job_parameters

SPREAD_MAX_S = 24 * 3600.0
TIMEOUT_MAX_S = 30 * 24 * 3600.0
RETRIES_MAX = 100
SERVICE_ONLY = (
    *("reload", "applied", "ready", "health", "restart", "restart_when", "drift"),
    *("settings", "settings_json", "settings_keep_names", "settings_turns", "metrics"),
    *("standby", "synced", "promote", "standby_on", "lease", "voters", "data_directory"),
)
"""The parameters of `process` that only make sense for a program that keeps running."""


class JobParams(process_params.ProcessParams, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Runs a program to completion, on a schedule or on request. A job takes the parameters of `process`, except for
    those about probes, reloads, restarts, settings and standbys.
    """

    schedule: Annotated[
        str | None,
        msgspec.Meta(
            description=(
                "A cron expression with five fields in the site's time zone, or `@hourly`, `@daily`, `@weekly`, "
                "`@monthly` or `@yearly`. Without a schedule, the job runs only on request."
            ),
            examples=["0 2 * * *", "@hourly"],
        ),
    ] = None
    spread: Annotated[
        process_params.Duration,
        msgspec.Meta(
            description=(
                "Spreads scheduled runs over this duration, so that servers do not all run the job at once. The delay"
                " is derived from the names of the server and the role, so it is the same for every run. The limit is"
                " 24 hours."
            )
        ),
    ] = "0s"
    timeout: Annotated[
        process_params.Duration,
        msgspec.Meta(
            description=(
                "How long a run may take. Its processes then get the signal `stop.signal`, and SIGKILL after "
                "`stop.timeout`. The limit is 30 days."
            )
        ),
    ] = "1h"
    catch_up: Annotated[
        bool,
        msgspec.Meta(
            description=(
                "If true, and scheduled runs were missed while the machine was off, the job runs once at start-up."
            )
        ),
    ] = False
    parameters: Annotated[
        job_parameters.Declared,
        msgspec.Meta(
            description=(
                "The values that a user can pass with `tiercast run --set`. Each value reaches the program as an "
                "environment variable."
            )
        ),
    ] = ()
    retries: Annotated[
        int,
        msgspec.Meta(
            ge=0,
            le=RETRIES_MAX,
            description=("How often a run is repeated if it fails or times out. The limit is 100."),
        ),
    ] = 0
    retry_delay: Annotated[
        process_params.Duration, msgspec.Meta(description=("The pause before each retry. The limit is 24 hours."))
    ] = "30s"
    follows: Annotated[
        str | None,
        msgspec.Meta(
            description=(
                "A standby group, or one of its roles. The job runs only on the server of the group's active instance."
            )
        ),
    ] = None

    def __post_init__(self) -> None:
        """Raise `ValueError` if the parameters are invalid."""
        defaults = process_params.ProcessParams(command=("true",))  # `ready` depends on the server
        for name in SERVICE_ONLY:
            if getattr(self, name) != getattr(defaults, name) and (name != "settings_turns" or self.settings_turns):
                raise ValueError(
                    f"the parameter {name} does not apply to a job; remove it, or use the role type process"
                )
        if units.parse_duration_s(self.stop.delay):
            raise ValueError("the parameter stop.delay does not apply to a job, which is not in the list of services")
        super().__post_init__()
        if self.follows is not None:
            self.stop.check_timeout_for_failover("follows")
        if self.schedule is not None:
            schedules.check(self.schedule)
        elif self.catch_up or units.parse_duration_s(self.spread):
            raise ValueError(
                f"the parameter {'catch_up' if self.catch_up else 'spread'} requires a schedule, but the job has none"
            )
        if units.parse_duration_s(self.spread) > SPREAD_MAX_S:
            raise ValueError(f"the job's spread is too long: {self.spread} (limit 24h)")
        if not 0 < units.parse_duration_s(self.timeout) <= TIMEOUT_MAX_S:
            raise ValueError(f"timeout must be more than 0s and at most 30d, but it is {self.timeout}")
        if units.parse_duration_s(self.retry_delay) > SPREAD_MAX_S:
            raise ValueError(f"retry_delay is too long: {self.retry_delay} (limit 24h)")
        variables = {*self.environment, *(secret.environment or "" for secret in self.secrets.values())}
        job_parameters.validate_declarations(self.parameters, variables, is_scheduled=self.schedule is not None)


def find_warnings(params: role.Params) -> tuple[role.Doubt, ...]:
    """Return warnings about probable mistakes in a job's program and schedule."""
    assert isinstance(params, JobParams)
    of_schedule = () if params.schedule is None else schedules.find_warnings(params.schedule)
    return (
        *process_params.find_warnings(params),
        *(role.Doubt(("schedule",), *warning) for warning in of_schedule),
    )


def can_reload(_old: role.Params, _new: role.Params) -> bool:
    """Return True, because changing a job's parameters never needs a restart. The change applies to the next run
    and does not interrupt the current run.
    """
    return True
