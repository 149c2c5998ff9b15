"""Defines the requests with which programs acknowledge their settings, and with which users list those programs."""

from typing import Annotated, Literal

import msgspec

from tiercast.api import request_metrics, site_values, staged_changes
from tiercast.common import decoding, limits

REPORT_S = 20.0  # between the reports of a program whose settings do not change
ATTEMPT_S = 5.0  # the longest time for one attempt to report, and again the longest pause after a failed one

REJECTED, CALLBACK_FAILED, WAITING, FAILED = "rejected", "callback_failed", "waiting", "failed"
BASE, DOWN, SILENT, UNKNOWN, CURRENT = "base", "down", "silent", "unknown", "current"
INVALID_SITE = "invalid_site"
STATES = (REJECTED, CALLBACK_FAILED, WAITING, FAILED, BASE, INVALID_SITE, DOWN, SILENT, UNKNOWN, CURRENT)
"""The states of a program, in the order in which they need attention. `Readers` describes and counts each of them."""

FINISHED, STOPPED = "finished", "stopped"
"""The orderly ends of a process: with exit code 0, and by a request from outside while it was healthy."""

USED_NAMES, USED_CHARACTERS = 256, 4096  # in one report
OVERRIDDEN = 16  # keys in one report; those that have changed last come first
OVERRIDDEN_SECRET = -1  # in place of a key's revision
TAKES_SECRETS = "+secrets"  # ends the ID of a client that reads the secrets which the markers of its folder declare
TURN_S = 600.0  # a replica that has vanished during its turn, perhaps because of the values, keeps the turn this long

_Name = Annotated[str, msgspec.Meta(max_length=limits.DETAIL_CHARACTERS)]
_Seconds = Annotated[float, msgspec.Meta(ge=0, le=2**31)]


