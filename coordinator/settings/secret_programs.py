"""Lists the programs that use secrets through their settings, from the reports that this coordinator has received."""

import collections
import heapq
from collections.abc import Callable, Iterable
from typing import NamedTuple

import anyio.lowlevel
import msgspec

from coordinator.keys import followers
from coordinator.request import context
from coordinator.secrets import access, records, revisions, usage
from coordinator.settings import secret_reports
from tiercast.api import readers as states
from tiercast.api import secrets
from tiercast_core.propagation.keys import reader_table

LISTED = 1000  # rows in one response
HOSTS = 10  # in one row

_Process = tuple[str, int]


class _Use(NamedTuple):
    program: str
    prefix: str
    versions: tuple[tuple[str, int], ...] | None
    overridden: frozenset[str]


async def status(ctx: context.RequestContext, caller: context.Caller, arguments: secrets.Query) -> secrets.Status:
    """Return which roles and programs use which version of each secret."""

    def is_wanted(name: str) -> bool:
        return name.startswith(arguments.prefix) and access.may_see(caller, name)

    unconfirmed = await _find_unconfirmed(ctx, arguments.prefix, is_wanted)
    programs = msgspec.structs.replace(await find(ctx, is_wanted), unconfirmed=unconfirmed)
    return msgspec.structs.replace(await usage.status(ctx, caller, arguments), programs=programs)


async def _find_unconfirmed(
    ctx: context.RequestContext, prefix: str, is_wanted: Callable[[str], bool]
) -> tuple[secrets.Unconfirmed, ...]:
    """Compare digests, because a secret that was removed and set again can have its earlier version number."""
    now, digests, found = ctx.clock.monotonic(), dict[str, str](), set[secrets.Unconfirmed]()
    reports = [
        (entry, used)
        for entries in ctx.component(followers.Reports).table.by_folder.values()
        for entry in entries.values()
        if (used := entry.secrets) and reader_table.overlap(used.prefix, prefix)
        if now < min(entry.silent_at, entry.proven_at)
    ]
    await secret_reports.refresh_states(ctx, (entry for entry, _ in reports), digests)
    stored, pins = await records.load(ctx, prefix) if reports else {}, revisions.active_pins(ctx)
    current = {name: pins[name].version if name in pins else one.current for name, one in stored.items()}
    for entry, used in reports:
        ack, is_old = entry.ack, digests[used.prefix] != used.state
        if (is_old and ack.closed) or not (is_old or ack.rejected or ack.callback_error):
            continue
        for name, version in _list_versions(used.prefix, used.versions, current).items():
            is_rejected = ack.rejected and version != current.get(name)
            if is_wanted(name) and (is_old or is_rejected or ack.callback_error):
                state = states.WAITING if is_old else states.REJECTED if is_rejected else states.CALLBACK_FAILED
                found.add(secrets.Unconfirmed(name, ack.program, ack.host, state))
        await anyio.lowlevel.checkpoint()
    return tuple(heapq.nsmallest(LISTED, found, key=lambda one: (states.STATES.index(one.state), one.name, one.host)))


def _list_versions(prefix: str, versions: dict[str, int] | None, stored: Iterable[str]) -> dict[str, int]:
    """A program that reports no versions may use any secret of its folder, which then has the version 0."""
    if versions is None:
        return {name: 0 for name in stored if name.startswith(prefix)}
    return {prefix + name: number for name, number in versions.items()}


async def find(ctx: context.RequestContext, is_wanted: Callable[[str], bool]) -> secrets.Programs:
    """Return the running programs that use the secrets whose names `is_wanted` accepts."""
    now = ctx.clock.monotonic()
    reports = [
        (entry.ack, entry.ack.secrets)
        for entries in ctx.component(followers.Reports).table.by_folder.values()
        for entry in entries.values()
        if entry.ack.secrets is not None and not entry.ack.closed and now < entry.silent_at
    ]
    stored, pins = await records.load(ctx) if reports else {}, revisions.active_pins(ctx)
    with_state = {(ack.host, ack.pid) for ack, used in reports if used.state}
    alike = collections.defaultdict[_Use, set[_Process]](set)
    for ack, used in reports:
        if used.state or (ack.host, ack.pid) not in with_state:  # a process can follow several folders
            versions = None if used.versions is None else tuple(used.versions.items())
            overridden = (used.prefix + name for name, at in ack.overridden.items() if at == states.OVERRIDDEN_SECRET)
            alike[_Use(ack.program, used.prefix, versions, frozenset(overridden))].add((ack.host, ack.pid))
    processes = collections.defaultdict[tuple[str, int, str, bool], set[_Process]](set)
    for use, found in alike.items():
        numbers = _list_versions(use.prefix, None if use.versions is None else dict(use.versions), stored)
        for name in filter(is_wanted, numbers):
            processes[name, numbers[name], use.program, name in use.overridden] |= found
        await anyio.lowlevel.checkpoint()
    rows = []
    for (name, version, program, is_overridden), found in sorted(processes.items())[:LISTED]:
        current = pins[name].version if name in pins else stored[name].current if name in stored else 0
        state = (
            "unknown" if not version else "removed" if not current else "current" if version == current else "outdated"
        )
        hosts = sorted({host for host, _ in found})
        row = secrets.ProgramUse(name, program, version, current, state, len(found), tuple(hosts[:HOSTS]), len(hosts))
        rows.append(msgspec.structs.replace(row, is_overridden=True) if is_overridden else row)
    return secrets.Programs(tuple(rows), len(processes) - len(rows), followers.collecting_s(ctx))
