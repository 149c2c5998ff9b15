"""The parameters of the role type `process`, and the checks that depend only on those parameters. This module is
cheap to import.
"""

import re
import signal
from collections.abc import Iterator
from typing import Annotated, Literal

import msgspec

from nodeagent.roles import command_warnings, durations, placeholders, probe_params, secret_params
from tiercast import errors
from tiercast.common import limits, units
from tiercast_core import role
from tiercast_core.document import artifact_references, render_check
from tiercast_core.settings import settings_variables

FILE_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._-]{0,99}")
_DATA_DIRECTORY = re.compile(r"(\{state\}(?=/|$)|/)([^{}\0]|\{(role|server|site)\})*")
LEASE_ABOVE_STOP_S = 10.0  # for a few lost renewals before an active program must begin to end
WITH_ACTIVE = ("standby", "synced", "promote", "position")
"""The commands of a program in which the placeholder `{active}` is replaced."""
_SET_BY_ROLE = ("LANG", "LOGNAME", "NOTIFY_SOCKET", "USER")
_HOOKS = ("check", "applied", "pre_start", "post_stop", *WITH_ACTIVE)
SKIPPED_CHECK = ("true",)
"""The value of `applied` for which no command is run."""
DEFAULT_START_TIMEOUT = "5m"
START_TIMEOUT_MAX_S = 24 * 3600.0  # a day; a longer start is an error
GIVE_UP_MAX_S = 7 * 86400.0  # a program that is busy for a week is never idle

Ready = probe_params.Ready
Text = Annotated[str, msgspec.Meta(min_length=1)]
Words = tuple[Text, ...]
Duration = probe_params.Duration
Mode = Annotated[str, msgspec.Meta(pattern=r"^0?[0-7]{3}$(?!\n)", examples=["0644"])]
Account = Annotated[
    str, msgspec.Meta(pattern=r"^[A-Za-z0-9_][A-Za-z0-9._-]{0,63}$(?!\n)", examples=["www-data", "shop"])
]
Name = Annotated[str, msgspec.Meta(pattern=r"^[A-Za-z][A-Za-z0-9_-]{0,79}$(?!\n)", examples=["db1"])]
Size = Annotated[str, msgspec.Meta(pattern=units.SIZE_PATTERN, examples=["512M", "1.5G"])]
IO_PRIORITIES = {"idle": 3 << 13, "low": 2 << 13 | 7, "normal": 0, "high": 2 << 13}
"""The I/O scheduling class and level of each priority, in the format of ioprio_set(2)."""


def size_bytes(text: str | None) -> int | None:
    """Convert a size such as `64M` to a number of bytes. Return None if `text` is None."""
    return None if text is None else units.size_bytes(text)


def signal_number(name: str) -> int:
    """Return the number of a signal. Raises `ValueError` if the system does not know the name."""
    try:
        return int(signal.Signals[name])
    except KeyError:
        full = f"SIG{name.strip().upper().removeprefix('SIG')}"
        suggestion = f"; did you mean {full!r}?" if full in signal.Signals.__members__ else ""
        raise ValueError(f"unknown signal {name!r}{suggestion}") from None


