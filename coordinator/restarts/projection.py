"""Projects the restarts of each server from the signed targets before and after a change. The module is pure.

A server's programs come from comparing the document that it runs with the one that it will run. Its time comes from
the pending changes in the target, through the functions that the server agent uses: `protocol.restarts` and
`restart_gate.may_restart`.
"""

import copy
import datetime as dt
import math
from collections.abc import Collection, Iterator, Mapping, Sequence

import msgspec

from coordinator.restarts import pending
from coordinator.state import rollout_record
from tiercast.api import forecast
from tiercast_core import names, role
from tiercast_core.document import (
    active_references,
    applications,
    expansion,
    model,
    release_labels,
    rollout_settings,
    topology,
)
from tiercast_core.document.changes import application_changes, diff
from tiercast_core.propagation import restart_gate
from tiercast_core.propagation.protocol import effective, objects, restarts

Programs = tuple[forecast.Program, ...]
_Pair = tuple[names.Digest, names.Digest]
_UPGRADE = forecast.Program("tiercast", forecast.UPGRADE)


class Server(msgspec.Struct, frozen=True, gc=False):
    """What the coordinator knows about a server."""

    id: names.ServerId
    """The id, which is empty if the server has not enrolled yet."""
    name: names.ServerName
    site: names.SiteName
    online: bool
    runs: int
    """A revision with the document that the server last reported as running."""
    since: int
    """The revision from which the server counts the changes that it owes. It is 0 after a recovery."""
    is_waiting: bool
    """Whether the server has reported that it waits to start a newer revision."""
    fallbacks: tuple[names.RoleName, ...] = ()
    """The roles that run with earlier parameters. A change back to those parameters does not restart them."""
    is_installed: bool = True
    is_document_unknown: bool = False
    """Whether the history lacks the document that the server has reported, so that `runs` only stands in for it."""
    failed_roles: tuple[names.RoleName, ...] | None = ()
    """The roles that have failed and may fall back, or None if the server's ack does not list all of them."""
    running_document: model.Document | None = None
    """The document of the revision `runs`. The server takes its time zone from there if its site is removed."""


class Timing(msgspec.Struct, frozen=True, gc=False):
    """When and how a server restarts. `forecast.Restarts` describes the fields."""

    when: str = forecast.NOW
    at: float = 0.0
    local_time: str = ""
    window: str = ""
    keep: int = 0
    step: int = 0
    stage: str = ""
    stage_number: int = 0

    @property
    def delays_fix(self) -> bool:
        """Whether the restart waits for something that an urgent fix alone would not wait for."""
        return bool(self.window) if self.when == forecast.FREEZE else self.when != forecast.NOW

    @property
    def order(self) -> tuple[object, ...]:
        return (
            self.when == forecast.ROLLOUT,
            self.step,
            self.stage_number,
            self.at,
            self.local_time,
            self.keep,
        )


_IMMEDIATELY = Timing()


class Restart(msgspec.Struct, frozen=True, gc=False):
    """One restart of the programs of one server."""

    server: Server
    programs: Programs
    timing: Timing
    cause: str
    owed: objects.RestartConditions | None
    """The conditions that the server observes."""
    is_changed: bool
    """Whether the change itself alters a role of the server."""
    waiting_revisions: tuple[int, ...] = ()
    earlier_window: str = ""
    """The window for which the server was waiting before the change."""
    new_site: names.SiteName | None = None
    """The site of the server in the document that it starts, or None if that document does not place the server."""
    old_document: model.Document | None = None
    """The document that the server leaves, or None for the active one."""
    new_document: model.Document | None = None
    """The document that the server starts, or None for the active one."""

    @property
    def site(self) -> names.SiteName:
        """The site at which the programs run afterwards, or else the one that the server leaves."""
        return self.new_site or self.server.site

    @property
    def stopped(self) -> list[names.RoleName]:
        """The roles whose programs are interrupted."""
        return [names.RoleName(one.role) for one in self.programs if one.action in {forecast.RESTART, forecast.STOP}]

    @property
    def conditions(self) -> objects.RestartConditions:
        """The conditions without the window, and with the `keep` that the coordinator enforces in a stage."""
        if self.owed is None:
            return objects.RestartConditions(keep=self.timing.keep, ignores_offline=True)
        return msgspec.structs.replace(self.owed, period="", keep=self.timing.keep)

    @property
    def can_programs_postpone(self) -> bool:
        """Whether programs with `restart_when` can postpone the restart."""
        return self.owed is not None and not self.owed.forced


