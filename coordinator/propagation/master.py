"""State machine of the active MIC: serves ICs and ServerShells, tracks convergence, and sends requests to servers.

Everything it serves comes from the store, through `serve`: MIC never accepts an object from a child. A child that
shows a verified target newer than the store's causes one `NeedsRecovery`.
"""

import collections
from collections.abc import Mapping, Sequence

import msgspec

from coordinator import errors, limits, names
from coordinator.config import core_params, expansion, topology
from coordinator.propagation import convergence, mirror, store_signs
from coordinator.propagation.parent import authorization, drain, parked_servers, publisher, requests
from coordinator.propagation.protocol import events, messages, objects, split_acks, versions
from coordinator.propagation.transfer import encoding
from coordinator.trust import signing

_NO_LINK = names.LinkId(0)


class Released(msgspec.Struct, frozen=True):
    """Output: no earlier revision runs on this server any more, so it may be parked."""

    server: names.ServerId


class NewerAdmission(msgspec.Struct, frozen=True):
    """Output: a server shows a newer admission than the store has, which was restored from an older copy."""

    admission: objects.Admission


class NeedsRecovery(msgspec.Struct, frozen=True):
    """Output: a server holds a newer target than the store."""

    version: names.Version
    reason: str


class Drained(msgspec.Struct, frozen=True):
    """Output: every linked server has accepted the newest configuration, or the time is over."""


class Served(msgspec.Struct, frozen=True):
    """The objects that MIC serves, and the servers that must ack them."""

    content: mirror.Content
    expanded: expansion.Expanded
    rollout: names.RolloutId
    asked: Mapping[names.ServerId, convergence.Asked]
    excused: frozenset[names.ServerId] = frozenset()
    """Servers in maintenance."""


class Relay(msgspec.Struct, frozen=True):
    """An IC that is linked."""

    link: names.LinkId
    role: str
    server: names.ServerName
    site: names.SiteName


Output = (
    events.Send
    | events.Authenticated
    | events.Close
    | events.Note
    | requests.Asked
    | requests.Answered
    | Released
    | NewerAdmission
    | NeedsRecovery
    | Drained
)
_Inner = publisher.Output | requests.Output


class _Standing(msgspec.Struct, frozen=True):
    """Whose acks count: those of expelled or revoked servers never do.

    Computed once per change of admissions or revocations, because every row of a roll-up needs it.
    """

    admissions: Mapping[names.ServerId, mirror.SignedAdmission]
    revoked: frozenset[names.ServerId]
    sites: Mapping[names.ServerId, names.SiteName]
    by_site: Mapping[names.SiteName, frozenset[names.ServerId]]
    """Without parked servers."""
    parked: frozenset[names.ServerId]

    @classmethod
    def of(
        cls, admissions: Mapping[names.ServerId, mirror.SignedAdmission], revoked: frozenset[names.ServerId]
    ) -> "_Standing":
        """Compute it from the present admissions and the revoked identities."""
        expelled, parked = objects.AdmissionState.EXPELLED, objects.AdmissionState.PARKED
        there = {server: item.content for server, item in admissions.items() if server not in revoked}
        sites = {server: item.site for server, item in there.items() if item.state is not expelled}
        by_site = collections.defaultdict[names.SiteName, set[names.ServerId]](set)
        for server, site in sites.items():
            by_site[site].add(server)
        waiting = frozenset(server for server, item in there.items() if item.state is parked)
        grouped = {site: frozenset(servers - waiting) for site, servers in by_site.items()}
        return cls(admissions, revoked, sites, grouped, waiting)


