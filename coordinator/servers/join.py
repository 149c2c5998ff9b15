"""Manages join tokens, the machines that join with them, and servers that have no name yet.

- Only the coordinator holds the certificate authority. Relays just forward requests and responses.
- A token can be used with only one public key. The machine with that key may repeat its request, and then receives
  the same identity.
- Before the coordinator responds, one transaction stores the membership record and marks the token as used.
- A caller without the token's secret learns nothing about the token.
"""

import msgspec
from cryptography import exceptions, x509

from coordinator.keys.outbox import senders
from coordinator.request import context
from coordinator.servers import admissions, enroll, public_keys, replacement
from coordinator.state import join_tokens, membership
from coordinator.store import commands
from tiercast import errors
from tiercast.api import servers
from tiercast.common import durations, wording
from tiercast_core import names
from tiercast_core.document import topology
from tiercast_core.propagation.protocol import join_messages, objects
from tiercast_core.trust import authority, join_lines

TTL_MIN_S, TTL_MAX_S = 60.0, 30 * 86400.0
SKEW_S = 300.0  # with a larger difference, logs and ages of the new server would be misleading
ID_SHORT = 4  # length of an id prefix that is accepted where it is unique


# --- join lines -----------------------------------------------------------------------------------------------------


async def create(
    ctx: context.RequestContext,
    caller: context.Caller,
    request: servers.CreateLine,
    release: str = "",
    converts: bool = False,
) -> servers.LineMade:
    """Create a join token. Raises `UsageError` for an invalid server name or lifetime, `NoSpaceError` if there are
    too many usable join tokens, and `ConflictError` if the server name is taken. `release` and `converts` are
    the fields of `join_tokens.JoinToken`.
    """
    if request.server:
        enroll.check_name(request.server)
    if not TTL_MIN_S <= request.ttl_s <= TTL_MAX_S:
        raise errors.UsageError(
            f"invalid lifetime for a join token: {request.ttl_s:.0f} s (must be between 1 minute and 30 days)",
            hint="for example, use --ttl 1h",
        )
    name, wall = names.ServerName(request.server), ctx.clock.wall()
    async with ctx.lock_for_change():
        replaces = (await replacement.check(ctx, name, caller.name)).key_digest if request.replace else ""
        if not (converts or replaces):
            _check_name_is_free(ctx, name)
        deletes = join_tokens.prune_operations(await join_tokens.scan(ctx.store), wall)
        line_id = ctx.deps.random.token(join_lines.ID_BYTES)
        token = join_tokens.JoinToken(
            line_id,
            name,
            caller.name,
            wall,
            wall + request.ttl_s,
            release=release,
            converts=converts,
            replaces=replaces,
        )
        detail = f"created join token {line_id} {'to replace' if replaces else 'for'} {name or 'any server'}"
        key_is_absent = commands.compare_absent(token.key)
        await ctx.commit(
            context.Change((*deletes, join_tokens.put(token)), ctx.state, (key_is_absent,), caller, detail)
        )
    line = _issue_join_token(ctx, line_id)
    addresses = _coordinator_addresses(ctx, name, without=name if replaces else "")
    return servers.LineMade(line_id, line.text, name, token.expires, addresses)


def _coordinator_addresses(ctx: context.RequestContext, server: str, without: str) -> tuple[str, ...]:
    """Return the addresses at which a joining server reaches the coordinators, except the one on `without`."""
    result = topology.coordinators_for_server(ctx.state.expanded, names.ServerName(server))
    return tuple(format_address(parent.address, parent.port) for parent in result if parent.server != without)


def format_address(address: str, port: int) -> str:
    """Format an address and a port as `address:port`."""
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def _issue_join_token(ctx: context.RequestContext, line_id: str) -> join_lines.JoinToken:
    ca = ctx.deps.authority
    return join_lines.issue_token(ca.ca_pem, ca.ca_key_pem, ctx.deps.cluster, line_id)


def _check_name_is_free(ctx: context.RequestContext, name: names.ServerName) -> None:
    """Raise `ConflictError` if a current server has this name."""
    if name and name in membership.by_name(ctx.state.content):
        raise admissions.name_taken_error(name, ctx)


async def list_tokens(
    ctx: context.RequestContext, _caller: context.Caller, request: servers.ListLines
) -> servers.Lines:
    wall = ctx.clock.wall()
    token_views = [_view(ctx, join, wall) for join in await join_tokens.scan(ctx.store)]
    return servers.Lines(tuple(line for line in token_views if request.every or line.state == "open"))


def _view(ctx: context.RequestContext, join: join_tokens.JoinToken, wall: float) -> servers.LineView:
    admission = ctx.state.content.admissions.get(join.server_id)
    name = join.server if admission is None else admission.content.name
    return servers.LineView(join.id, join.state(wall), name, join.server_id, join.author, join.made, join.expires)


