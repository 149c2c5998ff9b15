"""Finds out what `keep` really achieves for the restarts of a forecast. The module is pure.

A server switches to a revision as a whole, so a replica stays up only if it runs on another server, if the change
leaves it alone, or if it is a numbered copy that keeps a worker process of its own and needs no port of another copy.
"""

import collections
import functools
from collections.abc import Mapping, Sequence

from coordinator.restarts import projection
from tiercast.api import forecast
from tiercast_core import names
from tiercast_core.document import expansion, long_stops, references, replica_sets

_JOB = "job"
_Role = expansion.PlacedRole


class TurnTaking:
    """Evaluates restarts with `keep` against the replicas of a document."""

    def __init__(self, expanded: expansion.Expanded, keep_per: str, *, by_type: bool) -> None:
        """`keep_per` is that of the staged rollout. With `by_type`, the stages follow the rules of `tiercast/1`."""
        self._expanded, self._keep_per, self._by_type = expanded, keep_per, by_type

    @functools.cached_property
    def _replicas(self) -> Mapping[str, Mapping[str | None, Sequence[_Role]]]:
        """The running replicas of each set, by site."""
        result: dict[str, dict[str | None, list[_Role]]] = collections.defaultdict(dict)
        for role in (*self._expanded.roles.values(), *self._expanded.seconds):
            for name in {self._set_of(role, is_stage=False), self._set_of(role, is_stage=True)} if role.running else ():
                result[name].setdefault(role.site, []).append(role)
        return result

    def _set_of(self, role: _Role, *, is_stage: bool) -> str:
        is_by_type = is_stage and self._by_type and not self._expanded.document.roles[role.name].like
        return role.type if is_by_type else replica_sets.name_of(self._expanded, role)

    def _template_of(self, role: _Role) -> str:
        return self._expanded.document.roles[role.name].like or ""

    def evaluate(self, restarts: Sequence[projection.Restart]) -> tuple[bool, tuple[str, ...]]:
        """Return whether any program of a group of restarts takes turns with a replica, and the replica sets of which
        no replica stays up at some site.
        """
        stopping = {(one.server.name, role) for one in restarts for role in one.stopped}
        turns, interrupted = list[bool](), set[str]()
        with_copies: dict[tuple[str, str, replica_sets.TurnGroup | None], bool] = {}
        for restart in restarts:
            keep_per = self._keep_per if restart.owed is None else restart.owed.keep_per
            for program in restart.programs:
                role = self._expanded.roles.get(names.RoleName(program.role))
                if (
                    role is None
                    or not role.running
                    or role.type == _JOB
                    or (restart.server.name, role.name) not in stopping
                ):
                    continue
                if program.action == forecast.STOP and _closes_site(restart, role):
                    turns.append(False)
                    continue
                name = self._set_of(role, is_stage=restart.owed is None)
                sites = self._replicas[name]
                is_elsewhere = len(sites) > 1 and keep_per != replica_sets.SITE
                key = restart.server.name, name, replica_sets.turn_group(role, self._template_of(role))
                if key not in with_copies:
                    with_copies[key] = self._takes_turns_with_copies(role, restart, sites[role.site])
                is_covered = with_copies[key] or any(
                    (other.server, other.name) not in stopping
                    or (other.server != restart.server.name and not (is_elsewhere and keep_per == replica_sets.SYSTEM))
                    for other in sites[role.site]
                )
                turns.append(is_covered or is_elsewhere)
                if not is_covered and program.action == forecast.RESTART:
                    interrupted.add(name.removeprefix("role "))
        return any(turns) or not turns, tuple(sorted(interrupted))

    def sets_emptied_by_delay(self, restarts: Sequence[projection.Restart]) -> frozenset[str]:
        """Return the replica sets with a `stop.delay` of which every replica at some site is among these restarts."""
        stopping = {(one.server.name, role) for one in restarts for role in one.stopped}
        delayed = {
            (self._set_of(role, is_stage=restart.owed is None), role.site)
            for restart in restarts
            for program in restart.programs
            if program.action == forecast.RESTART
            and (role := self._expanded.roles.get(names.RoleName(program.role))) is not None
            and role.running
            and "standby" not in role.params
            and long_stops.delay_s(role.type, role.params)
        }
        return frozenset(
            name.removeprefix("role ")
            for name, site in delayed
            if all((one.server, one.name) in stopping for one in self._replicas[name][site])
        )

    def _takes_turns_with_copies(self, role: _Role, restart: projection.Restart, replicas: Sequence[_Role]) -> bool:
        """Predict what `servershell.workers.copy_turns` decides."""
        template = self._template_of(role)
        alike = (one for one in replicas if self._template_of(one) == template)
        copies = [one.name for one in replica_sets.copies_on_server(role, template, alike)]
        if len(copies) <= 1:
            return False
        before, after = (
            _ports_of_separate_copies(self._expanded if one is None else expansion.expand(one), copies)
            for one in (restart.old_document, restart.new_document)
        )
        staying = before.keys() & after.keys()
        held = {before[name] for name in staying} - {None}
        return len(staying) > 1 and all(after[name] == before[name] or after[name] not in held for name in staying)


def _closes_site(restart: projection.Restart, role: _Role) -> bool:
    """Return whether a restart removes a role together with its site, whose servers then wait for no replica."""
    return restart.new_document is not None and role.site not in restart.new_document.sites


def _ports_of_separate_copies(
    expanded: expansion.Expanded, copies: Sequence[names.RoleName]
) -> dict[names.RoleName, tuple[object, int] | None]:
    """Return the address and the port of each copy that has a worker process of its own in a document."""
    roles = (one for name in copies if (one := expanded.roles.get(name)) is not None and one.running)
    return {
        one.name: (one.address, port) if (port := references.port(one.type, one.params)) else None
        for one in roles
        if not replica_sets.shares_worker(expanded, one)
    }
