"""Rules for the `rollout` section and for the time zones of sites. They apply the same checks as `tiercast apply`."""

import contextlib
import zoneinfo
from collections.abc import Iterator, Sequence

from tiercast import errors
from tiercast.api import findings
from tiercast.common import units
from tiercast_core.document import altered, applications, maintenance_windows, model, replica_sets, rollout_settings
from tiercast_core.document.rules import rule_input


def check_settings(scope: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that the stages, the stage time and the maintenance windows are valid (rule S19)."""
    rollout = rollout_settings.of_document(scope.document)
    _check_stages(rollout, ("rollout",), collector)
    _check_window(rollout.window, ("rollout", "window"), collector)
    for name, site in scope.document.sites.items():
        window = site.labels.get(maintenance_windows.LABEL, "")
        _check_window(window, ("sites", name, "labels", maintenance_windows.LABEL), collector)
    for key, application in scope.document.applications.items():
        if application.rollout is not None:
            _check_stages(application.rollout, ("applications", key, "rollout"), collector)
        _check_window(application.window, ("applications", key, "window"), collector)


def check_stages_match(scope: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that each named stage contains a server of the document, because a rollout would omit it (rule S19)."""
    document = scope.document
    common = rollout_settings.of_document(document).stages
    lists: dict[str, Sequence[object]] = {"": common}
    for name, application in document.applications.items():
        if application.rollout is not None and application.rollout.stages != common:
            lists[name] = application.rollout.stages
    named = [(owner, *one) for owner, stages in lists.items() for one in enumerate(map(str, stages)) if ":" in one[1]]
    known = rollout_settings.named_stages(document) if named else frozenset()
    for owner, index, stage in named:
        if stage not in known:
            kind, _, value = stage[:80].partition(":")
            candidates = sorted(one.partition(":")[2] for one in known if one.startswith(f"{kind}:"))
            closest = findings.nearest(value, candidates)
            collector.error_if_changed(
                "S19",
                (*(("applications", owner) if owner else ()), "rollout", "stages", index),
                f"the stage {stage[:80]} matches no server, so a change reaches the later stages untested",
                f"did you mean '{kind}:{closest}'?" if closest else "correct or remove the stage",
                concerns=[(altered.STAGE, owner, stage)],
            )


def warn_copies_sharing_worker(scope: rule_input.Scope, collector: findings.Findings) -> None:
    """Warn if `keep` cannot hold for the copies of a role, because they share a worker process (rule S19)."""
    document, expanded, seen = scope.document, scope.expanded, set[str]()
    for role in expanded.roles.values():
        if role.node is None or not (role.running and role.server and replica_sets.copy_stem(role)):
            continue
        name = replica_sets.name_of(expanded, role)
        section = rollout_settings.of_application(document, applications.of_role(document, role.name))
        if name in seen or not section.keep:
            continue
        replicas = (one for one in expanded.by_server[role.server] if replica_sets.name_of(expanded, one) == name)
        copies = replica_sets.copies_on_server(role, name, replicas)
        is_shared = len(copies) > 1 and all(replica_sets.shares_worker(expanded, one) for one in copies)
        if is_shared and not any(replica_sets.others_at_site(expanded, role.server, name)):
            seen.add(name)
            collector.warn(
                "S19",
                ("roles", role.name, "node"),
                f"the copies of {replica_sets.copy_stem(role)} share a worker process, so they restart "
                "together despite `keep`",
                "remove `node`, so that each copy has its own worker process",
            )


def _check_stages(rollout: model.Rollout, path: findings.Path, collector: findings.Findings) -> None:
    with _report_usage_errors_at((*path, "stages"), collector):
        rollout_settings.check_stages(tuple(map(str, rollout.stages)), lenient=True)
    with _report_usage_errors_at((*path, "stage_time"), collector):
        rollout_settings.check_stage_time(units.parse_duration_s(rollout.stage_time))


def _check_window(window: str, path: findings.Path, collector: findings.Findings) -> None:
    if window:
        with _report_usage_errors_at(path, collector):
            maintenance_windows.Window.parse(window)


@contextlib.contextmanager
def _report_usage_errors_at(path: findings.Path, collector: findings.Findings) -> Iterator[None]:
    try:
        yield
    except errors.UsageError as error:
        collector.error("S19", path, error.message, error.hint)


def check_time_zones(scope: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that the time zone of each site exists (rule S19)."""
    known: list[str] = []
    for name, site in scope.document.sites.items():
        if site.timezone and rollout_settings.find_zone(site.timezone) is None:
            known = known or sorted(zoneinfo.available_timezones())
            hint = findings.suggest(site.timezone[:64], known, "use an IANA name such as Europe/Berlin")
            collector.error(
                "S19",
                ("sites", name, "timezone"),
                f"there is no time zone named {site.timezone[:64]!r}",
                hint,
            )