async def revoke(ctx: context.RequestContext, caller: context.Caller, request: servers.RevokeLine) -> servers.LineView:
    """Revoke a join token. Revoking it again has no effect. Raises `NotFoundError` if the token does not exist, and
    `ConflictError` if it was already used.
    """
    async with ctx.lock_for_change():
        token = await join_tokens.read(ctx.store, request.id[: 2 * join_lines.ID_BYTES])
        if token is None or token.id != request.id:
            raise errors.NotFoundError(
                f"join token {request.id[:40]!r} does not exist",
                hint="run `tiercast token list --all` to see the existing join tokens",
            )
        if token.key_digest:
            server_name = _view(ctx, token, 0.0).server
            raise errors.ConflictError(
                f"this join token was already used by {server_name}",
                hint=f"to remove that server, run `tiercast server expel {server_name}`",
            )
        revoked = msgspec.structs.replace(token, revoked=True)
        detail = f"revoked join token {token.id}"
        await ctx.commit(context.Change((join_tokens.put(revoked),), ctx.state, caller=caller, detail=detail))
    return _view(ctx, revoked, ctx.clock.wall())


# --- a machine joins ------------------------------------------------------------------------------------------------


async def join(ctx: context.RequestContext, caller: context.Caller, body: bytes) -> join_messages.AuthenticatedGrant:
    """Issue a certificate and a membership record to a machine that presents a join token.

    Raises `UnauthenticatedError` if the machine does not prove that it knows the token's secret, `ClockSkewError`
    if its clock is wrong, `ConflictError` if the server name has been taken since the token was created, or
    `NotAllowedError` if the token is unknown, revoked, expired or already used by another key.
    """
    request = join_messages.decode_request(body)
    public, public_der = _parse_signing_request(request.csr)
    key_digest = join_lines.key_digest(public_der)
    line = _issue_join_token(ctx, request.line[: 2 * join_lines.ID_BYTES])
    proof = join_lines.request_proof(line, ctx.deps.cluster, public_der, request.wall)
    if line.id != request.line or not join_lines.proofs_equal(proof, request.proof):
        raise errors.UnauthenticatedError(
            "the secret in this join token is wrong",
            hint=(
                "copy the whole token again; if the CA has been rotated since the token was created, create a new token"
            ),
        )
    _check_clock(request.wall, ctx.clock.wall())
    async with ctx.lock_for_change():
        token = _check_usable(await join_tokens.read(ctx.store, line.id), key_digest, ctx.clock.wall())
        server_id = token.server_id or await _commit_first_token_use(ctx, caller, token, key_digest, public)
        grant = _build_join_grant(ctx, server_id, public)
    if token.replaces and not token.server_id:
        await ctx.component(senders.Senders).forget_machine(ctx, ctx.state.content.admissions[server_id].content)
    return join_messages.AuthenticatedGrant(grant, join_lines.grant_proof(line, ctx.deps.cluster, public_der, grant))


def _parse_signing_request(csr: bytes) -> tuple[bytes, bytes]:
    """Return the requested public key as PEM and as DER. Raises `UsageError` if the signing request cannot be
    parsed.
    """
    try:
        key = enroll.verified_key(x509.load_der_x509_csr(csr))
    except (ValueError, TypeError, x509.InvalidVersion, exceptions.UnsupportedAlgorithm) as error:
        raise errors.UsageError("the certificate signing request cannot be parsed") from error
    return enroll.public_pem(key), join_lines.public_der(key)


def _check_clock(machine_time: float, coordinator_time: float) -> None:
    """Raise `ClockSkewError` if the clock of a joining machine differs from the coordinator's by more than `SKEW_S`
    seconds. The check is skipped if the machine sends 0 as its time.
    """
    if machine_time and not abs(machine_time - coordinator_time) <= SKEW_S:
        raise errors.ClockSkewError(
            f"the clocks differ too much: the new machine shows {wording.format_time(machine_time)}, and the "
            f"coordinator shows {wording.format_time(coordinator_time)}",
            hint="set the new machine's clock and run the command again, or use --any-clock",
        )


def _check_usable(token: join_tokens.JoinToken | None, key_digest: str, wall: float) -> join_tokens.JoinToken:
    """Return the join token if the machine with this public key may use it. Otherwise raise `NotAllowedError`
    with the reason.
    """
    create_hint = "create a new join token with `tiercast token create`"
    if token is None or token.converts:
        raise errors.NotAllowedError("this join token is unknown or was deleted", hint=create_hint)
    if token.key_digest == key_digest:
        return token
    match token.state(wall):
        case "used":
            raise errors.NotAllowedError(
                "this join token was used by another machine "
                f"{durations.format_duration(max(0.0, wall - token.used))} ago (server {token.server_id})",
                hint=(
                    f"{create_hint}; if you do not recognise that server, remove it with `tiercast server expel "
                    f"{token.server_id}`"
                ),
            )
        case "revoked":
            raise errors.NotAllowedError("this join token was revoked", hint=create_hint)
        case "expired":
            raise errors.NotAllowedError(
                f"this join token expired {durations.format_duration(max(0.0, wall - token.expires))} ago",
                hint=create_hint,
            )
        case _:
            return token


