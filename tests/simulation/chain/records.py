"""Everything that the checker knows: what the operator requested, what happened to the machines, and what the programs
experienced. Times are the kernel's seconds, and `wall` is the time of day.
"""

import collections
import copy
import math
import re

import msgspec

DELAYS, ROLLBACK_TARGET = "the check of delays between applications", "the check of a rollback's target"
"""The checks that can judge only some situations; see `Records.can_check`."""


class BrokenPromiseError(Exception):
    """The product has not kept a promise of docs/reference/promises.md."""

    def __init__(self, promise, problem):
        super().__init__(f"{promise}: {problem}")
        self.promise = promise


class Outcome(msgspec.Struct):
    promise: str = ""
    """The ID of the broken promise, `story` for an unmet expectation of a story, `crash` for an exception in the
    product, or `error` for one in the simulation.
    """
    problem: str = ""
    digest: str = ""
    """Of the whole story. It is the same in every run of a scenario."""
    steps: int = 0
    """How many steps had begun."""
    simulated_s: float = 0.0
    cpu_s: float = 0.0
    scenario: str = ""
    """The chain and the steps that had begun, as text."""
    exemptions: dict[str, int] = {}
    checks: dict[str, int] = {}


class Request(msgspec.Struct, eq=False, kw_only=True):
    """A command that changes which revision the servers should run."""

    number: int
    kind: str
    """`apply`, `rotate`, `rollback`, `abort`, `prepare`, `restore`, or `release` for a command that only ends the wait
    for a window.
    """
    words: list
    at: float
    document: dict
    programs: dict
    """See `document.programs`. For a rollback or an abort, these are the programs of the operator's own document."""
    is_refused: bool = False
    is_certain: bool = False
    """Whether the command has reported that the change was made."""
    status: int | None = None
    confirmed_at: float = math.inf
    output: str = ""
    forecast: dict | None = None
    parts: dict = {}
    """For each team that the request may concern, the document and the programs as that team sees them."""
    records: Records

    def announces(self, pattern):
        """Return whether the command has printed a phrase. A wrong result passes if the product announces it, so
        each match counts as an exemption.
        """
        return bool(re.search(pattern, self.output)) and self.believe(f'"{pattern}"')

    def believe(self, subject):
        """Count that a check takes the product's word for something about this request, and return True."""
        return self.records.excuse(f"the product's own message: {subject}", self.number)

    def option(self, name):
        """Return the value of an option, or else its default from the document's `rollout` section."""
        if f"--{name}" in self.words:
            rest = self.words[self.words.index(f"--{name}") + 1 :]
            return rest[0] if rest and not rest[0].startswith("--") else True
        if name == "replace":  # the setting has an effect only if the plan says so
            return self.announces("this change replaces") or None
        if name == "auto-revert" and self.announces("this change is reverted"):  # even an urgent pin keeps it
            return True
        is_hurried = "--now" in self.words or "--urgent" in self.words
        if (is_hurried and name != "keep-per") or self.kind not in {"apply", "rotate"}:
            return None
        return self.document.get("rollout", {}).get(name.replace("-", "_"))


class Run(msgspec.Struct, eq=False, kw_only=True):
    """One run of a program, from its start to its exit."""

    role: str
    program: str
    site: str
    server: str
    disk: int
    """Changes when the server's machine is replaced or its files are lost."""
    settings: dict
    started_at: float
    started_wall: float
    previous: Run | None
    """The run of this role before, on the same disk."""
    ready_at: float = math.inf
    stopped_at: float = math.inf
    """When Tiercast instructed the program to stop."""
    stopped_wall: float = 0.0
    ended_at: float = math.inf
    is_active: bool = False
    """For a database, whether this instance accepts writes."""
    activated_at: float = math.inf
    database: str | None = None
    """For a program that uses the database, the server to which its address for the database leads."""
    port: int | None = None
    """For a shop, the port on which it listens. For a sign that calls the shop, the port that it calls."""
    port_server: str = ""
    """The server of the shop to which `port` belongs."""
    is_jammed: bool = False
    """For a printer, whether a `Jam` has made it crash."""

    def serves(self, now):
        return self.ready_at <= now < min(self.stopped_at, self.ended_at)

    def __str__(self):
        settings = ", ".join(f"{name} {value}" for name, value in self.settings.items())
        return f"{self.role} ({settings})"


