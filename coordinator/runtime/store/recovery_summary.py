"""Describes what a recovery has found and what adopting it will do. The module does no I/O.

Invariant: the summary says that the revision restarts nothing only if every server has reported what it runs.
"""

import collections
from collections.abc import Iterator

from coordinator.releases.rollout.rules import recovered_limits
from coordinator.runtime.store import recovery
from coordinator.state import keys, rollout_store
from coordinator.store import commands
from tiercast.common import wording
from tiercast_core import names
from tiercast_core.document import expansion, grants, model, networks, topology
from tiercast_core.propagation.protocol import objects

_RUN, _RECEIVED = ("site runs", "sites run"), ("site has received", "sites have received")


def summary(result: recovery.SearchResult) -> Iterator[str]:
    """Yield the summary that the operator reads before confirming the recovery."""
    expanded = expansion.expand(model.decode(result.body))
    if result.reason:
        yield f"store     cannot be read: {result.reason}"
    yield from _source_lines(result)
    if result.address:
        yield f"sites     {_sites_sentence(result, expanded.document)}"
    else:
        yield f"offline   {', '.join(result.silent) or 'none: every queried server responded'}"
        if result.private:
            yield (
                f"private   {wording.listing(result.private)}: not queried, because a private site "
                "cannot be reached from here"
            )
    if result.refusals:
        yield f"denied    {wording.listing(result.refusals, separator='; ')}"
    yield f"adopt     {result.best.version} of {result.best.name}, as {result.version}"
    if result.supersedes:
        yield "supersede this server will stop any working coordinator that it reaches, whose newer keys are lost"
    if result.has_new_address:
        yield f"address   {result.server} moves to {result.address}; change the address in your document too"
        if sites := networks.sites_with_address_overlap(expanded.document, result.server):
            yield (
                f"warning   {result.address} seems to be in the private network of {wording.listing(sites)}, whose "
                f"servers then cannot reach {result.server}; choose another address with --address"
            )
    if result.server and all(one.server != result.server for one in topology.master_site_coordinators(expanded)):
        yield f"warning   this revision does not run the coordinator on {result.server}"
    yield from _restart_lines(result, expanded)
    yield from _data_loss_lines(result)
    is_newer = result.best.version.revision not in recovery.history_revisions(result.state)
    if is_newer and any(map(grants.is_granted_role, expanded.roles.values())):
        yield (
            f"warning   the sites do not hold grants, so teams get at most those of {result.origin}; if you have "
            "narrowed a grant since, apply the whole document before the team deploys"
        )


def _source_lines(result: recovery.SearchResult) -> Iterator[str]:
    places = collections.defaultdict[tuple[names.Version, str], dict[str, None]](dict)
    for source in result.sources:
        if source.content.target is not None:
            name = source.name if source.body else f"{source.name} (without the document)"
            places[source.content.version, source.content.digest][name] = None
    for (version, digest), holders in sorted(places.items(), reverse=True):
        yield f"found     {version} {digest[:12]}  {wording.listing(holders)}"


def _sites_sentence(result: recovery.SearchResult, document: model.Document) -> str:
    """Return a sentence such as `98 sites run revision 13, the backup has 11, and 2 sites have not connected`."""
    sites, newest = topology.site_by_server(document), dict[names.SiteName, recovery.ConfigSource]()
    for source in sorted(result.sources, key=lambda one: one.content.version):
        if site := sites.get(source.server):
            newest[site] = source
    behind = {
        site
        for server, running in result.running.items()
        if (site := sites.get(server))
        and site in newest
        and (running.may_be_waiting or {running.digest, *running.others} != {newest[site].content.digest})
    }
    started = {sites.get(server) for server in result.running} - behind
    counts = collections.Counter((one.content.version, site in started) for site, one in newest.items())
    parts = [
        f"{wording.count(number, *(_RUN if has_started else _RECEIVED))} revision {version.revision}"
        for (version, has_started), number in sorted(counts.items(), reverse=True)
    ]
    parts += [f"{result.origin} has {one.version.revision}" for one in result.sources if one.name == recovery.STORE]
    missing = recovery.unreported_sites(document, result.sources, result.server)
    last = (
        f"{wording.count(len(missing), 'site has', 'sites have')} not connected: {wording.listing(missing)}"
        if missing
        else "no site is missing"
    )
    return f"{', '.join(parts)}, and {last}" if parts else last