class SecretsInUse(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The secrets of a process. Only a token with the scope `reveal:PREFIX` may report them."""

    prefix: _Name
    state: _Name
    """The field `state` of the last folder of secrets that the program has accepted or rejected."""
    versions: dict[_Name, Annotated[int, msgspec.Meta(ge=0, lt=2**53)]] | None = None
    """The versions in use, by their names in the folder. Null if they are unknown."""


class UsedKeys(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The keys of a folder that have any effect on a program, by their names in the folder."""

    names: Annotated[tuple[_Name, ...], msgspec.Meta(max_length=USED_NAMES)]
    """A name covers the keys below it too, unless it ends with a slash. Such a folder's keys are listed themselves."""
    prefixes: Annotated[tuple[_Name, ...], msgspec.Meta(max_length=USED_NAMES)] = ()
    """The beginnings of further names."""
    ignores_case: bool = False
    """If so, all names are in lower case."""

    def covers(self, name: str) -> bool:
        name, folder = name.lower() if self.ignores_case else name, ""
        for part in name.split("/"):
            if folder + part in self.names:
                return True
            if (folder := f"{folder}{part}/") not in self.names:
                return name.startswith(self.prefixes)
        return True


class Turn(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """The state of a replica that takes turns with others to restart for new values."""

    name: _Name = ""
    """The name of the replica set. A server agent takes it from the document instead."""
    phase: Literal["idle", "asking", "holding"] = "idle"
    running: _Name = ""
    """A digest of the values with which the program runs. It covers the `state` of secrets, and not their values."""
    wanted: _Name = ""
    """A digest of the newest values."""
    ready_s: _Seconds | None = None
    """If the program is ready, for how long it has been so without interruption."""
    asking_s: _Seconds = 0.0
    """For how long the replica has been asking for a turn."""
    is_trying: bool = False
    """Whether the program runs with the newest values, and would return to others after a failure."""
    is_suspect: bool = False
    """Whether the program has failed with the newest values, and has neither rejected nor proved them since."""
    has_rejected: bool = False
    """Whether the program itself has tried and rejected the newest values."""
    is_worse: bool = False
    """Whether its metrics are the cause of that rejection."""
    is_starting: bool = False
    """Whether the program has been started, and has not been ready since."""
    command: _Name = ""
    """A digest of the command line, unless the user has named the set."""
    replicas: Annotated[int, msgspec.Meta(ge=0, le=2**31)] = 0
    """The field of the same name in the last response, from which a new coordinator learns who is missing."""


class TurnDecision(msgspec.Struct, frozen=True, kw_only=True):
    """The response to a replica that asks for a turn."""

    is_granted: bool = False
    is_rejected: bool = False
    """Whether another replica has rejected the values."""
    reason: str = ""
    """For which replica this one waits. With a grant, it is a warning for the program's log."""
    replicas: int = 0
    """The size of the set, or 0 if it is not known. Of a larger set, only ready replicas and holders count."""


class Ack(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """Reports which settings one process uses. The active coordinator keeps the last report in memory."""

    prefix: str
    id: Annotated[str, msgspec.Meta(min_length=1, max_length=limits.NAME_CHARACTERS)]
    """A random name for the reader. A forked process chooses a new one."""
    number: int = 0
    """Rises with each report of the reader, so that a delayed report cannot replace a later one."""
    host: _Name = ""
    program: _Name = ""
    pid: int = 0
    revision: int = 0
    """The store revision at which the settings in use were read, or 0 if the program has no valid settings."""
    rejected: int = 0
    """If the program has rejected the latest keys that it has read, their store revision."""
    reason: _Name = ""
    closed: bool = False
    """Whether the program has stopped following the folder, or has failed to start."""
    keys: int = 0
    """The number of keys in the folder at `rejected`, or else at `revision`, without those that are named after their
    lease. It tells the coordinator whether a key has been deleted since.
    """
    role: _Name = ""
    """The role that runs the program. Only a server agent reads this field."""
    callback_error: _Name = ""
    """The type of the exception with which the program's last callback for a change has failed. In the last report, it
    is that of the exception with which the process ends.
    """
    postponed: _Name = ""
    """Why the program has not tried the latest keys yet, such as a freeze."""
    secrets: SecretsInUse | None = None
    site: _Name = ""
    """The site at which a client of the coordinator runs, if the client knows it."""
    restarts: bool = False
    """Whether the program is restarted for each change, and can still reject the change within a minute."""
    ready_timeout_s: _Seconds = 0.0
    """How long the program may take to become ready. It is sent only while the latest keys are not confirmed."""
    metrics: request_metrics.Summary | None = None
    turn: Turn | None = None
    staged: int = 0
    """If the program takes its settings while it runs, the revision of a staged change for which it asks for a turn."""
    has_waited: bool = False
    """Whether a coordinator has responded that another process goes first with that change."""
    overridden: Annotated[dict[_Name, int | None], msgspec.Meta(max_length=OVERRIDDEN)] = {}
    """The keys whose variables the program's environment already has. Each comes with the revision at which the program
    has last seen it change, or 0. With null instead, the variable has the key's value anyway. A secret whose
    variable has another value comes with -1.
    """
    end: _Name = ""
    """In the last report, `finished` or `stopped` if the process ends in an orderly way."""
    uses: UsedKeys | None = None
    """Null if any key may have an effect."""
    needs_site: _Name = ""
    """The site of a client of the coordinator that would not start if that site had its own value for a key."""
    ignores_types: bool = False
    """Whether the program cannot see the order of the keys, nor which of them are numbers, booleans or mappings."""

    def for_previous_release(self) -> "Ack":
        """Leave out the fields that release 0.13.0 rejects."""
        turn = self.turn and msgspec.structs.replace(self.turn, is_worse=False)
        return msgspec.structs.replace(
            self, uses=None, needs_site="", ignores_types=False, end="", metrics=None, turn=turn
        )

    @property
    def awaits_turn(self) -> bool:
        is_asking = self.turn is not None and self.turn.phase == "asking" and not self.turn.has_rejected
        return not self.closed and (is_asking or bool(self.staged))


class Acked(msgspec.Struct, frozen=True, kw_only=True):
    next_s: float = REPORT_S
    """When the program should report again if nothing changes."""
    warning: str | msgspec.UnsetType = msgspec.UNSET
    """A text that the program should log once."""
    turn: TurnDecision | msgspec.UnsetType = msgspec.UNSET


class ListReaders(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Lists the programs that read a folder, a part of it or a folder above it. The response is sent as soon as the
    list is complete and no program is waiting, or after `wait_s` seconds.
    """

    prefix: str = ""
    wait_s: float = 0.0
    site: str = ""
    """List only the programs at this site."""


class Reader(msgspec.Struct, frozen=True, kw_only=True):
    """One process, compared with the keys of the folder that it reads. A role without a report has the `pid` 0."""

    prefix: str
    host: str
    program: str
    pid: int
    state: Annotated[str, decoding.open_enum(*STATES)]
    revision: int = 0
    rejected: int = 0
    reason: str = ""
    age_s: float = 0.0
    """The time since the last report."""
    server: str = ""
    """The server whose copy of the keys the program reads. It is empty for a client of the coordinator."""
    site: str = ""
    role: str = ""
    callback_error: str = ""
    postponed: str = ""
    """Why a waiting program has not tried the current keys yet."""
    expires_s: float = 0.0
    """If another process has replaced one that could not start, the time until its rejection becomes `failed`."""
    has_old_secrets: bool = False
    """Whether the program has not read its current secrets yet."""
    account: str = ""
    """The account of a client of the coordinator, or the numeric user ID of a program on a server."""
    restarts: bool = False
    running_s: float = 0.0
    """The time since the first report of this process."""
    role_health: str = ""
    """The health of the program's role, if the role has the type `process`."""
    ready_s: float | None = None
    """If that role is ready, a time for which it has been so without interruption. The agent counts from the first
    listing that has found the role ready.
    """
    awaits_turn: bool = False
    """Whether the program has not tried the current values, because its replicas take turns. If it is `rejected`,
    another replica has rejected the values.
    """
    ready_timeout_s: float = 0.0
    """How long a waiting program may take to become ready after a restart, or 0 if that is not known."""
    failed_ago_s: tuple[float, ...] = ()
    """The times since the program's last failures on this host, oldest first."""
    failure_causes: tuple[str, ...] = ()
    """What is known about the cause of each of these failures, such as an exit code or the type of an exception."""
    replaced_ago_s: tuple[float, ...] = ()
    """The times since the program has last replaced processes on this host without failing, as for recycled workers."""
    metrics: request_metrics.Summary | msgspec.UnsetType = msgspec.UNSET
    """What the program's own metrics show, if they are read."""
    is_unobserved: bool = False
    """Whether only further reports can show that the process still runs, because neither its connection nor a server
    agent would notice its end.
    """
    overridden: tuple[tuple[str, int | None], ...] | msgspec.UnsetType = msgspec.UNSET
    """The keys that an inherited variable overrides, if there are any, as in `Ack`."""
    is_presumed: bool = False
    """Whether the role only has the right to read the folder, and is not known to do so."""
    uses: UsedKeys | msgspec.UnsetType = msgspec.UNSET
    """The keys that have any effect on the program, unless that may be true of all."""
    needs_site: str = ""
    """As in `Ack`."""
    ignores_types: bool | msgspec.UnsetType = msgspec.UNSET
    """True if the program says so, as in `Ack`."""

    def reads(self, key: str) -> bool:
        """Return whether an absolute key may have an effect on the program."""
        return key.startswith(self.prefix) and (not self.uses or self.uses.covers(key.removeprefix(self.prefix)))

    def list_ignored(self, since: int = 0, key: str = "") -> list[str]:
        """Return the keys whose values the program does not get, if they have changed since a revision or are `key`."""
        own = self.overridden or ()
        return [name for name, at in own if at is not None and (at >= since or self.prefix + name == key)]


class Readers(msgspec.Struct, frozen=True, kw_only=True):
    """The counts cover all programs, even if `readers` lists only some of them."""

    revision: int
    """The store revision with whose keys the programs were compared."""
    current: int = 0
    waiting: int = 0
    rejected: int = 0
    silent: int = 0
    readers: tuple[Reader, ...] = ()
    """The programs that are not current come first."""
    collecting_s: float = 0.0
    """After a failover or the restart of an agent, the time until every running program must have reported."""
    overflow: bool = False
    """Whether reports have been dropped because there are too many programs."""
    callback_failed: int = 0
    """The programs that have accepted the current keys, but whose callback has raised an exception."""
    failed: int = 0
    """The programs whose last start has failed with earlier keys, or which another process has replaced."""
    down: int = 0
    """The roles that read the folder, and whose program is not ready and does not report."""
    unknown: int = 0
    """The other roles that may read the folder, but do not report."""
    servers: int | None = None
    """How many servers have listed their programs."""
    waiting_servers: tuple[str, ...] = ()
    """The connected servers that have not listed their programs, or have not stored the current keys."""
    offline_servers: tuple[str, ...] = ()
    offline_sites: tuple[str, ...] = ()
    """The sites whose servers are all in `offline_servers`."""
    base: int = 0
    """The clients of the coordinator at a site with its own values. They read the base, and count in no other state."""
    invalid_sites: dict[str, tuple[site_values.InvalidSites, ...]] = {}
    """For each folder with sections, the sites that do not get its current values. Their servers are not awaited."""
    invalid_site: int = 0
    """The programs at those sites, which count in no other state."""
    staged: tuple[staged_changes.Change, ...] | msgspec.UnsetType = msgspec.UNSET
    """The staged changes that are running or have a problem, in the folders that the caller may read as a whole."""
    folders: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    """With `site`, the folders under the prefix that are published to that site, in sorted order."""