class Stop(role.Params, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """How the program is stopped. After the timeout, the program and all of its child processes are killed."""

    signal: str = "SIGTERM"
    timeout: Duration = f"{limits.STOP_TIMEOUT_S:g}s"
    scope: Literal["all", "main"] | None = None
    """By default and with `all`, child processes get the signal one second after the main process. With `main`, they
    get it only after the main process has exited.
    """
    delay: Duration = "0s"
    """How long the program keeps serving after it has left the list of services, before a planned stop."""

    def __post_init__(self) -> None:
        """Raise `ValueError` if the parameters are invalid."""
        signal_number(self.signal)
        self._check_duration(limits.LONG_STOP_S, "1h")

    def check_timeout_for_failover(self, parameter: str) -> None:
        """Raise `ValueError` if the stop is too long for a program that must stop before another takes over."""
        limit = f"{limits.SHORT_STOP_S:g}s with {parameter}, because a failover waits for the program to stop"
        self._check_duration(limits.SHORT_STOP_S, limit)

    def _check_duration(self, limit_s: float, limit: str) -> None:
        if durations.seconds(self.timeout) > limit_s:
            raise ValueError(f"stop.timeout is too long: {self.timeout} (limit {limit})")
        if durations.seconds(self.delay) + durations.seconds(self.timeout) > limit_s:
            raise ValueError(
                f"stop.delay plus stop.timeout is too long: {self.delay} plus {self.timeout} (limit {limit})"
            )


class RestartWhen(role.Params, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A check with which a running program postpones a planned restart, for example during a sale."""

    exec: Annotated[Words, msgspec.Meta(min_length=1)]
    """The restart waits until this command exits with status 0."""
    give_up: Duration = "1h"
    """The longest time for which the program can postpone a restart."""
    references: bool = False
    """Whether `exec` refers to other roles. The compiler sets this key."""

    def __post_init__(self) -> None:
        """Raise `ValueError` if the parameters are invalid."""
        if not 1 <= durations.seconds(self.give_up) <= GIVE_UP_MAX_S:
            raise ValueError(f"restart_when.give_up must be between 1s and 7d, but it is {self.give_up}")


class File(role.Params, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """One of a program's files, with its text, mode and owner."""

    text: str
    mode: Mode = "0600"
    owner: Account | None = None
    """The user who owns the file. The default is the program's user."""
    placeholders: bool = True
    """If false, placeholders in the text are not replaced."""


class Limits(role.Params, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Resource limits. `memory` and `cpu` apply to the program with all of its processes, `open_files` to each
    process.
    """

    open_files: Annotated[int, msgspec.Meta(ge=16, le=2**20)] | None = None
    memory: Size | None = None
    cpu: Annotated[str, msgspec.Meta(pattern=r"^[1-9][0-9]{0,5}%$(?!\n)", examples=["150%"])] | None = None
    """The CPU limit as a percentage of one processor. For example, `50%` is half of one processor."""


class Sandbox(role.Params, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Restrictions on the program, its hooks and its probes. A server that cannot provide one rejects the role."""

    no_new_privileges: bool = False
    """If true, setuid bits and file capabilities have no effect, as with systemd's `NoNewPrivileges=yes`."""
    private_tmp: bool = False
    """If true, the role has its own `/tmp` and `/var/tmp`, as with systemd's `PrivateTmp=yes`."""
    read_only_system: bool = False
    """If true, the file system is read-only, as with systemd's `ProtectSystem=strict`. The state directory and
    `data_directory` stay writable.
    """

    @property
    def needs_mounts(self) -> bool:
        """Whether the program has its own view of the file system."""
        return self.private_tmp or self.read_only_system


class Voters(role.Params, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Selects the voters of a standby group by server name. In a name, `*` stands for any text."""

    only: Words = ()
    """If set, only these servers may vote."""
    exclude: Words = ()
    """These servers do not vote."""


def _description(text: str) -> msgspec.Meta:
    return msgspec.Meta(description=text)


class ProcessParams(role.Params, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Runs any program. The placeholders `{files}`, `{state}`, `{server}`, `{address}`, `{role}` and `{site}` are
    replaced in commands, environment variables and files.
    """

    command: Annotated[
        tuple[str, ...],
        msgspec.Meta(
            min_length=1,
            description=(
                "The program and its arguments. The command does not run in a shell. A bare name is looked up in the "
                "role's `PATH`, and a relative path is resolved against `directory`."
            ),
        ),
    ]
    environment: Annotated[
        dict[str, str],
        _description(
            "Environment variables in addition to `PATH`, `LANG`, `HOME` and the `TIERCAST_` variables. Nothing "
            "is inherited from the server agent."
        ),
    ] = msgspec.field(default_factory=dict)
    directory: Annotated[
        str,
        _description(
            "The working directory and `HOME`, as an absolute path. The default is the role's state directory, "
            "`{state}`."
        ),
    ] = ""
    files: Annotated[
        dict[str, str | File],
        _description(
            "The program's files by name. They are written to the directory `{files}`. Each file is a string or a"
            ' map, whose default `mode` is `"0600"`.'
        ),
    ] = msgspec.field(default_factory=dict)
    artifacts: Annotated[
        dict[str, str],
        _description(
            "Uploaded artifacts, such as `app: shop/2`. `{artifact:app}` is the read-only folder with the files. "
            "This parameter requires `schema: tiercast/2`."
        ),
    ] = msgspec.field(default_factory=dict)
    reload: Annotated[
        str | None,
        _description(
            "The signal that makes the program reload its files. If set, a change of `files` needs no restart. It "
            "requires `applied`."
        ),
    ] = None
    ready: Annotated[
        Ready,
        _description("The probe that determines when the program is ready. The default is `after: 10s`."),
    ] = msgspec.field(default_factory=probe_params.default_ready)
    stop: Annotated[Stop, _description("How the program is stopped.")] = Stop()
    stateful: Annotated[
        bool,
        _description(
            "If true, a change that moves the role to another server is rejected (rules D4 and D10), unless the "
            "role has a `standby`. `data_directory` implies true, unless you write false. The plan warns when a "
            "role stops being stateful."
        ),
    ] = False
    identity: Annotated[
        Name | None,
        _description(
            "The name under which the role's data is stored, in `state/<identity>/`. The default is the role's first "
            "name, which Tiercast keeps through a rename."
        ),
    ] = None
    group_identity: Annotated[
        Annotated[str, msgspec.Meta(min_length=1, max_length=200)] | None,
        _description(
            "The first name of the role's standby group. Tiercast sets this parameter when the group is renamed."
        ),
    ] = None
    check: Annotated[Words | None, _description("A command that validates new files before they are used.")] = None
    applied: Annotated[
        Words | None,
        _description(
            'A command that exits with status 0 once the program has reloaded its files. `["true"]` skips the check.'
        ),
    ] = None
    health: Annotated[
        Ready | None,
        _description(
            "The probe that runs once the program is ready: `tcp`, `exec` or `http`. The default is the `ready` probe."
        ),
    ] = None
    start_timeout: Annotated[
        Duration | msgspec.UnsetType,
        _description(
            "How long the program may take to become ready after a start or a reload. The limit is 24h. The default is "
            "5m, or for new `settings` and on a pilot, 30s more than twice the program's longest start."
        ),
    ] = msgspec.UNSET
    restart: Annotated[
        Literal["always", "on-failure", "never"],
        _description("Whether the program is restarted after it exits without being asked to."),
    ] = "always"
    restart_when: Annotated[
        RestartWhen | None,
        _description(
            "A check with which the program postpones a planned restart. This parameter requires `schema: tiercast/2`."
        ),
    ] = None
    pre_start: Annotated[Words | None, _description("A command that runs before each start.")] = None
    post_stop: Annotated[Words | None, _description("A command that runs after each exit.")] = None
    start_after: Annotated[
        Words,
        _description(
            "Roles on the same server that must be ready before this program starts. Those roles are "
            "stopped after this program."
        ),
    ] = ()
    user: Annotated[
        Account | None,
        _description(
            "The user that runs the program. It is required if the server agent runs as root and has no "
            "`TIERCAST_DEFAULT_USER`. Any other agent can run programs only as its own user."
        ),
    ] = None
    group: Annotated[
        Account | None,
        _description("The group that runs the program. The default is the primary group of `user`."),
    ] = None
    umask: Annotated[Mode, _description("The file mode creation mask of the program.")] = "0077"
    nice: Annotated[
        int,
        msgspec.Meta(ge=-20, le=19, description="The CPU scheduling priority, from -20 (highest) to 19 (lowest)."),
    ] = 0
    io_priority: Annotated[
        Literal["idle", "low", "normal", "high"], _description("The disk I/O priority, as in ionice(1).")
    ] = "normal"
    limits: Annotated[Limits, _description("Limits on the program's memory, CPU time and open files.")] = Limits()
    drift: Annotated[
        Literal["report", "repair"],
        _description("Whether `files` that were modified on the server are reported or restored."),
    ] = "report"
    secrets: Annotated[
        dict[str, secret_params.Secret],
        _description(
            "The program's secrets by key. `{secret:KEY}` is the path of a file with the value, and "
            "`{secret_value:KEY}` is the value itself, in `files` and `environment`. This parameter "
            "requires `schema: tiercast/2`."
        ),
    ] = msgspec.field(default_factory=dict)
    keys: Annotated[
        tuple[Annotated[str, msgspec.Meta(min_length=1, max_length=200)], ...],
        _description(
            "The prefixes under which a program with its own `user` may read published keys, and write reported keys "
            "and outbox entries. This parameter requires `schema: tiercast/2`."
        ),
    ] = ()

    standby: Annotated[
        Words | None,
        _description(
            "The command that runs instead of `command` while another instance is active. `{active}` is the address "
            "of the active instance."
        ),
    ] = None
    synced: Annotated[
        Words | None,
        _description("A command that exits with status 0 while the standby has all the data of the active instance."),
    ] = None
    promote: Annotated[
        Words | None,
        _description(
            "A command that makes a running standby active. Without this command, the program is "
            "restarted with `command`."
        ),
    ] = None
    position: Annotated[
        Words | None,
        _description(
            "A command that prints the replication position of a running standby, or of an active instance after it "
            "has stopped. A switchover or move completes only if the standby has reached the old instance's position."
        ),
    ] = None
    standby_on: Annotated[Text | None, _description("A second server, on which the role runs as a standby.")] = None
    lease: Annotated[
        Duration | None,
        _description(
            "The failover lease: how long the active instance of a `group` keeps running without contact with a "
            "majority of the group's voters, before another instance takes over. `0s` means indefinitely. The "
            "default is `stop.timeout` plus 20s, but at least 30s."
        ),
    ] = None
    voters: Annotated[
        Voters | None,
        _description(
            "Which servers of the site vote on the lease of a `group`, besides the servers of its instances. By "
            "default, up to five servers of the site vote."
        ),
    ] = None
    data_directory: Annotated[
        Text | None,
        _description(
            "The folder in which the program keeps its data, such as `{state}/data`. An instance with standbys "
            "keeps a marker there, by which a deleted folder or an old image is recognised. The path is absolute "
            "or begins with `{state}`, and may contain `{role}`, `{server}` and `{site}`."
        ),
    ] = None
    sandbox: Annotated[
        Sandbox | None, _description("Restrictions on the privileges and the file system of the program.")
    ] = None
    settings: Annotated[
        Annotated[str, msgspec.Meta(min_length=1, max_length=200)] | None,
        _description(
            "A published folder, such as `till/`, whose keys the program gets as environment variables. The program is "
            "restarted when they change, and returns to the last good values if it fails. This parameter requires "
            "`schema: tiercast/2`."
        ),
    ] = None
    settings_json: Annotated[
        Annotated[str, msgspec.Meta(min_length=1, max_length=200)] | None,
        _description(
            "The name of one variable, such as `SPRING_APPLICATION_JSON` or `NODE_CONFIG`, in which the program gets "
            "the whole folder of `settings` as a JSON object, instead of a variable for each key."
        ),
    ] = None
    settings_keep_names: Annotated[
        bool,
        _description(
            "Whether each variable of `settings` has the name of its key as it is spelled, without the folder's name, "
            "as in a `.env` file. Whoever writes the folder can then set almost any variable."
        ),
    ] = False
    settings_turns: Annotated[
        bool | None,
        _description(
            "Whether the role's replicas at a site take turns to restart for a change of `settings`, so that one of "
            "them stays ready. They do unless it is `false`."
        ),
    ] = None
    metrics: Annotated[
        probe_params.Metrics | None,
        _description(
            "Where the program serves its Prometheus metrics, such as `{port: 8080}`. A release or a change of "
            "`settings` is then rejected if it makes requests fail or slows them down."
        ),
    ] = None

    @property
    def restart_policy(self) -> str:
        """The restart policy that applies to the program. Whatever `restart` says, a program with `ready.done` is
        not restarted after it has succeeded.
        """
        return "on-failure" if self.ready.done and self.restart == "always" else self.restart

    @property
    def health_probe(self) -> Ready:
        """The probe that runs once the program is ready."""
        return self.health or self.ready

    @property
    def has_probe(self) -> bool:
        """Whether the user has written `ready` or `health`."""
        return self.health is not None or self.ready is not probe_params.default_ready()

    @property
    def start_limit(self) -> str:
        return self.start_timeout or DEFAULT_START_TIMEOUT

    def __post_init__(self) -> None:
        """Raise `ValueError` if the parameters are invalid."""
        if not self.command[0]:
            raise ValueError("the program name (the first item of command) must not be empty")
        texts = (
            self.directory,
            *self.environment.values(),
            *(word for command in commands(self) for word in command),
        )
        if any("\0" in text for text in texts):
            raise ValueError(
                "a command, an environment variable or the working directory contains a NUL character, "
                "which is not allowed"
            )
        artifact_references.validate_parameter(self.artifacts)
        if self.directory and not self.directory.startswith(("/", *(f"{{artifact:{key}}}" for key in self.artifacts))):
            raise ValueError(f"directory must be an absolute path such as /srv/web, but it is {self.directory!r}")
        if self.reload is not None:
            signal_number(self.reload)
        for name in self.files:
            if FILE_NAME.fullmatch(name) is None:
                raise ValueError(
                    f"invalid file name {name!r}: use at most 100 letters, digits, '.', '_' and '-', and do not begin "
                    "with '.' or '-'"
                )
        for name in self.environment:
            if not name or "=" in name or "\0" in name:
                raise ValueError(f"invalid environment variable name {name!r}: a name must not be empty or contain '='")
        self._validate_newer_params()

    def _validate_newer_params(self) -> None:
        """Validate the parameters that were added after the first release, and raise `ValueError` if one is
        invalid. These parameters have stricter checks than the original ones.
        """
        for name in _HOOKS:
            words = getattr(self, name)
            if words is None:
                continue
            if not words:
                raise ValueError(f"the {name} command must not be empty")
            if name not in WITH_ACTIVE and "active" in placeholders.find_unknown(words):
                raise ValueError(f"{name} contains {{active}}, which is allowed only in {', '.join(WITH_ACTIVE)}")
        if self.health is not None and not self.health.is_repeatable:
            raise ValueError("the health probe must be a tcp, exec or http probe, because it runs repeatedly")
        if durations.seconds(self.start_limit) > START_TIMEOUT_MAX_S:
            raise ValueError(f"start_timeout is too long: {self.start_timeout} (limit 24h)")
        if self.ready.done and (self.health is not None or self.standby is not None):
            raise ValueError(
                "health and standby cannot be combined with ready.done, because ready.done is for a program that exits"
            )
        self._check_standby()
        self._check_settings()
        if self.secrets:
            secret_params.check(self.secrets, self.environment, commands(self))

    def _check_settings(self) -> None:
        if (folder := self.settings) is None:
            for given in ("settings_turns", "settings_json", "settings_keep_names"):
                if getattr(self, given):
                    raise ValueError(f"{given} requires settings, which names the folder")
            return
        if self.settings_keep_names and self.settings_json:
            raise ValueError("settings_keep_names cannot be combined with settings_json, which keeps the names anyway")
        if self.ready.done:
            raise ValueError(
                "settings cannot be combined with ready.done; run a program that exits with `tiercast kv exec --local`"
            )
        if self.standby is not None:
            raise ValueError(
                "settings cannot be combined with standby, because a restart of the active instance needs a failover"
            )
        if not (folder.endswith("/") and folder.isprintable()):
            raise ValueError(f"settings must be a folder with its final slash, such as till/, but it is {folder!r}")
        self._check_variables_of_settings(folder)

    def _check_variables_of_settings(self, folder: str) -> None:
        own = {*self.environment, *(secret.environment for secret in self.secrets.values()), *_SET_BY_ROLE}
        if (name := self.settings_json) is not None and (name in own or name.startswith("TIERCAST_")):
            raise ValueError(f"settings_json must not name a variable that the role itself sets: {name!r}")
        try:
            settings_variables.choose_for_role(folder, name, keeps_names=self.settings_keep_names)
        except errors.UsageError as error:
            if name is not None:
                raise ValueError(f"invalid settings_json: {error.message}") from None
            raise ValueError(
                f"the folder in settings must begin with a letter, because it begins the variables' names: {folder!r}"
            ) from None

    def _check_standby(self) -> None:
        if self.data_directory is not None and _DATA_DIRECTORY.fullmatch(self.data_directory) is None:
            raise ValueError(
                "data_directory must be an absolute path or begin with {state}, and may also contain {role}, {server} "
                f"and {{site}}, but it is {self.data_directory!r}"
            )
        for name in ("synced", "promote", "position", "standby_on", "lease", "voters"):
            if self.standby is None and getattr(self, name) is not None:
                raise ValueError(
                    f"the parameter {name} requires standby, which is not set; "
                    "set standby to the command that an instance runs while it is not active"
                )
        if self.standby is not None:
            self.stop.check_timeout_for_failover("standby")
        least_s = durations.seconds(self.stop.timeout) + LEASE_ABOVE_STOP_S
        if self.lease is not None and 0 < durations.seconds(self.lease) < least_s:
            raise ValueError(
                f"lease is too short: {self.lease} (minimum {least_s:g}s, which is stop.timeout plus "
                f"{LEASE_ABOVE_STOP_S:g}s)"
            )


QUIET = (
    *("check", "applied", "health", "start_timeout", "post_stop", "start_after", "drift", "restart_when"),
    *("settings_turns", "metrics"),
    *("standby", "synced", "promote", "position", "standby_on", "lease", "voters", "data_directory"),
    *("identity", "group_identity"),  # the role host restarts a role that gets other data
)
"""The parameters that affect only how Tiercast manages the program, and that the program itself does not see."""
ROOT_OR_UNSET = frozenset({None, "root", "0"})
"""The values of `user` that mean the same on a server whose agent runs as root without a default user."""


def can_reload(old: role.Params, new: role.Params) -> bool:
    """Return whether a program can switch from the `old` to the `new` parameters without a restart.

    Two kinds of change need no restart:

    - A change that affects only how Tiercast manages the program, such as its health probe.
    - A change of the program's files, including the files of its secrets, if the program has a `reload` signal.
    """
    assert isinstance(old, ProcessParams)
    assert isinstance(new, ProcessParams)
    visible = set(changed_names(old, new)).difference(QUIET)
    if new.sandbox is not None and new.sandbox.needs_mounts and old.data_directory != new.data_directory:
        return False  # the mounts of a running program do not change
    if msgspec.structs.replace(old.stop, delay="0s") == msgspec.structs.replace(new.stop, delay="0s"):
        visible.discard("stop")
    if {old.user, new.user} <= ROOT_OR_UNSET:
        visible.discard("user")  # the role checks whether the server's default user is another one
    if new.reload is not None:
        visible.discard("files")
        if secret_params.differ_in_files_only(old.secrets, new.secrets, new.environment):
            visible.discard("secrets")
    return not visible


def changed_names(old: ProcessParams, new: ProcessParams) -> tuple[str, ...]:
    """Return the names of the parameters that differ."""
    return tuple(name for name in old.__struct_fields__ if getattr(old, name) != getattr(new, name))


def ports(params: role.Params) -> tuple[int, ...]:
    """Return the ports in the program's readiness and health probes. The program is assumed to listen on these
    ports.
    """
    assert isinstance(params, ProcessParams)
    probes = (params.ready, params.health)
    return tuple(dict.fromkeys(probe.port for probe in probes if probe is not None and probe.port is not None))


def is_stateful(params: role.Params) -> bool:
    """Return whether the program keeps data: it is declared `stateful`, or it has a standby."""
    assert isinstance(params, ProcessParams)
    return params.stateful or params.standby is not None


def ready_timeout_s(params: role.Params) -> float:
    """Return how long the program may take to become ready. The limit never ends before the time of `ready.after`."""
    assert isinstance(params, ProcessParams)
    timeout_s, after_s = durations.seconds(params.start_limit), durations.seconds(params.ready.after or "0s")
    return timeout_s if after_s < timeout_s else after_s + timeout_s


def steady_s(params: role.Params) -> float:
    """Return how long the program must stay healthy with new parameters. A handover must not wait for that."""
    assert isinstance(params, ProcessParams)
    return 0.0 if params.standby is not None else probe_params.steady_s(params.ready)


def commands(params: ProcessParams) -> Iterator[tuple[str, ...]]:
    """Yield every command that may be run for the program."""
    probes = [probe.exec for probe in (params.ready, params.health, params.restart_when) if probe is not None]
    result = (params.command, *probes, params.check, params.applied, params.pre_start, params.post_stop)
    result += (params.standby, params.synced, params.promote, params.position)
    return (item for item in result if item)


_UNCHECKED = role.Doubt(
    ("standby",),
    "`standby` requires `synced`, because a standby without the data must not take over",
    'set `synced` to a command that succeeds while the standby is replicating, or to ["true"] if the '
    "program keeps no data",
    rejects_change=True,
)
_UNCONFIRMED = role.Doubt(
    ("reload",),
    "`reload` requires `applied`, because a program may keep its old files after the signal",
    'set `applied` to a command that succeeds once the program uses the new files, or to ["true"] to skip the check; '
    "without `reload`, the program is restarted instead",
    rejects_change=True,
)


def find_warnings(params: role.Params) -> tuple[role.Doubt, ...]:
    """Return warnings about probable mistakes in a program's commands, environment variables and placeholders."""
    assert isinstance(params, ProcessParams)
    directory = params.directory or (params.pre_start and "{state}") or ""  # what `pre_start` makes is found there
    return (
        *command_warnings.for_program(params.command, params.environment, directory),
        *_misspelled_placeholders(params),
        *probe_params.find_warnings("ready", params.ready),
        *probe_params.find_warnings("health", params.health),
        *((_UNCHECKED,) if params.standby is not None and params.synced is None else ()),
        *((_UNCONFIRMED,) if params.reload is not None and params.applied is None else ()),
    )


def _misspelled_placeholders(params: ProcessParams) -> tuple[role.Doubt, ...]:
    """Return warnings for words in braces that look like misspelled placeholders."""
    if not placeholders.find_unknown(text for _path, text in (*_arguments(params), *_file_templates(params))):
        return ()
    candidates = [
        (path, placeholder, placeholders.suggest(placeholder, with_active=path[0] in WITH_ACTIVE), "")
        for path, text in _arguments(params)
        for placeholder in placeholders.find_unknown((text,))
        if not (
            path[0] == "command" and f"{{{placeholder}}}" == render_check.FILE and render_check.is_in(params.command)
        )
    ]
    candidates += [
        (
            path,
            placeholder,
            placeholders.suggest_for_typo(placeholder),
            " If the braces are part of the file's content, set `placeholders: false`",
        )
        for path, text in _file_templates(params)
        for placeholder in placeholders.find_unknown((text,))
    ]
    return tuple(
        role.Doubt(
            path,
            f"{{{placeholder}}} is not a placeholder and is left unchanged",
            f"did you mean {{{suggestion}}}?{more}",
        )
        for path, placeholder, suggestion, more in candidates
        if suggestion not in {"", placeholder}
    )


def _arguments(params: ProcessParams) -> Iterator[tuple[tuple[str | int, ...], str]]:
    """Yield `(parameter path, text)` for each argument of a command, hook or probe, and for each environment value."""
    for name in ("command", *_HOOKS):
        yield from (((name, index), word) for index, word in enumerate(getattr(params, name) or ()))
    yield from ((("environment", name), text) for name, text in params.environment.items())
    for name, probe in (("ready", params.ready), ("health", params.health)):
        if probe is not None and probe.exec is not None:
            yield from (((name, "exec", index), word) for index, word in enumerate(probe.exec))


def _file_templates(params: ProcessParams) -> Iterator[tuple[tuple[str | int, ...], str]]:
    """Yield `(parameter path, text)` for each of the program's files, except for files with `placeholders: false`."""
    for name, file in params.files.items():
        if isinstance(file, str):
            yield ("files", name), file
        elif file.placeholders:
            yield ("files", name, "text"), file.text
