"""Prepares a move of the store to other servers, and commits the move together with the revision that places the
coordinator on those servers.

The caller repeats `prepare` until nothing is pending. Each call tells the future members to copy the store and
checks their progress. The move can be cancelled until the operations that `commit_operations` returns are committed.

Invariants:

- The move and the revision that needs the new members are committed in one transaction.
- Each instruction to copy the store is signed for a single server, and becomes invalid when that server's agent
  restarts.
- Whenever the certificate authority's keys leave this coordinator, they are encrypted for a single server.
"""

import functools
from collections.abc import Mapping, Sequence
from typing import Any

import anyio
import msgspec

from coordinator.keys.outbox import backlogs
from coordinator.request import context
from coordinator.servers import replacement, rotate_keys, unplaced
from coordinator.state import keys, membership, moves
from coordinator.store import commands, port
from coordinator.store import membership as store_membership
from tiercast import errors
from tiercast.common import wording
from tiercast_core import names
from tiercast_core.document import core_params, expansion, model, topology
from tiercast_core.document.migration import mic
from tiercast_core.host import logs
from tiercast_core.propagation import operations
from tiercast_core.propagation.protocol import objects, orders
from tiercast_core.trust import sealing

SILENT_S = 2.0  # the change waits for an existing member that the leader has not heard from for longer
REPAIR_S = 60.0  # the copies for a repair are deleted if no request has asked for them for this long
LAG = 1000  # entries; it takes them in a moment

_LOG = logs.Log("mic")

Wanted = Mapping[names.ServerName, str]
"""Maps the server of each future member to the member's address."""


class _CurrentMembers(msgspec.Struct, frozen=True):
    """The current members of the store."""

    addresses: Mapping[names.ServerId, str]
    """The address of each member by server. Empty if a single-member store never had an address."""
    status: port.StoreStatus


class _Preparation:
    """Keeps a move from being prepared and cancelled at the same time."""

    def __init__(self) -> None:
        self.lock = anyio.Lock()
        self.needed_until = 0.0


class MissingMembers(dict[str, str]):
    """The names of the new members that should be running by now, each with the reason why it is not."""


class CopyNeededError(errors.BusyError):
    """A repair has passed all checks, but the store must be copied to `wanted` before it can be committed."""

    def __init__(self, wanted: Wanted) -> None:
        super().__init__("the store has not been copied to its new members yet")
        self.wanted = wanted


async def move_in_progress(ctx: context.RequestContext) -> moves.StoreMove | None:
    """Return the record of the store move that is in progress, or None. Errors of the store are passed on to the
    caller.
    """
    item = await ctx.store.get(keys.MOVE)
    return None if item is None else moves.MOVE.decode(item.value)


async def prepare(ctx: context.RequestContext, wanted: Wanted, caller: context.Caller | None = None) -> tuple[str, ...]:
    """Take the next step in moving the store to the servers in `wanted`. Return descriptions of what the move is
    still waiting for, or an empty tuple if the move is ready to commit.

    Raises `RefusedError` if the move is impossible, or the error of a failed commit.
    """
    ctx.require_writable()
    if len(wanted) not in {1, 3, 5}:
        raise errors.RefusedError(f"the store must have 1, 3 or 5 members, not {len(wanted)}")
    live = membership.by_name(ctx.state.content)
    missing = sorted(name for name in wanted if name not in live)
    if missing:
        return tuple(f"{name} is not enrolled" for name in missing)
    by_id = {live[name].server_id: address for name, address in wanted.items()}
    async with ctx.component(_Preparation).lock:
        present = await _current_members(ctx)
        move = await move_in_progress(ctx)
        if _has_members(present, by_id):  # the planner would keep seeing the members of a prepared move
            return () if move is None or move.decided else await _discard_copies(ctx, move)
        if move is not None and move.decided and (waits := _obstacles_to_superseding(ctx, move, by_id)):
            return waits
        if move is None or move.decided or not _move_matches_members(move, by_id):
            move = await _begin_move(ctx, by_id, present, caller, earlier=move)
        return await _pending_reasons(ctx, move, present)