class Master:
    """The state machine."""

    def __init__(
        self, cluster: names.ClusterId, server_id: names.ServerId, served: Served, shelf: encoding.BodyCache
    ) -> None:
        self.served = served
        self.shelf = shelf
        self._convergence = convergence.Convergence()
        self._served_at: float | None = None
        """When something was served that `convergence` does not count yet."""
        self.sightings = parked_servers.Sightings()
        self.signs = store_signs.Signs()
        """What servers have seen of the store."""
        self.asks = requests.Asks()
        self.publisher = publisher.Publisher(cluster, server_id, served.content, shelf, self._authorize)
        self._cluster = cluster
        self._drain = drain.Drain()
        self._recovering = False
        self._deaf: dict[names.ServerId, int] = {}
        """Servers whose acks have a used number (after a lost or restored disk), with the boot counter that they must
        exceed.
        """
        self._raising: dict[int, names.ServerId] = {}
        self._raises = 0
        self._keyring = signing.Keyring(cluster, served.content.trust.content)
        self._stood = _Standing.of({}, frozenset())
        self._replaced: dict[tuple[names.ServerName, str], names.SiteName] = {}
        """ICs that an earlier document placed, with their sites. They serve until their server has the active revision,
        because its servers get that through them.
        """

    def _authorize(
        self, peer: names.ServerId, hello: messages.Hello, proof: events.Proof
    ) -> authorization.Verdict:
        facts = self.convergence.facts.get(peer)
        if facts is not None and facts.heard and facts.ack is not None:
            self.publisher.remember(peer, facts.ack.epoch)  # for the boot counter of its welcome
        return authorization.judge(authorization.MIC, self._situation, peer, hello, proof)

    @property
    def _situation(self) -> authorization.Situation:
        return authorization.Situation(
            self.served.content, self._keyring, self.served.expanded, replaced=self._replaced
        )

    def _shown(self, child: publisher.Child) -> tuple[Output, ...]:
        """Where the hello of a server that was let in shows a newer admission than the store has."""
        held = self.served.content.admissions.get(child.peer)
        if held is not None and held.raw == child.hello.admission:
            return ()  # as nearly always
        newest = authorization.admission_of(self._situation, child.peer, child.hello)
        if newest is None or (held is not None and newest is held.content):
            return ()
        return (NewerAdmission(newest),)

    @property
    def deadline(self) -> float:
        """When the next `Tick` is due."""
        others = (self.asks.deadline, self.convergence.deadline, self._drain.deadline)
        return min((self.publisher.deadline, *(d for d in others if d is not None)))

    def serve(self, served: Served, now: float) -> tuple[Output, ...]:
        """Serve what the store has committed."""
        if self._served_at is not None:
            self._count_served(self._served_at)
        content = served.content
        if content.trust.raw != self.served.content.trust.raw:
            self._keyring = signing.Keyring(self._cluster, content.trust.content)
        moved = content.admissions is not self.served.content.admissions
        if served.expanded is not self.served.expanded:
            self._replaced = _replaced(self._replaced, self.served.expanded, served.expanded)
        waited, self.served = _is_temporary(self.served.content), served
        if moved:
            self.sightings.keep(self._standing.parked)
        offers, self._served_at = self.publisher.publish(content), now
        outputs = self._through(offers, now)
        return (*outputs, *self._released()) if waited and not _is_temporary(content) else outputs

    @property
    def convergence(self) -> convergence.Convergence:
        """Who runs what. After something else was served, it is counted when it is needed: the offers go out first."""
        if self._served_at is not None:
            self._count_served(self._served_at)
        return self._convergence

    def _count_served(self, now: float) -> None:
        served, self._served_at = self.served, None
        content, target = served.content, served.content.target
        self._convergence.excuse(served.excused, now)
        self._convergence.expect(None if target is None else target.content)
        self._convergence.activate(served.rollout, content.version, content.digest, served.asked, now)

    def _released(self) -> tuple[Output, ...]:
        """Servers that left during a staged rollout or before a confirmation, and said so then."""
        facts, converged = self.convergence.facts, convergence.Sync.CONVERGED
        leaving = [server for server, asked in self.convergence.asked.items() if asked.leaving]
        return tuple(Released(server) for server in leaving if facts[server].sync is converged)

    def freshen(self, raw: bytes) -> None:
        """A newly signed freshness object; the next heartbeat sends it."""
        self.publisher.freshen(raw)

    def handle(self, event: events.Input, now: float) -> tuple[Output, ...]:
        """Handle events of the children's links, and ticks."""
        outputs: list[Output] = []
        match event:
            case events.Heard(link, messages.Ask() as ask) if self._barred(link, ask):
                outputs.append(requests.refusal(link, ask))
            case events.Heard(link, messages.Ask() as ask) if link in self.publisher.children:
                outputs += self._through(self._received(link, ask), now)
            case events.Heard(link, messages.Answer() as answer) if link in self.publisher.children:
                outputs += self._through(self.asks.answered(link, answer), now)
            case events.Tick():
                self.convergence.tick(now)
                outputs += self._through(self.asks.tick(now), now)
                outputs += self._through(self.publisher.handle(event, now), now)
                outputs += self._raise_boots(now)
            case events.Gone(link):
                outputs += self._through(self.asks.gone(link), now)
                outputs += self._through(self.publisher.handle(event, now), now)
            case _:
                outputs += self._through(self.publisher.handle(event, now), now)
        if self._drain.over(self.publisher.children.values(), self.served.content.version, now):
            outputs.append(Drained())
        return tuple(outputs)

    def _barred(self, link: names.LinkId, ask: messages.Ask) -> bool:
        return link in self.publisher.children and not self.publisher.may_ask(link, ask.verb)

    def answer(
        self, link: names.LinkId, ask_id: int, code: str, data: bytes, now: float
    ) -> tuple[Output, ...]:
        """Answer an `Asked`."""
        return self._through(self.asks.answer(link, ask_id, code, data), now)

    def ask(
        self, number: int, server: names.ServerId, verb: str, data: bytes, now: float
    ) -> tuple[Output, ...]:
        """Send a request to a server, over its own link or its IC's; ends in `Answered(number, ...)`."""
        return self._through(
            self.asks.ask(requests.Owner(None, number), self._way(server), verb, server, data, now), now
        )

    def ask_relay(
        self, number: int, link: names.LinkId, verb: str, now: float, data: bytes = b""
    ) -> tuple[Output, ...]:
        """Send a request to an IC itself; ends as `ask` does."""
        way = link if link in self.publisher.children else None
        return self._through(self.asks.ask(requests.Owner(None, number), way, verb, "", data, now), now)

    @property
    def relays(self) -> tuple[Relay, ...]:
        """Every linked IC, accepted for its site."""
        result = []
        for child in self.publisher.children.values():
            if child.hello.kind is messages.ChildKind.IC:
                site = topology.site_of_ic(self.served.expanded, child.admit.server)
                if site is not None:
                    result.append(Relay(child.link, child.hello.name, child.admit.server, site))
        return tuple(result)

    def drained(self, link: names.LinkId, now: float) -> tuple[Output, ...]:
        """Everything written to that link has been sent."""
        return self._through(self.publisher.drained(link, now), now)

    def drain(self, now: float) -> tuple[Output, ...]:
        """Prepare to stop."""
        self._drain.start(now)
        return self.handle(events.Tick(), now)

    def _received(self, link: names.LinkId, ask: messages.Ask) -> tuple[requests.Output, ...]:
        """Only WS and DC forward people's requests, which may be large, or wait for news."""
        if self.publisher.children[link].hello.kind not in messages.PEOPLE:
            return self.asks.received(link, ask)
        most = versions.requests_accepted(messages.PROTOCOL)
        return self.asks.received(link, ask, most_bytes=limits.ASK_BYTES, most=most)

    def _way(self, server: names.ServerId) -> names.LinkId | None:
        facts = self.convergence.facts.get(server)
        if facts is not None and facts.links:
            return next(reversed(facts.links))
        return self.sightings.way(server)

    def _through(self, inner: tuple[_Inner, ...], now: float) -> tuple[Output, ...]:
        outputs: list[Output] = []
        for answered in inner:
            match answered:
                case publisher.ChildUp(link) | publisher.ChildAck(link) | publisher.ChildRemarked(link):
                    came = isinstance(answered, publisher.ChildUp)
                    outputs += self._child_report(self.publisher.children[link], now, came=came)
                case publisher.ChildDown() | publisher.ChildRefused():
                    self._without_link(answered, now)
                case publisher.ChildRollup(link, rollup):
                    outputs += self._rolled(link, rollup, now)
                case publisher.ChildSign(raw):
                    self.signs.shown(raw, self._keyring)
                case publisher.UpwardOffer(link, offer):
                    outputs += self._offered(offer)
                case publisher.UpwardChunk():
                    pass  # without an effect here
                case requests.Answered(number) if number in self._raising:
                    del self._raising[number]
                case _:
                    outputs.append(answered)
        return tuple(outputs)

    def _child_report(self, child: publisher.Child, now: float, *, came: bool) -> tuple[Output, ...]:
        """What a ServerShell reports over its own link; no other kind of child reports a server. `came`: its link is new."""
        if child.hello.kind is not messages.ChildKind.SHELL:
            return ()
        row = messages.Row(child.peer, True, child.ack, child.remark)
        outputs = self._report_row(child.link, row, now)
        return (*outputs, *self._shown(child)) if came else outputs

    def _without_link(self, child_refused: publisher.ChildDown | publisher.ChildRefused, now: float) -> None:
        if isinstance(child_refused, publisher.ChildDown):
            silent = child_refused.reason == publisher.SILENT
            self.convergence.link_down(
                child_refused.child.link, now, child_refused.child.heard if silent else None
            )
            self.sightings.link_down(child_refused.child.link)
        elif child_refused.kind is messages.ChildKind.SHELL and child_refused.peer in self.convergence.asked:
            self.convergence.row(
                _NO_LINK, messages.Row(child_refused.peer, False, None, child_refused.reason), now
            )

    def _rolled(self, link: names.LinkId, rollup: messages.Rollup, now: float) -> list[Output]:
        """An IC's report counts for the servers of its own site only (I11)."""
        child = self.publisher.children[link]
        site = topology.site_of_ic(self.served.expanded, child.admit.server)
        site = self._replaced.get((child.admit.server, child.hello.name), site)
        if site is None:
            return []
        if rollup.full or self._deaf or self._replaced:  # these need a look at each server
            return self._reported(
                link, site, (*rollup.rows, *split_acks.rows(rollup.groups)), now, full=rollup.full
            )
        outputs = self._reported(link, site, rollup.rows, now)
        own = self._standing.by_site.get(site, frozenset())
        for group in rollup.groups:
            usual = own.issuperset(group.servers)
            left = self.convergence.group(link, group, now) if usual else split_acks.rows([group])
            outputs += self._reported(link, site, left, now)
        return outputs

    def _reported(
        self,
        link: names.LinkId,
        site: names.SiteName,
        told: Sequence[messages.Row],
        now: float,
        *,
        full: bool = False,
    ) -> list[Output]:
        if not (told or full):
            return []
        parked, rows = self._standing.parked, self._believed(told, site)
        self.sightings.rows(link, [row for row in told if row.server in parked], full=full)
        self.convergence.rows(link, full, rows, now)
        return [output for row in rows for output in self._noted(row)]

    def _believed(self, rows: Sequence[messages.Row], site: names.SiteName) -> Sequence[messages.Row]:
        """Rows of the site's servers; of others only the end of a link (a server that was parked meanwhile)."""
        believed: list[messages.Row] = []
        sites = self._standing.sites
        for row in rows:
            if sites.get(row.server) == site:
                believed.append(row)
            elif not row.linked and row.server in self.convergence.facts:
                believed.append(messages.Row(row.server, False, None))
        return believed

    @property
    def _standing(self) -> _Standing:
        admissions, revoked = self.served.content.admissions, self._keyring.revoked
        if self._stood.admissions is not admissions or self._stood.revoked is not revoked:
            self._stood = _Standing.of(admissions, revoked)
        return self._stood

    def _report_row(self, link: names.LinkId, row: messages.Row, now: float) -> tuple[Output, ...]:
        self.convergence.row(link, row, now)
        return self._noted(row)

    def _noted(self, row: messages.Row) -> tuple[Output, ...]:
        """The outputs that follow from a row in the table."""
        request = self.convergence.asked.get(row.server)
        if row.ack is not None:
            self._mind(row.server, row.ack, linked=row.linked)
            if self._replaced and row.ack.version == self.served.content.version:
                self._has_taken(row)
        if request is None or not request.leaving or _is_temporary(self.served.content):
            return ()
        released = self.convergence.facts[row.server].sync is convergence.Sync.CONVERGED
        return (Released(row.server),) if released else ()

    def _has_taken(self, row: messages.Row) -> None:
        """The server of a replaced IC runs the active revision, and has stopped that IC."""
        request = self.convergence.asked.get(row.server)
        if request is not None and row.ack is not None and row.ack.level >= messages.Level.APPLIED:
            for key in [key for key in self._replaced if key[0] == request.name]:
                del self._replaced[key]

    def _mind(self, server: names.ServerId, ack: messages.AckState, *, linked: bool) -> None:
        """Record a server whose ack is ignored because an earlier one had a greater number."""
        known = self.convergence.facts[server].ack
        if known is not None and known is not ack and ack.epoch < known.epoch:
            if linked:
                self._deaf[server] = known.epoch.boot
            return
        self.publisher.remember(server, ack.epoch)
        if linked and self._deaf:  # a relay's memory of an ended link says nothing about the present
            self._deaf.pop(server, None)

    def _raise_boots(self, now: float) -> tuple[Output, ...]:
        """Ask these servers to raise their boot counters; an IC cannot know the numbers of other sites, or those
        before its start.
        """
        outputs: list[Output] = []
        for server, boot in self._deaf.items():
            if server in self._raising.values() or self._way(server) is None:
                continue
            self._raises -= 1  # negative, because `context` numbers its own requests from 1
            self._raising[self._raises] = server
            outputs += self.ask(self._raises, server, requests.RAISE_BOOT, str(boot).encode(), now)
        return tuple(outputs)

    def _offered(self, offer: messages.Offer) -> list[Output]:
        """A child holds newer objects: they are never accepted, but a verified newer target means that the store is
        outdated.
        """
        content = self.served.content
        keyring = self._keyring
        for raw in offer.objects:
            try:
                signed = mirror.verify(raw, keyring)
            except errors.SignatureError:
                continue
            if isinstance(signed, mirror.SignedTrust):
                keyring = signing.Keyring(self._cluster, signed.content)
            if (
                isinstance(signed, mirror.SignedTarget)
                and self._is_newer(signed.content)
                and not self._recovering
            ):
                self._recovering = True
                reason = f"a server has {signed.content.version}, the store {content.version}"
                return [NeedsRecovery(signed.content.version, reason)]
        return []

    def _is_newer(self, target: objects.Target) -> bool:
        return target.serial > self.served.content.numbers.target


def _is_temporary(content: mirror.Content) -> bool:
    """Whether the servers may still go back to another revision: none is parked meanwhile."""
    target = None if content.target is None else content.target.content
    return target is not None and (target.early is not None or target.unconfirmed is not None)


def _replaced(
    before: Mapping[tuple[names.ServerName, str], names.SiteName],
    old: expansion.Expanded,
    new: expansion.Expanded,
) -> dict[tuple[names.ServerName, str], names.SiteName]:
    """The ICs of earlier documents that the new one does not place where they are."""
    result = dict(before)
    for placed in old.by_type.get(core_params.IC, ()):
        if placed.server is not None and placed.site is not None:
            result[placed.server, placed.name] = placed.site
    for placed in new.by_type.get(core_params.IC, ()):
        if placed.server is not None:
            result.pop((placed.server, placed.name), None)
    return result
