"""Each alert of `tiercast example prometheus-alerts`: when it comes, when not, and which command it names."""

import functools
import pathlib
import subprocess
from collections.abc import Mapping
from typing import Any, NamedTuple

import pytest
import yaml

from tests.support import prometheus_server
from tests.tidy import test_commands_are_written as commands
from tests.tidy import tree

RULES = tree.ROOT / "examples" / "prometheus_alerts.yaml"
DAY_S = 86400


class Case(NamedTuple):
    """Values once a minute, as promtool writes them; `quiet` are values at which it does not come."""

    series: Mapping[str, str]
    quiet: Mapping[str, str]
    minutes: int
    labels: Mapping[str, str]
    summary: str
    command: str


def of(metric: str, value: str, quiet: str) -> tuple[dict[str, str], dict[str, str]]:
    return {metric: value}, {metric: quiet}


CASES: dict[str, Case] = {
    "TiercastNotMeasured": Case(
        {"tiercast_server_ready": "1x60"}, {"tiercast_system_up": "0x60"}, 6, {"severity": "critical"},
        "Prometheus is not receiving metrics from Tiercast", "tiercast status",
    ),
    "TiercastNoCoordinator": Case(
        *of("tiercast_system_up", "1 0x60", "0 1x60"), 4, {"severity": "critical"},
        "The web roles cannot reach a coordinator", "tiercast store status",
    ),
    "TiercastNeedsRecovery": Case(
        *of("tiercast_mic_needs_recovery", "1x60", "0x60"), 1, {"severity": "critical"},
        "The store has lost a revision that servers are running", "tiercast store status",
    ),
    "TiercastCoordinatorChanges": Case(
        *of("tiercast_mic_term", "1+1x4 5x60", "1 2x60"), 10, {"severity": "warning"},
        "The coordinator failed over 4 times in 30 minutes", "tiercast store status",
    ),
    "TiercastServersFailed": Case(
        *of('tiercast_servers{state="failed"}', "2x60", "0x60"), 6, {"severity": "critical", "state": "failed"},
        "Servers in the state failed: 2", "tiercast status --not-converged",
    ),
    "TiercastSiteAway": Case(
        *of('tiercast_site_contact_age_seconds{site="north"}', "0+60x60", "0x60"), 10,
        {"severity": "critical", "site": "north"},
        "Site north has been offline for 10m 0s", "tiercast status --site north",
    ),
    "TiercastServersAway": Case(
        *of('tiercast_servers{state="pending"}', "3x90", "0x90"), 61, {"severity": "warning", "state": "pending"},
        "Offline servers in the state pending: 3", "tiercast status --not-converged",
    ),
    "TiercastRolloutFailed": Case(
        *of('tiercast_rollout_state{state="failed"}', "1x60", "0x60"), 3, {"severity": "critical"},
        "The rollout of the active revision has failed", "tiercast rollout status",
    ),
    "TiercastRolloutSlow": Case(
        {'tiercast_rollout_state{state="running"}': "1x60", "tiercast_rollout_waiting_for_window": "0x60"},
        {'tiercast_rollout_state{state="running"}': "1x40 0x20", "tiercast_rollout_waiting_for_window": "0x10 1x20 0x30"},
        16, {"severity": "warning"},
        "The rollout of the active revision has been in progress for 15 minutes", "tiercast rollout status",
    ),
    "TiercastRolesUnhealthy": Case(
        *of('tiercast_roles{type="process",state="failed"}', "1x60", "0x60"), 6,
        {"severity": "warning", "state": "failed", "type": "process"},
        "Roles of type process that are failed: 1", "tiercast roles --type process",
    ),
    "TiercastGroupInactive": Case(
        *of('tiercast_group_state{site="north",group="db",state="no_active"}', "1x60", "1 0x60"), 3,
        {"severity": "critical", "site": "north", "group": "db"},
        "The standby group db has no active instance", "tiercast status",
    ),
    "TiercastGroupUnprotected": Case(
        *of('tiercast_group_state{site="north",group="db",state="unprotected"}', "1x60", "1x5 0x60"), 11,
        {"severity": "warning", "site": "north", "group": "db"},
        "No standby of the group db could take over", "tiercast status",
    ),
    "TiercastJobFailed": Case(
        *of('tiercast_job_failed{site="north",role="backup"}', "1x60", "0x60"), 1,
        {"severity": "warning", "site": "north", "role": "backup"},
        "The last run of the job backup did not succeed", "tiercast logs backup",
    ),
    "TiercastJobNotSucceeding": Case(
        *of('tiercast_job_last_success_timestamp_seconds{site="north",role="backup"}', "1x2900", "9000x2900"), 2882,
        {"severity": "warning", "site": "north", "role": "backup"},
        "The job backup has had no known success for two days", "tiercast jobs backup",
    ),
    "TiercastProgramsRestart": Case(
        *of('tiercast_program_restarts_total{reason="crash"}', "0+1x60", "0 1x60"), 20,
        {"severity": "warning", "reason": "crash"},
        "Programs were restarted 15 times in 15 minutes, reason: crash", "tiercast events --since 1h",
    ),
    "TiercastRoleRestarts": Case(
        *of('tiercast_role_restarts_total{instance="n1",role="web1",reason="probe"}', "0+1x60", "0 1x60"), 20,
        {"severity": "warning", "reason": "probe", "role": "web1", "instance": "n1"},
        "web1 on n1 was restarted 15 times in 15 minutes", "tiercast logs web1 --previous",
    ),
    "TiercastCertificateEnds": Case(
        *of('tiercast_certificate_end_timestamp_seconds{certificate="server"}', f"{30 * DAY_S}x90", f"{90 * DAY_S}x90"),
        61, {"severity": "warning", "certificate": "server"},
        "The server certificate expires in 29d 22h 59m 0s", "tiercast server rotation",
    ),
    "TiercastWebCertificateEnds": Case(
        *of('tiercast_https_certificate_end_timestamp_seconds{instance="a:1",certificate="own"}', f"{DAY_S}x90",
            f"{30 * DAY_S}x90"),
        61, {"severity": "warning", "certificate": "own", "instance": "a:1"},
        "The HTTPS certificate (own) of a:1 expires in 22h 59m 0s", "tiercast roles --type ws",
    ),
    "TiercastStoreBehind": Case(
        *of("tiercast_store_silence_seconds", "0+60x60", "1x60"), 10, {"severity": "warning"},
        "A store member is lagging or not responding", "tiercast store status",
    ),
    "TiercastStoreAlarms": Case(
        *of("tiercast_store_alarms", "1x60", "0x60"), 1, {"severity": "critical"},
        "Active store alarms: 1", "tiercast store status",
    ),
    "TiercastKeysFull": Case(
        {"tiercast_kv_size_bytes": "95x60", "tiercast_kv_quota_bytes": "100x60"},
        {"tiercast_kv_size_bytes": "50x60", "tiercast_kv_quota_bytes": "100x60"}, 6, {"severity": "warning"},
        "The key-value store is using 95% of its quota", "tiercast kv usage",
    ),
    "TiercastRequestsWait": Case(
        *of('tiercast_queue_length{queue="changes"}', "30x60", "3x60"), 6, {"severity": "warning", "queue": "changes"},
        "Requests waiting in the coordinator's changes queue: 30", "tiercast audit --since 10m",
    ),
    "TiercastDiskLow": Case(
        *of('tiercast_low_disk_free_bytes{site="north",server="n1",mount="/srv"}', "2147483648x60", "2147483648 stale"), 7,
        {"severity": "warning", "site": "north", "server": "n1", "mount": "/srv"},
        "/srv on n1 is nearly full, with 2GiB free", "tiercast describe n1",
    ),
    "TiercastDiskFull": Case(
        *of('tiercast_server_disk_free_bytes{instance="n1"}', "524288000x60", "2e9x60"), 6,
        {"severity": "warning", "instance": "n1"},
        "n1 has 500MiB of free disk space", "tiercast describe n1",
    ),
}  # fmt: skip


