"""Decides whether a server may restart its programs for a change. The module is pure.

`may_restart` is the only implementation of these rules. The server agent, the site relay, the coordinator, the plan
and the status differ only in what they know, which they pass as a `Situation`. `situation` derives the facts that the
signed target and the document supply, and a caller adds only what it observes itself.

Invariants:

- Only a ready replica counts towards `keep`.
- A restart never waits for a replica on its own server, so a set with too few replicas restarts one server at a time.
- A restart waits for an offline replica of its own site, unless its plan has announced the shortfall or it reverts a
  change. It never waits for an offline replica of another site, which probably serves behind a broken line.
- Once a server of a site uses a new version of a shared secret, no window, freeze or halt delays the other users.
"""

import enum
import itertools
import math
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

import msgspec

from tiercast.common import wording
from tiercast_core import names
from tiercast_core.document import maintenance_windows, model, replica_sets, rollout_settings
from tiercast_core.propagation.protocol import objects, restarts

Reason = restarts.Reason
LISTED = 3  # replicas of each kind in a shortfall, so that a set of thousands costs no more than a small one
CLOCK = "the correct time"
"""The subject of a wait for a window that cannot open, because the clock may be wrong."""


class Health(enum.StrEnum):
    """The state of a replica, as far as `keep` is concerned."""

    READY = "ready"
    RESTARTING = "restarting"
    """The replica was ready when its server was allowed to restart, and may stop at any moment."""
    DOWN = "down"
    """The replica is starting or has failed."""
    OFFLINE = "offline"
    """The replica's server is unreachable or in maintenance."""


class Replica(msgspec.Struct, frozen=True):
    """One role of a replica set."""

    role: names.RoleName
    replica_set: str
    server: names.ServerName
    site: names.SiteName
    health: Health
    is_installed: bool = True
    """False if the replica's server has never connected. Such a replica matters only to its own site."""
    is_in_maintenance: bool = False
    is_unassigned: bool = False
    """Whether the replica's server has joined, but is not in the active document."""
    is_paired: bool = False
    """Whether the role has `standby_on`, so that another replica has the same name."""

    def __str__(self) -> str:
        if self.is_unassigned:
            return f"{self.role} on {self.server} (not started yet)"
        if self.is_in_maintenance:
            return f"{self.role} on {self.server} (in maintenance)"
        absence = " (offline)" if self.is_installed else " (not installed)"
        return f"{self.role} on {self.server}{absence if self.health is Health.OFFLINE else ''}"


class Restart(msgspec.Struct, frozen=True):
    """The restart of one server."""

    server: names.ServerName
    site: names.SiteName
    conditions: objects.RestartConditions
    """The conditions, whose `period` is the text of the server's own window rather than `restarts.DOCUMENT`."""
    stops: tuple[tuple[names.RoleName, str], ...] = ()
    """The roles that the restart stops, each with its replica set, as `replica_sets.changing_roles` returns them."""


class Shortfall(msgspec.Struct, frozen=True):
    """A replica set of which a restart would leave fewer than `keep` replicas ready."""

    replica_set: str
    site: str
    """The site within which the replicas are counted, or an empty string for the whole system."""
    remaining: int
    keep: int
    missing: tuple[Replica, ...]
    """Some of the replicas on other servers that are not ready, including the kinds for which a restart waits."""

    def __str__(self) -> str:
        scope = f"{self.replica_set}{self.site and f' at {self.site}'}"
        left = f"only {wording.count(self.remaining, 'working replica')}" if self.remaining else "no working replica"
        return f"leaves {left} of {scope} without {format_replicas(self.missing)}"


class RestartAllowed(msgspec.Struct, frozen=True):
    """The server may restart now."""

    shortfalls: tuple[Shortfall, ...] = ()
    """The sets that the restart leaves short because replicas are offline. A plan must report them."""


class Wait(msgspec.Struct, frozen=True):
    """The server must not restart yet."""

    reason: Reason
    subject: str = ""
    """What the server waits for, such as an artifact, a program or some replicas."""
    until: float = 0.0
    """The Unix time at which the freeze ends or the window opens. It is infinite if the time zone is unknown."""
    shortfall: Shortfall | None = None


