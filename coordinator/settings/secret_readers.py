"""Finds the readers of a folder that could not get a secret which `kv apply` is about to add to that folder."""

import collections
from collections.abc import Iterator, Sequence

from coordinator.auth import accounts, scopes
from coordinator.keys import followers
from coordinator.request import context
from coordinator.settings import role_checks, server_readers
from coordinator.state import keys
from tiercast.api import readers
from tiercast.common import key_names, key_secrets, wording
from tiercast_core.document import expansion, secret_references

_GONE = frozenset({readers.FAILED, readers.DOWN, readers.SILENT, readers.UNKNOWN})


async def find_obstacles(ctx: context.RequestContext, folder: str, entries: Sequence[str]) -> tuple[list[str], bool]:
    """Return what keeps programs from getting the secrets for some absolute entries of a folder, and whether all
    running programs are known.
    """
    found = collections.defaultdict[str, set[str]](set)
    await _check_clients(ctx, folder, entries, found)
    roles = await find_roles(ctx, folder, entries)
    for placed, own in roles:
        granted = {name for _, name, _ in secret_references.entries(placed.params)}
        if missing := sorted({*map(key_secrets.to_secret_name, own)} - granted):
            cause = f"the parameter `secrets` has no entry with `from` for {wording.listing(missing)}"
            found[cause].add(f"the role {placed.name}")
    survey = server_readers.Survey(ctx, folder, (await ctx.store.scan(keys.LEASE, limit=1)).revision)
    await survey.run(0.0, server_readers.ROUND_S)
    with_settings = {placed.name for placed, _ in roles}
    for one in survey.programs():
        is_role = one.role == one.program and one.role in with_settings
        if one.state not in _GONE and not is_role and any(entry.startswith(one.prefix) for entry in entries):
            found["a server's copy of the keys has no secrets"].add(f"{one.program} on {one.host}")
    lines = [f"{wording.listing(sorted(programs))}: {cause}" for cause, programs in found.items()]
    is_complete = not (followers.collecting_s(ctx) or survey.summary().collecting_s)
    return list(map(wording.escape_line_breaks, lines)), is_complete


async def find_roles(
    ctx: context.RequestContext, folder: str, entries: Sequence[str]
) -> list[tuple[expansion.PlacedRole, list[str]]]:
    """Return the roles whose `settings` include any of the entries, each with those entries. A role whose folder is
    still empty runs no program, so it is left out.
    """
    found = []
    for use, roles in role_checks.find_roles(ctx, folder.encode()).items():
        own = [entry for entry in entries if entry.encode().startswith(use.folder)]
        if own and (await ctx.store.scan(use.folder, limit=1)).items:
            found += [(placed, own) for placed in roles]
    return found


async def _check_clients(
    ctx: context.RequestContext, folder: str, entries: Sequence[str], found: dict[str, set[str]]
) -> None:
    records: dict[str, accounts.TokenRecord | None] = {}
    for account, token, ack in list(_list_clients(ctx, folder, entries)):
        if token not in records:
            records[token] = await accounts.find_token(ctx.store, token, ctx.fallback)
        record, prefix = records[token], key_secrets.to_secret_name(ack.prefix)
        if not ack.id.endswith(readers.TAKES_SECRETS):
            cause = "the commands and clients before 0.14.0 do not read a folder's secrets"
        elif ack.prefix == key_names.ROOT:
            cause = "a reader of all keys gets no secrets"
        elif record is not None and not record.person.has_added_right(scopes.REVEAL, prefix):
            cause = f"the token of {account} lacks the scope {scopes.Scope(scopes.REVEAL, prefix)}"
        else:
            continue
        found[cause].add(f"{ack.program} on {ack.host}")


def _list_clients(
    ctx: context.RequestContext, folder: str, entries: Sequence[str]
) -> Iterator[tuple[str, str, readers.Ack]]:
    """Yield the account, the token and the report of each running client that reads any of the entries."""
    table, now = ctx.component(followers.Reports).table, ctx.clock.monotonic()
    for prefix in table.folders(folder):
        if any(entry.startswith(prefix) for entry in entries):
            for key, one in table.by_folder[prefix].items():
                has_left = one.connection is not None and one.connection.was_closed_by_client
                if not (one.ack.closed or has_left) and now < one.silent_at:
                    yield key[0], one.token, one.ack
