"""Describes which version of each application runs at which site, and what the sites wait for.

A server reports a revision of the whole document. The version of an application in that revision is the last revision
that changed the application. A site that runs an earlier version is current if the active version gives it the same
roles.
"""

import collections
from collections.abc import Iterator, Mapping, Sequence

import msgspec

from coordinator.releases.artifacts import usage
from coordinator.releases.rollout.planning import team_limits
from coordinator.releases.rollout.reports import missed_changes, release_views, running_versions
from coordinator.request import context, health, release_names, tracks
from coordinator.restarts import pending, removed_roles, restart_status
from tiercast.api import applications as api
from tiercast.api import measurements, stages
from tiercast_core import names
from tiercast_core.document import (
    applications,
    artifact_references,
    expansion,
    maintenance_windows,
    model,
    rollout_settings,
)
from tiercast_core.propagation import role_states
from tiercast_core.propagation.protocol import by_application, messages
from tiercast_core.support import conditions, metric_catalogue

_WAITS = ("rollout", "freeze", "window", "stage", "connection", "restart")
"""What a site can wait for, starting with the longest wait."""


class _Artifacts(dict[names.Digest, Mapping[str, tuple[str, ...]]]):
    """The result of `_artifact_names` for the stored revisions that have been described."""


async def overview(ctx: context.RequestContext, caller: context.Caller, request: api.Overview) -> api.ApplicationsView:
    """Describe the applications. Raises `NotFoundError` if the request names one that does not exist."""
    tracks.context_for_application(ctx, request.application)
    wanted = (request.application,) if request.application else tracks.application_names(ctx.state)
    releases = await release_views.all_unfinished_releases(ctx, request.application) if wanted else ()
    result = []
    for name in wanted:
        uses = [use for use in await usage.role_usages(ctx) if use.application == name]
        own = await _observe(ctx, name, releases)
        missed = await own.missed_revisions()
        sites = tuple(
            [
                msgspec.structs.replace(
                    site,
                    pins=await running_versions.pins_of_site(ctx, name, site.site, own.running[site.site]),
                    missed_revisions=missed.get(site.site, ()) if site.waits_for else (),
                )
                for site in running_versions.with_artifacts(own.sites(), uses)
            ]
        )
        revisions = {own.revision, *own.staged, *(revision for site in sites for revision in site.revisions)}
        revisions.update(*(site.missed_revisions for site in sites))
        versions = [await _version(ctx, name, revision) for revision in sorted(revisions, reverse=True)]
        result.append(
            api.Application(
                name=name, revision=own.revision, versions=tuple(versions), releases=own.releases, sites=sites
            )
        )
    own_releases = await team_limits.controllable_release_ids(ctx, caller)
    return api.ApplicationsView(tuple(result), own_releases or msgspec.UNSET)


async def metrics(ctx: context.RequestContext) -> Sequence[measurements.Family]:
    """Return the metrics of the applications, or nothing if the document declares none."""
    if not (listed := tracks.application_names(ctx.state)):
        return ()
    releases = await release_views.all_unfinished_releases(ctx)
    revisions, sites = dict[str, float](), list[tuple[Mapping[str, str], float]]()
    for name in listed:
        own = await _observe(ctx, name, releases)
        revisions[name], counts = own.revision, collections.Counter(site.state for site in own.sites())
        sites += (({"application": name, "state": state}, counts[state]) for state in api.STATES)
    return (
        metric_catalogue.by_label("application_revision", revisions),
        metric_catalogue.labelled("application_sites", sites),
    )