class DisruptionBudget:
    """The disruption budget: which replicas are ready, at each site and in the whole system."""

    def __init__(self, replicas: Iterable[Replica] = ()) -> None:
        self._replicas: dict[tuple[names.RoleName, str, str], Replica] = {}
        """The replicas by role and set. The key of a paired replica also has its server, whereas others may move."""
        self._ready = Counter[replica_sets.Key]()
        self._down: dict[replica_sets.Key, list[Replica]] = {}
        self._offline: dict[replica_sets.Key, list[Replica]] = {}
        for replica in replicas:
            self._add(replica)

    def _add(self, replica: Replica) -> None:
        self._replicas[replica.role, replica.replica_set, replica.server if replica.is_paired else ""] = replica
        for key in replica_sets.keys(replica.replica_set, replica.site, ""):
            if replica.health is Health.READY:
                self._ready[key] += 1
            elif replica.is_installed or key[1]:
                missing = self._offline if replica.health is Health.OFFLINE else self._down
                missing.setdefault(key, []).append(replica)

    def _replicas_stopped_by(self, restart: Restart) -> Iterator[Replica]:
        """Yield the replicas that serve until this restart stops them. A role that the budget does not know, because
        the change removes it, is assumed to serve.
        """
        for role, name in restart.stops:
            unknown = Replica(role, name, restart.server, restart.site, Health.RESTARTING)
            replica = self._replicas.get((role, name, restart.server)) or self._replicas.get((role, name, ""), unknown)
            if replica.health is not Health.DOWN:
                yield replica

    def record_allowed_restart(self, restart: Restart) -> None:
        """Record that a restart has been allowed, so that no other restart relies on the replicas that it stops."""
        for replica in list(self._replicas_stopped_by(restart)):
            if replica.health is Health.READY:
                self._ready.subtract(replica_sets.keys(replica.replica_set, replica.site, ""))
                self._add(msgspec.structs.replace(replica, health=Health.RESTARTING))

    def shortfalls(self, restart: Restart) -> Iterator[Shortfall]:
        """Yield the sets in which a restart would leave too few replicas ready while other replicas are missing."""
        owed, stopped = restart.conditions, Counter[replica_sets.Key]()
        for replica in self._replicas_stopped_by(restart):
            for key in replica_sets.keys(replica.replica_set, restart.site, owed.keep_per):
                stopped[key] += replica.health is Health.READY
        for key, count in stopped.items():
            remaining, keep = (
                self._ready[key] - count,
                replica_sets.min_available(key, owed.keep, owed.keep_per),
            )
            if remaining < keep and (missing := self._missing(key, restart)):
                yield Shortfall(*key, remaining, keep, missing)

    def verdict(self, restart: Restart) -> RestartAllowed | Wait:
        """Return whether `keep` allows a restart. `may_restart` checks this last."""
        shortfalls = tuple(self.shortfalls(restart))
        for shortfall in shortfalls:
            if awaited := [replica for replica in shortfall.missing if _is_awaited(replica, restart)]:
                return Wait(Reason.KEEP, format_replicas(awaited), shortfall=shortfall)
        return RestartAllowed(shortfalls)

    def _missing(self, key: replica_sets.Key, restart: Restart) -> tuple[Replica, ...]:
        kinds = (self._down.get(key), self._offline.get((key[0], restart.site)), self._offline.get(key))
        others = ((one for one in kind or () if one.server != restart.server) for kind in kinds)
        return tuple(dict.fromkeys(one for kind in others for one in itertools.islice(kind, LISTED)))


