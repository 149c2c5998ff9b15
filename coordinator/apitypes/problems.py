"""Defines the open problems of a system, and the test of a receiver of notifications."""

import msgspec

CRITICAL, WARNING, INFO = "critical", "warning", "info"
SEVERITIES = (CRITICAL, WARNING, INFO)
ROLE, JOB, GROUP, SERVER, SERVER_OFFLINE, SITE_OFFLINE = (
    "role", "job", "group", "server", "server_offline", "site_offline",
)  # fmt: skip
DISK, CLOCK, CERTIFICATE, ROLLOUT, BACKUP, STORE = (
    "disk",
    "clock",
    "certificate",
    "rollout",
    "backup",
    "store",
)
RECEIVER, OUTBOX = "receiver", "outbox"


class OpenProblem(msgspec.Struct, frozen=True):
    """Something that needs an operator's attention."""

    id: str
    """The kind and the subject, as in `role/b001-a/shop`. The ID stays the same if the cause or the
    severity changes.
    """
    kind: str
    severity: str
    """`critical`, `warning` or `info`."""
    summary: str
    cause: str
    """Why the problem exists. The cause may quote the output of a program."""
    command: str
    """The next command to run."""
    site: str = ""
    """The site, or an empty string if the problem concerns the whole system."""
    server: str = ""
    role: str = ""
    since: float = 0.0
    """When the problem began, as Unix time."""
    silenced: bool = False
    """Whether the server or the site is in maintenance."""
    code: str = ""
    """The status code of a role, such as `crash_loop`."""
    applications: tuple[str, ...] = ()
    """The application of the role, job, standby group or release. Only a joint release has several."""


class TestReceiver(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Requests a trial message to a receiver of the active document."""

    receiver: str


class Tested(msgspec.Struct, frozen=True):
    """The result of a trial message."""

    receiver: str
    delivered: bool
    cause: str = ""
    """Why the message was not delivered."""


def rank(problem: OpenProblem) -> tuple[bool, int, bool, float, str]:
    """Return a sort key that puts the worst problems first. Offline sites come last within their severity, so that
    many of them do not hide a failed program.
    """
    severity = SEVERITIES.index(problem.severity) if problem.severity in SEVERITIES else 0
    return problem.silenced, severity, problem.kind == SITE_OFFLINE, problem.since, problem.id