def program_effects_by_server(
    difference: diff.Difference, before: model.Document, after: model.Document
) -> dict[names.ServerName, Programs]:
    """Return what the difference between two documents does to the programs of each server."""
    result: dict[names.ServerName, dict[str, forecast.Program]] = {}
    sides = expansion.expand(before), expansion.expand(after)
    for change in difference.roles:
        old, new = (None if location is None else location.server for location in (change.old, change.new))
        in_place = forecast.RELOAD if change.action is diff.RoleAction.HOT else forecast.RESTART
        is_certain = not _depends_on_active_instance(change, *sides)
        for server, action in _actions_by_server(old, new, in_place).items():
            result.setdefault(server, {})[change.role] = forecast.Program(change.role, action, is_certain)
        was, becomes = (
            one.server if isinstance(one, diff.Placement) else None for one in (change.old_second, change.new_second)
        )
        for server, action in _actions_by_server(was, becomes, in_place).items():
            programs = result.setdefault(server, {})
            changes_places = change.role in programs  # the first instance becomes the second, or the reverse
            programs[change.role] = forecast.Program(
                change.role, forecast.RESTART if changes_places else action, not changes_places
            )
    return {server: tuple(programs.values()) for server, programs in result.items()}


def _actions_by_server(
    old: names.ServerName | None, new: names.ServerName | None, in_place: str
) -> dict[names.ServerName, str]:
    """Return what happens on the old and the new server of one instance of a role."""
    actions = {old: in_place} if old == new else {old: forecast.STOP, new: forecast.START}
    return {server: action for server, action in actions.items() if server}


def _depends_on_active_instance(change: diff.RoleChange, old: expansion.Expanded, new: expansion.Expanded) -> bool:
    """Return whether a role changes only in its references to a standby group. They resolve to the active instance,
    whichever instance they name, so the program may keep running.
    """
    if change.placed is None or not change.placed.references or change.old != change.new:
        return False
    if not all(one.path.startswith(("params.", "{")) for one in change.changes):
        return False
    roles = old.roles[change.role], change.placed
    if not (active_references.referenced_sets(old, roles[0]) or active_references.referenced_sets(new, roles[1])):
        return False
    before, after = (
        msgspec.structs.replace(one, references=dict.fromkeys(one.references, "")).running_params for one in roles
    )
    return before == after


class Revisions:
    """The documents of the revisions that servers run or will run. Each pair of documents is compared only once."""

    def __init__(self, catalogue: role.Catalogue) -> None:
        self._catalogue = catalogue
        self.digests: dict[int, names.Digest] = {}
        self.documents: dict[names.Digest, model.Document] = {}
        self.differences: dict[_Pair, diff.Difference] = {}
        self.comparisons: dict[tuple[names.Digest, names.Digest, str], Mapping[names.ServerName, Programs]] = {}
        self._application = ""
        self._newest: tuple[model.Document, ...] = ()

    def of_application(self, application: str, *newest: model.Document) -> Revisions:
        """Return a view that compares only one application's roles, as the `newest` documents assign them."""
        view = copy.copy(self)
        view._application, view._newest = application, newest  # noqa: SLF001 the same class
        return view

    def reuse(self, earlier: Revisions) -> None:
        """Take over the documents and comparisons that `earlier` has for the revisions in `digests`."""
        needed = set(self.digests.values())
        self.documents = {key: one for key, one in earlier.documents.items() if key in needed} | self.documents
        self.comparisons |= {key: one for key, one in list(earlier.comparisons.items()) if needed.issuperset(key[:2])}

    def document(self, revision: int) -> model.Document:
        return self.documents[self.digests[revision]]

    def difference(self, old: int, new: int) -> diff.Difference:
        key = self.digests[old], self.digests[new]
        if key not in self.differences:
            self.differences[key] = diff.difference(self.document(old), self.document(new), self._catalogue)
        wanted: Collection[str] = (self._application,) if self._application else ()
        documents = (self.document(old), self.document(new), *self._newest)
        return application_changes.restrict_difference(self.differences[key], wanted, *documents)

    def programs(self, server: Server, old: int, new: int) -> Programs:
        """Return what happens to the programs of a server that switches from the revision `old` to `new`."""
        key = self.digests[old], self.digests[new], self._application
        if key[0] == key[1]:
            return ()
        if key not in self.comparisons:
            before, after = self.document(old), self.document(new)
            found = program_effects_by_server(self.difference(old, new), before, after)
            is_upgrade = release_labels.current(before) != release_labels.current(after)
            if is_upgrade and self._application in {"", applications.DEFAULT}:
                found |= {name: (*found.get(name, ()), _UPGRADE) for name in topology.site_by_server(after)}
            self.comparisons[key] = found
        return self.comparisons[key].get(server.name, ())


