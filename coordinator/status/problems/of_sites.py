"""Finds the problems of the sites: offline servers, failed roles and jobs, standby groups, disks, clocks and the
servers' certificates. Everything comes from the state in memory.

Invariant: an offline site has exactly one problem, and a server that is not installed has none.
"""

import datetime as dt
from collections.abc import Iterable, Iterator, Sequence

import msgspec

from coordinator.keys.outbox import backlogs, untaken
from coordinator.request import context, health
from coordinator.restarts import restart_status
from coordinator.state import failover, job_table, machine_table, membership
from coordinator.status.problems import of_roles
from tiercast.api import backlog, group_states, machine_facts, problems
from tiercast.common import limits, wording
from tiercast_core import names, role
from tiercast_core.document import applications, references
from tiercast_core.propagation import convergence, role_states
from tiercast_core.propagation.parent import seniority
from tiercast_core.propagation.protocol import messages, restarts
from tiercast_core.support import conditions

STUCK_S = 900.0  # a change that takes longer deserves attention, even if it only waits for a download
BACKLOG_S = backlogs.PROBLEM_S
LARGE_BACKLOG_BYTES = 0.8 * limits.OUTBOX_BYTES  # the limit also counts the overhead of each entry
GROUP_LAG_S = 10.0  # the state of a group can follow that of its servers this much later
CLOCK_S = 60.0  # maintenance windows and schedules are given in minutes
REPORTED_CLOCK_S = 150.0  # from this difference on, a server reports its clock in its ack
CERTIFICATE_S = 60 * 86400.0  # a server renews its certificate when six months remain
URGENT_CERTIFICATE_S = 7 * 86400.0

_OF_SERVERS = frozenset(
    {messages.REFUSES, messages.STALE, messages.ARTIFACT_DAMAGED, messages.SOCKET_NEAR_LIMIT, "document_lost"}
)
_OF_LISTENERS = frozenset({role.NOT_LISTENING, role.CONNECTION_ERRORS})
"""The codes that a server reports for its agent, and also repeats from its roles."""
_Problem = problems.OpenProblem


class _Draining(dict[names.ServerId, float]):
    """When each server was last seen waiting for a long planned stop, which has a time limit of its own."""