class Situation(msgspec.Struct, frozen=True, kw_only=True):
    """What the caller knows about a server and its replicas. No default delays a restart."""

    wall: float | None = None
    """The Unix time. If it is None, the window is not checked, and a freeze has not ended."""
    zone: str = rollout_settings.UTC
    frozen_until: float = 0.0
    """The end of the freeze that applies to the restart; see `restarts.frozen_until`."""
    is_overtime: bool = False
    """Whether the turns of the site began in the window, and may therefore finish after it has closed."""
    lacks: str = ""
    """An artifact or a secret of the revision that the server has not received yet."""
    is_halted: bool = False
    """Whether a rollout that is paused or has stopped holds the server back."""
    is_queued: bool = False
    """Whether the coordinator makes the server wait for replicas that its site cannot see."""
    ahead: str = ""
    """The servers whose turn comes first and has not ended."""
    busy: str = ""
    """The program that postpones the restart with `restart_when`."""
    budget: DisruptionBudget | None = None
    is_clock_doubtful: bool = False
    """Whether `wall` may be wrong, in which case no window opens."""
    partner: str = ""
    """The server that must get ready for the new version of a shared secret, or must switch to it first."""
    is_following: bool = False
    """Whether another server of the site already uses the new version of a shared secret."""
    is_past_deadline: bool = False
    """Whether the restart reverts an unconfirmed revision, and has waited for the other replicas for long enough."""


def situation(
    restart_policy: objects.RestartPolicy | None,
    owed: objects.RestartConditions,
    server: names.ServerId,
    sites: Sequence[names.SiteName],
    document: model.Document,
    wall: float | None = None,
) -> Situation:
    """Return what the signed target and a document say about a server's restart. `sites` holds the name of the
    server's site in `document`, and then any other name under which the site may be frozen.
    """
    restart_policy = restart_policy or objects.RestartPolicy("")
    return Situation(
        wall=wall,
        zone=rollout_settings.zone_name(document, sites[0]),
        frozen_until=max(restarts.frozen_until(restart_policy, owed, site) for site in sites),
        is_halted=restart_policy.hold.halts(server) and not restarts.overrides_halt(owed),
    )


def may_restart(restart: Restart, situation: Situation) -> RestartAllowed | Wait:
    """Return whether a server may restart now or, if not, the first condition that is not met."""
    if situation.is_past_deadline:
        return RestartAllowed()
    wait = next(unmet_conditions(restart, situation), None)
    return wait or (RestartAllowed() if situation.budget is None else situation.budget.verdict(restart))


def unmet_conditions(restart: Restart, situation: Situation) -> Iterator[Wait]:
    """Yield every condition that a restart does not meet, apart from those of the `budget`."""
    owed, is_free = restart.conditions, situation.is_following
    if not is_free and (wait := _wait_for_time(owed, situation)):
        yield wait
    if situation.lacks:
        yield Wait(Reason.DOWNLOAD, situation.lacks)
    if situation.is_halted and not (is_free or restarts.overrides_halt(owed)):
        yield Wait(Reason.ROLLOUT)
    if situation.is_queued:
        yield Wait(Reason.KEEP)
    if situation.ahead and not is_free:
        yield Wait(Reason.TURN, situation.ahead)
    if situation.busy and not owed.forced:
        yield Wait(Reason.BUSY, situation.busy)
    if situation.partner:
        yield Wait(Reason.SECRET, situation.partner)


def _wait_for_time(owed: objects.RestartConditions, situation: Situation) -> Wait | None:
    if situation.frozen_until and (situation.wall is None or situation.wall < situation.frozen_until):
        return Wait(Reason.FREEZE, until=situation.frozen_until)
    if situation.wall is None or not owed.period or situation.is_overtime:
        return None
    if situation.is_clock_doubtful:
        return Wait(Reason.WINDOW, CLOCK, math.inf)
    window, zone = maintenance_windows.Window.parse(owed.period), rollout_settings.find_zone(situation.zone)
    if zone is None:
        return Wait(Reason.WINDOW, until=math.inf)
    if window.is_open(situation.wall, zone):
        return None
    return Wait(Reason.WINDOW, until=window.next_opening(situation.wall, zone).timestamp())


def _is_awaited(replica: Replica, restart: Restart) -> bool:
    if replica.health is not Health.OFFLINE:
        return True
    return replica.site == restart.site and restarts.awaits_offline_replicas(restart.conditions)


def format_replicas(replicas: Sequence[Replica]) -> str:
    """Name the missing replicas of a shortfall. The list may be incomplete, so the others are not counted."""
    return ", ".join(map(str, replicas[:2])) + (" and others" if replicas[2:] else "")