class Disturbance(msgspec.Struct, eq=False):
    """A fault, or an operator's command that stops programs."""

    kind: str
    """`line` concerns the connection of a whole site. Every other kind concerns one server."""
    site: str
    server: str
    began_at: float
    ended_at: float = math.inf
    error_s: float = 0.0
    """For a `clock`, how far it is ahead."""
    is_worker: bool = False
    """For a `crash`, whether it has hit a worker process rather than a program."""


class Freeze(msgspec.Struct, eq=False):
    site: str
    """Empty for the whole system."""
    began_at: float
    ended_at: float = math.inf
    is_backed_up: bool = False
    lost_at: float = math.inf
    """When the head office was first restored from a backup that lacks the freeze."""


class Steering(msgspec.Struct, eq=False):
    """A `rollout pause`, `resume` or `retry`."""

    how: str
    at: float
    status: int | None = None
    team: str = ""
    """Empty if the command concerns all applications."""
    revision: int = 0
    """The release that the command names, or 0."""


class Jam(msgspec.Struct, eq=False):
    """The printers of a site crash until they get a newer driver."""

    site: str
    driver: int
    began_at: float
    ended_at: float = math.inf


class Records:
    def __init__(self):
        self.program = "shop"
        """The program whose version a release changes. `applications.view` has another one for the signs."""
        self.unrestricted = None
        """In a view of some programs, the records of all programs."""
        self.release_ids = {}
        """The ID under which `tiercast rollout` has first listed each release, by its program and its number."""
        self.requests = []
        self.runs = []
        self.disturbances = []
        self.broken_versions = set()
        self.jams = []
        self.acknowledged = {}
        """For each site, the run of the database that has last acknowledged a write, and all of its writes."""
        self.replicated_at = {}
        """For each site, when a standby last had all writes of the active instance."""
        self.walls = []
        """The kernel's time and the time of day before each move of the calendar."""
        self.overrides = []
        """The server and the time of each `server open-window`."""
        self.sales = []
        """The site, the start and the end of each period in which the shops are busy."""
        self.postponed = []
        """The role and the time of each `restart_when` check that has failed."""
        self.freezes = []
        self.steerings = []
        self.entries = []
        """The acknowledged outbox entries, in the order in which they were sent."""
        self.exemptions = collections.Counter()
        self._exemptions = set()
        self.checks = collections.Counter()

    def excuse(self, limit, case=None):
        """Count a case that a check has passed over because of a limit of its promise, and return True.

        `limit` is the promise's ID and a phrase from its section of docs/reference/limits-of-promises.md. Only
        `Request.believe` passes another text. A check that evaluates the same case repeatedly passes `case`, so that
        the case counts once.
        """
        if case is None or (limit, case) not in self._exemptions:
            self._exemptions.add((limit, case))
            self.exemptions[limit] += 1
        return True

    def can_check(self, check, obstacle):
        """Count an evaluation of a check, and return whether the check is on. An `obstacle` switches it off."""
        self.checks[f"{check} because of {obstacle}" if obstacle else check] += 1
        return not obstacle

    def has_failing_programs(self):
        """Return whether a program has been given a reason to fail, apart from the disturbances."""
        return bool(self.broken_versions or self.jams)

    def accepted(self):
        """Return the requests that may have taken effect."""
        return [request for request in self.requests if not request.is_refused]

    def before(self, moment):
        """Return the records without the requests that were made after a moment."""
        earlier = copy.copy(self)
        earlier.requests = [request for request in self.requests if request.at <= moment]
        return earlier

    def running(self):
        return [run for run in self.runs if run.ended_at == math.inf]

    def disturbed(self, since, *, site=None, server=None, only=None, ignoring=()):
        """Return the disturbances of a site or a server that had not ended by the time `since`."""
        return [
            one
            for one in self.disturbances
            if one.ended_at >= since
            and one.kind not in ignoring
            and (only is None or one.kind in only)
            and site in {None, one.site}
            and server in {None, one.server}
        ]
