"""What each refusal of a change prints, done as it is printed on a real system.

`CASES` has, for each refusal that no steps get around, the printed sentences and what performs them; a unit test
compares them with the rules, so another text or another rule fails until it is performed here. Commands are taken from
the text itself.
"""

import datetime as dt
import json
import pathlib
import re
import time
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from bench.demo import cluster
from tests.integration import two_site_cluster as clusters
from tests.soak import migrations, rounds
from tiercast import errors
from tiercast.common import clock

_COMMAND = re.compile(r"tiercast ([a-z][^,;:`]*)")
WEEK_S = 7 * 86400.0
SLEEPS = ["sleep", "1000000"]

Plain = dict[str, Any]
Change = Callable[[Plain], object]


class Act(msgspec.Struct, frozen=True):
    """One way that a refusal names."""

    printed: tuple[str, ...]
    """Its sentences, in their order."""
    words: Mapping[str, str] = {}
    """For the capital words of its commands."""
    documents: tuple[Change, ...] = ()
    """Each is applied after the commands, on the document before the refused change."""
    and_then: bool = False
    """The refused document passes afterwards."""


class Case(msgspec.Struct, frozen=True):
    """A refused change with each way out."""

    check: str
    """The function of `change_rules`."""
    rule: str
    change: Change
    acts: tuple[Act, ...]
    before: tuple[tuple[str, ...], ...] = ()
    """Commands that make the state in which it is refused."""
    world: Mapping[str, Any] = {}
    """The same state for the rules alone."""
    away: str = ""
    """A server without power meanwhile."""


def document() -> Plain:
    """That of the migrations, with a program that keeps data and a role with an id."""
    plain = migrations.document()
    plain["roles"]["db"] = {"type": "process", "params": {"command": SLEEPS, "stateful": True}}
    plain["roles"]["greet"]["id"] = 7
    plain["structure"]["north"]["n1"].append("db")
    return plain


def _without_db(plain: Plain) -> None:
    plain["structure"]["north"]["n1"].remove("db")


def _move_db(plain: Plain) -> None:
    plain["structure"]["north"] = {"n1": ["icn1"], "n2": ["greet", "db"]}


def _with_standby(plain: Plain) -> None:
    plain["roles"]["db"]["params"] |= {"standby": SLEEPS, "synced": ["true"], "promote": ["true"]}


def _second_db(plain: Plain) -> None:
    plain["roles"]["db2"] = plain["roles"]["db"]
    plain["structure"]["north"]["n2"].append("db2")


def _only_second_db(plain: Plain) -> None:
    _second_db(plain)
    del plain["roles"]["db"]
    plain["structure"]["north"]["n1"].remove("db")


def _overridden(*rules: str) -> Change:
    def change(plain: Plain) -> None:
        day = dt.datetime.fromtimestamp(clock.SystemClock().wall() + WEEK_S, dt.UTC).date().isoformat()
        one = {"reason": "lost for good", "author": "ada", "expires": day}
        plain["overrides"] = dict.fromkeys(rules, one)

    return change


def _both(*changes: Change) -> Change:
    def change(plain: Plain) -> None:
        for one in changes:
            one(plain)

    return change


def _other_id(plain: Plain) -> None:
    plain["roles"]["greet"]["id"] = 8


def _other_name(plain: Plain) -> None:
    plain["roles"]["greet8"] = plain["roles"].pop("greet") | {"id": 8}
    plain["structure"]["north"]["n2"] = ["greet8"]


def _without_greet(plain: Plain) -> None:
    plain["structure"]["north"]["n2"].remove("greet")


def _other_master_domain(plain: Plain) -> None:
    plain["domains"]["head"] = plain["domains"].pop("acme")
    plain["general"]["master_domain"] = "head"
    plain["sites"]["central"]["domains"] = ["head"]


def _without_branch(plain: Plain) -> None:
    del plain["domains"]["branch"]
    plain["sites"]["north"]["domains"] = []


def _only_central(plain: Plain) -> None:
    del plain["sites"]["north"], plain["structure"]["north"], plain["domains"]["branch"]
    plain["sites"]["central"]["type"] = "master"


def _without_ic(plain: Plain) -> None:
    """A site needs an ic, unless it is the only one (S10)."""
    _only_central(plain)
    plain["structure"]["central"]["c1"].remove("icc1")


def _exchanged(plain: Plain) -> None:
    one, two = (plain["servers"][name]["interfaces"] for name in ("n1", "n2"))
    one["lan"], two["lan"] = two["lan"], one["lan"]


def _third_address(plain: Plain) -> None:
    plain["servers"]["n1"]["interfaces"]["lan"] = "127.0.43.31"


