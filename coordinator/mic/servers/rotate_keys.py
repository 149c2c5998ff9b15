"""Rotates the CA or the signing key: started by a person, adopted by every server; the old one is retired once no
server needs it.

The next authority is encrypted to the server of every member of MIC and stored in the transaction that announces it,
so that every future MIC can decrypt it. Then everything that the old key signed is signed anew, and once every server
has reported that it holds all of it (and a certificate of the new CA), the old ones are retired. Law: at every moment
each member of MIC has the keys that the last `trust` announces; nothing is retired before every server that is not
expelled has reported the new one.
"""

from collections.abc import Iterable, Mapping

import msgspec

from coordinator import errors, names
from coordinator.host import logs
from coordinator.mic.request import context
from coordinator.mic.servers import revoke, unplaced
from coordinator.mic.state import keys as state_keys
from coordinator.mic.state import membership
from coordinator.propagation import mirror, signed_revision
from coordinator.propagation.protocol import objects
from coordinator.store import commands
from coordinator.trust import authority, certificates, sealing, signing

AT_ONCE = 1000  # objects signed in one transaction
AT_A_TIME = 16  # CAs, and signing keys, that are valid side by side while a server is offline
NAMED = 20  # missing servers that are listed by name

_LOG = logs.Log("mic")


class Waited(msgspec.Struct, frozen=True):
    """A server that has not adopted the newest keys yet."""

    name: str
    server_id: names.ServerId
    parked: bool
    link: str
    """The parent of its link; empty where it has none."""


class Progress(msgspec.Struct, frozen=True):
    """The progress of rotations."""

    roots: int
    """Number of trusted CAs."""
    keys: int
    """Number of trusted signing keys."""
    waits_for: tuple[Waited, ...]
    """Servers that have not adopted the newest keys, by name; at most `NAMED`."""
    waiting: int
    """The number of all such servers."""
    newest_ca: str = ""
    """PEM; new certificates are issued by it."""


Publics = Mapping[names.ServerId, bytes]
"""Public key (PEM) of the server of every member of MIC; the authority is encrypted to them."""


class _Shown(msgspec.Struct, frozen=True):
    """The fields of a ServerShell's status that concern its key."""

    public_key: str = ""


async def publics(ctx: context.RequestContext, members: Iterable[names.ServerId], own_pem: bytes) -> Publics:
    """The public keys of all members, requested over the tree and compared with their admissions; `own_pem` is this
    server's.

    Raises `UnreachableError` where one does not answer: it could not decrypt the new authority and would end as a
    member.
    """
    result = {ctx.deps.server_id: own_pem}
    for server in members:
        if server not in result:
            result[server] = await _public_key(ctx, server)
    return result


async def _public_key(ctx: context.RequestContext, server: names.ServerId) -> bytes:
    seat = ctx.state.content.admissions.get(server)
    name = server if seat is None else seat.content.name
    code, data = await ctx.ask(server, "status")
    if code:
        raise errors.UnreachableError(
            f"the keys cannot be sealed to {name}, which runs a member of MIC: {code}",
            hint="bring it back, or take it out of the store's members first",
        )
    try:
        public = msgspec.json.decode(data, type=_Shown).public_key.encode()
        digest = certificates.key_digest(certificates.public_key(public))
    except (msgspec.DecodeError, UnicodeDecodeError, errors.IdentityError) as wrong:
        raise errors.IdentityError(f"{name} does not show its key", hint="upgrade it first") from wrong
    if seat is None or not seat.content.key_digest or not seat.content.names_key(digest):
        raise errors.IdentityError(f"{name} shows another key than its admission names")
    return public


async def rotate_ca(ctx: context.RequestContext, publics: Publics, caller: context.Caller) -> None:
    """Announce a new CA. Raises `RefusedError` where too many rotations are pending, and what a commit raises."""
    async with ctx.write_lock:
        ctx.may_change()
        body = ctx.state.content.trust.content
        if len(body.roots) >= AT_A_TIME:
            raise errors.RefusedError(_too_many("CAs", len(body.roots)), hint=_EXPEL)
        after = ctx.deps.authority.with_new_ca(ctx.clock.wall())
        announced = msgspec.structs.replace(body, roots=(*body.roots, after.ca_pem))
        await _announce(ctx, announced, after, publics, caller, "another CA")


async def rotate_keys(ctx: context.RequestContext, publics: Publics, caller: context.Caller) -> None:
    """Announce a new signing key and sign everything anew. Raises as `rotate_ca`."""
    async with ctx.write_lock:
        ctx.may_change()
        body = ctx.state.content.trust.content
        active = len(body.keys) - len(body.retired)
        if active >= AT_A_TIME or len(body.keys) >= signing.KEYS:
            raise errors.RefusedError(_too_many("signing keys", active), hint=_EXPEL)
        after = ctx.deps.authority.with_new_signer()
        endorsed = ctx.signer.endorse(after.signer().public)
        announced = msgspec.structs.replace(body, keys=(*body.keys, endorsed))
        await _announce(ctx, announced, after, publics, caller, "another signing key")
    await sign_anew(ctx)


_EXPEL = "wait until every server has taken the last ones, or expel those that are lost: `tiercast server rotation`"


def _too_many(what: str, count: int) -> str:
    return f"too many {what} are in use (got {count}, have room for {AT_A_TIME})"


