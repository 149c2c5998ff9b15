"""Receives the acknowledgements of the programs that follow settings, and lists those programs.

The reports exist only in the memory of the active coordinator and of the server agents. A report costs the same for any
number of programs, and a write costs nothing: the folders are read, and the servers asked, only when somebody wants the
list.
"""

import collections
import functools
import itertools

import anyio
import anyio.lowlevel
import msgspec

from coordinator.keys import followers, operations
from coordinator.keyspace import key_access
from coordinator.keyspace.stages import record
from coordinator.request import authentication, context, permissions
from coordinator.settings import client_turns, rejections, secret_reports, server_readers, site_readers
from coordinator.settings.staged import controller
from coordinator.state import keys, token_table
from tiercast import errors
from tiercast.api import base, readers, routes, staged_changes
from tiercast.common import key_names, limits
from tiercast_core import names
from tiercast_core.propagation.keys import reader_table
from tiercast_core.trust import tokens

LISTED = 1000  # programs in one response
RECOUNT_S = 0.5  # how soon a waiting request notices that a program has disconnected or fallen silent
_ROUTE = routes.BY_VERB[base.Verb.KV_ACK]
_matches = functools.lru_cache(maxsize=256)(tokens.matches)  # thousands of programs share a token


async def acknowledge(ctx: context.RequestContext, caller: context.Caller, request: readers.Ack) -> readers.Acked:
    """Raises the errors of `_record`. On a direct connection, the ID of the request is that of the connection."""
    table = ctx.component(followers.Reports).table
    connection = caller.request if caller.request in table.connections else ""
    ack = _record(ctx, caller, request, connection)
    acked = client_turns.answer(ctx, caller.name, ack)
    if site_readers.misses_own_values(ctx, ack):
        return msgspec.structs.replace(
            acked,
            warning=f"site {ack.site} has its own values in {ack.prefix}, but this program reads the coordinator, "
            "which has only the base; read the server's copy with `tiercast.Local()` or --local",
        )
    return acked


def try_record(ctx: context.RequestContext, token: str, ack: readers.Ack, connection: str) -> bool:
    """Like `acknowledge` with its checks of the caller, but with the leader's copy of the tokens, which spares a read.
    The copy may lag for a moment, but a report reveals nothing. Return False if the copy has no such valid token,
    or if the program must get a warning or the response to its turn.
    """
    if ack.turn is not None or ack.staged or site_readers.misses_own_values(ctx, ack):
        ctx.component(followers.Reports).table.connections.setdefault(connection, reader_table.Connection())
        return False
    stored = ctx.component(token_table.TokenTable).records.get(tokens.public_id(token) or "")
    if stored is None or stored.is_expired(ctx.clock.wall()) or not _matches(token, stored.digest):
        return False
    person = stored.person
    master = authentication.check_account(ctx, person)
    permissions.check(person, _ROUTE, master)
    _record(ctx, context.Caller(person.qualified_name(master), "", _ROUTE.verb, "", person), ack, connection)
    return True


def _record(ctx: context.RequestContext, caller: context.Caller, ack: readers.Ack, connection: str) -> readers.Ack:
    """Record a report, and return it with an absolute prefix. Raises `NotAllowedError` unless the caller may read the
    folder and the secrets, and `BusyError` above the token's separate rate limit for reports.
    """
    ctx.require_writable()
    assert ctx.kv is not None, "the leader always has a keyspace"
    now, reports = ctx.clock.monotonic(), ctx.component(followers.Reports)
    if not ctx.kv.rates.try_acquire((caller.person.token, followers.Reports), ctx.kv.pace, now):
        raise errors.BusyError(f"too many reports with this token (limit {limits.KV_REQUESTS_PER_S:.0f} per second)")
    folder = key_access.full_prefix(key_access.decode_text(ack.prefix, ""))
    key_access.Rights(caller.person, ctx.master_domain).check_read(folder)
    if not ack.prefix.startswith("/"):
        ack = msgspec.structs.replace(ack, prefix=folder.decode())
    if not (ack.prefix.startswith(key_names.ROOT) and ack.prefix.endswith("/")):
        raise errors.UsageError(f"invalid folder {key_access.format_key(folder)!r}", hint="name a folder such as shop/")
    if ack.role:  # only an agent can check the role
        ack = msgspec.structs.replace(ack, role="")
    failures = reports.table.failures
    followers.note_folder(ctx, ack.prefix)
    key = reports.table.report(caller.name, secret_reports.check(caller.person, ack), now, connection)
    reports.table.note_token(key, caller.person.token)
    if reports.table.failures > failures:
        controller.notice_failure(ctx, record.CLIENTS)
    ctx.component(rejections.Rejections).note(caller.name, ack, now)
    for answered, pending in reports.waits.items():
        if key in pending:
            entry = reports.table.by_folder.get(ack.prefix, {}).get(key)
            if entry is None or entry.state(pending[key], now) != readers.WAITING:
                del pending[key]
                if not pending:
                    answered.set()
    return ack


