"""Determines from the servers' acks which artifacts each role is really running.

If a server's ack lists a role, the ack also reports that role's artifacts. A role that the ack omits normally runs
the artifacts of the acknowledged revision. If the ack does not show that the role has reached that revision, the
role's artifact version is reported as unknown, unless the role already ran the same artifacts before that revision.
"""

import collections
import dataclasses
from collections.abc import Container, Iterable, Iterator, Mapping

import anyio.to_thread
import msgspec

from coordinator.releases.artifacts import catalogue
from coordinator.request import context
from tiercast.api import artifacts
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import applications, artifact_references, expansion, model
from tiercast_core.document.artifact_references import Reference
from tiercast_core.propagation import convergence, server_facts
from tiercast_core.propagation.protocol import by_application, messages

UNKNOWN = Reference("unknown")

Layout = Mapping[names.ServerName, artifact_references.ByRole]


class RoleUsage(msgspec.Struct, frozen=True, gc=False):
    """The state of one role that runs artifacts or should run them."""

    site: names.SiteName
    server: names.ServerName
    role: names.RoleName
    wanted: tuple[Reference, ...]
    runs: tuple[Reference, ...]
    state: str
    """The role's state, which is one of those that `artifacts.Versions` lists."""
    is_downloading: bool = False
    detail: str = ""
    application: str = applications.DEFAULT
    may_run: tuple[Reference, ...] = ()
    """The artifacts that the acknowledged revision gives the role, if `runs` is unknown."""


class _ReferenceCache:
    """Caches the artifact references of each document, keyed by the document's digest."""

    def __init__(self) -> None:
        self.by_digest: dict[names.Digest, Layout] = {}
        self.owners: dict[names.Digest, Mapping[names.RoleName, str]] = {}
        """The application of each role that has artifacts, if the document has applications."""


async def references_by_server(ctx: context.RequestContext, revision: int) -> Layout:
    """Return the artifacts that a revision refers to, by server and role. The result is empty if the revision has
    been pruned.
    """
    record, layouts = ctx.state.records.get(revision), ctx.component(_ReferenceCache)
    if record is None:
        return {}
    if record.digest not in layouts.by_digest:
        body = await ctx.body(revision) or b""
        has_any = artifact_references.may_be_in(body)
        result = await anyio.to_thread.run_sync(_layout, await ctx.decode_document(body)) if has_any else ({}, {})
        for digest in layouts.by_digest.keys() - {one.digest for one in ctx.state.records.values()}:
            del layouts.by_digest[digest], layouts.owners[digest]
        layouts.by_digest[record.digest], layouts.owners[record.digest] = result
    return layouts.by_digest[record.digest]


def _layout(document: model.Document) -> tuple[Layout, Mapping[names.RoleName, str]]:
    expanded = expansion.expand(document)
    by_server = {
        server: roles for server in expanded.by_server if (roles := artifact_references.on_server(expanded, server))
    }
    listed = (role for roles in by_server.values() for role in roles) if document.applications else ()
    return by_server, {role: applications.of_role(document, role) for role in listed}


async def role_usages(ctx: context.RequestContext, sites: Container[str] | None = None) -> list[RoleUsage]:
    """Return all roles that run an artifact or should run one, or only those at `sites`."""
    if not catalogue.from_context(ctx).records and not artifact_references.may_be_in(ctx.state.body):
        return []
    view = ctx.convergence
    active = await references_by_server(ctx, ctx.state.version.revision)
    result = list[RoleUsage]()
    for entry, facts in [
        (entry, view.facts[server]) for server, entry in view.targets.items() if sites is None or entry.site in sites
    ]:
        if facts.ack is None or not facts.ack.applications:
            result += await _of_server(ctx, entry, facts, active)
            continue
        for part in facts.ack.applications:
            wanted = part.applications or (applications.DEFAULT,)
            ack, before = (
                one and by_application.ack_for_applications(one, wanted) for one in (facts.ack, facts.before_stop)
            )
            found = await _of_server(ctx, entry, dataclasses.replace(facts, ack=ack, before_stop=before), active)
            result += (use for use in found if _describes_application(part, facts.ack, use.application))
    return result


async def _of_server(
    ctx: context.RequestContext, entry: convergence.TargetServer, facts: convergence.Facts, active: Layout
) -> list[RoleUsage]:
    running = _running_version(facts)
    record = ctx.state.records.get(running.revision) if is_stored(ctx, running, facts.ack) else None
    acked = {} if record is None else (await references_by_server(ctx, record.revision)).get(entry.name, {})
    is_ahead = facts.ack is not None and facts.ack.version > ctx.state.version and facts.sync != "reverted"
    wanted = acked if is_ahead and record is not None else active.get(entry.name, {})
    if record is None and running.revision:
        acked = dict.fromkeys(wanted, (UNKNOWN,))
    earlier = await _before_change(ctx, entry, facts)
    uses, document = list(_on_server(entry, facts, wanted, acked, earlier)), ctx.state.document
    if not document.applications:
        return uses
    former = {} if record is None else ctx.component(_ReferenceCache).owners.get(record.digest, {})
    return [
        msgspec.structs.replace(
            use,
            application=applications.of_role(document, use.role)
            if use.role in document.roles
            else former.get(use.role, applications.DEFAULT),
        )
        for use in uses
    ]