class SiteObservation:
    """One observation of all sites."""

    def __init__(self, ctx: context.RequestContext) -> None:
        self._ctx, self._observed = ctx, ctx.convergence
        self._offline_sites: set[str] = set()
        self._incomplete_sites: set[str] = set()
        """The online sites with an offline server that is not in maintenance."""
        self._unreported: set[str] = set()
        """The servers whose current state is unknown."""
        self._unready: dict[str, frozenset[names.RoleName] | None] = {}
        self._unknown_groups: set[str] = set()
        self._changing_groups: set[str] = set()
        """The groups whose missing protection a planned change excuses."""
        self._reports: dict[names.ServerName, tuple[names.ServerId, messages.AckState]] = {}
        self._in_maintenance = {
            item.name for one in self._observed.in_maintenance if (item := self._observed.targets.get(one))
        }
        sites: dict[str, list[names.ServerId]] = {}
        for server, item in self._observed.targets.items():
            sites.setdefault(item.site, []).append(server)
        self.found = [problem for site, servers in sites.items() for problem in self._site_problems(site, servers)]
        self.found += (
            *self._job_problems(),
            *self._unprotected_group_problems(),
            *untaken.found_problems(ctx),
        )

    def is_unknown(self, problem: _Problem) -> bool:
        """Return whether this observation cannot tell if an earlier problem has ended. A role that is starting again
        has not recovered yet.
        """
        if problem.site in self._offline_sites or problem.id in self._unknown_groups:
            return True
        if problem.id in self._changing_groups:  # a recent problem was the handover of this very change
            return self._ctx.clock.wall() - problem.since > GROUP_LAG_S
        if problem.kind == problems.ROLE and problem.server in self._unready:
            roles = self._unready[problem.server]
            return roles is None or problem.role in roles
        return problem.kind != problems.SERVER_OFFLINE and problem.server in self._unreported

    def should_stay_listed(self, problem: _Problem) -> bool:
        """Return whether an earlier problem of a group stays listed. The group's state is unknown, and no offline
        server of its site shows the operator that something is wrong.
        """
        is_explained = problem.site in self._offline_sites or problem.site in self._incomplete_sites
        return problem.id in self._unknown_groups and not is_explained

    def _site_problems(self, site: str, servers: Sequence[names.ServerId]) -> Iterator[_Problem]:
        facts = self._observed.facts
        online = [server for server in servers if facts[server].links]
        absent = [server for server in servers if not facts[server].links]
        self._unreported.update(self._observed.targets[server].name for server in absent)
        offline = [one for one in absent if health.server_condition(self._ctx, one).presence == conditions.OFFLINE]
        if not online and any(not self._observed.targets[server].leaving for server in offline):
            self._offline_sites.add(site)
            yield self._offline_site(site, offline)
            return
        self._incomplete_sites.update([site] if not self._observed.in_maintenance.issuperset(offline) else ())
        yield from map(self._offline_server, offline)
        acks = {self._observed.targets[one].name: ack for one in online if (ack := _current_ack(facts[one]))}
        roles = of_roles.Site(self._ctx, acks)
        for server in online:
            item = self._observed.targets[server]
            for problem in self._server_problems(server, acks.get(item.name), roles):
                yield self._with_location(problem, item.site, item.name)
            if of_outbox := _backlog_problem(item.name, backlogs.of_server(self._ctx, server)):
                yield self._with_location(of_outbox, item.site, item.name)

    def _with_location(self, problem: _Problem, site: str, server: str) -> _Problem:
        is_silenced, owners = server in self._in_maintenance, self._applications(names.RoleName(problem.role))
        return msgspec.structs.replace(problem, site=site, server=server, silenced=is_silenced, applications=owners)

    def _applications(self, name: names.RoleName) -> tuple[str, ...]:
        """Return the application of a role, or nothing if the active document has no applications or no such role."""
        return applications.owners(self._ctx.state.document, name)

    # --- presence -------------------------------------------------------------------------------------------------

    def _last_contact(self, servers: Sequence[names.ServerId]) -> float:
        clock, last = self._ctx.clock, max(self._observed.facts[server].since for server in servers)
        return clock.wall() - max(0.0, clock.monotonic() - last)

    def _why_offline(self, server: names.ServerId) -> str:
        facts = self._observed.facts[server]
        if not membership.is_enrolled(server):
            return "it was revoked, and no machine has replaced it"
        if facts.refused:
            return f"its connection is refused: {facts.refused}"
        return "it disconnected while applying a revision" if facts.sync is convergence.Sync.LOST else ""

    def _offline_site(self, site: str, servers: Sequence[names.ServerId]) -> _Problem:
        targets = self._observed.targets
        causes = sorted(f"{targets[one].name}: {why}" for one in servers if (why := self._why_offline(one)))
        return _Problem(
            f"{problems.SITE_OFFLINE}/{site}",
            problems.SITE_OFFLINE,
            problems.CRITICAL,
            f"site {site} is offline",
            wording.listing(causes, separator="; ") or "no server of the site is connected",
            f"tiercast status --site {site}",
            site,
            since=self._last_contact(servers),
            silenced=self._observed.in_maintenance.issuperset(servers),
        )

    def _offline_server(self, server: names.ServerId) -> _Problem:
        item = self._observed.targets[server]
        cause = "it was removed from the document, and may still run its roles" if item.leaving else ""
        problem = _Problem(
            f"{problems.SERVER_OFFLINE}/{item.name}",
            problems.SERVER_OFFLINE,
            problems.INFO if item.leaving else problems.CRITICAL,
            f"server {item.name} is offline",
            cause or self._why_offline(server) or "it is not connected, although its site is online",
            f"tiercast describe {item.name}",
            since=self._last_contact((server,)),
        )
        return self._with_location(problem, item.site, item.name)

    # --- a connected server ---------------------------------------------------------------------------------------

    def _server_problems(
        self, server: names.ServerId, ack: messages.AckState | None, roles: of_roles.Site
    ) -> Iterator[_Problem]:
        name = self._observed.targets[server].name
        if ack is None:
            self._unreported.add(name)
            return
        code, self._reports[name] = messages.underlying_state_code(ack), (server, ack)
        if not self._observed.is_converged_without_warning(server):
            self._unready[name] = role_states.unready_roles(ack)
            found = list(roles.problems_of(name))
            yield from found
            is_explained = any(one.kind == problems.ROLE and one.severity != problems.INFO for one in found)
            if fault := self._server_own_problem(server, ack, code, is_explained=is_explained):
                yield _machine_problem(problems.SERVER, name, *fault)
            if copy := self._identity_warnings(server, of_copies=True):
                summary = f"a clone of {name} is running"
                yield _machine_problem(problems.SERVER, name, problems.WARNING, summary, copy, "/clone")
        reading = self._ctx.component(machine_table.MachineFactsTable).readings.get(server)
        if code == messages.CLOCK:
            yield _wrong_clock(name, ack.detail.partition("; ")[0])
        elif reading is not None and (cause := _describe_clock_offset(reading, is_masked=bool(code))):
            yield _wrong_clock(name, cause)
        yield from _disk_problems(name, () if reading is None else reading.disks, ack.full_disk)
        until, wall = 0.0 if reading is None else reading.certificate_until, self._ctx.clock.wall()
        if code == messages.EXPIRED or 0 < until < wall + CERTIFICATE_S:
            cause = (
                "it has expired, and" if code == messages.EXPIRED else f"it is valid until {format_date(until)}, and"
            )
            summary = f"the certificate of {name} needs renewal"
            yield _machine_problem(
                problems.CERTIFICATE,
                name,
                expiry_severity(wall if code == messages.EXPIRED else until, wall),
                summary,
                f"{cause} the server has not renewed it",
            )

    def _identity_warnings(self, server: names.ServerId, *, of_copies: bool) -> str:
        notes = self._observed.identity_warning(server).split("; ")
        return "; ".join(one for one in notes if one.startswith(seniority.WARNING_PREFIX) == of_copies)

    def _server_own_problem(
        self, server: names.ServerId, ack: messages.AckState, code: str, *, is_explained: bool
    ) -> tuple[str, str, str] | None:
        """Return the severity, the summary and the cause of a server's own problem. `is_explained` means that one of
        its roles has a problem, which accounts for the server's state.
        """
        observed = self._observed
        facts, name = observed.facts[server], observed.targets[server].name
        has_failed = ack.outcome is not messages.Outcome.OK and not is_explained
        if has_failed or code == messages.UPGRADE_FAILED:
            is_down = role_states.server_health(ack) == conditions.FAILED
            severity = problems.CRITICAL if is_down else problems.WARNING
            return severity, f"{name} cannot run its revision", ack.detail or ack.code or str(ack.outcome)
        if facts.sync in {convergence.Sync.STALE, convergence.Sync.REVERTED}:
            return problems.WARNING, f"{name} does not run the active revision", observed.reason(server)
        if code == messages.SITE_REVISION_UNKNOWN:
            return problems.WARNING, f"{name} may have started a release before its site", ack.detail
        is_own = code in _OF_SERVERS or (code in _OF_LISTENERS and not is_explained)
        if cause := self._identity_warnings(server, of_copies=False) or (ack.detail if is_own else ""):
            return problems.WARNING, f"{name} needs attention", cause
        if (
            restarts.wait_reason(ack) is restarts.Reason.KEEP
            and observed.targets[server].site in self._incomplete_sites
        ):
            return (
                problems.WARNING,
                f"{name} cannot restart while a server of its site is offline",
                ack.detail,
            )
        now, draining = self._ctx.clock.monotonic(), self._ctx.component(_Draining)
        if role_states.is_draining(ack):
            draining[server] = now
        is_slow = now - max(facts.since, observed.activated, draining.get(server, 0.0)) > STUCK_S
        if is_slow and restarts.wait_reason(ack) is restarts.Reason.DATA:
            return problems.WARNING, f"{name} keeps an earlier revision to protect data", ack.detail
        if is_slow and not is_explained and health.server_condition(self._ctx, server).progress == conditions.CHANGING:
            cause = restart_status.with_release_name(self._ctx, server, observed.reason(server))
            return problems.WARNING, f"{name} has not finished a change", cause
        return None

    # --- jobs and groups ------------------------------------------------------------------------------------------

    def _job_problems(self) -> Iterator[_Problem]:
        table, by_type = self._ctx.component(job_table.JobReportTable), self._ctx.state.expanded.by_type
        for job in (job for kind in references.JOBS for job in by_type.get(kind, ())):
            if (
                job.site
                and job.server
                and job.server not in self._unreported
                and (run := table.failed_run(job.server, job.name))
            ):
                problem = _Problem(
                    f"{problems.JOB}/{job.server}/{job.name}",
                    problems.JOB,
                    problems.WARNING,
                    f"the last run of the job {job.name} on {job.server} did not succeed",
                    run.detail or run.result,
                    f"tiercast logs {job.name}",
                    role=job.name,
                )
                yield self._with_location(problem, job.site, job.server)

    def _unprotected_group_problems(self) -> Iterator[_Problem]:
        """Yield the groups that are not protected. Maintenance on one instance's server excuses only the missing
        protection.
        """
        failover_state = self._ctx.component(failover.FailoverState)
        for key, group in failover_state.groups.items():
            identifier = f"{problems.GROUP}/{group.group}"
            if group.state == group_states.UNKNOWN:
                self._unknown_groups.add(identifier)
            elif group.state != group_states.PROTECTED and group.site not in self._offline_sites:
                is_down = group.state == group_states.NO_ACTIVE
                instances = failover_state.sets[key][0].instances if key in failover_state.sets else ()
                in_maintenance = [one.server in self._in_maintenance for one in instances]
                severity = problems.CRITICAL if is_down else problems.WARNING
                if not is_down and self._is_restarting_normally(one.server for one in instances):
                    self._changing_groups.add(identifier)
                    severity = problems.INFO
                yield _Problem(
                    identifier,
                    problems.GROUP,
                    severity,
                    f"the standby group {group.group} {'has no active instance' if is_down else 'is not protected'}",
                    group.reason,
                    f"tiercast describe {group.active}"
                    if group.active
                    else f"tiercast roles{group.site and f' --site {group.site}'}",
                    group.site,
                    silenced=any(in_maintenance) and (all(in_maintenance) or not is_down),
                    applications=self._applications(instances[0].role) if instances else (),
                )

    def _is_restarting_normally(self, servers: Iterable[names.ServerName]) -> bool:
        """Return whether a revision is restarting one of these servers, and nothing is wrong with any of them."""
        is_changing, now = False, self._ctx.clock.monotonic()
        for name in servers:
            server, ack = self._reports.get(name, (None, None))
            if server is None or ack is None or any(role_states.from_ack(one).is_problem for one in ack.roles):
                return False
            facts = self._observed.facts[server]
            progress = health.server_condition(self._ctx, server).progress
            is_starting = progress == conditions.CHANGING and ack.code not in messages.FETCHING
            has_just_finished = facts.sync is convergence.Sync.CONVERGED and now - facts.since < GROUP_LAG_S
            is_changing = is_changing or is_starting or has_just_finished
        return is_changing


