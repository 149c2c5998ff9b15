"""Creates the bundle for a site that has no network connection. Importing a bundle at the site produces a receipt,
which this module converts into acks.

A receipt is trusted as far as a report over a connection would be. The server that runs a site relay may report for
its whole site. Any other server may report only for itself. A receipt never makes a server count as connected, and
never replaces a newer ack.
"""

from collections.abc import Iterable

import anyio.to_thread
import msgspec

from coordinator.request import context
from coordinator.restarts import restart_status
from coordinator.secrets import revisions
from coordinator.servers import bundle_secrets, public_keys
from coordinator.state import state as mic_state
from tiercast import errors
from tiercast.api import bundles as api
from tiercast.api import findings, job_messages
from tiercast.common import limits, units, wording
from tiercast_core import names
from tiercast_core.document import artifact_references, core_params, release_labels
from tiercast_core.propagation import bundles
from tiercast_core.propagation.protocol import ack_bounds, effective, messages, objects
from tiercast_core.propagation.transfer import encoding
from tiercast_core.support import bundle_file
from tiercast_core.trust import statements

SIGNED_BYTES = limits.ASK_BYTES * 2 // 3  # the response has it in base64


async def create(ctx: context.RequestContext, caller: context.Caller, request: api.CreateBundle) -> api.BundleView:
    """Create the signed bundle that a site needs to run the active revision. Raises `NotFoundError` for an
    unknown site, and `RefusedError` if the revision is unconfirmed or the bundle is too large.
    """
    ctx.require_writable()
    state, site = ctx.state, names.SiteName(request.site)
    content, members = state.content, _enrolled_site_servers(ctx, site)
    if not members:
        _check_site_exists(ctx, site)
    assert content.target is not None
    assert content.record is not None
    if content.target.content.unconfirmed is not None:
        raise errors.RefusedError(
            "cannot create a bundle while the active revision is not confirmed, because the site would "
            "revert that revision",
            hint="run `tiercast confirm` first",
        )
    earlier = effective.earlier_revisions(content.target.content, site)
    documents = await _documents(ctx, state, earlier)
    admissions = sorted(content.admissions.values(), key=lambda admission: admission.content.serial)
    secrets, warnings = await bundle_secrets.encrypt_secrets_for_servers(ctx, members)
    bundle = bundles.Bundle(
        site,
        content.version,
        content.numbers.target,
        (
            content.trust.raw,
            *(admission.raw for admission in admissions),
            content.record.raw,
            content.target.raw,
        ),
        tuple([await anyio.to_thread.run_sync(_chunk, body) for body in documents]),
        members,
        {
            role.name: role.server
            for role in state.expanded.by_type.get(core_params.IC, ())
            if role.site == site and role.server and role.enabled
        },
        await _needed_artifact_names(ctx, site, earlier),
        secrets,
        _published_keys(ctx, site),
        ctx.clock.wall(),
    )
    signed = bundles.sign(ctx.signer, content.trust.raw, bundle)
    _check_size(signed)
    async with ctx.write_lock:
        detail = f"created a bundle of revision {content.version.revision} for the site {site}"
        await ctx.commit(context.Change((), ctx.state, caller=caller, detail=detail))
    artifacts = tuple(sorted(bundle.artifacts.values()))
    servers = tuple(sorted(members.values()))
    owes = restart_status.describe_for_site(ctx, members, is_delivered=True)
    has_window = not members.keys().isdisjoint(restart_status.waiting_for_windows(ctx))
    return api.BundleView(site, content.version, servers, signed, artifacts, tuple(warnings), owes, has_window)


async def _documents(
    ctx: context.RequestContext, state: mic_state.State, earlier: Iterable[objects.RevisionPointer]
) -> list[bytes]:
    """Return the distinct documents of the active, the prepared and the `earlier` revisions."""
    bodies = [state.body, None if state.prepared is None else state.prepared.body]
    bodies += [await ctx.body(pointer.revision) for pointer in earlier]
    return list(dict.fromkeys(body for body in bodies if body))


async def _needed_artifact_names(
    ctx: context.RequestContext, site: names.SiteName, earlier: Iterable[objects.RevisionPointer]
) -> dict[str, str]:
    """Return the names of the artifacts that a site needs for the active and the `earlier` revisions, by digest. The
    release of Tiercast is left out once all servers of the site have reported it.
    """
    documents = [ctx.state.expanded, *[await revisions.expanded(ctx, one.revision) for one in earlier]]
    uses = (use for document in filter(None, documents) for use in artifact_references.in_use(document))
    used = [reference for role, reference in uses if role.site == site]
    release, view = release_labels.current(ctx.state.document), ctx.convergence
    acks = [view.facts[server].ack for server, entry in view.targets.items() if entry.site == site]
    if release and any(
        ack is None or (ack.platform and ack.program != release_labels.version(release)) for ack in acks
    ):
        used.append(release)
    return {reference.digest: reference.name for reference in used}


def _check_size(signed: bytes) -> None:
    if len(signed) > SIGNED_BYTES:
        size, limit = units.format_size(len(signed)), units.format_size(SIGNED_BYTES)
        raise errors.RefusedError(f"the bundle is too large: {size} without its artifacts (limit {limit})")


