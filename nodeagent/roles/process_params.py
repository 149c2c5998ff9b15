"""Parameters of the role type `process`, and the checks that need only them; light to import."""

import re
import signal
from collections.abc import Iterator, Mapping
from typing import Annotated, Any, Final, Literal

import msgspec

from coordinator import limits, role
from coordinator.support import units
from nodeagent.roles import command_doubts, durations, placeholders, probe_params

FILE_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._-]{0,99}")
STOP_TIMEOUT_MAX_S = 40.0  # below limits.NODE_STOP_TIMEOUT_S, so that a node has time to end its programs
LEASE_ABOVE_STOP_S = 10.0  # for a few lost renewals before an active program must begin to end
WITH_ACTIVE = ("standby", "synced", "promote")
"""Commands in which `{active}` is replaced."""
START_TIMEOUT_MAX_S = 24 * 3600.0  # a day; a longer start is an error
assert limits.NODE_STOP_TIMEOUT_S > STOP_TIMEOUT_MAX_S

Ready = probe_params.Ready
Text = Annotated[str, msgspec.Meta(min_length=1)]
Words = tuple[Text, ...]
Duration = probe_params.Duration
Mode = Annotated[str, msgspec.Meta(pattern=r"^0?[0-7]{3}$(?!\n)", examples=["0644"])]
Account = Annotated[str, msgspec.Meta(pattern=r"^[A-Za-z0-9_][A-Za-z0-9._-]{0,63}$(?!\n)")]
Size = Annotated[str, msgspec.Meta(pattern=units.SIZE_PATTERN, examples=["512M", "1.5G"])]
IO_PRIORITIES = {"idle": 3 << 13, "low": 2 << 13 | 7, "normal": 0, "high": 2 << 13}
"""Class and level for ioprio_set(2)."""
_WITH_UNITS = (
    *("start_timeout", "stop.timeout", "lease", "limits.memory"),
    *(f"{probe}.{key}" for probe in ("ready", "health") for key in ("after", "interval", "timeout")),
)

SINCE: Final[Mapping[int, tuple[str, ...]]] = {
    2: (
        "applied",
        "check",
        "drift",
        "files.*.mode",
        "files.*.owner",
        "files.*.placeholders",
        "files.*.text",
        "group",
        "health",
        "io_priority",
        "lease",
        "limits",
        "nice",
        "post_stop",
        "pre_start",
        "promote",
        "ready.failures",
        "ready.http",
        "ready.interval",
        "ready.notify",
        "ready.restart_after",
        "ready.timeout",
        "restart",
        "standby",
        "standby_on",
        "start_after",
        "start_timeout",
        "synced",
        "umask",
        "user",
    ),
    4: ("ready.done",),
}
"""The parameters that programs support only from this protocol version of the hop on; all others are supported since
1 (rule D13).
"""


def size_bytes(text: str | None) -> int | None:
    """Parse a size such as `64M`."""
    return None if text is None else units.size_bytes(text)


def signal_number(name: str) -> int:
    """Raises ValueError for a name that the system does not know."""
    try:
        return int(signal.Signals[name])
    except KeyError:
        full = f"SIG{name.strip().upper().removeprefix('SIG')}"
        near = f"; did you mean {full!r}?" if full in signal.Signals.__members__ else ""
        raise ValueError(f"no such signal (got {name!r}){near}") from None