class _ApplicationObserver:
    """Observes one application. `former_hosts` is the result of `removed_roles.hosts`."""

    def __init__(
        self,
        ctx: context.RequestContext,
        name: str,
        releases: Sequence[stages.Release],
        former_hosts: Mapping[names.ServerId, model.Document],
    ) -> None:
        self._ctx, self._name, self._former_hosts = ctx, name, former_hosts
        self.releases = tuple(releases)
        entries = tracks.history_of_applications(ctx.state, (name,))
        self._changes = [one.version for one in entries if not one.keeps_versions or one is entries[-1]]
        self.revision = self._changes[0].revision if self._changes else 0
        records = (one for latest in ctx.state.tracks.values() for one in (*latest.owed, latest.record))
        self._records = [one for one in records if one and one.steps and name in (one.applications or (name,))]
        self.staged = [one.first_version.revision for one in self._records if one.in_progress and not one.activated]
        self.running: dict[str, set[names.Version]] = {}
        """For each site that `sites` has described, the stored revisions that its servers have reported."""
        self._behind: dict[names.Version, list[names.ServerId]] = collections.defaultdict(list)
        """The servers that lack a change of the application, by the stored revision that they have reported."""
        self._unaffected: set[names.ServerId] = set()
        """The servers that run another version, but have the same roles in the active one."""

    async def compare_with_active(self) -> None:
        """Sort the servers that run another version by whether the active version changes their roles."""
        ctx, others = self._ctx, collections.defaultdict(list)
        for server, entry in ctx.convergence.targets.items():
            if report := ctx.convergence.facts[server].report:
                ack = by_application.ack_for_applications(report, (self._name,))
                version = self._running(server, ack)
                if version and not self._is_wanted(version) and usage.is_stored(ctx, version, ack):
                    others[version].append((server, entry.name))
        for version, servers in others.items():
            listed = [name for _, name in servers]
            unaffected = await missed_changes.unaffected_servers(ctx, self._name, version.revision, listed)
            for server, name in servers:
                if name in unaffected:
                    self._unaffected.add(server)
                else:
                    self._behind[version].append(server)

    async def missed_revisions(self) -> dict[str, tuple[int, ...]]:
        """Return the changes that each site lacks, apart from the unfinished releases."""
        ctx, found = self._ctx, collections.defaultdict[str, set[int]](set)
        listed = {one.current_revision for one in self.releases}
        changes = [one for one in self._changes if one.revision not in listed]
        for version, servers in self._behind.items():
            later = [one.revision for one in changes if one > version]
            entries = list(filter(None, map(ctx.convergence.targets.get, servers)))
            behind = [entry.name for entry in entries]
            missed = await missed_changes.by_server(ctx, self._name, version.revision, later, behind)
            for entry in entries:
                found[entry.site].update(missed.get(entry.name, ()))
        return {site: tuple(sorted(revisions)) for site, revisions in found.items()}

    def _is_wanted(self, running: names.Version) -> bool:
        return self._introducing_revision(running) in {self.revision, *self.staged}

    def sites(self) -> tuple[api.Site, ...]:
        """Describe the sites that have or still run a role of the application, or that one of its releases concerns."""
        hosts = _servers(self._ctx.state.document).get(self._name, ())
        targets = self._ctx.convergence.targets
        found: dict[str, list[names.ServerId]] = collections.defaultdict(list)
        others: dict[str, list[names.ServerId]] = collections.defaultdict(list)
        for server, entry in targets.items():
            (found if entry.name in hosts or server in self._former_hosts else others)[entry.site].append(server)
        for sites in (one.sites for one in self.releases):
            found |= {
                site: others[site] for site in (*sites.running, *sites.waiting, *sites.failed) if site not in found
            }
        return tuple(self._site(site, servers) for site, servers in sorted(found.items()))

    def _site(self, site: str, servers: Sequence[names.ServerId]) -> api.Site:
        facts = self._ctx.convergence.facts
        servers = [server for server in servers if health.has_ever_connected(self._ctx, server)]
        acks = {
            one: by_application.ack_for_applications(ack, (self._name,))
            for one in servers
            if (ack := facts[one].report)
        }
        running = {server: self._running(server, acks.get(server)) for server in servers}
        self.running[site] = {
            version
            for server, version in running.items()
            if version and server in acks and usage.is_stored(self._ctx, version, acks[server])
        }
        earlier = [role for ack in acks.values() for role in ack.roles if role.serves]
        has_fallen_back = any(role.outcome is not messages.Outcome.OK for role in earlier)
        awaited = [one for one in self.releases if site in one.sites.waiting]
        has_failed = any(site in one.sites.failed for one in self.releases) or any(
            role_states.server_health(ack) == conditions.FAILED for ack in acks.values()
        )
        revisions = set(map(self._introducing_revision, filter(None, running.values())))
        is_waiting = bool(awaited) or any(
            version and not self._is_wanted(version) and server not in self._unaffected
            for server, version in running.items()
        )
        is_waiting |= bool(earlier) and not has_fallen_back
        applies = (has_failed or has_fallen_back, is_waiting, bool(servers), True)
        documents = (self._ctx.state.document, *filter(None, map(self._former_hosts.get, servers)))
        document = next((one for one in documents if site in one.sites), documents[0])
        waits = self._waits(names.SiteName(site), servers, awaited, document) if is_waiting else ()
        reason, until = min(waits, key=lambda wait: (_WAITS.index(wait[0]), -wait[1]), default=("", 0.0))
        return api.Site(
            site=site,
            state=api.STATES[applies.index(True)],
            revisions=tuple(sorted(revisions)),
            online=bool(servers) and all(facts[server].links for server in servers),
            waits_for=reason,
            until=until,
            timezone=rollout_settings.zone_name(document, names.SiteName(site)) if reason == "window" else "",
            has_fallen_back=has_fallen_back,
            is_uncertain=any(
                server not in acks
                or usage.hides_failed_roles(acks[server])
                or (version is not None and version not in self.running[site])
                for server, version in running.items()
            ),
        )

    def _running(self, server: names.ServerId, ack: messages.AckState | None) -> names.Version | None:
        if ack is not None and ack.outcome is not messages.Outcome.REFUSED:
            return ack.version if ack.version.revision else None
        revision = pending.running_revision(self._ctx, server, self._name)
        return names.Version(self._ctx.state.version.generation, revision) if revision else None

    def _introducing_revision(self, running: names.Version) -> int:
        """Return the revision that introduced the application's version in a revision that a server runs."""
        change = next((one.revision for one in self._changes if one <= running), 0)
        for record in self._records:
            if record.is_contained_in(running) and not record.activated:
                return record.first_version.revision
            if record.is_contained_in(running):
                change = max(change, record.own_revision)
        return change

    def _waits(
        self,
        site: names.SiteName,
        servers: Sequence[names.ServerId],
        awaited: Sequence[stages.Release],
        document: model.Document,
    ) -> Iterator[tuple[str, float]]:
        """Yield what the servers of a waiting site wait for, each with the end of the wait if that is known."""
        if any(one.state != stages.RUNNING for one in awaited):
            yield "rollout", 0.0
        view, wall = tracks.context_for_track(self._ctx, self._name), self._ctx.clock.wall()
        owing = servers if pending.has_pending_restarts(view) else ()
        restarts = [one for server in owing if (one := pending.restart_of(view, server))]
        if not restarts and any(one.revision in self.staged for one in awaited):
            yield "stage", 0.0
        facts = self._ctx.convergence.facts
        yield "restart" if all(facts[server].links for server in servers) else "connection", 0.0
        zone = rollout_settings.timezone(document, site)
        for restart in restarts:
            if until := restart_status.frozen_until(view, restart.conditions, site):
                yield "freeze", until
            if period := restart.conditions.period:
                window = maintenance_windows.Window.parse(period)
                if not window.is_open(wall, zone):
                    yield "window", window.next_opening(wall, zone).timestamp()


