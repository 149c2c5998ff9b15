"""What the MIC of `tests.support.fake_mic` answers about programs of roles."""

from typing import Any

from tiercast.api import base, bundles, jobs, program_messages, programs, services
from tiercast_core import names

WALL = 1_700_000_000.0
STATE = base.RoleView("web1", "process", "healthy", "ready", "r42", "", "")
DESCRIBED = programs.RoleDescribed(
    role="web1",
    type="process",
    enabled=True,
    server="n1",
    site="north",
    node="web1@10.2.0.11",
    version=names.Version(1, 42),
    state=STATE,
    reason="",
    began=WALL + 70.0,
    restarts={"crash": 1, "change": 2},
    exits=(
        program_messages.Exit(WALL + 69.5, "change", 0, ran_s=60.0, said=("bye",)),
        program_messages.Exit(WALL, "crash", None, "SIGSEGV", 3.2, ("listens at 8080", "fatal: \x1b[31mno memory")),
    ),
)
LINES = (
    program_messages.LogLine(WALL + 0.25, "\x1b[32mlistens\x1b[0m at 8080"),
    program_messages.LogLine(None, "of a former release"),
    program_messages.LogLine(WALL + 1.5, "bell \x07 and \x1b]0;title"),
)
GOOD: dict[str, Any] = {
    base.Verb.ROLE: DESCRIBED,
    base.Verb.LOG: programs.LogView("web1", "n1", LINES, "7.90", more=False, lost=False),
    base.Verb.RESTART: programs.Restarted("web1", "n1"),
    base.Verb.SERVICES: services.ServicesView(
        (services.Service("web1", "web", "n1", "10.1.1.11", 8000, services.READY, "north"),)
    ),
    base.Verb.JOBS: jobs.JobsView((jobs.JobRow("backup", "n1", "north", "0 2 * * *", online=True),)),
    base.Verb.JOB_HISTORY: jobs.JobHistory(
        "backup",
        (jobs.PastRun("0" * 16, "schedule", 1e9, "failed", 2.0, 1, server="n1", last_lines="disk full"),),
    ),
    base.Verb.JOB_START: jobs.RunsView((jobs.RunView("backup", "n1", "north", "0" * 16, "waiting"),)),
    base.Verb.JOB_CANCEL: jobs.RunsView((jobs.RunView("backup", "n1", "north", "0" * 16, jobs.CANCELLED),)),
    base.Verb.JOB_RESULTS: jobs.RunsView((jobs.RunView("backup", "n1", "north", "0" * 16, "succeeded", "", 0),)),
    base.Verb.BUNDLE: bundles.BundleView("north", names.Version(1, 42), ("n1",), b"signed"),
    base.Verb.RECEIPT: bundles.ReceiptView("north", (bundles.Acknowledged("n1", 42, "ready"),)),
    base.Verb.SWITCHOVER: programs.Switching("cache", "redis1", "n1", "redis2", "n2"),
}
