"""Join lines, machines that join by them, and servers without a name.

Only MIC holds the authority: relays forward requests and answers. Law: a line is used by one key, which may repeat
its request and gets the same identity; the admission and the use of the line are one transaction, committed before
the answer. Without the secret of a line, a caller learns nothing about it.
"""

import datetime as dt

import msgspec
from cryptography import exceptions, x509

from coordinator import errors, names
from coordinator.apitypes import servers
from coordinator.config import topology
from coordinator.host import durations
from coordinator.mic.request import context
from coordinator.mic.servers import admissions, enroll
from coordinator.mic.state import join_tokens, membership
from coordinator.propagation.protocol import join_messages, objects
from coordinator.store import commands
from coordinator.trust import authority, join_lines

TTL_MIN_S, TTL_MAX_S = 60.0, 30 * 86400.0
SKEW_S = 300.0  # with a larger difference, logs and ages of the new server would be misleading
ID_SHORT = 4  # length of an id prefix that is accepted where it is unique


# --- join lines -----------------------------------------------------------------------------------------------------


async def create(
    ctx: context.RequestContext, caller: context.Caller, request: servers.CreateLine
) -> servers.LineMade:
    """Create a join line. Raises `UsageError`, `ConflictError` on a name that is taken, `NoSpaceError`."""
    if request.server:
        enroll.check_name(request.server)
    if not TTL_MIN_S <= request.ttl_s <= TTL_MAX_S:
        raise errors.UsageError(
            f"a join line is good for a minute up to 30 days (got {request.ttl_s:.0f} s)", hint="--ttl 1h"
        )
    name, wall = names.ServerName(request.server), ctx.clock.wall()
    async with ctx.write_lock:
        ctx.may_change()
        _check_free(ctx, name)
        gone = join_tokens.pruned(await join_tokens.scan(ctx.store), wall)
        line_id = ctx.deps.random.token(join_lines.ID_BYTES)
        made = join_tokens.Join(line_id, name, caller.name, wall, wall + request.ttl_s)
        detail = f"join line {line_id} for {name or 'any server'}"
        fresh = commands.absent(made.key)
        await ctx.commit(context.Change((*gone, join_tokens.put(made)), ctx.state, (fresh,), caller, detail))
    line = _line(ctx, line_id)
    return servers.LineMade(line_id, line.text, name, made.expires, _places(ctx))


def _places(ctx: context.RequestContext) -> tuple[str, ...]:
    """The addresses of MIC's instances."""
    result = topology.coordinator_parents(ctx.state.expanded)
    return tuple(written(parent.address, parent.port) for parent in result)


def written(address: str, port: int) -> str:
    """`address:port`, as people write it."""
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def _line(ctx: context.RequestContext, line_id: str) -> join_lines.Line:
    held = ctx.deps.authority
    return join_lines.Line(
        join_lines.pin(held.ca_pem), line_id, join_lines.secret(held.ca_key_pem, ctx.deps.cluster, line_id)
    )


def _check_free(ctx: context.RequestContext, name: names.ServerName) -> None:
    """Raises `ConflictError` where a live server has this name."""
    if name and name in membership.by_name(ctx.state.content):
        raise errors.ConflictError(
            f"there is a server {name} already",
            hint=f"choose another name, or take the old one out first: `tiercast server expel {name}`",
        )


async def lines(
    ctx: context.RequestContext, _caller: context.Caller, request: servers.ListLines
) -> servers.Lines:
    wall = ctx.clock.wall()
    shown = [_view(ctx, join, wall) for join in await join_tokens.scan(ctx.store)]
    return servers.Lines(tuple(line for line in shown if request.every or line.state == "open"))


def _view(ctx: context.RequestContext, join: join_tokens.Join, wall: float) -> servers.LineView:
    held = ctx.state.content.admissions.get(join.server_id)
    name = join.server if held is None else held.content.name
    return servers.LineView(
        join.id, join.state(wall), name, join.server_id, join.author, join.made, join.expires
    )