async def _before_change(
    ctx: context.RequestContext, entry: convergence.TargetServer, facts: convergence.Facts
) -> artifact_references.ByRole:
    """Return what the roles of a connected server ran before the revision that the server has just accepted."""
    ack, before = facts.ack, facts.before_stop
    if not facts.links or ack is None or before is None or before.epoch.boot != ack.epoch.boot:
        return {}
    if ack.level is not messages.Level.ACCEPTED or ack.outcome is not messages.Outcome.OK:
        return {}
    if before.outcome is messages.Outcome.REFUSED or not is_stored(ctx, before.version, before):
        return {}
    acked = (await references_by_server(ctx, before.version.revision)).get(entry.name, {})
    uses = _on_server(entry, dataclasses.replace(facts, ack=before), {}, acked, {})
    return {use.role: use.runs for use in uses}


def is_stored(ctx: context.RequestContext, running: names.Version, ack: messages.AckState | None) -> bool:
    """Return whether the history has the revision that a server runs. After a recovery, the number of a lost revision
    can belong to another document.
    """
    record = ctx.state.records.get(running.revision)
    if record is None:
        return False
    return record.generation == running.generation or (
        ack is not None and (ack.version, ack.digest) == (running, record.digest)
    )


def _describes_application(part: messages.ApplicationAck, ack: messages.AckState, owner: str) -> bool:
    """Return whether this part of a server's ack describes an application."""
    if part.applications:
        return owner in part.applications
    return not any(owner in other.applications for other in ack.applications)


def _running_version(facts: convergence.Facts) -> names.Version:
    if facts.ack is None:
        return names.NO_VERSION
    return facts.oldest if facts.ack.outcome is messages.Outcome.REFUSED else facts.ack.version


def hides_failed_roles(ack: messages.AckState) -> bool:
    """Return whether an ack has lost the list of its failed roles, as it does in the store. Any of the server's roles
    may then have fallen back to an earlier version.
    """
    return ack.outcome is messages.Outcome.FAILED and not ack.roles and ack.code != messages.UPGRADE_FAILED


def _on_server(
    entry: convergence.TargetServer,
    facts: convergence.Facts,
    wanted: artifact_references.ByRole,
    acked: artifact_references.ByRole,
    earlier: artifact_references.ByRole,
) -> Iterator[RoleUsage]:
    ack = facts.report
    listed = {} if ack is None else {role.role: role for role in ack.roles}
    others_run = ack is not None and (
        (ack.level >= messages.Level.APPLIED and not hides_failed_roles(ack))
        or ack.outcome is messages.Outcome.REFUSED
        or 0 < len(listed) < limits.ACK_ROLES
    )
    for role in {*wanted, *acked, *(name for name, report in listed.items() if report.artifacts)}:
        report, expected = listed.get(role), wanted.get(role, ())
        if report is not None:
            runs = tuple(filter(None, map(artifact_references.parse, report.artifacts)))
        elif ack is None or others_run or (role in earlier and earlier[role] == acked.get(role)):
            runs = acked.get(role, ())
        else:
            runs = (UNKNOWN,)
        has_failed = facts.sync is convergence.Sync.REVERTED or (
            report is not None and report.outcome is not messages.Outcome.OK
        )
        waits = report is not None and report.code == messages.ARTIFACT_PENDING and bool(facts.links)
        state = _state(is_online=bool(facts.links), is_current=runs == expected, has_failed=has_failed)
        detail = "" if report is None or not facts.links else report.detail
        may_run = acked.get(role, ()) if UNKNOWN in runs else ()
        yield RoleUsage(entry.site, entry.name, role, expected, runs, state, waits, detail, may_run=may_run)


def _state(*, is_online: bool, is_current: bool, has_failed: bool) -> str:
    if not is_online:
        return artifacts.OFFLINE
    if has_failed:
        return artifacts.FAILED if is_current else artifacts.FELL_BACK
    return artifacts.RUNNING if is_current else artifacts.UPDATING


def versions(roles: Iterable[RoleUsage]) -> artifacts.Versions:
    """Count the roles by the artifact that they run and by state. The most common artifact comes first."""
    counts: dict[str, collections.Counter[str]] = collections.defaultdict(collections.Counter)
    for use in roles:
        for reference in use.runs:
            counts[reference.name][
                use.state if reference not in use.wanted or use.state in _OWN else artifacts.RUNNING
            ] += 1
    return {name: dict(counts[name]) for name in sorted(counts, key=lambda name: (-counts[name].total(), name))}


_OWN = frozenset({artifacts.OFFLINE, artifacts.FAILED})
"""The states that describe a role as a whole, and are therefore reported for all of its artifacts. Any other state
is reported only for the artifact that is being replaced, and the role's remaining artifacts count as running.
"""


def download_progress_by_site(ctx: context.RequestContext, servers: Iterable[names.ServerId]) -> dict[str, str]:
    """Return the progress of artifact downloads at each site, as one of the site's servers reports it. One server
    is enough, because all servers of a site wait for the same relay.
    """
    view = ctx.convergence
    downloading = (
        server for server in servers if server in view.targets and server_facts.is_downloading(view.facts[server])
    )
    return {view.targets[server].site: ack.detail for server in downloading if (ack := view.facts[server].ack)}