def _obstacles_to_superseding(
    ctx: context.RequestContext, move: moves.StoreMove, wanted: Mapping[names.ServerId, str]
) -> tuple[str, ...]:
    """Describe why a committed move must end before the store can move to `wanted`. It need not wait for a server that
    the next move drops, which may be lost.
    """
    kept = (one for one in move.new_members if wanted.get(one.server) == one.address and _is_lagging(ctx, move, one))
    reasons = {one.server: "does not run its store member yet" for one in kept}
    reasons |= {server: "has not deleted its earlier copy of the store" for server in move.former if server in wanted}
    return tuple(f"{ctx.state.content.admissions[server].content.name} {text}" for server, text in reasons.items())


async def prepare_for_repair(ctx: context.RequestContext, wanted: Wanted, caller: context.Caller) -> tuple[str, ...]:
    """Like `prepare`, for a change that is no migration. The move is kept only while the caller repeats the call."""
    ctx.component(_Preparation).needed_until = ctx.clock.monotonic() + REPAIR_S
    return await prepare(ctx, wanted, caller)


async def cancel_move(ctx: context.RequestContext) -> tuple[str, ...]:
    """Cancel a prepared move of the store. Do nothing if the move is committed, or if a change still needs it.

    Repeat the call while it returns what it waits for. The move's record is deleted only after every future member,
    including any that is offline, has deleted its copy of the store.
    """
    preparation = ctx.component(_Preparation)
    async with preparation.lock:
        move = await move_in_progress(ctx)
        is_needed = ctx.state.latest_rollout.migration is not None or ctx.clock.monotonic() < preparation.needed_until
        return () if move is None or move.decided or is_needed else await _discard_copies(ctx, move)


async def _discard_copies(ctx: context.RequestContext, move: moves.StoreMove) -> tuple[str, ...]:
    """Delete the copies and then the record of a prepared move. Return what that is still waiting for."""
    servers = _servers_with_leftover_copy(move, await _current_members(ctx))
    waits = tuple(filter(None, [await retire_member(ctx, server) for server in servers]))
    if not waits:
        await delete_move(ctx, move, [commands.delete(keys.encrypted_ca_keys_key(server)) for server in servers])
    return waits


async def delete_move(ctx: context.RequestContext, move: moves.StoreMove, deletes: Sequence[commands.Delete]) -> None:
    """Delete the record of a move together with `deletes`, unless the move has been decided or superseded since."""
    async with ctx.write_lock:
        if await move_in_progress(ctx) == move:
            await ctx.commit(context.Change((commands.delete(keys.MOVE), *deletes), ctx.root.state))


async def ready_move(ctx: context.RequestContext) -> moves.StoreMove | None:
    """Return the prepared move of the store if the move can be committed now, and None otherwise."""
    move = await move_in_progress(ctx)
    if move is None or move.decided or await _pending_reasons(ctx, move, await _current_members(ctx)):
        return None
    return move


async def commit_operations(
    ctx: context.RequestContext, expanded: expansion.Expanded, *, is_repair: bool = False
) -> tuple[commands.Operation, ...]:
    """Return the operations that commit the prepared move of the store. The result is empty if the store does not
    move. The caller must add the operations to the transaction that activates the document `expanded`.

    If the function `must_step_down` returns true for the operations, `ctx.moving` is set after the commit.

    Raises `RefusedError` if the document would place the coordinator on too few members of the store, and
    `CopyNeededError` if the move for a repair is not ready.
    """
    live, wanted = membership.by_name(ctx.state.content), mic.member_addresses(expanded)
    by_id = {live[name].server_id: address for name, address in wanted.items() if name in live}
    present = await _current_members(ctx)
    if _has_members(present, by_id):
        return ()
    move = await ready_move(ctx)
    if move is None or not _move_matches_members(move, by_id):
        if is_repair:
            raise CopyNeededError(wanted)
        _check_quorum(present, by_id)
        return ()
    new = [store_member.server for store_member in move.new_members if store_member.server not in present.addresses]
    key_writes = await _encrypt_keys_for(ctx, new)
    decided = msgspec.structs.replace(move, decided=True)
    operations: list[commands.Operation] = [
        *key_writes,
        commands.put(keys.MOVE, msgspec.msgpack.encode(decided)),
    ]
    if move.external:
        operations += [commands.put(keys.member(store_member.server), b"") for store_member in move.new_members]
    else:
        operations.append(commands.delete(keys.LEASE))  # the next MIC need not wait for its end
    _LOG.info("the store moves", members=len(move.members))
    return tuple(operations)