class TargetInterpreter:
    """A signed target, as the servers read it at the Unix time `wall`. `active` is the document of its active
    revision, and `former` supplies the time zone of a site that has been removed.
    """

    def __init__(self, target: objects.Target, active: model.Document, former: model.Document, wall: float) -> None:
        self.target, self._active, self._former, self._wall = target, active, former, wall
        self._changes = pending.by_server(target, active)
        self._hold = objects.HeldServers() if target.restart_policy is None else target.restart_policy.hold
        self._timings: dict[tuple[names.SiteName, objects.RestartConditions, int, int, bool], Timing] = {}

    def revision(self, server: Server) -> int:
        """Return the revision that the server must run."""
        return effective.running_revision(self.target, server.id, server.site).revision

    def changes(self, server: Server, wanted: int) -> Sequence[objects.PendingChange]:
        """Return the pending changes whose conditions apply to the server's switch to the revision `wanted`."""
        changes = self._changes.get(server.name, ())
        return [change for change in changes if restarts.applies_to_switch(change, server.since, wanted)]

    def conditions(self, server: Server, wanted: int) -> objects.RestartConditions | None:
        """Return the conditions that the server's agent observes."""
        return restarts.combine_conditions(change.conditions for change in self.changes(server, wanted))

    def timing(self, server: Server, wanted: int, document: model.Document) -> Timing:
        """Return when the server switches to the revision `wanted`, which has this document."""
        if (owed := self.conditions(server, wanted)) is None:
            return _IMMEDIATELY
        key = server.site, owed, wanted, server.runs, self._hold.halts(server.id)
        if key not in self._timings:
            self._timings[key] = self.simulate_timing(server, owed, document)
        return self._timings[key]

    def simulate_timing(self, server: Server, owed: objects.RestartConditions, document: model.Document) -> Timing:
        """Follow the gate's answers from one wait to the next, as the server will."""
        site = server.site
        owed = msgspec.structs.replace(
            owed, period=restarts.maintenance_window_text(owed, site, document, self._active)
        )
        candidates = (document, server.running_document, self._active)
        known = next((one for one in candidates if one is not None and site in one.sites), self._former)
        situation = restart_gate.situation(self.target.restart_policy, owed, server.id, (site,), known, self._wall)
        restart, when, at = restart_gate.Restart(server.name, site, owed), str(forecast.NOW), 0.0
        while isinstance(wait := restart_gate.may_restart(restart, situation), restart_gate.Wait):
            when = wait.reason.value if when == forecast.NOW or not wait.until else when
            if not at < wait.until < math.inf:
                break
            at, situation = wait.until, msgspec.structs.replace(situation, wall=wait.until)
        local = dt.datetime.fromtimestamp(at, rollout_settings.timezone(known, site))
        return Timing(when, at, f"{local:%a %Y-%m-%d %H:%M} {situation.zone}" if at else "", owed.period, owed.keep)