def _restart_lines(result: recovery.SearchResult, expanded: expansion.Expanded) -> Iterator[str]:
    """Yield the lines that say on which servers the recovered revision restarts roles, or may restart them."""
    digests, recovered = (
        {digest for one in result.running.values() for digest in (one.digest, *one.others)},
        result.recovered_serials,
    )
    bodies = {one.content.digest: one.body for one in result.sources if one.content.digest in digests and one.body}
    documents = {digest: expansion.expand(model.decode(body)) for digest, body in bodies.items()}
    changed = [
        server
        for server, running in sorted(result.running.items())
        if not objects.is_unrecovered(running.target, recovered)
        and any(
            digest not in documents or topology.nodes(documents[digest], server) != topology.nodes(expanded, server)
            for digest in (running.digest, *running.others)
        )
    ]
    unknown = sorted(topology.site_by_server(expanded.document).keys() - {result.server, *result.running})
    revision, target = result.best.version.revision, result.best.content.target
    if changed:
        policy = None if target is None else target.content.restart_policy
        when = " in their maintenance window" if policy is not None and policy.has_window else ""
        yield f"restart   roles may restart on {wording.listing(changed)}{when}, to switch to revision {revision}"
    waiting = sorted(server for server, one in result.running.items() if one.may_be_waiting and server not in changed)
    if waiting:
        yield (
            f"restart   roles may still restart as scheduled on {wording.listing(waiting)}: a server that was "
            "queried reports which changes it has received, but not whether it has started them"
        )
    if unknown:
        yield (
            f"unknown   {wording.listing(unknown)}: a server with an older revision is updated when it connects. A "
            "server with a newer revision than all that were found keeps it until you decide"
        )
    if not (changed or waiting or unknown):
        yield f"restart   revision {revision} itself restarts nothing: every other server has reported what it runs"
    yield from _unconfirmed_lines(result)
    yield from _staged_release_lines(result)
    if target is not None and recovered_limits.is_halted(target.content):
        yield f"paused    the rollout of revision {revision} stays paused until you run `tiercast rollout resume`"


def _staged_release_lines(result: recovery.SearchResult) -> Iterator[str]:
    """A prepared revision that is older than the active one is only the offer of an urgent fix."""
    last = result.newest_target
    if last.prepared is None or last.prepared.revision <= last.active.revision:
        return
    staged = [one.name for one in last.applications if one.early is not None]
    owners = f" ({wording.listing(staged)})" if staged else ""
    yield (
        f"ends      revision {last.prepared.revision}{owners} was staged or prepared, and the recovery withdraws it; "
        "the next apply of a document that contains its change releases that change again"
    )
    prefix = keys.APPLICATION_ROLLOUTS
    for _key, item in result.state.keys.pairs(prefix, commands.prefix_end(prefix)):
        record = rollout_store.OWED.decode(item.value)
        is_staged = rollout_store.Latest(record).staged and record.version.generation == last.generation
        if is_staged and (known := [name for name in record.applications if name in staged]):
            message = f" ({record.message})" if record.message else ""
            yield (
                f"staged    in {result.origin}, the staged release of {wording.listing(known)} is revision "
                f"{record.first_version.revision} by {record.author}{message}"
            )


def _unconfirmed_lines(result: recovery.SearchResult) -> Iterator[str]:
    newest = max((one for one in result.sources if one.body), key=lambda source: source.sort_key)
    unconfirmed = newest.content.target and newest.content.target.content.unconfirmed
    if not unconfirmed or unconfirmed.previous.digest == newest.content.digest:
        return
    revision = newest.version.revision
    if result.best.content.digest == newest.content.digest:
        yield f"warning   revision {revision} was never confirmed, and the recovery makes it permanent"
    else:
        yield f"revert    revision {revision} was never confirmed; to keep it, choose it with --revision {revision}"


def _data_loss_lines(result: recovery.SearchResult) -> Iterator[str]:
    if result.state.revision == 0:
        yield (
            "lost      history, drafts, the audit log and all tokens except the first: no store or "
            "snapshot was readable"
        )
        yield "lost      all keys and settings; programs that read them may restart"
    else:
        yield (
            f"keys      keys and settings go back to their state in {result.origin}: any later write is lost, and "
            "programs whose settings change may restart"
        )
        yield (
            f"access    users and tokens go back to their state in {result.origin}: those that were removed or revoked "
            "later are valid again"
        )
        first = max(recovery.history_revisions(result.state), default=0) + 1
        last = result.best.version.revision - (0 if result.has_new_address else 1)
        if first <= last:
            revision_range = f"revision {first}" if first == last else f"revisions {first} to {last}"
            yield f"lost      records of {revision_range}, if there were any"
    body = keys.document_body_prefix(model.digest(result.body))
    is_stored = any(result.state.keys.pairs(body, commands.prefix_end(body)))
    if not is_stored and model.decode(result.body).applications:
        yield (
            f"lost      the source files of revision {result.version.revision}: apply the whole document to store them "
            "again; until then, --app uses an earlier source"
        )
    if result.missing_admissions:
        yield (
            f"lost      the membership records for {wording.listing(result.missing_admissions)}, if they had "
            "joined: running servers restore their own records; enroll the other servers again"
        )
