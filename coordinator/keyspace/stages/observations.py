"""Describes what is known about the programs of a folder at one moment, and tells programs and processes apart.

A *program* is a role's identity on a server, or else an account and a program name. It stays the same if its role is
renamed, or if its processes or pods are replaced.
"""

import hashlib
import itertools
from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from tiercast.api import readers
from tiercast.common import wording
from tiercast_core.propagation.keys import reader_table

NAME_CHARACTERS: Final = 64
REJECTIONS: Final = frozenset({readers.REJECTED, readers.CALLBACK_FAILED})
REPORTING: Final = REJECTIONS | {readers.CURRENT, readers.WAITING, readers.DOWN}
"""The states of a process that follows the folder, or of a role that should."""


class Role(NamedTuple):
    """What the document says about a role."""

    identity: str
    give_up_s: float = 0.0
    """For how long `restart_when` may postpone a restart."""
    replica_set: str = ""
    restarts: bool = False
    """Whether its program is restarted for new settings."""


class Failure(NamedTuple):
    age_s: float
    cause: str
    fault: bytes
    """A digest that is the same for all failures of one program with this cause."""


class Observation(NamedTuple):
    """What the programs have reported since `requested_at`, which is a monotonic time."""

    requested_at: float
    programs: Sequence[readers.Reader]
    """The processes, and the programs that have failed and have no process."""
    offline: Collection[str] = ()
    """The servers that cannot be asked."""
    incomplete: Collection[str] = ()
    """The other servers that may have more programs."""
    frozen: Collection[str] = ()
    """The frozen sites."""
    is_system_frozen: bool = False
    lacks_clients: bool = False
    """Whether the coordinator may have more clients, because it has just taken over."""
    offline_sites: Collection[str] = ()
    """The sites at which no server answers, or a server that has a reader of the folder does not."""
    invalid_sites: Collection[str] = ()
    """The sites that keep their old values."""
    roles: Mapping[tuple[str, str], Role] = frozendict()
    """The enabled roles of the servers, by the names of the server and the role."""
    collecting_s: float = 0.0
    """For how long a server may still list further programs, because it or the coordinator has just started."""
    ended_clients: Collection[bytes] = ()
    """The clients of the coordinator whose first process has ended with the change."""
    departures: Sequence[reader_table.Departure] = ()
    """How programs have ended on the hosts on which they have no process."""
    stopped: Collection[str] = ()
    """Those of `offline` that have announced their shutdown."""
    rescued: Mapping[str, str] = frozendict()
    """The connected servers that have returned to the earlier values, each with `Trial.rescue`. They count as offline,
    unless the coordinator has asked for that.
    """
    serverless_sites: Collection[str] = ()
    """Those of `offline_sites` that no server has joined."""
    settled_sites: Collection[str] = ()
    """The sites whose programs have had time to start."""

    def role_of(self, one: readers.Reader) -> Role:
        return self.roles.get((one.server, one.role)) or Role(one.role)

    def identify_program(self, one: readers.Reader) -> bytes:
        if one.role:
            return digest(one.server, self.role_of(one).identity)
        return digest(one.server, one.account, one.program)

    def identify_code(self, one: readers.Reader) -> tuple[object, ...]:
        """Return a value that is the same for the replicas of a program, at whichever site they run."""
        if not one.role:
            return one.prefix, bool(one.server), one.account, one.program
        return one.prefix, self.role_of(one).replica_set or self.identify_program(one)

    def identify_process(self, one: readers.Reader) -> bytes:
        return digest_on_host(self.identify_program(one), one)

    def identify_failures(self, one: readers.Reader) -> list[Failure]:
        pairs = zip(one.failed_ago_s, itertools.chain(one.failure_causes, itertools.repeat("")), strict=False)
        return [Failure(age_s, cause, self.identify_fault(one, cause)) for age_s, cause in pairs]

    def identify_fault(self, one: readers.Reader, cause: str) -> bytes:
        return digest("fault", self.identify_program(one).hex(), cause)


def digest(*parts: str) -> bytes:
    return hashlib.sha256(msgspec.msgpack.encode(parts)).digest()[:12]


def digest_on_host(program: bytes, one: readers.Reader) -> bytes:
    return digest(program.hex(), one.host, one.prefix)


def is_job(one: readers.Reader) -> bool:
    """A job proves nothing, because it ends by itself."""
    return bool(one.role and not one.role_health)


def find_uptime_s(one: readers.Reader) -> float:
    return (one.ready_s or 0.0) if one.role else one.running_s


def format_name(one: readers.Reader) -> str:
    return wording.escape_line_breaks((one.role or one.program or "a program")[:NAME_CHARACTERS])


def describe(one: readers.Reader) -> str:
    text = f"{format_name(one)} on {wording.escape_line_breaks(one.host[:NAME_CHARACTERS])}"
    return text if one.server else f"{text} (account {one.account})"