async def _commit_first_token_use(
    ctx: context.RequestContext, caller: context.Caller, token: join_tokens.JoinToken, key_digest: str, public: bytes
) -> names.ServerId:
    """Commit the first use of a join token. The caller must hold the write lock. Raises `ConflictError` if the
    server's name is taken, and the errors of `replacement.check`.
    """
    if token.replaces:
        server = await replacement.check(ctx, token.server, token.author)
        if server.key_digest != token.replaces:
            raise errors.ConflictError(
                f"the key of {server.name} has changed since this join token was created",
                hint=f"create a new token with `tiercast token create --server {server.name} --replace`",
            )
        change, event = replacement.change(ctx, server, public, key_digest), "was replaced"
    else:
        _check_name_is_free(ctx, token.server)
        server = enroll.new_membership_record(ctx, token.server, key_digest)
        change, event = admissions.change(ctx, (server,)), "joined"
    used = msgspec.structs.replace(token, key_digest=key_digest, server_id=server.server_id, used=ctx.clock.wall())
    detail = f"server {server.name} {event} with token {token.id}, created by {token.author}"
    all_operations = (*change.operations, join_tokens.put(used), public_keys.put(server.server_id, public))
    await ctx.commit(msgspec.structs.replace(change, operations=all_operations, caller=caller, detail=detail))
    return server.server_id


def _build_join_grant(ctx: context.RequestContext, server_id: names.ServerId, public: bytes) -> bytes:
    content, deps = ctx.state.content, ctx.deps
    admission = content.admissions.get(server_id)
    if admission is None or admission.content.state is objects.AdmissionState.EXPELLED:
        raise errors.NotAllowedError(
            f"server {server_id}, which joined with this token, has been expelled",
            hint="create a new join token with `tiercast token create`",
        )
    certificate = authority.issue_server_certificate(deps.authority, server_id, public, ctx.clock.wall())
    grant = join_messages.Grant(
        server_id,
        admission.content.name,
        admission.content.state.value,
        certificate,
        deps.authority.ca_pem,
        content.trust.raw,
        admission.raw,
        tuple((parent_address.address, parent_address.port) for parent_address in admission.content.parents),
    )
    return join_messages.encode(grant)


# --- servers without a name -------------------------------------------------------------------------------------------


async def name_unnamed_server(
    ctx: context.RequestContext, caller: context.Caller, request: servers.Accept
) -> servers.Seat:
    """Assign a name to a server that joined without one. Raises `NotFoundError` for an unknown server id,
    `UsageError` for an invalid name, and `ConflictError` if the server already has a name or the name is taken.
    """
    enroll.check_name(request.name)
    name = names.ServerName(request.name)
    async with ctx.lock_for_change():
        admission = _find_server_by_id_prefix(ctx, request.server)
        if admission.name == name:
            return _membership_view(admission)
        if not membership.is_unnamed(admission.name):
            raise errors.ConflictError(
                f"cannot give server {admission.server_id} the name {name}, because it is already named "
                f"{admission.name}"
            )
        _check_name_is_free(ctx, name)
        place = topology.placement_of(ctx.state.document, name)
        parked, placed = objects.AdmissionState.PARKED, objects.AdmissionState.PLACED
        renamed = msgspec.structs.replace(
            admission,
            name=name,
            state=parked if place is None else placed,
            site=names.SiteName("") if place is None else place.site,
        )
        new = membership.assign_serials(ctx.state.content, (renamed,))
        await ctx.commit(admissions.change(ctx, new, caller, f"server {admission.server_id} is named {name}"))
        return _membership_view(new[0])


def _find_server_by_id_prefix(ctx: context.RequestContext, wanted: str) -> objects.Admission:
    """Find a current server by its id or a unique prefix of its id. Raises `NotFoundError` if no server matches,
    and `ConflictError` if the prefix is ambiguous.
    """
    live = membership.by_name(ctx.state.content).values()
    matches = [admission for admission in live if admission.server_id == wanted]
    if not matches and len(wanted) >= ID_SHORT:
        matches = [admission for admission in live if admission.server_id.startswith(wanted)]
    if len(matches) > 1:
        raise errors.ConflictError(f"the id prefix {wanted[:64]} matches several servers", hint="use a longer prefix")
    if not matches:
        raise errors.NotFoundError(
            f"no server has the id {wanted[:64]!r}",
            hint="run `tiercast servers` to see the servers that are waiting for a name",
        )
    return matches[0]


def _membership_view(admission: objects.Admission) -> servers.Seat:
    return servers.Seat(admission.server_id, admission.name, admission.state.value, admission.site)