def _published_keys(ctx: context.RequestContext, site: names.SiteName) -> bytes:
    publisher = None if ctx.kv is None else ctx.kv.publisher
    update = b"" if publisher is None else publisher.whole_update(site)
    if update is None:
        raise errors.NoCoordinatorError("the coordinator is still loading the published keys", hint="try again")
    return update


def _enrolled_site_servers(ctx: context.RequestContext, site: names.SiteName) -> dict[names.ServerId, names.ServerName]:
    """Return the enrolled servers of a site."""
    admissions = (signed.content for signed in ctx.state.content.admissions.values())
    return {
        admission.server_id: admission.name
        for admission in admissions
        if admission.site == site and admission.state is objects.AdmissionState.PLACED
    }


def _check_site_exists(ctx: context.RequestContext, site: names.SiteName) -> None:
    if site not in ctx.state.document.sites:
        hint = findings.suggest(site[:64], ctx.state.document.sites, "run `tiercast sites` to see the existing sites")
        raise errors.NotFoundError(f"there is no site {site[:64]}", hint=hint)
    raise errors.RefusedError(
        f"no server of the site {site} is enrolled",
        hint="run `tiercast server enroll` for each server of the site",
    )


def _chunk(body: bytes) -> messages.Chunk:
    data = encoding.encode(body, None)
    return messages.Chunk(encoding.digest_of(body), "", 0, len(data), len(body), data)


async def record_acks(
    ctx: context.RequestContext, caller: context.Caller, request: api.SubmitReceipt
) -> tuple[api.ReceiptView, dict[names.ServerName, job_messages.Report]]:
    """Record the acks that an offline site reports in the receipt of a bundle import. Return the result, and
    the job reports that the receipt may speak for. Raises `RefusedError` unless a current server of this system has
    signed the receipt.
    """
    statement, author = _verify_receipt(ctx, request.receipt)
    try:
        receipt = msgspec.msgpack.decode(statement.payload, type=bundles.Receipt)
    except msgspec.DecodeError as error:
        raise errors.RefusedError("the content of the receipt cannot be read") from error
    members = _enrolled_site_servers(ctx, author.site)
    roles = ctx.state.expanded.by_server.get(author.name, ())
    is_relay = any(role.type == core_params.IC and role.enabled for role in roles)
    acks = {
        row.server: row.ack
        for row in ack_bounds.truncate_rows(receipt.rows)
        if row.ack is not None and row.server in members and (is_relay or row.server == author.server_id)
    }
    async with ctx.write_lock:
        detail = f"receipt from {author.name} with {wording.count(len(acks), 'ack')} of the site {author.site}"
        key_write = public_keys.put(author.server_id, statement.public_pem)
        await ctx.commit(context.Change((key_write,), ctx.state, caller=caller, detail=detail))
    servers = sorted(
        (_record_server_ack(ctx, server, members[server], ack) for server, ack in acks.items()),
        key=lambda one: one.server,
    )
    current = {one.server for one in servers if not one.outdated}
    reports = {members[one]: receipt.jobs[one] for one in acks if one in receipt.jobs and members[one] in current}
    ctx.notifier.notify()
    missing = tuple(sorted(members[one] for one in members.keys() - acks))
    return api.ReceiptView(author.site, tuple(servers), missing), reports


def _verify_receipt(ctx: context.RequestContext, receipt: bytes) -> tuple[statements.Statement, objects.Admission]:
    try:
        statement = statements.verify(ctx.deps.cluster, bundle_file.RECEIPT, receipt)
    except errors.SignatureError as error:
        raise errors.RefusedError(error.message, hint="import the bundle again to get a new receipt") from error
    content = ctx.state.content
    signed = content.admissions.get(statement.server_id)
    if (
        signed is None
        or signed.content.state is not objects.AdmissionState.PLACED
        or statement.server_id in content.trust.content.revoked
        or not signed.content.key_digest
        or not signed.content.accepts_key(statement.key_digest)
    ):
        raise errors.RefusedError("the receipt is not signed by a current server of this system")
    return statement, signed.content


def _record_server_ack(
    ctx: context.RequestContext, server: names.ServerId, name: names.ServerName, ack: messages.AckState
) -> api.Acknowledged:
    convergence = ctx.convergence
    facts = convergence.facts.get(server)
    outdated = facts is not None and (bool(facts.links) or (facts.ack is not None and facts.ack.epoch > ack.epoch))
    if ack.code == messages.STALE:  # an offline site never hears from the coordinator
        ack = msgspec.structs.replace(ack, code="", detail="")
    if not outdated:
        convergence.row(names.LinkId(0), messages.Row(server, False, ack), ctx.clock.monotonic())
    state = ack.level.label if ack.outcome is messages.Outcome.OK else ack.outcome.value
    if ack.code in messages.DEFERRING and ack.outcome is messages.Outcome.OK:
        state = "held"  # the level describes the revision that the server still runs
    return api.Acknowledged(name, ack.version.revision, state, ack.detail, outdated)
