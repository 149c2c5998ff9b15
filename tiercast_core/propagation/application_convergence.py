"""Tracks the progress of the servers for single applications, besides their progress as a whole. The module does no
I/O.

The progress of some applications is an ordinary `Convergence`, which receives the part of each ack that describes those
applications. It exists only while somebody reads it, so an application without a release costs nothing.
"""

import dataclasses
from collections.abc import Mapping, Sequence

import msgspec

from tiercast_core import names
from tiercast_core.propagation import convergence
from tiercast_core.propagation.protocol import by_application, messages, objects, split_acks

IDLE_S = 30.0  # longer than a long poll


class Convergence(convergence.Convergence):
    """The progress of whole servers, which passes each input on to the progress of the applications in use."""

    def __init__(self) -> None:
        super().__init__()
        self._target: objects.Target | None = None
        self._parts: dict[frozenset[str], convergence.Convergence] = {}
        self._read: set[frozenset[str]] = set()
        """The parts that were read since the last check for idle ones."""
        self._checked_at = self._now = 0.0

    def for_applications(self, applications: frozenset[str]) -> convergence.Convergence:
        """Return the progress that the servers would have if they ran only these applications."""
        if (part := self._parts.get(applications)) is None:
            part = self._parts[applications] = self._build_for_applications(applications)
        self._read.add(applications)
        return part

    def _build_for_applications(self, applications: frozenset[str]) -> convergence.Convergence:
        part = convergence.Convergence(applications)
        part.expect(self._target)
        part.targets, part.in_maintenance = self.targets, self.in_maintenance
        part._newer_sites = self._newer_sites  # noqa: SLF001 the same class
        part.version, part.digest, part.rollout = self.version, self.digest, self.rollout
        part.activated, part.converged_at = self.activated, self.converged_at
        for server, facts in self.facts.items():
            ack, before = (
                one and by_application.ack_for_applications(one, applications) for one in (facts.ack, facts.before_stop)
            )
            part.facts[server] = dataclasses.replace(
                facts,
                links=dict(facts.links),
                ack=ack,
                before_stop=before,
                oldest=_oldest_application_version(facts.oldest, facts.ack, ack),
            )
        part._grace = dict(self._grace)  # noqa: SLF001 the same class
        part._by_link = {  # noqa: SLF001 the same class
            link: {server: part.facts[server] for server in servers} for link, servers in self._by_link.items()
        }
        part._recount(self._now, keep_since=True)  # noqa: SLF001 the same class
        return part

    def expect(self, target: objects.Target | None) -> None:
        self._target = target
        super().expect(target)
        for part in self._parts.values():
            part.expect(target)

    def activate(
        self,
        rollout: names.RolloutId,
        version: names.Version,
        digest: names.Digest,
        request: Mapping[names.ServerId, convergence.TargetServer],
        now: float,
    ) -> None:
        self._now = now
        super().activate(rollout, version, digest, request, now)
        for part in self._parts.values():
            part.activate(rollout, version, digest, request, now)

    def set_maintenance(self, servers: frozenset[names.ServerId], now: float) -> None:
        super().set_maintenance(servers, now)
        for part in self._parts.values():
            part.set_maintenance(servers, now)

    def spare(self, sites: frozenset[str], now: float) -> None:
        super().spare(sites, now)
        for part in self._parts.values():
            part.spare(sites, now)

    def seen(
        self, seen: Mapping[names.ServerId, convergence.Seen], now: float, wall: float, before: float = 0.0
    ) -> None:
        self._now = now
        self._parts.clear()
        super().seen(seen, now, wall, before)

    def row(self, link: names.LinkId, row: messages.Row, now: float) -> None:
        self._now = now
        super().row(link, row, now)
        for applications, part in self._parts.items():
            is_divided = row.ack is not None and bool(row.ack.applications)
            ack = by_application.ack_for_applications(row.ack, applications) if row.ack and is_divided else row.ack
            part.row(link, msgspec.structs.replace(row, ack=ack) if is_divided else row, now)

    def group(self, link: names.LinkId, group: messages.Group, now: float) -> Sequence[messages.Row]:
        return split_acks.expand_groups_to_rows([group]) if self._parts else super().group(link, group, now)

    def _unlink(self, link: names.LinkId, server: names.ServerId, now: float, last_contact: float) -> None:
        super()._unlink(link, server, now, last_contact)
        for part in self._parts.values():
            part._unlink(link, server, now, last_contact)  # noqa: SLF001 the same class
            if not part._by_link[link]:  # noqa: SLF001 the same class
                del part._by_link[link]  # noqa: SLF001 the same class

    def tick(self, now: float) -> None:
        self._now = now
        super().tick(now)
        if now >= self._checked_at + IDLE_S:
            self._parts = {key: part for key, part in self._parts.items() if key in self._read}
            self._checked_at, self._read = now, set()
        for part in self._parts.values():
            index = part.index
            part.tick(now)
            self.index += part.index - index

    @property
    def deadline(self) -> float | None:
        deadlines = [super().deadline, *(part.deadline for part in self._parts.values())]
        return min((one for one in deadlines if one is not None), default=None)


def _oldest_application_version(
    of_server: names.Version, ack: messages.AckState | None, part: messages.AckState | None
) -> names.Version:
    """Return the oldest version that some applications may run, given that of the whole server."""
    is_known = ack is not None and ack.version == of_server
    return part.version if is_known and part and part.outcome is not messages.Outcome.REFUSED else of_server