class StagedRevision(msgspec.Struct, frozen=True):
    """A revision that becomes active later: that of a staged rollout, or the first step of a migration."""

    record: rollout_record.Record
    revision: int
    activation: TargetInterpreter
    """The target that will activate the revision."""
    is_new: bool
    """Whether the change starts this rollout, as opposed to passing or joining it."""
    is_prompt: bool
    """Whether the activation waits for neither a stage nor a precondition."""


class Step(msgspec.Struct, frozen=True):
    """A step of a migration that has not begun yet."""

    number: int
    document: model.Document
    programs: Mapping[names.ServerName, Programs]
    activation: TargetInterpreter
    is_own: bool
    """Whether the change starts or reverses this migration, as opposed to joining it."""
    is_paused: bool
    is_ready: bool
    """Whether the preconditions of the step are met."""

    @property
    def cause(self) -> str:
        return forecast.CHANGE if self.is_own else forecast.WAITING

    def delay(self, timing: Timing) -> Timing:
        """Return the timing of a restart that first waits for this step."""
        when = forecast.ROLLOUT if self.is_paused else forecast.STEP
        return msgspec.structs.replace(timing, when=when, step=self.number)


class RestartPredictor:
    """Compares the instructions that the servers have now with those that a change gives them."""

    def __init__(
        self,
        revisions: Revisions,
        before: TargetInterpreter,
        after: TargetInterpreter,
        staged: StagedRevision | None,
        sites_without_fix: Collection[names.SiteName] = (),
    ) -> None:
        """`sites_without_fix` are the sites that cannot start an urgent fix apart from a later change."""
        self._sites_without_fix = sites_without_fix
        self._revisions, self._before, self._after, self._staged = revisions, before, after, staged
        steps = () if staged is None else staged.record.steps
        self._stages = {server: index for index, step in enumerate(steps) for server in step.servers}

    def restarts(self, server: Server) -> Iterator[Restart]:
        """Yield a server's restarts. An urgent fix that the server owes does not wait for a later window or stage."""
        found = list(self._switches(server))
        delayed = [one for one in found if one.timing.when == forecast.FREEZE]
        if not (fix := self._owed_undo(server) if delayed else 0):
            delayed = [one for one in found if one.timing.delays_fix]
            fix = self._owed_fix(server) if delayed else 0
            if delayed and restarts.window_delays_return(self._after.changes(server, self._after.revision(server))):
                fix = self._owed_undo(server)
        carrying = [one for one in found if fix in one.waiting_revisions]
        if carrying and all(one in delayed for one in carrying):
            yield from self._start_of_fix(server, fix, carrying[0])
        for one in found:
            yield self._without_fix(one, fix) if one in carrying and one in delayed else one

    def _owed_undo(self, server: Server) -> int:
        changes = self._after.changes(server, self._after.revision(server))
        if server.site in self._sites_without_fix or not restarts.undo_prefix_length(changes):
            return 0
        before = self._before.revision(server)  # to which a canary of a withdrawn revision is returning
        is_returning = all(one.withdrawn for one in self._before.changes(server, before))
        return restarts.undo_revision(changes) or (before if is_returning and before < server.runs else 0)

    def _owed_fix(self, server: Server) -> int:
        """Return the newest urgent revision that a server owes both before and after the change, or 0."""
        if server.site in self._sites_without_fix:
            return 0
        fixes = []
        for target in (self._before, self._after):
            changes = target.changes(server, target.revision(server))
            count = restarts.urgent_prefix_length(changes)
            fixes.append(changes[count - 1].revision if count and not changes[count - 1].withdrawn else 0)
        return min(fixes)

    def _start_of_fix(self, server: Server, fix: int, later: Restart) -> Iterator[Restart]:
        """Yield the restart for a fix alone. The server skips it if the `later` restart is due when the fix arrives."""
        # The document of a fix is named by the target only if the server owes a later change too.
        revision = fix if fix in self._revisions.digests else self._before.revision(server)
        if programs := self._revisions.programs(server, server.runs, revision):
            timing = self._after.timing(server, fix, self._revisions.document(revision))
            yield Restart(
                server,
                _mark_uncertain(_with_fallbacks(programs, server)),
                timing,
                forecast.WAITING,
                self._after.conditions(server, fix),
                is_changed=False,
                waiting_revisions=tuple(number for number in later.waiting_revisions if number <= fix),
            )

    def _without_fix(self, restart: Restart, fix: int) -> Restart:
        remaining = tuple(number for number in restart.waiting_revisions if number > fix)
        cause = restart.cause if remaining or restart.cause == forecast.CHANGE else forecast.WAITING
        return msgspec.structs.replace(restart, waiting_revisions=remaining, cause=cause)

    def _switches(self, server: Server) -> Iterator[Restart]:
        """Yield a server's restart under the committed target, and its restart for a revision that follows
        in a stage.
        """
        wanted, staged = self._after.revision(server), self._staged
        own = self._revisions.programs(server, self._before.revision(server), wanted)
        first = self._restart(server, self._after, wanted, own)
        if own and first is not None and first.timing.when != forecast.NOW:
            yield from self._return_of_starting_canary(server, wanted, own)
        if staged is None or wanted == staged.revision:
            yield from filter(None, (first,))
            return
        final = staged.revision
        staged_programs = self._revisions.programs(server, wanted, final)
        if own and first is not None and first.timing.when == forecast.NOW:
            yield first  # an urgent change passes the rollout, or a canary leaves the rollout that is replaced
            server = msgspec.structs.replace(server, runs=wanted, since=min(wanted, final))
            second = self._switch(server, staged.activation, final, staged_programs, is_own=staged.is_new)
            yield from (self._in_stage(second, staged),) if staged_programs else ()
            return
        later = self._restart(server, staged.activation, final, staged_programs if staged.is_new else ())
        if first is not None and not staged_programs and (later is None or later.timing == first.timing):
            yield first
            return
        if first is not None and not staged.is_prompt:  # its time may come before the stage does
            yield msgspec.structs.replace(first, programs=_mark_uncertain(first.programs))
            if later is not None and later.cause == forecast.RESCHEDULED and not staged.is_new:
                release = staged.record.first_version.revision  # whose window the change leaves as it is
                later = msgspec.structs.replace(later, cause=forecast.WAITING, waiting_revisions=(release,))
        if later is not None:
            yield self._in_stage(later, staged)

    def _return_of_starting_canary(self, server: Server, wanted: int, own: Programs) -> Iterator[Restart]:
        """Yield the return of a canary that may be starting a withdrawn revision at this moment. Once it has started
        that revision, it no longer waits for the window of an earlier change.
        """
        staged = self._before.revision(server)
        if server.runs == staged or not self._is_withdrawn(staged):
            return
        is_due = self._before.timing(server, staged, self._revisions.document(staged)).when == forecast.NOW
        started = msgspec.structs.replace(server, runs=staged, since=staged)
        restart = self._switch(started, self._after, wanted, _mark_uncertain(own), is_own=True)
        if is_due and restart.timing.when == forecast.NOW:
            yield restart

    def after_joining(self, server: Server, owed: objects.RestartConditions) -> Iterator[Restart]:
        """Yield the restart that a server owes if it enrolls before the staged revision becomes active."""
        staged = self._staged
        if staged and (programs := self._revisions.programs(server, server.runs, staged.revision)):
            timing = staged.activation.simulate_timing(server, owed, self._revisions.document(staged.revision))
            cause = forecast.CHANGE if staged.is_new else forecast.WAITING
            yield self._in_stage(Restart(server, _mark_uncertain(programs), timing, cause, owed, staged.is_new), staged)

    def _restart(self, server: Server, target: TargetInterpreter, wanted: int, own: Programs) -> Restart | None:
        """Return a server's switch to the revision `wanted`. `own` is the part that the change itself causes."""
        revisions, expected = self._revisions, self._expected_revision(server, target)
        programs = revisions.programs(server, server.runs, wanted)
        if not revisions.programs(server, server.runs, expected):
            return self._switch(server, target, wanted, programs, is_own=bool(own)) if programs else None
        earlier = self._before.timing(server, expected, revisions.document(expected))
        if not self._gets_target_before_start(server, earlier, target):
            programs = _combine_programs(programs, revisions.programs(server, expected, wanted), server)
        if not programs:
            return None
        restart = self._switch(server, target, wanted, programs, is_own=bool(own))
        numbers = {one.revision for one in self._before.changes(server, expected) if not one.withdrawn}
        cause, numbers = _cause(server, own, earlier, restart.timing), numbers or {expected}
        if cause == forecast.CHANGE and self._is_withdrawn(expected):
            numbers = {number for number in numbers if number <= self._before.target.active.revision}
        return msgspec.structs.replace(
            restart,
            cause=cause,
            is_changed=_changes_roles(own),
            waiting_revisions=tuple(sorted(numbers)),
            earlier_window=earlier.window,
        )

    def _expected_revision(self, server: Server, target: TargetInterpreter) -> int:
        """Return the revision that a server may start before it receives `target`. A waiting canary learns of the
        withdrawal of its revision immediately, however late the stage of the next rollout comes.
        """
        expected = self._before.revision(server)
        if target is self._after or not self._is_withdrawn(expected):
            return expected
        earlier = self._before.timing(server, expected, self._revisions.document(expected))
        is_in_time = self._gets_target_before_start(server, earlier, self._after)
        return self._before.target.active.revision if is_in_time else expected

    def _is_withdrawn(self, revision: int) -> bool:
        """Return whether a revision is staged before the change, and the change neither activates nor continues it."""
        is_continued = self._staged is not None and not self._staged.is_new
        return self._before.target.active.revision < revision != self._after.target.active.revision and not is_continued

    def _switch(
        self, server: Server, target: TargetInterpreter, wanted: int, programs: Programs, *, is_own: bool
    ) -> Restart:
        timing = target.timing(server, wanted, self._revisions.document(wanted))
        cause = forecast.CHANGE if is_own else forecast.WAITING
        is_changed = is_own and _changes_roles(programs)
        programs = _with_fallbacks(programs, server)
        if server.is_document_unknown:
            programs = _mark_uncertain(programs)
        old, new = self._revisions.document(server.runs), self._revisions.document(wanted)
        site = topology.site_by_server(new).get(server.name)
        return Restart(
            server,
            programs,
            timing,
            cause,
            target.conditions(server, wanted),
            is_changed,
            new_site=site,
            old_document=old,
            new_document=new,
        )

    def _gets_target_before_start(self, server: Server, earlier: Timing, target: TargetInterpreter) -> bool:
        """Return whether a server is sure to receive `target` before it starts the change that it waits for."""
        is_prompt = target is self._after or (self._staged is not None and self._staged.is_prompt)
        return is_prompt and server.online and server.is_waiting and earlier.when != forecast.NOW

    def _in_stage(self, restart: Restart, staged: StagedRevision) -> Restart:
        record, timing = staged.record, restart.timing
        if not record.steps:
            timing = timing if staged.is_prompt else msgspec.structs.replace(timing, when=forecast.STEP)
            return msgspec.structs.replace(restart, timing=timing)
        index = self._stages.get(restart.server.id, len(record.steps) - 1)
        step = record.steps[index]
        if step.is_gradual and restart.server.id in self._stages and not timing.window:
            timing = msgspec.structs.replace(timing, keep=max(timing.keep, record.policy.keep))
        if len(record.steps) > 1:
            timing = msgspec.structs.replace(timing, when=forecast.STAGE, stage=step.stage, stage_number=index)
        needs_approval = any(
            rollout_record.Precondition.APPROVAL in one.preconditions
            for one in record.steps[record.step + 1 : index + 1]
        )
        if needs_approval or record.state is not rollout_record.State.RUNNING:
            timing = msgspec.structs.replace(timing, when=forecast.ROLLOUT)
        return msgspec.structs.replace(restart, timing=timing)


