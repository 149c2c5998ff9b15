"""Generates the text of a server's systemd unit, without any I/O.

Paths are quoted so that systemd reads them exactly. A path with control characters is rejected, because
systemd.syntax(7) has no notation for them in these settings.
"""

import re

import msgspec

from nodeagent.supervision import control_group
from tiercast import errors
from tiercast.common import limits

MARK = "# Written by `tiercast server install`. Changes belong into `systemctl edit`, which keeps them."
_SERVER = "# Server: "
_PROGRAMS = "# Holds the control groups of the programs. `tiercast server uninstall` removes it."
_HOLDS_CGROUPS = """# systemd keeps the control group of a unit only while the unit has a process.
ExecStart=sleep infinity
Delegate=yes
DelegateSubgroup=idle
OOMPolicy=continue
TasksMax=infinity
"""
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9:_.-]{0,199}")
SUBGROUP_SINCE = 254
"""The first version of systemd with DelegateSubgroup=."""
STOP_S = limits.SERVER_STOP_TIMEOUT_S + 45.0
PROGRAMS_STOP_S = STOP_S + limits.LONG_STOP_S
"""For the companion unit, which stops last, and therefore waits for a program that is still draining."""


class Unit(msgspec.Struct, frozen=True):
    """The settings of a systemd unit that differ from server to server."""

    program: str
    """The absolute path of the `tiercast` command."""
    directory: str
    """The absolute path of the server's directory."""
    user: str
    version: int = 0
    """The version of systemd, or 0 if it is unknown."""
    has_launcher: bool = False
    """Whether `program` is the launcher of a release, whose child process is the server agent."""

    def __post_init__(self) -> None:
        """Raise `UsageError` if a path cannot be written in a unit."""
        for path in (self.program, self.directory):
            if not path.isprintable():
                raise errors.UsageError(
                    f"the path {path!r} cannot be used in a systemd unit, because it contains an unprintable character",
                    hint="use a path that contains only printable characters",
                )
        if re.search(r"""[$"'\\]""", self.program):
            raise errors.UsageError(
                f"systemd cannot run {self.program}, because the path contains a quote, a backslash or a dollar sign",
                hint="install Tiercast in another directory",
            )

    @property
    def has_programs_unit(self) -> bool:
        """Whether the server's programs run in a second systemd unit (the companion unit). That requires root,
        because only root may move processes from one unit to another.
        """
        return self.user == "root" and self.version >= SUBGROUP_SINCE


def name(given: str) -> str:
    """Return the name of the unit file. Raises `UsageError` if the given name is not a valid unit name."""
    bare = given.removesuffix(".service")
    if _NAME.fullmatch(bare) is None:
        hint = "use only letters, digits, ':', '_', '.' and '-', as in tiercast-n1"
        raise errors.UsageError(f"invalid unit name: {given[:80]!r}", hint=hint)
    return f"{bare}.service"


def server_directory(text: str) -> str | None:
    """Return the server directory that a unit refers to, or None if Tiercast did not write the unit."""
    lines = text.splitlines()
    is_ours = len(lines) > 1 and lines[0] == MARK and lines[1].startswith(_SERVER)
    return lines[1].removeprefix(_SERVER) if is_ours else None


def render(unit: Unit) -> str:
    """Return the complete text of the unit file."""
    program, directory = _quote(unit.program), _quote(unit.directory, dollar="$$")
    subgroup = "DelegateSubgroup=servershell\n" if unit.version >= SUBGROUP_SINCE else ""
    programs = f" %N{control_group.PROGRAMS_UNIT_SUFFIX}"
    notify = "NotifyAccess=all\n" if unit.has_launcher else ""
    return f"""{MARK}
{_SERVER}{unit.directory}
[Unit]
Description=Tiercast server in {_escape_percent(unit.directory)}
Wants=network-online.target{programs}
After=network-online.target{programs}
RequiresMountsFor={_quote(unit.directory)}
ConditionPathIsDirectory={_escape_percent(unit.directory)}/identity
StartLimitIntervalSec=0

[Service]
Type=notify
{notify}ExecStart={program} server run --dir {directory}
# A restart leaves the programs running. They are stopped only when the machine shuts down.
ExecStop={program} server stop --on-shutdown --dir {directory}
KillMode=process
User={unit.user}
UMask=0077
Environment=TIERCAST_LOG_FORM=text
Restart=on-failure
RestartSec=2
TimeoutStartSec=300
TimeoutStopSec={STOP_S:.0f}
WatchdogSec=60
# Control groups for the limits of programs.
Delegate=yes
{subgroup}OOMPolicy=continue
LimitNOFILE=65536
TasksMax=infinity

[Install]
WantedBy=multi-user.target
"""


def render_programs_unit(unit: Unit) -> str:
    """Return the text of the companion unit, which stays active while the server agent is stopped, and therefore
    stops the programs at shutdown. If possible, it also holds their cgroups (see
    `nodeagent.supervision.control_group`).
    """
    program, directory = _quote(unit.program), _quote(unit.directory, dollar="$$")
    service = _HOLDS_CGROUPS if unit.has_programs_unit else "Type=oneshot\nRemainAfterExit=yes\n"
    return f"""{MARK}
{_PROGRAMS}
[Unit]
Description=Programs of the Tiercast server in {_escape_percent(unit.directory)}
After=network-online.target
RequiresMountsFor={_quote(unit.directory)}

[Service]
{service}ExecStop=-{program} server stop --on-shutdown --dir {directory}
KillMode=process
User={unit.user}
TimeoutStopSec={PROGRAMS_STOP_S:.0f}
"""


def is_companion_unit_text(text: str) -> bool:
    """Return whether `text` is a companion unit that Tiercast wrote. The companion unit is the systemd unit that
    holds the cgroups of a server's programs.
    """
    return text.splitlines()[:2] == [MARK, _PROGRAMS]


def _escape_percent(path: str) -> str:
    """Escape the `%` characters in a path, which systemd would otherwise read as specifiers."""
    return path.replace("%", "%%")


def _quote(path: str, dollar: str = "$") -> str:
    """Quote one word of a line in the unit file, if the word needs quoting."""
    escaped = _escape_percent(path).replace("\\", "\\\\").replace('"', '\\"').replace("$", dollar)
    return f'"{escaped}"' if re.search(r"[^A-Za-z0-9_./%$:@+-]", escaped) else escaped
