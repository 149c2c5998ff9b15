"""A document of two sites, and the changes to it that the rules of change and the migrations are tested with."""

import datetime as dt
from collections.abc import Callable
from typing import Any

from tests.support import builders
from tiercast_core import names
from tiercast_core.document import model
from tiercast_core.document.changes import transition

Change = Callable[[Any], object]
TODAY = dt.date(2026, 11, 22)
C1, C2, N1, N2 = (names.ServerName(name) for name in ("c1", "c2", "n1", "n2"))


def nothing(_plain: Any) -> None:
    return None


def base(change: Change = nothing) -> model.Document:
    """Two sites of two servers each; web1 runs on n1, store1 (stateful) on n1, g1 on n2."""

    def wider(plain: Any) -> None:
        plain["servers"] |= {
            "c2": {"interfaces": {"lan": "10.1.0.12"}},
            "n2": {"interfaces": {"lan": "10.2.0.12"}},
        }
        plain["roles"]["store1"] = {"type": "process", "params": {"command": ["db"], "stateful": True}}
        plain["roles"]["g1"] = {"type": "greeter", "id": 7, "params": {"port": 9000}}
        plain["structure"]["central"]["c2"] = []
        plain["structure"]["north"]["n1"].append("store1")
        plain["structure"]["north"]["n2"] = ["g1"]

    plain = builders.written(builders.modify(wider))
    change(plain)
    return builders.document(**plain)


def plan(change: Change, **world: Any) -> transition.Plan:
    """From the base to the base after a change."""
    live = [
        transition.DocumentInUse(names.Version(1, 1), base(), frozenset({C1, C2, N1, N2}), world.pop("attached", {}))
    ]
    return transition.plan(live, base(change), builders.CATALOGUE, **{"today": TODAY, **world})


def move(role: str, old: str, new: str) -> Change:
    """`move("g1", "north.n2", "north.n1")`."""

    def change(plain: Any) -> None:
        for place, act in ((old, list.remove), (new, list.append)):
            site, server = place.split(".")
            act(plain["structure"][site].setdefault(server, []), role)

    return change


def both(*changes: Change) -> Change:
    def change(plain: Any) -> None:
        for one in changes:
            one(plain)

    return change


def another_mic(plain: Any) -> None:
    for number in (2, 3):
        plain["roles"][f"mic{number}"] = {"type": "mic", "order": number}
    plain["servers"]["c3"] = {"interfaces": {"lan": "10.1.0.13"}}
    plain["structure"]["central"] |= {"c2": ["mic2"], "c3": ["mic3"]}


def other_master(plain: Any) -> None:
    plain["sites"]["central"]["type"], plain["sites"]["north"]["type"] = (
        "communication",
        "master_communication",
    )
    move("mic1", "central.c1", "north.n1")(plain)


def renamed_site(plain: Any) -> None:
    plain["sites"]["northern"] = plain["sites"].pop("north")
    plain["structure"]["northern"] = plain["structure"].pop("north")


def other_address(plain: Any) -> None:
    plain["servers"]["n1"]["interfaces"]["lan"] = "10.2.0.99"


def other_control(plain: Any) -> None:
    plain["servers"]["n1"] = {"interfaces": {"lan": "10.2.0.11", "wan": "10.9.0.1"}, "control": "wan"}


def other_master_domain(plain: Any) -> None:
    plain["domains"]["acme2"] = plain["domains"].pop("acme")
    plain["general"]["master_domain"] = "acme2"
    plain["sites"]["central"]["domains"] = ["acme2"]


def server_to_other_site(plain: Any) -> None:
    plain["structure"]["central"]["n2"] = plain["structure"]["north"].pop("n2")