def _current_ack(facts: convergence.Facts) -> messages.AckState | None:
    """Return a server's ack if an open connection has reported it to this leader."""
    ack = facts.ack
    return ack if ack is not None and facts.heard and ack.epoch in facts.links.values() else None


def _machine_problem(kind: str, server: str, severity: str, summary: str, cause: str, part: str = "") -> _Problem:
    return _Problem(f"{kind}/{server}{part}", kind, severity, summary, cause, f"tiercast describe {server}")


def _backlog_problem(server: str, known: backlog.Backlog | None) -> _Problem | None:
    if known is None:
        return None
    is_large = known.size_bytes > LARGE_BACKLOG_BYTES
    if not (known.is_full or known.damaged_files or is_large or known.age_s > BACKLOG_S):
        return None
    waiting = f"the backlog is {known.summary}, and {wording.count(int(known.age_s // 60), 'minute')} old"
    severity = problems.WARNING
    state = "has a backlog"
    cause = "; ".join(filter(None, (waiting, known.cause)))
    if known.is_full:
        severity, state = problems.CRITICAL, "is full"
    elif known.damaged_files:
        state = "is damaged"
        cause = known.cause or "some entries are unreadable; inspect and delete the files `outbox/*/*.damaged`"
    return _machine_problem(problems.OUTBOX, server, severity, f"the outbox of {server} {state}", cause)