def must_step_down(decided: tuple[commands.Operation, ...]) -> bool:
    """Return whether this coordinator must step down after it commits a move of the store. `decided` holds the
    operations that commit the move, as returned by `commit_operations`. A coordinator that steps down does not publish
    the new revision.
    """
    return any(isinstance(operation, commands.Delete) and operation.key == keys.LEASE for operation in decided)


def _check_quorum(present: _CurrentMembers, placed: Mapping[names.ServerId, str]) -> None:
    """Raise `RefusedError` if the coordinator would lose access to the store.

    This is a safety net: the change rules normally reject such a change earlier, with a better message.
    """
    left, needed = len(placed.keys() & present.addresses.keys()), len(present.addresses) // 2 + 1
    if left < (1 if present.status.shared else needed):
        raise errors.RefusedError(
            "after this change, the coordinator would run on too few members of the store",
            hint="run `tiercast plan` again",
        )


# --- what there is ----------------------------------------------------------------------------------------------------


async def _current_members(ctx: context.RequestContext) -> _CurrentMembers:
    status = await ctx.store.status()
    if status.shared:
        member_keys = (await ctx.store.scan(keys.MEMBERS)).items
        servers = {names.ServerId(item.key.removeprefix(keys.MEMBERS).decode()): "" for item in member_keys}
        return _CurrentMembers(servers or {ctx.deps.server_id: ""}, status)
    addresses: dict[names.ServerId, str] = {}
    for member in status.members:
        store_member = store_membership.parse_member(member.member)
        addresses[ctx.deps.server_id if store_member is None else store_member.server] = (
            "" if store_member is None else store_member.address
        )
    return _CurrentMembers(addresses, status)


def _has_members(present: _CurrentMembers, wanted: Mapping[names.ServerId, str]) -> bool:
    """Return whether the store already has exactly the wanted members. Addresses are not compared if there is a
    single member or the store is external.
    """
    if len(wanted) == 1 or present.status.shared:
        return present.addresses.keys() == wanted.keys()
    return dict(present.addresses) == dict(wanted)


def _servers_with_leftover_copy(move: moves.StoreMove | None, present: _CurrentMembers) -> tuple[names.ServerId, ...]:
    """Return the servers that may still have a copy of the store from an uncommitted move. The store's current
    members are excluded.
    """
    servers = () if move is None else (*(store_member.server for store_member in move.new_members), *move.former)
    return tuple(server for server in dict.fromkeys(servers) if server not in present.addresses)


def _move_matches_members(move: moves.StoreMove, wanted: Mapping[names.ServerId, str]) -> bool:
    return {store_member.server: store_member.address for store_member in move.new_members} == dict(wanted)


async def _encrypt_keys_for(ctx: context.RequestContext, servers: Sequence[names.ServerId]) -> tuple[commands.Put, ...]:
    """Encrypt the certificate authority's keys for each of these servers. Raises `UnreachableError` if a server
    does not respond, and `IdentityError` if its public key is not the expected one.
    """
    publics, data = await rotate_keys.fetch_public_keys(ctx, servers, b""), ctx.deps.authority.encode()
    return tuple(
        commands.put(keys.encrypted_ca_keys_key(one), sealing.encrypt(publics[one], data, one)) for one in servers
    )