@functools.cache
def rules() -> dict[str, Any]:
    """By the name of the alert."""
    (group,) = yaml.safe_load(RULES.read_text(encoding="utf-8"))["groups"]
    return {rule["alert"]: rule for rule in group["rules"]}


def asked(alert: str, case: Case) -> list[dict[str, Any]]:
    """Two tests of promtool's: it comes, and it does not."""
    told = {key: text for key, text in rules()[alert]["annotations"].items() if key == "description"}
    told |= {"summary": case.summary, "command": case.command}
    comes = [{"exp_labels": dict(case.labels), "exp_annotations": told}]
    return [
        {
            "interval": "1m",
            "input_series": [{"series": name, "values": values} for name, values in series.items()],
            "alert_rule_test": [
                {"eval_time": f"{case.minutes}m", "alertname": alert, "exp_alerts": expected}
            ],
        }
        for series, expected in ((case.series, comes), (case.quiet, []))
    ]


@pytest.mark.prometheus
def test_every_alert_comes_when_it_should_and_only_then(tmp_path: pathlib.Path) -> None:
    """Each rule gets a file of its own, because promtool evaluates all rules of a file for each simulated minute."""
    assert CASES.keys() == rules().keys()
    for alert, case in CASES.items():
        own = tmp_path / f"{alert}.rules"
        own.write_text(yaml.safe_dump({"groups": [{"name": alert, "rules": [rules()[alert]]}]}), "utf-8")
        tests = {"rule_files": [str(own)], "tests": asked(alert, case)}
        (tmp_path / f"{alert}.yaml").write_text(yaml.safe_dump(tests), encoding="utf-8")
    for arguments in (("check", "rules", RULES), ("test", "rules", *sorted(tmp_path.glob("*.yaml")))):
        ran = subprocess.run(["promtool", *arguments], capture_output=True, text=True, check=False)
        assert ran.returncode == 0, ran.stdout + ran.stderr


@pytest.mark.prometheus
def test_promtool_can_read_what_the_dashboard_asks_for(tmp_path: pathlib.Path) -> None:
    asked = [one for some in prometheus_server.panels().values() for one in some]
    rules_ = [{"record": f"panel:{number}", "expr": one} for number, one in enumerate(asked)]
    file = tmp_path / "panels.yaml"
    file.write_text(yaml.safe_dump({"groups": [{"name": "panels", "rules": rules_}]}), encoding="utf-8")
    ran = subprocess.run(
        ["promtool", "check", "rules", str(file)], capture_output=True, text=True, check=False
    )
    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert f"{len(asked)} rules found" in ran.stdout


def test_every_alert_names_a_command_that_exists() -> None:
    known = dict(commands.commands())
    wrong = {
        alert: commands.wrong_with(case.command.removeprefix("tiercast "), known)
        for alert, case in CASES.items()
    }
    assert {alert: told for alert, told in wrong.items() if told} == {}