async def revoke(
    ctx: context.RequestContext, caller: context.Caller, request: servers.RevokeLine
) -> servers.LineView:
    """Revoke a join line; no effect on a revoked one. Raises `NotFoundError`, `ConflictError` on a used one."""
    async with ctx.write_lock:
        ctx.may_change()
        held = await join_tokens.read(ctx.store, request.id[: 2 * join_lines.ID_BYTES])
        if held is None or held.id != request.id:
            raise errors.NotFoundError(
                f"there is no join line {request.id[:40]!r}", hint="tiercast token list --all"
            )
        if held.key_digest:
            named = _view(ctx, held, 0.0).server
            raise errors.ConflictError(
                f"this join line was used by {named} already", hint=f"tiercast server expel {named}"
            )
        revoked = msgspec.structs.replace(held, revoked=True)
        detail = f"join line {held.id} revoked"
        await ctx.commit(context.Change((join_tokens.put(revoked),), ctx.state, caller=caller, detail=detail))
    return _view(ctx, revoked, ctx.clock.wall())


# --- a machine joins ------------------------------------------------------------------------------------------------


async def join(ctx: context.RequestContext, caller: context.Caller, body: bytes) -> join_messages.Sealed:
    """Issue certificate and admission for a machine with a join line.

    Raises `UnauthenticatedError` on a wrong proof, `ClockSkewError`, `NotAllowedError` where the line is unknown,
    revoked, expired or used by another key, `ConflictError` on a name that was taken meanwhile.
    """
    request = join_messages.request(body)
    public, public_der = _requested(request.csr)
    key_digest = join_lines.key_digest(public_der)
    line = _line(ctx, request.line[: 2 * join_lines.ID_BYTES])
    proof = join_lines.request_proof(line, ctx.deps.cluster, public_der, request.wall)
    if line.id != request.line or not join_lines.same(proof, request.proof):
        raise errors.UnauthenticatedError(
            "the secret of this join line does not fit",
            hint="copy the whole line once more; or make a new one, if the CA was rotated since",
        )
    _check_clock(request.wall, ctx.clock.wall())
    async with ctx.write_lock:
        ctx.may_change()
        held = _usable(await join_tokens.read(ctx.store, line.id), key_digest, ctx.clock.wall())
        server_id = held.server_id if held.key_digest else await _admit(ctx, caller, held, key_digest)
        grant = _grant(ctx, server_id, public)
    return join_messages.Sealed(grant, join_lines.grant_proof(line, ctx.deps.cluster, public_der, grant))


def _requested(csr: bytes) -> tuple[bytes, bytes]:
    """The public key (PEM, DER). Raises `UsageError`."""
    try:
        key = enroll.proven_key(x509.load_der_x509_csr(csr))
    except (ValueError, TypeError, x509.InvalidVersion, exceptions.UnsupportedAlgorithm) as wrong:
        raise errors.UsageError("the certificate request cannot be read") from wrong
    return enroll.public_pem(key), join_lines.public_der(key)


def _check_clock(theirs: float, ours: float) -> None:
    """Raises `ClockSkewError`; a machine that sends 0 skips the check."""
    if theirs and not abs(theirs - ours) <= SKEW_S:
        raise errors.ClockSkewError(
            f"the clocks are too far apart (got {_moment(theirs)}, have {_moment(ours)})",
            hint="set the new machine's clock and say the line again, or say --any-clock",
        )


def _moment(wall_s: float) -> str:
    try:
        return f"{dt.datetime.fromtimestamp(wall_s, dt.UTC):%Y-%m-%d %H:%M:%SZ}"
    except (OverflowError, ValueError, OSError):
        return f"{wall_s:g}"


def _usable(held: join_tokens.Join | None, key_digest: str, wall: float) -> join_tokens.Join:
    """Raises `NotAllowedError` with the state of the line."""
    again = "make a new line with `tiercast token create`"
    if held is None:
        raise errors.NotAllowedError("this join line is unknown or was removed", hint=again)
    if held.key_digest == key_digest:
        return held
    match held.state(wall):
        case "used":
            raise errors.NotAllowedError(
                f"this join line was used by another key {durations.written(max(0.0, wall - held.used))} ago (server {held.server_id})",
                hint=f"{again}; if that was not you: `tiercast server expel {held.server_id}`",
            )
        case "revoked":
            raise errors.NotAllowedError("this join line was revoked", hint=again)
        case "expired":
            raise errors.NotAllowedError(
                f"this join line expired {durations.written(max(0.0, wall - held.expires))} ago", hint=again
            )
        case _:
            return held