def reschedule(
    found: Sequence[Restart], target: TargetInterpreter, document: model.Document, *, is_prompt: bool
) -> Iterator[Restart]:
    """Yield an application's waiting restarts, given that another application's staged `document` brings new windows.
    Unless that document becomes active promptly, a restart may still happen at its former time.
    """
    for restart in found:
        timing = restart.timing
        if restart.owed is not None and timing.window:
            timing = target.simulate_timing(restart.server, restart.owed, document)
        if timing == restart.timing:
            yield restart
            continue
        if not is_prompt:
            yield msgspec.structs.replace(restart, programs=_mark_uncertain(restart.programs))
        yield msgspec.structs.replace(restart, timing=timing, cause=forecast.RESCHEDULED)


def mark_as_first_step(restart: Restart) -> Restart:
    """Mark a restart as part of the first step of a new migration, unless the server owed it anyway."""
    timing = restart.timing if restart.cause == forecast.WAITING else msgspec.structs.replace(restart.timing, step=1)
    return msgspec.structs.replace(restart, timing=timing)


def later_step_restarts(step: Step, servers: Sequence[Server]) -> Iterator[Restart]:
    """Yield the restarts of a later step of a migration."""
    by_server, wanted = step.programs, step.activation.target.active.revision
    for server in servers:
        if programs := by_server.get(server.name):
            site = topology.site_by_server(step.document).get(server.name, server.site)
            current = msgspec.structs.replace(server, site=site, since=wanted - 1)
            yield Restart(
                server,
                _with_fallbacks(programs, server),
                step.delay(step.activation.timing(current, wanted, step.document)),
                step.cause,
                step.activation.conditions(current, wanted),
                step.is_own,
                new_site=site,
                new_document=step.document,
            )