def _wrong_clock(server: str, cause: str) -> _Problem:
    return _machine_problem(problems.CLOCK, server, problems.WARNING, f"the clock of {server} is wrong", cause)


def _describe_clock_offset(reading: machine_facts.Reading, *, is_masked: bool) -> str:
    """Describe a measured difference of the clocks that matters. The measurement may be old, so the server's ack
    overrules it, unless another code in the ack masks the warning about the clock.
    """
    offset_s = abs(reading.clock_offset_s) - reading.clock_error_s
    if offset_s < CLOCK_S or (offset_s >= REPORTED_CLOCK_S and not is_masked):
        return ""
    direction = "ahead of" if reading.clock_offset_s > 0 else "behind"
    return f"the server's clock is about {wording.count(round(offset_s / 60), 'minute')} {direction} the coordinator's"


def _disk_problems(server: str, disks: Iterable[machine_facts.Disk], full_mount: str) -> Iterator[_Problem]:
    """`full_mount` comes from the server's ack, so it is more recent than the measured `disks`."""
    if full_mount:
        summary, cause = f"the disk {full_mount} of {server} is full", "Tiercast cannot write to it; free some space"
        yield _machine_problem(problems.DISK, server, problems.CRITICAL, summary, cause, f"/{full_mount.lstrip('/')}")
    for disk in disks:
        if disk.mount != full_mount and disk.state in {machine_facts.NEARLY_FULL, machine_facts.READ_ONLY}:
            is_read_only = disk.state == machine_facts.READ_ONLY
            severity = problems.CRITICAL if is_read_only or not disk.free_bytes else problems.WARNING
            cause = f"the file system rejects writes, with {disk.summary}" if is_read_only else disk.summary
            summary = f"the disk {disk.mount} of {server} is {disk.label}"
            yield _machine_problem(problems.DISK, server, severity, summary, cause, f"/{disk.mount.lstrip('/')}")


def expiry_severity(until: float, wall: float) -> str:
    return problems.CRITICAL if until < wall + URGENT_CERTIFICATE_S else problems.WARNING


def format_date(wall: float) -> str:
    return f"{dt.datetime.fromtimestamp(wall, dt.UTC):%Y-%m-%d}"
