"""A real Prometheus with the example configuration, on a free port of this machine."""

import json
import pathlib
import re
import subprocess
import urllib.parse
import urllib.request
from types import TracebackType
from typing import Any, Self

import yaml

from tests.tidy import tree

EXAMPLES = tree.ROOT / "examples"
ANSWER_S = 60.0
_METRIC = re.compile(r"\btiercast_[a-z_]+")


class Prometheus:
    """Scrapes the web role at `place` once a second; `folder` has the token and the CA."""

    def __init__(self, folder: pathlib.Path, place: str) -> None:
        given = (EXAMPLES / "prometheus.yaml").read_text(encoding="utf-8")
        for old, new in (("/etc/prometheus/", f"{folder}/"), ("10.1.0.11:8443", place), ("15s", "1s")):
            assert old in given
            given = given.replace(old, new)
        self._config = folder / "prometheus.yaml"
        self._config.write_text(given, encoding="utf-8")
        alerts = (EXAMPLES / "prometheus_alerts.yaml").read_bytes()
        (folder / "tiercast-alerts.yaml").write_bytes(alerts)
        self._folder = folder
        self._log = folder / "prometheus.log"

    def __enter__(self) -> Self:
        words = (f"--config.file={self._config}", f"--storage.tsdb.path={self._folder / 'data'}")
        with self._log.open("wb") as log:
            self._process = subprocess.Popen(
                ["prometheus", *words, "--web.listen-address=127.0.0.1:0"], stdout=log, stderr=log
            )
        return self

    def __exit__(
        self, _kind: type[BaseException] | None, _wrong: BaseException | None, _at: TracebackType | None
    ) -> None:
        self._process.terminate()
        self._process.wait()

    def ready(self) -> bool:
        """Whether it answers."""
        assert self._process.poll() is None, self.log()
        found = re.search(r'msg="Listening on" address=(\S+)', self.log())
        self._address = found[1] if found else ""
        return bool(found) and "Server is ready" in self.log()

    def log(self) -> str:
        return self._log.read_text(encoding="utf-8")

    def ask(self, path: str, **query: str) -> Any:
        """The data of an answer."""
        address = f"http://{self._address}/api/v1/{path}?{urllib.parse.urlencode(query)}"
        with urllib.request.urlopen(address, timeout=ANSWER_S) as answer:
            response = json.load(answer)
        assert response["status"] == "success", response
        return response["data"]

    def targets(self) -> dict[str, str]:
        """By instance: `up`, or why not."""
        active = self.ask("targets")["activeTargets"]
        return {one["labels"]["instance"]: one["lastError"] or one["health"] for one in active}

    def is_shown(self, expression: str) -> bool:
        """Whether there is anything to draw."""
        found = self.ask("query", query=expression)["result"]
        return any(one["value"][1] != "NaN" for one in found)

    def value(self, expression: str) -> float | None:
        """Of the only series that it has."""
        found = self.ask("query", query=expression)["result"]
        return float(found[0]["value"][1]) if found else None


def expressions() -> list[str]:
    """All that alerts and dashboard ask for."""
    alerts = yaml.safe_load((EXAMPLES / "prometheus_alerts.yaml").read_text(encoding="utf-8"))
    dashboard = json.loads((EXAMPLES / "grafana_dashboard.json").read_bytes())
    requests = [rule["expr"] for group in alerts["groups"] for rule in group["rules"]]
    requests += [target["expr"] for panel in dashboard["panels"] for target in panel.get("targets", ())]
    requests += [one["expr"] for one in dashboard["annotations"]["list"]]
    return [one.replace("$__rate_interval", "1m") for one in requests]


def panels() -> dict[str, list[str]]:
    """What each panel of the dashboard asks for, by its title."""
    dashboard = json.loads((EXAMPLES / "grafana_dashboard.json").read_bytes())
    return {
        panel["title"]: [one["expr"].replace("$__rate_interval", "1m") for one in panel["targets"]]
        for panel in dashboard["panels"]
        if panel["type"] != "row"
    }


def metrics(requests: list[str]) -> set[str]:
    """The names in them."""
    return {name for one in requests for name in _METRIC.findall(one)}
