"""Finds the standby groups in the revisions that servers are instructed to run: the active revision, and the revision
that a staged rollout has given to some servers.
"""

from collections.abc import Container, Mapping

import msgspec

from coordinator.request import context
from tiercast_core.document import expansion, standby
from tiercast_core.propagation.protocol import by_application


class LiveGroups:
    """Caches the standby groups until one of the two revisions changes."""

    def __init__(self, ctx: context.RequestContext) -> None:
        self._ctx = ctx
        self._sources: tuple[expansion.Expanded, bytes | None] | None = None
        self._groups: dict[str, standby.StandbyGroup] = {}

    @property
    def have_changed(self) -> bool:
        known = self._sources
        return known is None or known[0] is not self._ctx.state.expanded or known[1] is not self._staged_body()

    async def standby_groups(self, formed: Container[str]) -> Mapping[str, standby.StandbyGroup]:
        """Return the standby groups by identity. A group that is not in `formed` also lists the instances that ran
        before the group was defined.
        """
        while self.have_changed:
            active, staged = self._ctx.state.expanded, self._staged_body()
            groups = dict(standby.groups_by_identity(active))
            new = [name for name in groups if name not in formed]
            if new and (previous := await self._expanded(await self._previous_body())) is not None:
                groups |= {name: standby.with_previous_instances(groups[name], previous) for name in new}
            if staged is not None and b'"standby"' in staged and (early := await self._expanded(staged)):
                for name, standby_group in standby.groups_by_identity(early).items():
                    known = groups.get(name)
                    groups[name] = (
                        standby.with_previous_instances(standby_group, active)
                        if known is None
                        else _merge_groups(known, standby_group)
                    )
            self._sources, self._groups = (active, staged), groups
        return self._groups

    def _staged_body(self) -> bytes | None:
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
        return None if body is None else expansion.expand(await self._ctx.decode_document(body))


def _merge_groups(active: standby.StandbyGroup, staged: standby.StandbyGroup) -> standby.StandbyGroup:
    """Return a group of the active revision together with the instances that the staged revision adds."""
    addresses = {**staged.addresses, **active.addresses}
    return msgspec.structs.replace(
        active,
        instances=tuple(dict.fromkeys((*active.instances, *staged.instances))),
        addresses=addresses,
        site=active.site if active.site == staged.site else None,
    )
