"""A folder with sections, whose branch changes its country with every fault, and a watch that follows it there."""

import json

from bench.demo import cluster
from tests.drill.keys import team

PREFIX = "till/"
SERVER = "n2"
TAXES = {"de": "19", "fr": "20", "es": None}
"""No section gives Spain a tax rate, so the branch must then keep its values."""
BASE_TAX = "0"
_SCHEMA = {
    "properties": {name: {"type": "string"} for name in ("tax", "stamp", "currency")},
    "required": ["tax", "currency"],
}
CLIENT = f"""
import dataclasses, tiercast
tiercast.Client().settings("{PREFIX}", dataclasses.make_dataclass("Till", [("stamp", str, "")]))
"""
"""A program without any option. The coordinator would give it the base, which lacks the branch's stamp."""


class Folder:
    def __init__(self, system, python):
        self._system, self._team = system, team.Team(system, "tills", f"schema:{PREFIX}")
        self._local = ("--prefix", "--local", "--dir", str(system.world.directory(SERVER)))
        self._log = system.world.root / "till.watch"
        self._python, self._violations = str(python), []
        self.changes = 0

    def start(self):
        self._apply("start")
        self._expected = {"tax": TAXES[self._system.country], "currency": "EUR", "stamp": "start"}
        self._system.wait(lambda: self._read() == self._expected, "the branch has its own values")
        watch = [cluster.command(), "kv", "watch", PREFIX, *self._local, "--initial", "-o", "json"]
        self._system.world.launch("till", ["sh", "-c", 'exec "$@" > "$0"', str(self._log), *watch])

    def relabel(self):
        """Give the branch another country in the next document."""
        self._system.country = list(TAXES)[(list(TAXES).index(self._system.country) + 1) % len(TAXES)]

    def follow(self, stamp):
        """Activate the label if the fault has not done so, change a section, and wait for the watch at the branch."""
        system = self._system
        words = ("apply", str(system.document), "--yes", "--wait", "none")
        system.wait(lambda: not system.world.run(*words).code, "the branch gets its new label")
        self._apply(stamp)
        if tax := TAXES[system.country]:
            self._expected |= {"tax": tax, "stamp": stamp}
        system.wait(
            lambda: self._read() == self._watched() == self._expected,
            lambda: f"the branch has {self._expected}, and not {self._read()} or {self._watched()}",
        )
        self._start_client()
        self.changes += 1

    def violations(self):
        taxes = {one["item"]["value"] for one in self._events() if one["item"]["key"].endswith("/tax")}
        wrong = taxes - set(TAXES.values())
        seen = [f"the branch has seen tax rates that no country has: {sorted(wrong)}"] if wrong else []
        return self._violations + seen

    def _start_client(self):
        def has_outcome():
            runs.append(self._team.run("env", "TIERCAST_SITE=north", self._python, "-B", "-c", CLIENT))
            return not runs[-1].returncode or f"site north has its own value for {PREFIX}stamp" in runs[-1].stderr

        runs = []
        self._system.wait(has_outcome, lambda: f"a client starts or is refused, but it printed {runs[-1].stderr!r}")
        if not runs[-1].returncode:
            self._violations.append("a client of the coordinator has started with the base at the branch")

    def _apply(self, stamp):
        sections = {f"label:country={name}": {"tax": tax, "currency": "EUR"} for name, tax in TAXES.items() if tax}
        sections = {selector: own | {"$optional": True} for selector, own in sections.items()}
        sections |= {"site:north": {"stamp": stamp}, "site:central": {"currency": "none"}}
        (file := self._system.world.root / "till.sites.json").write_text(json.dumps(sections), encoding="utf-8")
        self._team.retry(*self._team.prepare_apply("till", PREFIX, f"tax: {BASE_TAX}\n", _SCHEMA), "--sites", str(file))

    def _read(self):
        ran = self._system.world.run("kv", "get", PREFIX, *self._local, "-o", "json")
        return {} if ran.code else {_name(item): item["value"] for item in json.loads(ran.out)["items"]}

    def _events(self):
        return [json.loads(line) for line in self._log.read_bytes().split(b"\n")[:-1]] if self._log.exists() else []

    def _watched(self):
        last = {_name(one["item"]): one for one in self._events()}
        return {name: one["item"]["value"] for name, one in last.items() if one["type"] == "put"}


def _name(item):
    return item["key"].rpartition("/")[2]
