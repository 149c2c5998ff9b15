"""Finds the standby groups in the revisions that servers are instructed to run: the active revision, and the revision
that a staged rollout has given to some servers.
"""

from collections.abc import Container, Mapping

import msgspec

from coordinator.config import expansion, standby
from coordinator.mic.request import context
from coordinator.propagation.protocol import by_application


class LiveGroups:
    """Caches the standby groups until one of the two revisions changes."""

    def __init__(self, ctx: context.RequestContext) -> None:
        self._ctx = ctx
        self._sources: tuple[expansion.Expanded, bytes | None] | None = None
        self._contests: dict[str, standby.Contest] = {}

    @property
    def have_changed(self) -> bool:
        known = self._sources
        return known is None or known[0] is not self._ctx.state.expanded or known[1] is not self._staged()

    async def contests(self, formed: Container[str]) -> Mapping[str, standby.Contest]:
        """Return the standby groups by identity. A group that is not in `formed` also lists the instances that ran
        before the group was defined.
        """
        while self.have_changed:
            active, staged = self._ctx.state.expanded, self._staged()
            contests = dict(standby.recorded_contests(active))
            new = [name for name in contests if name not in formed]
            if new and (previous := await self._expanded(await self._previous_body())) is not None:
                contests |= {name: standby.following(contests[name], previous) for name in new}
            if staged is not None and b'"standby"' in staged and (early := await self._expanded(staged)):
                for name, contest in standby.recorded_contests(early).items():
                    known = contests.get(name)
                    contests[name] = (
                        standby.following(contest, active) if known is None else _joined(known, contest)
                    )
            self._sources, self._contests = (active, staged), contests
        return self._contests

    def _staged(self) -> bytes | None:
        state = self._ctx.state
        target = state.content.target
        is_staged = target is not None and by_application.is_staged(target.content)
        return state.prepared.body if is_staged and state.prepared is not None else None

    async def _previous_body(self) -> bytes | None:
        state = self._ctx.state
        active = state.records.get(state.version.revision)
        parents = [one.revision for one in state.records.values() if active and one.digest == active.parent]
        return await self._ctx.body(max(parents)) if parents else None

    async def _expanded(self, body: bytes | None) -> expansion.Expanded | None:
        return None if body is None else expansion.expand(await self._ctx.decoded(body))


def _joined(active: standby.Contest, staged: standby.Contest) -> standby.Contest:
    """Return a group of the active revision together with the instances that the staged revision adds."""
    addresses = {**staged.addresses, **active.addresses}
    return msgspec.structs.replace(
        active,
        instances=tuple(dict.fromkeys((*active.instances, *staged.instances))),
        addresses=addresses,
        site=active.site if active.site == staged.site else None,
    )
