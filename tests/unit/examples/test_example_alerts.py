"""Each alert of `tiercast example prometheus-alerts`: when it comes, when not, and which command it names."""

import functools
import pathlib
import subprocess
from collections.abc import Mapping
from typing import Any, NamedTuple

import pytest
import yaml

from tests.support import command_tree, prometheus_server
from tests.tidy import tree

RULES = tree.ROOT / "examples" / "prometheus_alerts.yaml"
TOKEN = '_timestamp_seconds{id="0123456789ab",account="shop",kind="api"}'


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
    "TiercastCoordinatorChanges": Case(
        *of("tiercast_mic_term", "1+1x4 5x60", "1 2x60"), 10, {"severity": "warning"},
        "The coordinator failed over 4 times in 30 minutes", "tiercast store status",
    ),
    "TiercastJobNotSucceeding": Case(
        *of('tiercast_job_last_success_timestamp_seconds{site="north",role="backup"}', "1x2900", "9000x2900"), 2882,
        {"severity": "warning", "site": "north", "role": "backup"},
        "The job backup has had no known success for two days", "tiercast jobs backup",
    ),
    "TiercastTokenExpires": Case(
        {f"tiercast_token_end{TOKEN}": "4500x60", f"tiercast_token_last_use{TOKEN}": "0+60x60"},
        {f"tiercast_token_end{TOKEN}": "4500x60", f"tiercast_token_last_use{TOKEN}": "0x60"}, 20,
        {"severity": "warning", "id": "0123456789ab", "account": "shop"},
        "The token 0123456789ab of shop is in use and expires within an hour",
        "tiercast admin token renew 0123456789ab",
    ),
    "TiercastRoleRestarts": Case(
        *of('tiercast_role_restarts_total{instance="n1",role="web1",reason="probe"}', "0+1x60", "0 1x60"), 20,
        {"severity": "warning", "reason": "probe", "role": "web1", "instance": "n1"},
        "web1 on n1 was restarted 15 times in 15 minutes", "tiercast logs web1 --previous",
    ),
}  # fmt: skip


@functools.cache
def rules() -> dict[str, Any]:
    """By the name of the alert. The alerts about problems have a test of their own."""
    (group,) = yaml.safe_load(RULES.read_text(encoding="utf-8"))["groups"]
    return {rule["alert"]: rule for rule in group["rules"] if "problem_level" not in rule["expr"]}


def promtool_tests(alert: str, case: Case) -> list[dict[str, Any]]:
    """Two tests of promtool's: it comes, and it does not."""
    reported = {key: text for key, text in rules()[alert]["annotations"].items() if key == "description"}
    reported |= {"summary": case.summary, "command": case.command}
    comes = [{"exp_labels": dict(case.labels), "exp_annotations": reported}]
    return [
        {
            "interval": "1m",
            "input_series": [{"series": name, "values": values} for name, values in series.items()],
            "alert_rule_test": [{"eval_time": f"{case.minutes}m", "alertname": alert, "exp_alerts": expected}],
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
        tests = {"rule_files": [str(own)], "tests": promtool_tests(alert, case)}
        (tmp_path / f"{alert}.yaml").write_text(yaml.safe_dump(tests), encoding="utf-8")
    for arguments in (("check", "rules", RULES), ("test", "rules", *sorted(tmp_path.glob("*.yaml")))):
        ran = subprocess.run(["promtool", *arguments], capture_output=True, text=True, check=False)
        assert ran.returncode == 0, ran.stdout + ran.stderr


@pytest.mark.prometheus
def test_a_problem_has_exactly_one_firing_alert_from_its_fifth_minute_to_its_end(
    tmp_path: pathlib.Path,
) -> None:
    """The problem is a warning, becomes critical in minute 8 and a warning again in minute 15, cannot be measured in
    the minutes 18 to 27, and ends in minute 30.
    """
    subject = {"id": "role/b1-a/shop", "kind": "role", "site": "b1", "server": "b1-a", "role": "shop"}
    stable = ",".join(f'{name}="{value}"' for name, value in subject.items())
    described = f'{stable},summary="shop on b1-a has failed",command="tiercast describe shop"'
    series = {
        "tiercast_system_up": "1x17 0x9 1x9",
        f'tiercast_problem_level{{{stable},instance="a"}}': "1x7 2x6 1x2 stale _x9 1 1 stale",
        f'tiercast_problem_level{{{stable},instance="b"}}': "1x7 stale",
        f"tiercast_problem{{{described}}}": "1x17 stale _x9 1 1 stale",
        'tiercast_problem_level{id="backup",kind="backup"}': "0x40",
    }
    measured = {"summary": "b1: shop on b1-a has failed", "command": "tiercast describe shop"}
    unmeasured = {"summary": "b1: role/b1-a/shop", "command": "tiercast status"}
    severities = [""] * 5 + ["warning"] * 8 + ["critical"] * 17 + [""] * 2
    expected = [
        {
            "eval_time": f"{minute}m",
            "alertname": "TiercastProblem",
            "exp_alerts": [
                {
                    "exp_labels": subject | {"severity": severity},
                    "exp_annotations": unmeasured if 18 <= minute < 28 else measured,
                }
            ]
            * bool(severity),
        }
        for minute, severity in enumerate(severities)
    ]
    inputs = [{"series": name, "values": values} for name, values in series.items()]
    test = {"interval": "1m", "input_series": inputs, "alert_rule_test": expected}
    file = tmp_path / "problem.yaml"
    file.write_text(yaml.safe_dump({"rule_files": [str(RULES)], "tests": [test]}), encoding="utf-8")
    ran = subprocess.run(["promtool", "test", "rules", file], capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr


@pytest.mark.prometheus
def test_promtool_can_read_what_the_dashboard_asks_for(tmp_path: pathlib.Path) -> None:
    requests = [one for some in prometheus_server.panels().values() for one in some]
    rules_ = [{"record": f"panel:{number}", "expr": one} for number, one in enumerate(requests)]
    file = tmp_path / "panels.yaml"
    file.write_text(yaml.safe_dump({"groups": [{"name": "panels", "rules": rules_}]}), encoding="utf-8")
    ran = subprocess.run(["promtool", "check", "rules", str(file)], capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert f"{len(requests)} rules found" in ran.stdout


def test_every_alert_names_a_command_that_exists() -> None:
    known = dict(command_tree.commands())
    wrong = {
        alert: command_tree.wrong_with(case.command.removeprefix("tiercast "), known) for alert, case in CASES.items()
    }
    assert {alert: reported for alert, reported in wrong.items() if reported} == {}