async def _announce(
    ctx: context.RequestContext,
    body: signing.TrustBody,
    after: authority.Authority,
    publics: Publics,
    caller: context.Caller,
    detail: str,
) -> None:  # signed by the old key: servers that trust only that one must be able to verify this object
    signed = revoke.trust(ctx, body)
    boxes = tuple(
        commands.put(state_keys.sealed(server), sealing.sealed(public, after.encode(), server))
        for server, public in publics.items()
    )
    past = msgspec.structs.replace(ctx.state, content=ctx.state.content.take(signed))
    change = context.Change(
        (*boxes, *revoke.puts([signed])), past, caller=caller, detail=detail, publish=True
    )
    await ctx.commit(change)
    ctx.rekey(after)
    _LOG.info("authority rotated", number=after.number, what=detail)


# --- everything under the newest key ------------------------------------------------------------------------------------


async def sign_anew(ctx: context.RequestContext) -> None:
    """Sign again whatever another key has signed; can be repeated. Raises what a commit raises."""
    await _records(ctx)
    while True:
        async with ctx.write_lock:
            ctx.may_change()
            content = ctx.state.content
            stale = [a.content for a in content.admissions.values() if _old(ctx, a.raw)][:AT_ONCE]
            signed: list[mirror.AnySigned] = [
                mirror.SignedAdmission(ctx.sign(objects.Kind.ADMISSION, admission), admission)
                for admission in membership.numbered(content, tuple(stale))
            ]
            if not stale and content.target is not None and _old(ctx, content.target.raw):
                signed += _target(ctx, content.target.content)
            if not signed:
                return
            past = msgspec.structs.replace(ctx.state, content=content.take_all(tuple(signed)))
            await ctx.commit(context.Change(revoke.puts(signed), past, publish=True))


def _target(ctx: context.RequestContext, held: objects.Target) -> list[mirror.AnySigned]:
    """The target of the same revision under the next serial, with its record."""
    record = ctx.state.content.record
    assert record is not None
    signed = mirror.SignedRecord(ctx.sign(objects.Kind.RECORD, record.content), record.content)
    again = msgspec.structs.replace(held, seq=held.seq + 1)
    return [signed, signed_revision.sign_target(ctx.signer, again, signed)]


async def _records(ctx: context.RequestContext) -> None:
    """Sign the records of the history too, or the next MIC could not read them once the old key is retired."""
    async with ctx.write_lock:
        ctx.may_change()
        raws = [item.value for item in (await ctx.store.scan(state_keys.RECORDS)).items]
        stale = [ctx.state.records.get(_revision(raw)) for raw in raws if _old(ctx, raw)]
        puts = tuple(
            commands.put(state_keys.record(record.revision), ctx.sign(objects.Kind.RECORD, record))
            for record in stale
            if record is not None
        )
        if puts:
            await ctx.commit(context.Change(puts, ctx.state))


def _revision(raw: bytes) -> int:
    return objects.decode_record(signing.opened(raw).payload).revision


def _old(ctx: context.RequestContext, raw: bytes) -> bool:
    return signing.opened(raw).key != ctx.signer.key_id


# --- retiring -----------------------------------------------------------------------------------------------------------


def progress(ctx: context.RequestContext) -> Progress:
    """The keys in use, and the servers that have not adopted the newest."""
    body = ctx.state.content.trust.content
    active = len(body.keys) - len(body.retired)
    under_way = len(body.roots) > 1 or active > 1
    live = (
        sorted(membership.by_name(ctx.state.content).values(), key=lambda admission: admission.name)
        if under_way
        else []
    )
    missing = [admission for admission in live if not _has_taken(ctx, admission)]
    named = tuple(_waited(ctx, admission) for admission in missing[:NAMED])
    newest = ctx.deps.authority.public_ca_pem.decode()
    return Progress(len(body.roots), active, named, len(missing), newest)


def _waited(ctx: context.RequestContext, seat: objects.Admission) -> Waited:
    parked = seat.state is objects.AdmissionState.PARKED
    return Waited(seat.name, seat.server_id, parked, unplaced.place(ctx, seat.server_id))


def _has_taken(ctx: context.RequestContext, seat: objects.Admission) -> bool:
    """Whether this server has reported that it holds all present objects, and a certificate of the newest CA."""
    content = ctx.state.content
    ack = unplaced.ack(ctx, seat.server_id)
    if ack is None:
        return False
    placed = seat.state is objects.AdmissionState.PLACED
    return (
        ack.holds.trust >= content.trust.content.serial
        and ack.holds.admission >= seat.serial
        and (not placed or ack.holds.target >= content.numbers.target)
        and ack.issuer == signing.root_id(ctx.deps.authority.ca_pem)
    )


async def retire(ctx: context.RequestContext) -> bool:
    """Retire the keys that no server needs; returns whether there were any. Raises what a commit raises."""
    body = ctx.state.content.trust.content
    newest = ctx.signer.key_id
    retired = tuple(key.id for key in body.keys if key.id != newest)
    if body.roots == (ctx.deps.authority.ca_pem,) and set(retired) == set(body.retired):
        return False
    await sign_anew(ctx)  # in case an earlier run was interrupted
    async with ctx.write_lock:
        if progress(ctx).waiting:
            return False
        body = ctx.state.content.trust.content
        alone = msgspec.structs.replace(body, roots=(ctx.deps.authority.ca_pem,), retired=retired)
        signed = revoke.trust(ctx, alone)
        past = msgspec.structs.replace(ctx.state, content=ctx.state.content.take(signed))
        await ctx.commit(context.Change(revoke.puts([signed]), past, publish=True))
    _LOG.info("old keys retired", roots=1, retired=len(retired))
    return True
