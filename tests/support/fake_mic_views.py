"""Answers of lists, differences and events for `fake_mic`."""

from typing import Any

import msgspec

from tiercast.api import base, measurements, traces, views
from tiercast_core import names

ACTIVE = names.Version(1, 42)
N1 = base.ServerView(
    "n1",
    "north",
    "converged",
    "ready",
    "r42",
    True,
    "",
    None,
    roles=("web1", "web2"),
    health="healthy",
    progress="current",
    presence="online",
)
N2 = base.ServerView(
    "n2",
    "north",
    "failed",
    "accepted",
    "r41",
    True,
    "role web2 exited with 1",
    42.0,
    roles=("web2",),
    health="failed",
    presence="online",
)
SPARE = base.ServerView("spare1", "", "parked", "none", "", True, "no revision names it", None, presence="online")
EVENTS = (
    views.Event(
        "3.11", "revision", 1_700_000_000.0, ACTIVE, rollout="ro-7", author="admin", message="more web servers"
    ),
    views.Event(
        "3.12", "server", 1_700_000_000.3, ACTIVE, site="north", server="n2", before="converged", now="failed",
        reason="role web2 exited with 1",
    ),
    views.Event(
        "3.13", "site", 1_700_000_000.5, ACTIVE, site="south", counts={"converged": 400, "applying": 100}
    ),
    views.Event(
        "3.14", "rollout", 1_700_000_000.9, ACTIVE, rollout="ro-7", before="running", now="failed", ready=4,
        reachable=5, asked=6,
    ),
)  # fmt: skip
PAST = (
    views.Event(
        "40", "revision", 1_700_000_000.0, ACTIVE, author="admin", message="more web servers",
        changed="start web2",
    ),
    views.Event(
        "41", "rollout", 1_700_000_000.9, ACTIVE, now="failed", reason="ready 4 of reachable 5 of asked 6"
    ),
    views.Event(
        "42", "server", 1_700_000_060.0, ACTIVE, site="north", server="n2", before="failed", now="converged"
    ),
)  # fmt: skip
STAGED_PAST = (
    views.Event(
        "43", "stages", 1_700_000_090.0, names.Version(1, 43), now="begun", reason="stages 1, 10%, rest",
        author="admin",
        message="new pages", changed="restart web (8 roles): params.files.index.html",
    ),
    views.Event("44", "stages", 1_700_000_099.0, names.Version(1, 43), now="stopped", reason="n2 (north): failed"),
)  # fmt: skip
"""Of a rollout in stages."""
CRITICAL_PATH = (
    traces.Step("ic", "icn1", "link", 12.4),
    traces.Step("ic", "icn1", "store", 5.5),
    traces.Step("server", "n2", "link", 3.0),
    traces.Step("server", "n2", "store", 8.1),
    traces.Step("role", "web2", "start", 383.0),
)
TRACED = traces.TraceView(
    rollout="ro-7",
    version=ACTIVE,
    state="converged",
    started=1_700_000_000.0,
    total_ms=451.0,
    critical=(
        traces.Step("mic", "c1", "plan", 35.0),
        traces.Step("mic", "c1", "commit", 4.0),
        *CRITICAL_PATH,
    ),
    sites=(
        traces.SiteTrace("north", 3, 2, 80.0, 412.0, "n2", CRITICAL_PATH),
        traces.SiteTrace("central", 3, 3, 60.5, 77.0, "c3"),
    ),
)
GOOD: dict[str, Any] = {
    base.Verb.DRAFTS: views.DraftsView(
        (base.DraftView("d-7f3a", False, "d" * 64, 2048, "admin", "try", 1_700_000_000.0),)
    ),
    base.Verb.SERVERS: views.ServersView(ACTIVE, (N1, N2, SPARE), ""),
    base.Verb.NODES: views.NodesView(
        ACTIVE,
        3,
        {"ready": 2, "failed": 1},
        (
            views.NodeRow("mic1@10.1.0.11", "c1", "central", "ready", ("mic1",)),
            views.NodeRow("dc1+ws1@10.1.0.11", "c1", "central", "ready", ("dc1", "ws1")),
            views.NodeRow("web2@10.2.0.12", "n2", "north", "failed", ("web2",)),
        ),
        "",
    ),
    base.Verb.ROLES: views.RolesView(
        ACTIVE,
        3,
        {"mic": {"ready": 1}, "process": {"ready": 1, "failed": 1}},
        (
            views.RoleRow("mic1", "mic", "mic1@10.1.0.11", "c1", "central", "ready"),
            views.RoleRow("web1", "process", "web1@10.2.0.11", "n1", "north", "ready"),
            views.RoleRow(
                "web2", "process", "web2@10.2.0.12", "n2", "north", "failed", "exited: exited with 1"
            ),
        ),
        "",
    ),
    base.Verb.DIFF: views.Differs(
        "revision 41", "revision 42", "b" * 64, "d" * 64, False,
        "start   web2 on n2 (north)\n1 to start, 0 to stop, 0 to reload, 0 to restart, 0 to move, 13 unchanged",
        msgspec.Raw(b'{"roles":[{"role":"web2","action":"start"}]}'),
    ),
    base.Verb.EVENTS: views.EventsView("3.14", False, EVENTS),
    base.Verb.PAST_EVENTS: views.PastEventsView(PAST, 0, 1_699_990_000.0),
    base.Verb.TRACE: TRACED,
    base.Verb.METRICS: views.MetricsView(
        (
            measurements.single_label_metric("servers", "Servers by state", "state", {"converged": 3, "failed": 1}),
            measurements.single_label_metric("program_restarts_total", "Restarts", "reason", {"crash": 2}),
        )
    ),
    base.Verb.STATE: views.StateView(
        ACTIVE,
        "active",
        1,
        (views.Deviation("north", "n2", "", "failed", "role web2 exited with 1", 4.5),),
        "",
    ),
}  # fmt: skip