async def _begin_move(
    ctx: context.RequestContext,
    wanted: Mapping[names.ServerId, str],
    present: _CurrentMembers,
    caller: context.Caller | None,
    *,
    earlier: moves.StoreMove | None,
) -> moves.StoreMove:
    """Record the start of a move of the store to the servers in `wanted`.

    The servers that still have data from the `earlier` move are recorded as former members, so that they delete it.
    """
    abandoned = _servers_with_leftover_copy(earlier, present)
    new_members = [
        store_membership.MemberId(ctx.deps.random.token(store_membership.TOKEN_BYTES), server, address)
        for server, address in sorted(wanted.items())
    ]
    former = tuple(server for server in (*present.addresses, *abandoned) if server not in wanted)
    move = moves.StoreMove(
        tuple(store_member.member for store_member in new_members), former, external=present.status.shared
    )
    puts: tuple[commands.Put, ...] = (commands.put(keys.MOVE, msgspec.msgpack.encode(move)),)
    if move.external:  # there the store itself is not copied, and the keys go first
        puts += await _encrypt_keys_for(ctx, [server for server in wanted if server not in present.addresses])
    known = ctx.state.content.admissions
    detail = f"the store is copied to {', '.join(known[server].content.name for server in wanted)}"
    async with ctx.write_lock:
        if await move_in_progress(ctx) not in {None, earlier}:
            raise errors.BusyError("another move of the store has just been committed", hint="try again")
        await ctx.commit(context.Change(puts, ctx.root.state, caller=caller, detail=detail))
    return move


# --- how far it is ----------------------------------------------------------------------------------------------------


async def _pending_reasons(
    ctx: context.RequestContext, move: moves.StoreMove, present: _CurrentMembers
) -> tuple[str, ...]:
    """Describe what still prevents each future member of the store from starting. The result is empty if all are
    ready.
    """
    result = []
    status_by_server = {_server(one): one for one in present.status.members}
    for store_member in move.new_members:
        name = ctx.state.content.admissions[store_member.server].content.name
        current_address = present.addresses.get(store_member.server)
        if current_address is None or (current_address not in {"", store_member.address} and len(move.members) > 1):
            problem = await _advance_copy(ctx, store_member)
        elif store_member.server == ctx.deps.server_id:
            problem = await _prepare_local_member(ctx, move, store_member)
        else:
            problem = (
                "" if move.external else _member_problem(present.status, status_by_server.get(store_member.server))
            )
        if problem:
            result.append(f"{name} {problem}")
    return tuple(result)


async def lagging_members(ctx: context.RequestContext, move: moves.StoreMove, *, late: bool) -> tuple[str, ...]:
    """Describe the new store members that are not following the store's leader yet.

    If `late` is set, also tell those members to start now, because they may have missed the start of the new Raft
    group, and record them in `MissingMembers`.
    """
    known, result = ctx.state.content.admissions, dict[str, str]()
    for store_member in move.new_members:
        if _is_lagging(ctx, move, store_member):
            name = known[store_member.server].content.name if store_member.server in known else store_member.server
            progress = None if ctx.deps.copies is None else ctx.deps.copies.progress_of(store_member.server)
            needs_order = late and not (progress and progress.whole)  # an order would restart a running member
            problem = await send_copy_order(ctx, store_member.server, store_member.address) if needs_order else ""
            problem = problem or (progress.trouble if progress else "")
            result[name] = _explain_missing_member(ctx, store_member.server, problem)
    ctx.component(MissingMembers).clear()
    ctx.component(MissingMembers).update(result if late else {})
    return tuple(f"{name} does not run its store member yet: {reason}" for name, reason in result.items())


def _explain_missing_member(ctx: context.RequestContext, server: names.ServerId, copy_problem: str) -> str:
    ack = ctx.servers.ack(server)
    if ack is None or not backlogs.is_online(ctx, server):
        return "the server is offline"
    mics = {placed.name for placed in topology.roles_of_type(ctx.state.expanded, core_params.MIC)}
    reasons = [f"{role.role}: {role.detail or role.code}" for role in ack.roles if role.role in mics]
    reasons += [f"copying the store: {copy_problem}"] if copy_problem else []
    return "; ".join(reasons) or ack.detail or "the server has not started its coordinator yet"


def _is_lagging(ctx: context.RequestContext, move: moves.StoreMove, member: store_membership.MemberId) -> bool:
    return not (move.external or member.server == ctx.deps.server_id or replacement.runs_mic(ctx, member.server))