async def _observe(
    ctx: context.RequestContext, application: str, releases: Sequence[stages.Release]
) -> _ApplicationObserver:
    own = await release_views.limit_to_application(ctx, releases, application)
    observer = _ApplicationObserver(ctx, application, own, await removed_roles.hosts(ctx, application))
    await observer.compare_with_active()
    return observer


async def _version(ctx: context.RequestContext, application: str, revision: int) -> api.Version:
    record, known = ctx.state.records.get(revision), ctx.component(_Artifacts)
    if record is None:
        return api.Version(revision=revision)
    if record.digest not in known and (document := await ctx.document(revision)) is not None:
        for digest in known.keys() - {one.digest for one in ctx.state.records.values()}:
            del known[digest]
        known[record.digest] = _artifact_names(document)
    artifacts = known.get(record.digest, {}).get(application, ())
    return api.Version(
        revision=revision,
        author=record.author,
        message=record.message,
        artifacts=artifacts,
        first_revision=release_names.first_revision(ctx, revision),
    )


def _artifact_names(document: model.Document) -> Mapping[str, tuple[str, ...]]:
    found = collections.defaultdict(set)
    for role, reference in artifact_references.in_use(expansion.expand(document)):
        found[applications.of_role(document, role.name)].add(reference.name)
    return {name: tuple(sorted(used)) for name, used in found.items()}


@model.cached_on_argument
def _servers(document: model.Document) -> Mapping[str, set[names.ServerName]]:
    """Return the servers that have an enabled role of each application."""
    found = collections.defaultdict(set)
    for server, roles in expansion.expand(document).by_server.items():
        for role in roles:
            if role.enabled:
                found[applications.of_role(document, role.name)].add(server)
    return dict(found)
