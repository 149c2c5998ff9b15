"""Fetches from the site relays the membership records, revocations and retirements of keys that a restored store has
lost.

`propagation.master` decides which relays to ask.
"""

from coordinator.request import context, server_requests
from coordinator.servers import enroll, revoke, rotate_keys
from tiercast_core import names
from tiercast_core.propagation import holdings, mirror, operations
from tiercast_core.propagation.protocol import objects
from tiercast_core.trust import signing

CHECK_S = 1.0


async def reconcile(ctx: context.RequestContext) -> float:
    """Ask the relays that may know more than the store, and store what they know."""
    links = {link: (link, None) for link in ctx.master.relays_to_ask}
    ctx.master.relays_to_ask.clear()
    for link, response in (await ctx.servers.call_each(operations.HOLDINGS, links) if links else {}).items():
        if isinstance(response, server_requests.Failure):
            if response.is_temporary and link in ctx.master.publisher.children:
                ctx.master.relays_to_ask.add(link)
        elif await _merge(ctx, response):
            # its reports about these servers were ignored
            ctx.dispatch_outputs(ctx.master.request_report(link))
    return CHECK_S


async def _merge(ctx: context.RequestContext, held: holdings.RelayInventory) -> bool:
    """Store the revocations and the newer membership records of one relay, and return whether there were any."""
    for raw in filter(None, (held.retirements, held.trust)):
        await rotate_keys.restore_retirements(ctx, raw)
    before = ctx.state.content
    stored = {signed.raw for signed in before.admissions.values()}
    unknown = holdings.RelayInventory(held.trust, tuple(raw for raw in held.admissions if raw not in stored))
    verified = unknown.verified_objects(signing.Keyring(ctx.deps.cluster, before.trust.content))
    admissions = [signed.content for signed in verified if isinstance(signed, mirror.SignedAdmission)]
    revoked: set[names.ServerId] = {
        admission.server_id for admission in admissions if admission.state is objects.AdmissionState.EXPELLED
    }
    for signed in verified:
        revoked.update(signed.content.revoked if isinstance(signed, mirror.SignedTrust) else ())
    own = before.admissions[ctx.deps.server_id].content  # its machine may have been replaced after the backup
    own_keys = map(signing.revoked_key, (own.key_digest, own.former))
    for server in sorted(revoked - {own.server_id, *own_keys, *before.trust.content.revoked}):
        await revoke.revoke(ctx, revoke.RECOVERY, server, f"server {server} had been revoked")
    for admission in sorted(admissions, key=lambda admission: admission.serial):
        if admission.server_id != ctx.deps.server_id:  # its key comes from the backup
            await enroll.readmit(ctx, admission)
    return ctx.state.content.admissions is not before.admissions