async def _prepare_local_member(
    ctx: context.RequestContext, move: moves.StoreMove, store_member: store_membership.MemberId
) -> str:
    if len(move.members) == 1 or ctx.deps.copies is None or move.external:
        return ""
    try:
        await ctx.deps.copies.accept_probes(store_member.address)
    except errors.UnreachableError as problem:
        return problem.message
    return ""


def _server(member: port.MemberStatus) -> names.ServerId | None:
    store_member = store_membership.parse_member(member.member)
    return None if store_member is None else store_member.server


def _member_problem(status: port.StoreStatus, member: port.MemberStatus | None) -> str:
    """Describe the problem of an existing store member that is unresponsive or lagging, or return an empty string.
    Only the store's leader tracks the other members, so every member appears healthy if the local member is not the
    leader.
    """
    if member is None or member.silent_s is None or member.matched is None:
        return ""
    if member.silent_s > SILENT_S:
        return "has a store member that does not respond"
    return "" if status.committed - member.matched < LAG else "has a store member that is lagging behind"


async def _advance_copy(ctx: context.RequestContext, store_member: store_membership.MemberId) -> str:
    progress = None if ctx.deps.copies is None else ctx.deps.copies.progress_of(store_member.server)
    if progress is None:
        return await send_copy_order(ctx, store_member.server, store_member.address) or "is starting to copy the store"
    if progress.trouble:
        return f"cannot copy the store yet: {progress.trouble}"
    if progress.whole or progress.behind == 0:
        return ""
    return (
        "is copying the store" if progress.behind < 0 else f"is copying the store, with {progress.behind} entries left"
    )


# --- orders -----------------------------------------------------------------------------------------------------------


async def send_copy_order(ctx: context.RequestContext, server: names.ServerId, address: str = "") -> str:
    """Tell a server to copy the store so that it can become a member at `address`. If `address` is empty, tell the
    server to delete its coordinator data instead.

    Return the reason why the server has not finished, or an empty string.
    """
    if unplaced.ack(ctx, server) is None:
        return "has not reported its state yet"
    ctx.require_writable()
    known = sorted(topology.master_site_coordinators(ctx.state.expanded), key=lambda one: one.server != ctx.deps.server)
    parents = tuple((one.address, one.port) for one in known) if address else ()
    store_order = functools.partial(orders.StoreOrder, address=address, parents=parents)
    response = await ctx.servers.try_call(operations.STORE, server, store_order)
    if isinstance(response, bytes):
        return wording.shorten(response.decode(errors="replace"), 200)
    return f"rejected the request: {response.detail or response.code}"


async def retire_member(ctx: context.RequestContext, server: names.ServerId) -> str:
    """Tell a former or abandoned store member to delete its copy of the store and the coordinator's keys. Return
    the reason why the server has not done so yet, or an empty string if it has deleted them or has been revoked.
    """
    admission = ctx.state.content.admissions.get(server)
    if admission is None or admission.content.state is objects.AdmissionState.EXPELLED:
        return ""
    problem = await send_copy_order(ctx, server)
    return f"{admission.content.name} still has the coordinator's keys: it {problem}" if problem else ""


# --- for changes in several steps -----------------------------------------------------------------------------------


async def run_action(ctx: context.RequestContext, arguments: Mapping[str, Any]) -> tuple[str, ...]:
    """Run the migration action `store.members`, which prepares a move of the store. Return descriptions of what the
    move is still waiting for. Raises the same errors as `prepare`.
    """
    return await prepare(ctx, arguments["members"])


async def planner_facts(ctx: context.RequestContext, _goal: model.Document) -> Mapping[str, str]:
    """Tell the migration planner which servers are the store's members. If a move of the store is ready to commit,
    report the future members instead. The result has the single key `migration.mic.FACT`.
    """
    move, present = await ready_move(ctx), await _current_members(ctx)
    addresses = (
        present.addresses
        if move is None
        else {store_member.server: store_member.address for store_member in move.new_members}
    )
    if present.status.shared:
        addresses = dict.fromkeys(addresses, "")
    known = ctx.state.content.admissions
    by_name = {known[one].content.name: address for one, address in addresses.items() if one in known}
    return {mic.FACT: mic.format_members(by_name)}