async def list_readers(
    ctx: context.RequestContext, caller: context.Caller, request: readers.ListReaders
) -> readers.Readers:
    """Raises `NotAllowedError` unless the caller may read the keys with the prefix."""
    access = operations.Access(ctx, caller)
    prefix = access.prefix(request.prefix, "", writes=False).decode()
    deadline = ctx.clock.monotonic() + min(request.wait_s, operations.WAIT_S)
    revision = (await ctx.store.scan(keys.LEASE, limit=1)).revision
    readable = access.rights.prefixes(writes=False)
    invalid = await site_readers.find_invalid_sites(ctx, prefix.encode(), readable)
    left_out = {
        site for folder, own in invalid.items() if prefix.startswith(folder) for one in own for site in one.sites
    }
    wanted = {names.SiteName(request.site)} if request.site else ctx.state.document.sites.keys()
    survey = server_readers.Survey(ctx, prefix, revision, wanted - left_out if left_out or request.site else None)
    access.charge(len(survey.servers))
    unserved = await _list_at_invalid_sites(ctx, access, prefix, revision, left_out.intersection(wanted))
    folders: dict[str, reader_table.FolderSummary] = {}
    await survey.run(deadline, server_readers.LAST_ROUND_S if request.wait_s else server_readers.ROUND_S)
    found = await _wait_for_clients(ctx, access, prefix, folders, deadline, request.site)
    if survey.forget_old_responses():  # a program may have failed while others were awaited
        await survey.run(0.0)
        found = await _wait_for_clients(ctx, access, prefix, folders, 0.0, request.site)
    now = ctx.clock.monotonic()
    counts = collections.Counter([one.state for one in found] + [one.state for one in unserved]) + survey.counts()
    everybody = itertools.chain((one.describe(now) for one in found), survey.programs(), unserved)
    # Only a reader of a program's whole folder learns who the program is, and its reason, which can quote a value.
    visible = (one for one in everybody if one.prefix.encode().startswith(readable))
    summary = survey.summary()
    return msgspec.structs.replace(
        summary,
        readers=tuple(reader_table.most_urgent(visible, LISTED)),
        collecting_s=max(followers.collecting_s(ctx), summary.collecting_s),
        overflow=summary.overflow or ctx.component(followers.Reports).table.has_overflow(prefix),
        invalid_sites=invalid,
        staged=_staged_changes(access, prefix) or msgspec.UNSET,
        folders=site_readers.list_folders(ctx, request.site, prefix.encode()) if request.site else msgspec.UNSET,
        **counts,
    )


async def _list_at_invalid_sites(
    ctx: context.RequestContext, access: operations.Access, prefix: str, revision: int, sites: set[str]
) -> list[readers.Reader]:
    """Ask the servers of these sites only once, because their programs cannot get the current values."""
    if not sites:
        return []
    survey = server_readers.Survey(ctx, prefix, revision, set(map(names.SiteName, sites)))
    access.charge(len(survey.servers))
    await survey.run(0.0)
    return [msgspec.structs.replace(one, state=readers.INVALID_SITE) for one in survey.programs()]


def _staged_changes(access: operations.Access, prefix: str) -> tuple[staged_changes.Change, ...]:
    readable = access.rights.prefixes(writes=False)
    return tuple(
        one.describe()
        for folder, one in sorted(access.space.owned.staged.items())
        if folder.startswith(readable) and reader_table.overlap(folder.decode(), prefix)
        if one.is_running or one.change.has_problem
    )


async def _wait_for_clients(
    ctx: context.RequestContext,
    access: operations.Access,
    prefix: str,
    folders: dict[str, reader_table.FolderSummary],
    deadline: float,
    site: str,
) -> list[reader_table.Found]:
    """Return the coordinator's own clients, once none is waiting. Their folders are read once, into `folders`."""
    reports, states = ctx.component(followers.Reports), dict[str, str]()
    while True:
        while unread := [name for name in reports.table.folders(prefix) if name not in folders]:
            for name in unread:
                scan = await ctx.store.scan(name.encode())
                folders[name] = reader_table.summarize(scan.items, scan.revision)
                access.charge(folders[name].keys)
                await anyio.lowlevel.checkpoint()
        entries = [entry for name in folders for entry in reports.table.by_folder.get(name, {}).values()]
        if count := await secret_reports.refresh_states(ctx, entries, states):
            access.charge(count)
        folders.update({name: folder._replace(secrets=states) for name, folder in folders.items()})
        ctx.require_writable().check_term()
        now, incomplete_s = ctx.clock.monotonic(), followers.collecting_s(ctx)
        reports.table.expire(now)
        found = [
            one._replace(state=readers.BASE, expires_s=0.0)
            if one.state != readers.SILENT and site_readers.misses_own_values(ctx, one.entry.ack)
            else one
            for one in reports.table.find(folders, now)
            if site in {"", one.entry.ack.site}
        ]
        waiting = {one.key: one.entry for one in found if one.state == readers.WAITING}
        reports.table.expect(waiting.values(), now)
        if now >= deadline or not (waiting or incomplete_s):
            return found
        answered = anyio.Event()
        reports.waits[answered] = {key: folders[entry.ack.prefix] for key, entry in waiting.items()}
        try:
            with anyio.move_on_after(min(deadline - now, incomplete_s or RECOUNT_S)):
                await answered.wait()
        finally:
            del reports.waits[answered]