def step_restart_after_joining(step: Step, server: Server, owed: objects.RestartConditions) -> Restart:
    """Return the restart that a server owes if it enrolls before a step of a migration begins."""
    timing = step.delay(step.activation.simulate_timing(server, owed, step.document))
    programs = _mark_uncertain(step.programs[server.name])
    return Restart(server, programs, timing, step.cause, owed, step.is_own, new_document=step.document)


def _changes_roles(programs: Programs) -> bool:
    return any(program.action != forecast.UPGRADE for program in programs)


def _cause(server: Server, own: Programs, earlier: Timing, timing: Timing) -> str:
    """Return why a server restarts. `earlier` is the time of the restart that it owed before the change."""
    if _changes_roles(own):
        return forecast.CHANGE
    if earlier.window and not timing.window and (earlier.at or not server.online):
        return forecast.EARLY
    if own:
        return forecast.CHANGE
    is_moved = timing.window and (earlier.window, earlier.at) != (timing.window, timing.at)
    return forecast.RESCHEDULED if is_moved else forecast.WAITING


def _combine_programs(reported: Programs, expected: Programs, server: Server) -> Programs:
    """Combine the programs for a server that runs either the revision that it has reported, or the one that it should
    run. A connected server has not started the latter yet, so only an offline server's reported programs are uncertain.
    """
    result = {program.role: program for program in _mark_uncertain(expected)}
    for program in reported:
        result[program.role] = msgspec.structs.replace(program, certain=server.online or program.role in result)
    return tuple(result[name] for name in sorted(result))


def _with_fallbacks(programs: Programs, server: Server) -> Programs:
    """Account for the roles that do not run with the parameters of their server's revision. Any change makes such a
    role try its failed parameters again, so a reload may need a restart.
    """
    failed = server.failed_roles
    if not server.fallbacks and failed == ():
        return programs
    return tuple(
        forecast.Program(one.role, forecast.RESTART, certain=False)
        if (one.action in {forecast.RELOAD, forecast.RESTART} and one.role in server.fallbacks)
        or (one.action == forecast.RELOAD and (failed is None or one.role in failed))
        else one
        for one in programs
    )


def _mark_uncertain(programs: Programs) -> Programs:
    return tuple(msgspec.structs.replace(program, certain=False) for program in programs)
