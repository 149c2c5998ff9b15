"""Answers about prepared revisions for `fake_mic`."""

from typing import Any

from tiercast.api import base, prepare
from tiercast_core import names

VERSION, BASE, DIGEST = names.Version(1, 43), names.Version(1, 42), "e" * 64
HELD = prepare.Checked("n1", "north", "held")
COMING = prepare.Checked("n2", "north", "coming")
ABSENT = prepare.Checked("n3", "north", "absent")
REFUSED = prepare.Checked(
    "n2",
    "north",
    "refused",
    (prepare.Trouble("web2", "port", "10.2.0.12:8080 cannot be listened at (in use)"),),
)


def view(*servers: prepare.Checked) -> prepare.PreparedView:
    counts = {state: sum(one.state == state for one in servers) for state in prepare.STATES}
    return prepare.PreparedView(VERSION, DIGEST, BASE, counts, servers)


GOOD: dict[str, Any] = {
    base.Verb.PREPARE: prepare.Prepared(VERSION, DIGEST, BASE, unchanged=False, plan_text="plan: start web2\n"),
    base.Verb.WITHDRAW: prepare.Withdrawn(43),
    base.Verb.PREPARED: view(HELD, ABSENT),
}
