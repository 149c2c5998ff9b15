"""Who runs what: MIC's picture of all servers against one target, from the rows that relays tell.

A server is *asked* if the target's document names it, or an older one does and it has not acked `released`. It is
*reachable* while it has a live link, and, once it had one since the activation, until it has done what was asked (a
link lost before that is `lost`, after `limits.SILENT_S` of grace, in which a child changes its parent). A link that fell
silent before the activation and was noticed later counts as none. It is *ready* if
its greatest ack is what a live link of it tells now, and names this very version and digest at the level wanted. Absent
servers never block.

Laws: an ack for another version or digest never counts; `ready <= reachable <= asked`; rows and link losses in any order
that keeps each link's own order end in the same picture.
Sync words are those of docs/reference/glossary.md; counts are kept as rows come in, so that a row costs the same at ten
servers and at ten thousand.
"""

from collections.abc import Iterable, Mapping, Sequence

from coordinator import limits, names
from coordinator.propagation import expected, server_facts, sync_words
from coordinator.propagation.parent import children
from coordinator.propagation.protocol import messages, objects, split_acks

TWOFOLD_S = 3 * limits.SILENT_S
"""A child that changes its parent has two links until the former parent notices; after this time, they count as two
machines with one identity.
"""


Sync = sync_words.Sync
RolloutState = sync_words.RolloutState
WORST_FIRST = sync_words.WORST_FIRST
Summary = sync_words.Summary
Asked = server_facts.Asked
Seen = server_facts.Seen
Facts = server_facts.Facts
# Members of enumerations under names of their own: every row needs them, and Python 3.11 looks up a member by a call.
_APPLYING, _CONVERGED = Sync.APPLYING, Sync.CONVERGED
_READY, _OK = messages.Level.READY, messages.Outcome.OK
_PROGRESS = (messages.Level.ACCEPTED, messages.Level.APPLIED, _READY)


