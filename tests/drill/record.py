"""What the operator has requested and which faults were injected. The checker compares this with what programs saw."""

import collections
import dataclasses
import math
import time


@dataclasses.dataclass
class Period:
    reason: str
    start: float = dataclasses.field(default_factory=time.monotonic)
    end: float = math.inf

    def overlaps(self, start, end):
        return self.start <= end and start <= self.end

    def close(self):
        self.end = min(self.end, time.monotonic())


@dataclasses.dataclass
class Site:
    """The record of one branch. All times are monotonic."""

    releases: list[tuple[float, str]]
    """The releases that the branch may run, in the order in which they were requested."""
    passwords: list[tuple[float, str]]
    closed_windows: list[Period] = dataclasses.field(default_factory=list)
    """While the release that is given as the reason must not start."""
    outages: list[Period] = dataclasses.field(default_factory=list)
    """While all replicas may be down, because of a `fault` or of a `change` without `keep`."""
    losses: list[Period] = dataclasses.field(default_factory=list)
    """While acknowledged writes may be lost, because replication is asynchronous."""
    database_faults: list[Period] = dataclasses.field(default_factory=list)
    """While the database may be down."""


class Record:
    def __init__(self, journals):
        journals.mkdir()
        self.journals = journals
        self.sites = {}
        self.failures = collections.defaultdict(list)
        """For each server, when its programs were interrupted by a fault or on request."""
        self.unreachable = {}
        """Since when each server has been switched off or without a line."""
        self.deadlines = {}
        self.changed = time.monotonic()
        """When the operator last changed what the branches should run."""
        self.violations = []
        self._start = time.monotonic()

    def clock(self, moment=None):
        return f"{(moment or time.monotonic()) - self._start:.1f} s"

    def open(self, branch):
        now = time.monotonic()
        site = self.sites[branch.name] = Site([(now, branch.release)], [(now, branch.password)])
        site.outages.append(Period("change"))
        site.database_faults.append(Period("opening"))

    def starts(self, server):
        """The time, release and password of each start of the server's shop."""
        journal = self.journals / server
        lines = journal.read_text(encoding="utf-8").splitlines() if journal.exists() else []
        return [(float(moment), release, password) for moment, release, password in map(str.split, lines)]

    def sign_starts(self, server):
        """The version of each start of the server's sign."""
        journal = self.journals / f"{server}.signs"
        return journal.read_text(encoding="utf-8").split() if journal.exists() else []

    def interrupt(self, server, *, loses_writes_s=0.0):
        """Note that a server's programs are about to be interrupted."""
        site, now = self.sites[server.rpartition("-")[0]], time.monotonic()
        self.failures[server].append(Period("fault"))
        site.outages.append(Period("fault"))
        site.database_faults.append(Period("fault"))
        if loses_writes_s:
            site.losses.append(Period("fault", now - loses_writes_s, now + 3))

    def lift_windows(self):
        """Note a change without a window, which may also start the changes that were waiting."""
        for site in self.sites.values():
            for window in site.closed_windows:
                window.close()

    def lift_keep(self, names):
        for name in names:
            self.sites[name].outages.append(Period("change"))
