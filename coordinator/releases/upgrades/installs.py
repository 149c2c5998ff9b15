"""Creates the join tokens with which new machines download a release, and checks those tokens.

The machine presents the SHA-256 digest of its join token. That digest permits only the download, and reveals nothing
that would let an eavesdropper join.
"""

import hashlib

import anyio.to_thread
import msgspec

from coordinator.releases.artifacts import catalogue, releases
from coordinator.request import context
from coordinator.servers import join
from coordinator.state import join_tokens, membership
from tiercast import errors
from tiercast.api import servers
from tiercast_core import names
from tiercast_core.artifacts import messages
from tiercast_core.document import artifact_references, bandwidth, topology
from tiercast_core.trust import join_lines

SCRIPT = "from_server.py"


async def create_token(
    ctx: context.RequestContext, caller: context.Caller, request: servers.CreateLine
) -> servers.LineMade:
    """Create a join token, which with `install` also permits a download. Raises the errors of `join.create`, and
    `NotFoundError` if there is no release to install.
    """
    if not request.install:
        return await join.create(ctx, caller, request)
    name, reference = names.ServerName(request.server), await releases.for_new_servers(ctx, caller)
    converts = not request.replace and _is_unmanaged(ctx, name)
    installer = hashlib.sha256(await _build_install_script(ctx, reference, converts=converts)).hexdigest()
    made = await join.create(ctx, caller, request, str(reference), converts)
    relays = [one for one in topology.site_relays(ctx.state.expanded, name) if converts or one.server != name]
    places = (*(join.format_address(one.address, one.port) for one in relays), *made.at)
    return msgspec.structs.replace(made, at=places, installer=installer)


def _is_unmanaged(ctx: context.RequestContext, name: names.ServerName) -> bool:
    """Return whether a server has joined, but has not reported that it was installed from a release."""
    member = membership.by_name(ctx.state.content).get(name)
    facts = None if member is None else ctx.convergence.facts.get(member.server_id)
    return member is not None and (facts is None or facts.ack is None or not facts.ack.platform)


async def _build_install_script(
    ctx: context.RequestContext, reference: artifact_references.Reference, *, converts: bool
) -> bytes:
    """Return the program that the line of a token runs. The line pins the program, the program pins the index of the
    release, and the index pins every file. Raises `NotFoundError` if the release is no longer stored.
    """
    index, _ = await releases.read_release_index(ctx, reference)
    path = catalogue.from_context(ctx).artifact_cache.store.files(reference.digest) / SCRIPT
    pinned = {"size": len(index), "digest": hashlib.sha256(index).hexdigest(), "joins": not converts}
    return await anyio.to_thread.run_sync(path.read_bytes) + f"\nmain(t, A, {pinned!r})\n".encode()


async def permit(ctx: context.RequestContext, _caller: context.Caller, body: bytes) -> messages.InstallPermit:
    """Return what the holder of a token may download. A used token stays valid until it expires, so that the line can
    be repeated. Raises `UnauthenticatedError` for a wrong digest, and `NotAllowedError` for an unusable token.
    """
    try:
        request = msgspec.json.decode(body, type=messages.InstallRequest)
    except msgspec.DecodeError as error:
        raise errors.ProtocolError("the request cannot be read") from error
    line = join_lines.issue_token(
        ctx.deps.authority.ca_pem, ctx.deps.authority.ca_key_pem, ctx.deps.cluster, request.id
    )
    if not join_lines.proofs_equal(hashlib.sha256(line.text.encode()).hexdigest().encode(), request.ticket.encode()):
        raise errors.UnauthenticatedError("the join token is wrong", hint="copy the whole line again")
    token = await join_tokens.read(ctx.store, request.id)
    hint = "create a new line with `tiercast token create --install`"
    reference = None if token is None else artifact_references.parse(token.release)
    if token is None or reference is None:
        raise errors.NotAllowedError("this join token is unknown or does not permit a download", hint=hint)
    if token.revoked or ctx.clock.wall() >= token.expires:
        raise errors.NotAllowedError(f"this join token {'was revoked' if token.revoked else 'has expired'}", hint=hint)
    place = topology.placement_of(ctx.state.document, token.server)
    limit = None if place is None else bandwidth.bytes_per_s(ctx.state.document, place.site)
    script = await _build_install_script(ctx, reference, converts=token.converts)
    return messages.InstallPermit(reference.name, reference.digest, script, limit, place.site if place else "")