_SECOND = (
    "add a second process role with another name on n2, keep db on n1, and apply",
    "copy the data of db to the new role",
    "then remove db, and apply",
)
CASES: tuple[Case, ...] = (
    Case(
        "_stateful_moves",
        "D4",
        _move_db,
        (
            Act(
                (
                    (
                        "give db the commands `standby`, `synced` and `promote`, so that `tiercast apply` "
                        "can move it with its data"
                    ),
                ),
                documents=(_with_standby, _both(_with_standby, _move_db)),
            ),
            Act((f"or {_SECOND[0]}", *_SECOND[1:]), documents=(_second_db, _only_second_db)),
        ),
    ),
    Case(
        "_addresses",
        "D3",
        _exchanged,
        (
            Act(
                ("give n1 an unused address, and apply", "then apply this document"),
                documents=(_third_address, _exchanged, _both(_exchanged, _third_address)),
            ),
        ),
    ),
    Case(
        "_ids",
        "D6",
        _other_id,
        (
            Act(("keep `id: 7`",), documents=(lambda plain: None,)),
            Act(("or rename the role as well, and apply",), documents=(_other_name,)),
        ),
    ),
    Case(
        "_entities",
        "D7",
        _without_greet,
        (
            Act(
                (
                    "attach each entity to another role: tiercast domains attach NAME --domain DOMAIN --role ROLE",
                    "then apply this document",
                ),
                {"NAME": "users", "DOMAIN": "branch", "ROLE": "dc1"},
                and_then=True,
            ),
        ),
        before=(("domains", "attach", "users", "--domain", "branch", "--role", "greet"),),
        world={"attached": {"greet": ("users@branch",)}},
    ),
    Case(
        "_master_domain",
        "D8",
        _other_master_domain,
        (
            Act(
                ("keep `master_domain: acme`; you can change the domain's fqdn and description",),
                documents=(lambda plain: plain["domains"]["acme"].update(fqdn="head.example", description="head"),),
            ),
        ),
    ),
    Case(
        "_inhabited_domains",
        "D11",
        _without_branch,
        (
            Act(
                (
                    "export a copy: tiercast domains export branch -o FILE",
                    (
                        "remove its users and entities: tiercast admin remove NAME --domain branch, tiercast domains "
                        "detach NAME --domain branch"
                    ),
                    "delete its keys and their histories: tiercast kv del --purge --prefix @branch/",
                    "then apply this document",
                ),
                {"FILE": "branch.export", "NAME": "users"},
                and_then=True,
            ),
        ),
        before=(
            ("admin", "add", "users", "--no-password", "--domain", "branch"),
            ("domains", "attach", "users", "--domain", "branch", "--role", "greet"),
            ("kv", "put", "@branch/a", "b"),
        ),
        world={"inhabited": {"branch": "1 person"}},
    ),
    Case(
        "_last_ic",
        "D9",
        _without_ic,
        (Act(("keep a role of type ic on the site 'central'",), documents=(_only_central,)),),
    ),
    Case(
        "_may_run_twice",
        "D10",
        _move_db,
        (
            Act(
                (
                    "bring n1 back online, then follow the steps of rule D4",
                    "or, if n1 and the data of db are permanently lost, override D4 and D10 with a reason",
                ),
                documents=(_both(_move_db, _overridden("D4", "D10")),),
            ),
        ),
        world={"absent": frozenset({"n1"})},
        away="n1",
    ),
)
"""The last one leaves a server without power."""


class _Refusals:
    """The system, with the document before each refused change."""

    def __init__(self, running: cluster.World) -> None:
        self.system = migrations.System(running)
        self.performed = 0

    def play(self, case: Case) -> None:
        """Every way of a refusal, each from the document before it."""
        for act in case.acts:
            self._apply(_without_db)  # it could not move back with its data
            self._apply(lambda plain: None)
            for words in case.before:
                self.system.run(*words)
            if case.away:
                self.system.world.cut_power([case.away])
                clusters.until(
                    lambda: "ready 4 of" not in self.system.world.run("status").out, f"{case.away} is absent"
                )
            self._refused(case, act)
            for sentence in act.printed:
                for command in _COMMAND.findall(sentence):
                    if command != "apply":
                        self._command(command, act)
            for change in (*act.documents, *((case.change,) if act.and_then else ())):
                self._apply(change)
            self.performed += len(act.printed)

    def _apply(self, change: Change) -> None:
        self.system.plain = document()
        change(self.system.plain)
        self.system.apply()

    def _refused(self, case: Case, act: Act) -> None:
        plain = document()
        case.change(plain)
        self.system.file.write_text(json.dumps(plain))
        ran = self.system.world.run("apply", str(self.system.file), "--yes", "--allow-removals", "100")
        assert ran.code == 4, f"{case.rule}: {ran}"
        text = ran.out + ran.stderr
        missing = [sentence for sentence in act.printed if sentence not in text]
        assert not missing, f"{case.rule} does not print {missing}: {text}"

    def _command(self, command: str, act: Act) -> None:
        words = [act.words.get(word, word) for word in command.split()]
        asks = words[:2] in (["admin", "remove"], ["kv", "del"])
        self.system.run(*words, *(["--yes"] if asks else []))


def play(seed: int, base: pathlib.Path) -> rounds.Round:
    """Every refusal once; the seed has no meaning."""
    begun, violations = time.monotonic(), list[str]()
    with cluster.World(migrations.PLACES) as running:
        refusals = _Refusals(running)
        try:
            refusals.system.begin()
            for case in CASES:
                refusals.play(case)
        except (AssertionError, errors.TiercastError, OSError) as wrong:
            violations.append(str(wrong)[:3000])
            logs = (f"--- {log}\n{log.read_text(errors='replace')[-3000:]}" for log in running.telling_logs())
            (base / "logs").write_text("\n".join(logs))
    took = round(time.monotonic() - begun, 1)
    return rounds.Round(seed, took, {"sentences performed": refusals.performed}, tuple(violations))


SUITE = rounds.Suite("every refusal of a change, with what it prints done as it is printed", play)
