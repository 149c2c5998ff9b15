"""Rules for the `rollout` section and for the time zones of sites. They apply the same checks as `tiercast apply`."""

import contextlib
import zoneinfo
from collections.abc import Iterator

from coordinator import errors
from coordinator.config import findings, maintenance_windows, model, rollout_settings
from coordinator.config.rules import rule_input
from coordinator.support import units


def settings(scope: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that the stages, the stage time and the maintenance windows are valid (rule S19)."""
    rollout = rollout_settings.of(scope.document)
    _check_stages(rollout, ("rollout",), collector)
    _check_window(rollout.window, ("rollout", "window"), collector)
    for name, site in scope.document.sites.items():
        window = site.labels.get(maintenance_windows.LABEL, "")
        _check_window(window, ("sites", name, "labels", maintenance_windows.LABEL), collector)
    for key, application in scope.document.applications.items():
        if application.rollout is not None:
            _check_stages(application.rollout, ("applications", key, "rollout"), collector)
        _check_window(application.window, ("applications", key, "window"), collector)


def _check_stages(rollout: model.Rollout, path: findings.Path, collector: findings.Findings) -> None:
    with _reported_at((*path, "stages"), collector):
        rollout_settings.check_stages(tuple(map(str, rollout.stages)), lenient=True)
    with _reported_at((*path, "stage_time"), collector):
        rollout_settings.check_stage_time(units.seconds(rollout.stage_time))


def _check_window(window: str, path: findings.Path, collector: findings.Findings) -> None:
    if window:
        with _reported_at(path, collector):
            maintenance_windows.Window.parse(window)


@contextlib.contextmanager
def _reported_at(path: findings.Path, collector: findings.Findings) -> Iterator[None]:
    try:
        yield
    except errors.UsageError as error:
        collector.error("S19", path, error.message, error.hint)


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