class Convergence:
    """The state of all servers against one target."""

    def __init__(self) -> None:
        self.facts: dict[names.ServerId, Facts] = {}
        self.asked: dict[names.ServerId, Asked] = {}
        self.version = names.NO_VERSION
        self.digest = names.Digest("")
        self.rollout = names.RolloutId("")
        self.activated = 0.0
        self.converged_at: float | None = None
        self.index = 0
        """Rises with every visible change."""
        self.excused: frozenset[names.ServerId] = frozenset()
        """Servers in maintenance: unless converged, they count as absent, whatever becomes of them."""
        self._counts: dict[Sync, int] = dict.fromkeys(Sync, 0)
        self._reachable = 0
        self._grace: dict[names.ServerId, float] = {}
        self._twofold: dict[names.ServerId, float] = {}
        """Servers with more than one link, and since when."""
        self._twins: set[names.ServerId] = set()
        """Those that are two machines with one identity, or of which a relay reports a link that does not exist."""
        self._by_link: dict[names.LinkId, dict[names.ServerId, Facts]] = {}
        """The servers that have this link among theirs."""
        self.expected = expected.Expected()

    # --- the target ------------------------------------------------------------------------------------------------

    def expect(self, target: objects.Target | None) -> None:
        """Set what the servers run of this target, where that is not the active revision; `activate` follows."""
        before, self.expected = self.expected, expected.Expected(target)
        asked = ((server, item.site) for server, item in self.asked.items())
        for server in self.expected.changed(before, asked):
            facts = self.facts[server]
            facts.latched, facts.done, facts.silent = bool(facts.links), False, False

    def activate(
        self,
        rollout: names.RolloutId,
        version: names.Version,
        digest: names.Digest,
        request: Mapping[names.ServerId, Asked],
        now: float,
    ) -> None:
        """Start another target (or the same again, after a restart): the state of every server is computed anew."""
        same = (version, digest) == (self.version, self.digest)
        placing = names.NO_VERSION if self.version == names.NO_VERSION else version
        self.rollout, self.version, self.digest = rollout, version, digest
        if not same:
            self.activated, self.converged_at = now, None
            self._grace.clear()
        self._ask(request, placing)
        self._recount(now, anew=not same)

    def excuse(self, servers: frozenset[names.ServerId], now: float) -> None:
        """Begin or end the maintenance of servers. One that is still away when it ends is absent, not lost."""
        if servers == self.excused:
            return
        self.excused = servers
        for server in servers & self.facts.keys():
            self._forgive(server, self.facts[server])
        self._recount(now)

    def _forgive(self, server: names.ServerId, facts: Facts) -> None:
        if not facts.links:
            facts.latched = False
            self._grace.pop(server, None)

    def _ask(self, request: Mapping[names.ServerId, Asked], placing: names.Version) -> None:
        """`placing` is the oldest version that a newly asked server can hold, where that is known."""
        if request == self.asked:
            return
        for server, item in request.items():
            facts, before = self.facts.setdefault(server, Facts({})), self.asked.get(server)
            released = facts.ack is not None and facts.ack.level is messages.Level.RELEASED
            placed = not item.leaving and (before is None or (before.leaving and released))
            if placed and facts.oldest == names.NO_VERSION:
                facts.oldest = placing
        self.asked = dict(request)
        for server, facts in self.facts.items():
            facts.asked = self.asked.get(server)

    def seen(self, seen: Mapping[names.ServerId, Seen], now: float, wall: float, before: float = 0.0) -> None:
        """What an earlier MIC committed: the past, never a live link. Who owed it something may still be on the way here.

        `before` is the wall second until which that MIC was in office, as far as this is known.
        """
        for server, item in seen.items():
            facts = self.facts.setdefault(server, Facts({}))
            if facts.ack is None and not facts.links:
                last = max(item.last, before) if item.linked else item.last
                facts.ack, facts.since = item.ack, now - max(0.0, wall - last)
                facts.oldest = item.oldest
                if item.owes and item.owes == self.rollout and server not in self.excused:
                    facts.latched = True
                    self._grace[server] = now + limits.SILENT_S
        self._recount(now, keep_since=True)

    def remember(self, server: names.ServerId, ack: messages.AckState | None, last: float) -> Seen:
        """The state of a server to commit, with `ack` as the stored form of its last ack."""
        facts = self.facts[server]
        owes = server in self.asked and facts.latched and not facts.done and not facts.silent
        owed = self.rollout if owes else names.RolloutId("")
        return Seen(ack, last, owed, facts.oldest, bool(facts.links))

    # --- reports ---------------------------------------------------------------------------------------------------

    def row(self, link: names.LinkId, row: messages.Row, now: float) -> None:
        """Take the state of one server, as the relay behind `link` reports it (or its own, where it is linked
        directly).
        """
        server, ack = row.server, row.ack
        facts = self.facts.get(server)
        if facts is None:
            facts = self.facts[server] = Facts({})
        if ack is not None and facts.is_outdated_by(ack):
            facts.ack, facts.oldest, facts.heard = ack, _oldest(ack, facts.oldest), True
        if row.linked:
            facts.silent = False
            if link not in facts.links:
                self._by_link.setdefault(link, {})[server] = facts
                if facts.links:
                    self._twofold.setdefault(server, now)
            facts.links[link] = None if ack is None else ack.epoch
        elif link in facts.links:
            del facts.links[link]
            self._by_link.get(link, {}).pop(server, None)
            self._untwin(server, facts)
            self._lost(facts, now, now - limits.SILENT_S)  # its IC waits so long before it says this
        facts.remark, facts.refused = (row.remark, "") if row.linked else ("", row.remark)
        self._judge(server, facts, now)

    def rows(self, link: names.LinkId, full: bool, rows: Iterable[messages.Row], now: float) -> None:
        """Take the rows of a roll-up; a full one replaces every link that this relay reported."""
        listed = tuple(rows)
        if full:
            kept = {row.server for row in listed}
            for server in [s for s in self._by_link.get(link, {}) if s not in kept]:
                self._unlink(link, server, now, now)
        for row in listed:
            self.row(link, row, now)

    def group(self, link: names.LinkId, group: messages.Group, now: float) -> Sequence[messages.Row]:
        """Take the acks of those servers that were applying the revision, and still do or run it now; returns the rows
        of the others, for `rows`. Law: the picture is the one that `row` makes of them.
        """
        shared, version, linked = group.shared, self.version, self._by_link.get(link, {})
        right = (shared.version, shared.digest, shared.outcome) == (version, self.digest, _OK)
        if self.expected or not right or shared.level not in _PROGRESS:
            return split_acks.rows([group])
        others, ready = list[messages.Row](), shared.level is _READY
        acks = split_acks.states(shared, group.own)
        for server, facts, ack in zip(group.servers, list(map(linked.get, group.servers)), acks, strict=True):
            if (
                facts is None
                or facts.sync is not _APPLYING
                or facts.ack is None
                or ack.epoch <= facts.ack.epoch
            ):
                others.append(messages.Row(server, True, ack))
                continue
            facts.ack, facts.oldest, facts.heard, facts.remark, facts.refused = ack, version, True, "", ""
            facts.links[link] = ack.epoch
            if ready:
                facts.sync, facts.since, facts.done = _CONVERGED, now, True
            else:
                facts.since = facts.since or now
                self.index += 1
        if ready:
            self._became_ready(len(acks) - len(others), now)
        return others

    def _became_ready(self, servers: int, now: float) -> None:
        if servers:
            self._counts[_APPLYING] -= servers
            self._counts[_CONVERGED] += servers
            self.index += servers - 1
            self._touched(now)

    def link_down(self, link: names.LinkId, now: float, heard: float | None = None) -> None:
        """A relay or a directly linked server is gone, and with it every link that it held.

        `heard`: when it was heard last, where it has fallen silent; a link that was closed was alive until now.
        """
        for server in list(self._by_link.get(link, {})):
            self._unlink(link, server, now, now if heard is None else heard)
        self._by_link.pop(link, None)

    def _unlink(self, link: names.LinkId, server: names.ServerId, now: float, heard: float) -> None:
        facts = self.facts[server]
        facts.links.pop(link, None)
        self._by_link[link].pop(server, None)
        self._untwin(server, facts)
        self._lost(facts, heard, heard)
        self._judge(server, facts, now)

    def _lost(self, facts: Facts, heard: float, ended: float) -> None:
        """A link is gone: `heard` is when it told something last, `ended` the earliest moment at which it may have ended."""
        if not facts.links:
            taken = facts.ack is not None and facts.ack.version == self.version
            facts.since, facts.silent = heard, ended < self.activated and not taken

    def _untwin(self, server: names.ServerId, facts: Facts) -> None:
        if len(facts.links) < 2:
            self._twofold.pop(server, None)
            self._twins.discard(server)

    def tick(self, now: float) -> None:
        """End grace periods, and report servers that have had two links for too long."""
        for server, since in self._twofold.items():
            if now - since > TWOFOLD_S and server not in self._twins:
                self._twins.add(server)
                self.index += 1
        for server in [s for s, until in self._grace.items() if until <= now]:
            self._judge(server, self.facts[server], now)

    @property
    def deadline(self) -> float | None:
        """When the next grace period ends."""
        return min(self._grace.values()) if self._grace else None

    # --- evaluation -------------------------------------------------------------------------------------------------

    def _recount(self, now: float, *, keep_since: bool = False, anew: bool = False) -> None:
        """`anew`: every server has to do what is asked of it once more."""
        counts, reachable = dict.fromkeys(WORST_FIRST, 0), 0
        version, applying, staged, excused = self.version, 0, bool(self.expected), self.excused
        for server, facts in self.facts.items():
            if anew:
                facts.latched, facts.done, facts.silent = bool(facts.links), False, False
            before, wanted, ack = facts.sync, facts.asked, facts.ack
            if (  # the usual case after an activation, with the result that `_sync` has
                not staged
                and server not in excused
                and ack is not None
                and facts.links
                and wanted is not None
                and not wanted.leaving
                and ack.version != version
                and not ack.code
            ):
                if before is not _APPLYING and not keep_since:
                    facts.since = now
                facts.sync, facts.reachable = _APPLYING, True
                applying += 1
                continue
            sync = facts.sync = Sync.PARKED if wanted is None else self._sync(server, facts, wanted, now)
            if not keep_since:
                self._date(facts, before, now)
            facts.reachable = wanted is not None and self._is_reachable(facts)
            if wanted is not None:
                counts[sync] += 1
                reachable += facts.reachable
                if staged:
                    self.expected.count(server, wanted.site, facts)
        counts[_APPLYING] += applying
        self.expected.keep(self.asked)
        self._counts, self._reachable = counts, reachable + applying
        self._touched(now)

    def _judge(self, server: names.ServerId, facts: Facts, now: float) -> None:
        """Compute the state of one server and update the counts."""
        before, was = facts.sync, facts.reachable
        if facts.links:
            facts.latched = True
        elif server in self.excused:
            self._forgive(server, facts)
        elif facts.latched and not facts.done and server not in self._grace and before is not Sync.LOST:
            self._grace[server] = now + limits.SILENT_S
        request = self.asked.get(server)
        sync = facts.sync = Sync.PARKED if request is None else self._sync(server, facts, request, now)
        if self._grace and (facts.links or sync not in sync_words.MOVING):
            self._grace.pop(server, None)
        self._date(facts, before, now)
        facts.reachable = request is not None and self._is_reachable(facts)
        if request is not None:
            if sync is not before:
                self._counts[before] -= 1
                self._counts[sync] += 1
            self._reachable += facts.reachable - was
            if self.expected:
                self.expected.count(server, request.site, facts)
        self._touched(now)

    @staticmethod
    def _date(facts: Facts, before: Sync, now: float) -> None:
        """The age of an absent server counts from when it was heard last, whatever is asked of it meanwhile."""
        counts = bool(facts.links) or facts.sync is Sync.UNKNOWN
        if facts.since == 0.0 or (facts.sync is not before and counts):
            facts.since = now

    def _sync(self, server: names.ServerId, facts: Facts, request: Asked, now: float) -> Sync:
        sync = self._unexcused(server, facts, request, now)
        return Sync.MAINTENANCE if server in self.excused and sync is not Sync.CONVERGED else sync

    def _unexcused(self, server: names.ServerId, facts: Facts, request: Asked, now: float) -> Sync:
        reached = self._reached(facts.ack, leaving=request.leaving)
        if self.expected:
            reached = self._staged(server, facts.ack, request, reached)
        if facts.links:
            if facts.ack is None or facts.ack.epoch not in facts.links.values():
                return (
                    Sync.LEAVING if request.leaving else Sync.APPLYING
                )  # reconnected, and has not sent an ack yet
            facts.done = facts.done or reached is Sync.CONVERGED
            return reached
        if reached is Sync.CONVERGED:
            facts.done = True  # its last ack before the link ended
        if facts.latched and not facts.done:
            until = self._grace.get(server)
            if until is not None and until > now:
                return Sync.LEAVING if request.leaving else Sync.APPLYING
            self._grace.pop(server, None)
            if not facts.silent:
                return Sync.LOST
            facts.latched = False
        return Sync.UNKNOWN if facts.ack is None else Sync.PENDING

    def _staged(
        self, server: names.ServerId, ack: messages.AckState | None, request: Asked, reached: Sync
    ) -> Sync:
        """The state during a staged rollout or before a confirmation; `reached` is that under the active revision."""
        if self.expected.reverted(ack):
            return Sync.REVERTED
        early = self.expected.of(server, request.site, ack)
        if early is None:
            return reached
        if ack is None or (ack.version, ack.digest) != early:
            return Sync.STALE if ack is not None and ack.code == messages.STALE else Sync.APPLYING
        gone = ack.level is messages.Level.RELEASED  # the new revision may no longer contain the server
        return self._progress(ack, messages.Level.RELEASED if gone else messages.Level.READY, Sync.APPLYING)

    def _reached(self, ack: messages.AckState | None, *, leaving: bool) -> Sync:
        """The state that the ack of a linked server proves."""
        moving = Sync.LEAVING if leaving else Sync.APPLYING
        if ack is None or ack.version != self.version or ack.digest != self.digest:
            return Sync.STALE if ack is not None and ack.code == messages.STALE else moving
        return self._progress(ack, messages.Level.RELEASED if leaving else messages.Level.READY, moving)

    @staticmethod
    def _progress(ack: messages.AckState, wanted: messages.Level, moving: Sync) -> Sync:
        """The state that an ack for the expected revision proves."""
        if ack.outcome is messages.Outcome.REFUSED:
            return Sync.STALE
        if ack.outcome is messages.Outcome.FAILED:
            return Sync.FAILED
        if ack.level is wanted:
            return Sync.CONVERGED
        return Sync.HELD if ack.level is messages.Level.HELD else moving

    @staticmethod
    def _is_reachable(facts: Facts) -> bool:
        if facts.sync is Sync.MAINTENANCE:
            return False
        return bool(facts.links) or (facts.latched and not facts.done)

    def _touched(self, now: float) -> None:
        self.index += 1
        if self.converged_at is None and self.asked and self._counts[Sync.CONVERGED] == len(self.asked):
            self.converged_at = now

    # --- results ----------------------------------------------------------------------------------------------------

    @property
    def summary(self) -> Summary:
        """The present counts of the active revision's rollout; the cost does not depend on the number of servers."""
        return self.expected.others(self._counts, self._reachable, len(self.asked))

    def reason(self, server: names.ServerId) -> str:
        """Why a server is not ready, as part of a sentence; remarks of its parent and its own come first."""
        facts = self.facts[server]
        refused = f"refused: {facts.refused}" if facts.refused and not facts.links else ""
        parts = (self.remark(server), self._why(server), refused)
        return "; ".join(part for part in parts if part)

    def remark(self, server: names.ServerId) -> str:
        """Problems with its identity or trust, independent of what it runs; empty where there are none, or without a
        link.
        """
        facts = self.facts[server]
        if not facts.links:
            return ""
        text = facts.ack.detail if facts.ack is not None and _remarks(facts.ack) else ""
        twins = children.TWINS if server in self._twins else ""
        parts = (facts.remark, "" if twins in facts.remark else twins, text)
        return "; ".join(dict.fromkeys(part for part in parts if part))

    def is_good(self, server: names.ServerId) -> bool:
        """Whether it runs what it should, without a remark; every observation needs that of every server."""
        facts = self.facts[server]
        if facts.sync is not _CONVERGED:
            return False
        silent = not (facts.remark or server in self._twins or facts.ack is None or facts.ack.detail)
        return silent or not self.remark(server)

    def remarked(self) -> list[names.ServerId]:
        """Asked servers with a remark; reads three fields of each of 10,000 servers without one."""
        return [
            server
            for server in self.asked
            if (
                (facts := self.facts[server]).remark
                or server in self._twins
                or (facts.ack and facts.ack.detail)
            )
            and self.remark(server)
        ]

    def _why(self, server: names.ServerId) -> str:
        facts = self.facts[server]
        ack = facts.ack
        early = self.expected.of(server, self.asked[server].site, ack) if self.expected else None
        version = self.version if early is None else early[0]
        match facts.sync:
            case Sync.CONVERGED | Sync.PARKED:
                return ""
            case Sync.LOST:
                return "link lost during apply"
            case Sync.UNKNOWN:
                return "nothing heard of it yet"
            case Sync.PENDING:
                return "no link"
            case Sync.REVERTED if ack is not None:
                return ack.detail
            case _ if (
                ack is not None and ack.version == version and (ack.code or ack.detail) and not _remarks(ack)
            ):
                return f"{ack.code}: {ack.detail}" if ack.detail else ack.code
            case _ if ack is None or ack.version != version:
                return "no link, expected back" if not facts.links else "has not taken it yet"
            case _:
                return f"{ack.level.word}, not {'released' if facts.sync is Sync.LEAVING else 'ready'} yet"


def _remarks(ack: messages.AckState) -> bool:
    """Whether code and detail contain more than the progress."""
    return ack.outcome is messages.Outcome.OK and ack.code not in ("", messages.REVERTED)


def _oldest(ack: messages.AckState, before: names.Version) -> names.Version:
    """The oldest version that a server can hold after this ack."""
    if ack.level is messages.Level.RELEASED:
        return names.NO_VERSION
    taken = ack.outcome is messages.Outcome.FAILED or ack.level >= messages.Level.ACCEPTED
    return ack.version if taken and ack.outcome is not messages.Outcome.REFUSED else before