class Stop(role.Params, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """How the program is stopped; after the timeout it is killed with all its processes."""

    signal: str = "SIGTERM"
    timeout: Duration = f"{limits.STOP_TIMEOUT_S:g}s"

    def __post_init__(self) -> None:
        """Raises ValueError."""
        signal_number(self.signal)
        if durations.seconds(self.timeout) > STOP_TIMEOUT_MAX_S:
            raise ValueError(f"stop.timeout is too long (got {self.timeout}, have {STOP_TIMEOUT_MAX_S:g}s)")


class File(role.Params, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A file with attributes besides its text."""

    text: str
    mode: Mode = "0600"
    owner: Account | None = None
    """Default: the program's user."""
    placeholders: bool = True
    """False: words in braces stay unchanged."""


class Limits(role.Params, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Limits for the program with all its processes; `open_files` applies to each process."""

    open_files: Annotated[int, msgspec.Meta(ge=16, le=2**20)] | None = None
    memory: Size | None = None
    cpu: Annotated[str, msgspec.Meta(pattern=r"^[1-9][0-9]{0,5}%$(?!\n)", examples=["150%"])] | None = None
    """`50%` is half of one processor."""


def _described(text: str) -> msgspec.Meta:
    return msgspec.Meta(description=text)


class ProcessParams(role.Params, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Any program; `{files} {state} {server} {address} {role} {site}` are replaced in commands, environment and
    files.
    """

    command: Annotated[
        tuple[str, ...], msgspec.Meta(min_length=1, description="The program and its arguments; no shell.")
    ]
    environment: Annotated[dict[str, str], _described("Variables besides those of Tiercast.")] = (
        msgspec.field(default_factory=dict)
    )
    directory: Annotated[
        str, _described("Absolute working directory; default: the role's own folder, `{state}`.")
    ] = ""
    files: Annotated[
        dict[str, str | File], _described("Files by name, written into the folder that `{files}` names.")
    ] = msgspec.field(default_factory=dict)
    reload: Annotated[
        str | None,
        _described("Signal on which it reloads its files: a change of `files` needs no restart then."),
    ] = None
    ready: Annotated[Ready, _described("When the program is ready.")] = Ready(after="1s")
    stop: Annotated[Stop, _described("How the program is stopped.")] = Stop()
    stateful: Annotated[bool, _described("A move to another server is refused (rules D4, D10).")] = False
    check: Annotated[Words | None, _described("Command that checks new files before they are used.")] = None
    applied: Annotated[Words | None, _described("Command that exits with 0 once a reload is complete.")] = (
        None
    )
    health: Annotated[Ready | None, _described("Probe once it is ready; default: `ready`.")] = None
    start_timeout: Annotated[Duration, _described("From a start or reload until it is ready.")] = "5m"
    restart: Annotated[
        Literal["always", "on-failure", "never"],
        _described("Whether to restart it after an exit that was not requested."),
    ] = "always"
    pre_start: Annotated[Words | None, _described("Command before each start.")] = None
    post_stop: Annotated[Words | None, _described("Command after each end.")] = None
    start_after: Annotated[Words, _described("Roles of the same server that must be ready first.")] = ()
    user: Annotated[
        Account | None, _described("User that runs the program; the server must run as root.")
    ] = None
    group: Annotated[
        Account | None, _described("Group of the program; default: the primary group of `user`.")
    ] = None
    umask: Annotated[Mode, _described("Permissions that its new files do not get.")] = "0077"
    nice: Annotated[int, msgspec.Meta(ge=-20, le=19, description="Its priority; 19 is the lowest.")] = 0
    io_priority: Annotated[
        Literal["idle", "low", "normal", "high"], _described("I/O priority, as in ionice(1).")
    ] = "normal"
    limits: Annotated[Limits, _described("What it may use.")] = Limits()
    drift: Annotated[
        Literal["report", "repair"], _described("What to do with `files` that were modified on the server.")
    ] = "report"

    standby: Annotated[
        Words | None,
        _described(
            "Command that runs in place of `command` while another instance is active; `{active}` is the address of that one."
        ),
    ] = None
    synced: Annotated[
        Words | None, _described("Command that exits with 0 while a standby has all that the active one has.")
    ] = None
    promote: Annotated[
        Words | None,
        _described(
            "Command that makes a running standby active; without it, the program starts anew with `command`."
        ),
    ] = None
    standby_on: Annotated[Text | None, _described("A second server, on which the role runs as standby.")] = (
        None
    )
    lease: Annotated[
        Duration | None,
        _described(
            "How long the active one of a `group` goes on without `mic`, before another takes over; `0s`: for ever. Default: 30s."
        ),
    ] = None

    @property
    def restart_policy(self) -> str:
        """The effective value of `restart`: a program with `ready.done` is never restarted after it has succeeded."""
        return "on-failure" if self.ready.done and self.restart == "always" else self.restart

    @property
    def health_probe(self) -> Ready:
        """The probe that runs once the program is ready."""
        return self.health or self.ready

    def __post_init__(self) -> None:
        """Raises ValueError."""
        if not self.command[0]:
            raise ValueError("the first word of command is empty")
        texts = (
            self.directory,
            *self.environment.values(),
            *(word for one in commands(self) for word in one),
        )
        if any("\0" in text for text in texts):
            raise ValueError("no program can be given the character NUL")
        if self.directory and not self.directory.startswith("/"):
            raise ValueError(
                f"directory is not absolute: write its whole path, such as /srv/web (got {self.directory!r})"
            )
        if self.reload is not None:
            signal_number(self.reload)
        for name in self.files:
            if FILE_NAME.fullmatch(name) is None:
                raise ValueError(
                    f"file name is not a plain name of letters, digits, '.', '_' and '-' (got {name!r})"
                )
        for name in self.environment:
            if not name or "=" in name or "\0" in name:
                raise ValueError(f"not a name for an environment variable (got {name!r})")
        self._check_newer()

    def _check_newer(self) -> None:
        """Stricter checks, for parameters that the first release did not have."""
        for name in ("check", "applied", "pre_start", "post_stop", *WITH_ACTIVE):
            words = getattr(self, name)
            if words is None:
                continue
            if not words:
                raise ValueError(f"{name} is empty")
            known = (*placeholders.NAMES, "active") if name in WITH_ACTIVE else placeholders.NAMES
            for wrong in placeholders.unknown(words):
                if wrong not in known:
                    raise ValueError(
                        f"{name} has {{{wrong}}}, and known are {', '.join(f'{{{n}}}' for n in known)}"
                    )
        if self.health is not None and not self.health.repeats:
            raise ValueError("health takes tcp, exec or http")
        if durations.seconds(self.start_timeout) > START_TIMEOUT_MAX_S:
            raise ValueError(f"start_timeout is too long (got {self.start_timeout}, have 24h)")
        if self.ready.done and (self.health is not None or self.standby is not None):
            raise ValueError("a program with ready.done exits, so it must not have health or standby")
        self._check_standby()

    def _check_standby(self) -> None:
        for name in ("synced", "promote", "standby_on", "lease"):
            if self.standby is None and getattr(self, name) is not None:
                raise ValueError(f"{name} needs standby, the command of an instance that is not active")
        least_s = durations.seconds(self.stop.timeout) + LEASE_ABOVE_STOP_S
        if self.lease is not None and 0 < durations.seconds(self.lease) < least_s:
            raise ValueError(
                f"lease is too short (got {self.lease}, have at least {least_s:g}s: stop.timeout and {LEASE_ABOVE_STOP_S:g}s)"
            )


QUIET = (
    *("check", "applied", "health", "start_timeout", "post_stop", "start_after", "drift"),
    *("standby", "synced", "promote", "standby_on", "lease"),
)
"""Parameters that the program itself does not see."""


def hot(old: role.Params, new: role.Params) -> bool:
    """Whether only `files` changed, and the program reloads them on a signal; or only parameters that it does not
    see.
    """
    assert isinstance(old, ProcessParams)
    assert isinstance(new, ProcessParams)
    seen = msgspec.structs.replace(old, **{name: getattr(new, name) for name in QUIET})
    return seen == new or (new.reload is not None and msgspec.structs.replace(seen, files=new.files) == new)


def changed(old: ProcessParams, new: ProcessParams) -> tuple[str, ...]:
    """Names of the parameters that differ."""
    return tuple(name for name in old.__struct_fields__ if getattr(old, name) != getattr(new, name))


def ports(params: role.Params) -> tuple[int, ...]:
    """The program listens on the port that is probed."""
    assert isinstance(params, ProcessParams)
    probes = (params.ready, params.health)
    return tuple(
        dict.fromkeys(ready.port for ready in probes if ready is not None and ready.port is not None)
    )


def stateful(params: role.Params) -> bool:
    """Only the document says whether a program keeps data; one with a standby does."""
    assert isinstance(params, ProcessParams)
    return params.stateful or params.standby is not None


def patience_s(params: role.Params) -> float:
    """The longest time until it must be ready."""
    assert isinstance(params, ProcessParams)
    return durations.seconds(params.start_timeout)


def commands(params: ProcessParams) -> Iterator[tuple[str, ...]]:
    """All commands that are started for it."""
    probes = [ready.exec for ready in (params.ready, params.health) if ready is not None]
    result = (params.command, *probes, params.check, params.applied, params.pre_start, params.post_stop)
    result += (params.standby, params.synced, params.promote)
    return (item for item in result if item)


def doubts(params: role.Params) -> tuple[role.Doubt, ...]:
    """Probable mistakes in commands, in the environment and in placeholders."""
    assert isinstance(params, ProcessParams)
    known = (
        params.directory or (params.pre_start and "{state}") or ""
    )  # what `pre_start` makes is found there
    return (
        *command_doubts.found(params.command, params.environment, known),
        *_misspelled(params),
    )


def _misspelled(params: ProcessParams) -> tuple[role.Doubt, ...]:
    """Words in braces that may be misspelled placeholders."""
    if not placeholders.unknown(text for _path, text in (*_words(params), *_templates(params))):
        return ()
    found = [
        (path, wrong, placeholders.near(wrong), "")
        for path, text in _words(params)
        for wrong in placeholders.unknown((text,))
    ]
    found += [
        (
            path,
            wrong,
            placeholders.mistyped(wrong),
            "; `placeholders: false` for a file with braces of its own",
        )
        for path, text in _templates(params)
        for wrong in placeholders.unknown((text,))
    ]
    return tuple(
        role.Doubt(
            path, f"{{{wrong}}} is no placeholder and stays as it is", f"did you mean {{{meant}}}?{more}"
        )
        for path, wrong, meant, more in found
        if meant
    )


def _words(params: ProcessParams) -> Iterator[tuple[tuple[str | int, ...], str]]:
    """Those of commands and of the environment, each with its place; `check` and others are held to it by `ProcessParams`."""
    yield from ((("command", index), word) for index, word in enumerate(params.command))
    yield from ((("environment", name), text) for name, text in params.environment.items())
    for name, probe in (("ready", params.ready), ("health", params.health)):
        if probe is not None and probe.exec is not None:
            yield from (((name, "exec", index), word) for index, word in enumerate(probe.exec))


def _templates(params: ProcessParams) -> Iterator[tuple[tuple[str | int, ...], str]]:
    """Files in which placeholders are replaced."""
    for name, file in params.files.items():
        if isinstance(file, str):
            yield ("files", name), file
        elif file.placeholders:
            yield ("files", name, "text"), file.text


def newer(params: Mapping[str, Any], protocol: int) -> tuple[str, ...]:
    """Those of the given parameters that a program with this protocol version refuses."""
    given = set()
    for name, value in params.items():
        given.add(name)
        for below, inner in value.items() if isinstance(value, Mapping) else ():
            given.add(f"{name}.{below}")
            if name == "files" and isinstance(inner, Mapping):
                given |= {f"files.*.{key}" for key in inner}
    unknown = (name for since, names in SINCE.items() if since > protocol for name in names if name in given)
    return (*unknown, *units.newer_spellings(params, _WITH_UNITS, protocol))
