"""Rules for the `rollout` section and for the time zones of sites. They apply the same checks as `tiercast apply`."""

import zoneinfo

from coordinator import errors
from coordinator.config import findings, maintenance_windows, rollout_settings
from coordinator.config.rules import rule_input
from coordinator.support import units


def settings(scope: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that the stages, the stage time and the maintenance windows are valid (rule S19)."""
    rollout = rollout_settings.of(scope.document)
    checks = {
        "stages": lambda: rollout_settings.check_stages(tuple(map(str, rollout.stages)), lenient=True),
        "stage_time": lambda: rollout_settings.check_stage_time(units.seconds(rollout.stage_time)),
        "window": lambda: rollout.window and maintenance_windows.Window.parse(rollout.window),
    }
    for key, check in checks.items():
        try:
            check()  # type: ignore[no-untyped-call]
        except errors.UsageError as error:
            collector.error("S19", ("rollout", key), error.message, error.hint)
    for name, site in scope.document.sites.items():
        try:
            if site.labels.get(maintenance_windows.LABEL):
                maintenance_windows.Window.parse(site.labels[maintenance_windows.LABEL])
        except errors.UsageError as error:
            collector.error(
                "S19", ("sites", name, "labels", maintenance_windows.LABEL), error.message, error.hint
            )


def time_zones(scope: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that the time zone of each site exists (rule S19)."""
    known: list[str] = []
    for name, site in scope.document.sites.items():
        if site.timezone and rollout_settings.zone_named(site.timezone) is None:
            known = known or sorted(zoneinfo.available_timezones())
            hint = findings.near(site.timezone[:64], known, "use an IANA name such as Europe/Berlin")
            collector.error(
                "S19",
                ("sites", name, "timezone"),
                f"there is no time zone named {site.timezone[:64]!r}",
                hint,
            )