async def _admit(
    ctx: context.RequestContext, caller: context.Caller, held: join_tokens.Join, key_digest: str
) -> names.ServerId:
    """Commit the first use of a line; `turn` is held. Raises `ConflictError`."""
    _check_free(ctx, held.server)
    new = enroll.admission(ctx, held.server, key_digest)
    used = msgspec.structs.replace(
        held, key_digest=key_digest, server_id=new.server_id, used=ctx.clock.wall()
    )
    detail = f"server {new.name} joined by line {held.id} of {held.author}"
    change = admissions.change(ctx, (new,), caller, detail)
    both = (*change.operations, join_tokens.put(used))
    await ctx.commit(msgspec.structs.replace(change, operations=both))
    return new.server_id


def _grant(ctx: context.RequestContext, server_id: names.ServerId, public: bytes) -> bytes:
    content, means = ctx.state.content, ctx.deps
    seat = content.admissions.get(server_id)
    if seat is None or seat.content.state is objects.AdmissionState.EXPELLED:
        raise errors.NotAllowedError(
            f"the server {server_id} that joined by this line was expelled",
            hint="make a new line with `tiercast token create`",
        )
    certificate = authority.issue(means.authority, server_id, public, ctx.clock.wall())
    grant = join_messages.Grant(
        server_id,
        seat.content.name,
        seat.content.state.value,
        certificate,
        means.authority.ca_pem,
        content.trust.raw,
        seat.raw,
        tuple((parent_address.address, parent_address.port) for parent_address in seat.content.parents),
    )
    return join_messages.encode(grant)


# --- servers without a name -------------------------------------------------------------------------------------------


async def accept(
    ctx: context.RequestContext, caller: context.Caller, request: servers.Accept
) -> servers.Seat:
    """Name a server that joined without one. Raises `NotFoundError`, `UsageError`, `ConflictError` where it has a
    name, or the name is taken.
    """
    enroll.check_name(request.name)
    name = names.ServerName(request.name)
    async with ctx.write_lock:
        ctx.may_change()
        held = _by_id(ctx, request.server)
        if held.name == name:
            return _seat(held)
        if not membership.is_unnamed(held.name):
            raise errors.ConflictError(
                f"server {held.server_id} has a name already (got {name}, have {held.name})"
            )
        _check_free(ctx, name)
        place = topology.place(ctx.state.document, name)
        parked, placed = objects.AdmissionState.PARKED, objects.AdmissionState.PLACED
        named = msgspec.structs.replace(
            held,
            name=name,
            state=parked if place is None else placed,
            site=names.SiteName("") if place is None else place.site,
        )
        new = membership.numbered(ctx.state.content, (named,))
        await ctx.commit(admissions.change(ctx, new, caller, f"server {held.server_id} is named {name}"))
        return _seat(new[0])


def _by_id(ctx: context.RequestContext, wanted: str) -> objects.Admission:
    """A live server by id or unique prefix. Raises `NotFoundError`, `ConflictError` on an ambiguous prefix."""
    live = membership.by_name(ctx.state.content).values()
    fits = [admission for admission in live if admission.server_id == wanted]
    if not fits and len(wanted) >= ID_SHORT:
        fits = [admission for admission in live if admission.server_id.startswith(wanted)]
    if len(fits) > 1:
        raise errors.ConflictError(f"several ids begin with {wanted[:64]}", hint="write more of it")
    if not fits:
        raise errors.NotFoundError(
            f"no server has the id {wanted[:64]!r}", hint="`tiercast servers` names those that wait"
        )
    return fits[0]


def _seat(admission: objects.Admission) -> servers.Seat:
    return servers.Seat(admission.server_id, admission.name, admission.state.value, admission.site)
