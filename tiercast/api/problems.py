"""Defines the open problems of a system, and the test of a receiver of notifications."""

import msgspec

CRITICAL, WARNING, INFO = "critical", "warning", "info"
SEVERITIES = (CRITICAL, WARNING, INFO)

# The kinds of problems. The table in docs/reference/problems.md is generated from their docstrings.
SITE_OFFLINE = "site_offline"
"""Critical: No server of a site is connected."""
SERVER_OFFLINE = "server_offline"
"""Critical: One server of an online site is not connected."""
ROLE = "role"
"""Critical: A role has failed or is down, or a site's last replica fails its probe.
Warning: A role is degraded, keeps crashing, has fallen back to earlier parameters, is close to a limit, reports
a problem itself, or has a problem with a listener.
"""
JOB = "job"
"""Warning: The last run did not succeed."""
GROUP = "group"
"""Critical: A standby group has no active instance.
Warning: No standby could take over.
"""
SERVER = "server"
"""Critical: A server has failed, without naming a role.
Warning: A server rejects its revision, has been changing for 15 minutes, has a warning about its identity, its
local socket or its listeners, or may be ahead of its site.
"""
ROLLOUT = "rollout"
"""Critical: A rollout has stopped. Or it was reverted automatically, and nobody has applied a document since."""
URGENT_FIX = "urgent_fix"
"""Warning: A site cannot get the urgent change that it owes."""
DISK = "disk"
"""Critical: A disk is full or read-only.
Warning: A disk is nearly full.
"""
CLOCK = "clock"
"""Warning: A clock is wrong by more than a minute."""
OUTBOX = "outbox"
"""Critical: An outbox has no room for an entry of 1 MiB.
Warning: A backlog or an untaken entry is older than 15 minutes, a consumer fails on an entry, or entries are
damaged.
"""
SETTINGS = "settings"
"""Critical: A staged change of settings has failed, and could not go back.
Warning: A staged change has failed, and its folder has not changed since. Or, for a minute, a program has rejected the
settings in an owned folder, or has failed to start with them. In other folders, the severity is `info`.
"""
CERTIFICATE = "certificate"
"""Critical: The certificate of the CA or of a server expires within 7 days.
Warning: The certificate of the CA or of a server expires within 60 days, or your own HTTPS certificate expires
within 14 days.
"""
TOKEN = "token"  # noqa: S105 the name of a kind
"""Critical: A token that is in use expires within a day, or has expired.
Warning: A token that is in use expires within 14 days.
"""
BACKUP = "backup"
"""Warning: The last backup is older than two days, or there is none."""
REDUNDANCY = "redundancy"
"""Warning: There are several coordinators, but only one web role, or only some of them have an `etcd_port`. `lines`
has the YAML to merge into the document.
"""
RECEIVER = "receiver"
"""Warning: The last notification to a receiver was not delivered."""
STORE = "store"
"""Critical: The store needs recovery or reports an alarm, or its members' contents differ.
Warning: A member lags, has not joined or has a slow disk, secrets are lost, the keys use 90% of their quota, etcd uses
80% of its own, or an account, a token, a site, a port or the space for servers' keys is close to a limit.
"""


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
    lines: str = ""
    """The YAML that solves the problem if it is merged into the document, or an empty string."""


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
