"""Answers the reports that ask for a turn, from what the running staged changes demand."""

from collections.abc import Iterator
from typing import Final

import msgspec

from coordinator.keys import followers
from coordinator.keyspace.stages import observations, record
from coordinator.request import context
from tiercast.api import readers
from tiercast_core.propagation.keys import live_turns, reader_table, turn_grants, turns

HEAD_START_S: Final = 2.0  # in which only the processes that have tried a replaced change get a turn for its successor


class _Queues:
    def __init__(self) -> None:
        self.by_change: dict[int, dict[reader_table.Key, live_turns.Queue]] = {}
        """By the revision at which the change has been written, and by account, folder and program."""
        self.pilots: dict[str, set[reader_table.Key]] = {}
        """The processes that had the change which a change has replaced, by the successor's ID."""


def prefer_pilots(ctx: context.RequestContext, replaced: record.Stored, successor_id: str) -> None:
    """Let the processes that have taken a change go first with its successor, so that the others risk neither."""
    queues, table, change = ctx.component(_Queues), ctx.component(followers.Reports).table, replaced.change
    entries = (item for folder in table.folders(change.prefix) for item in table.by_folder[folder].items())
    pilots = {key for key, one in entries if change.is_written and _has_taken(one.ack, change.revision)}
    assert ctx.kv is not None, "the leader always has a keyspace"
    running = {one.change.id for one in ctx.kv.owned.staged.values() if one.is_running}
    queues.pilots = {own: keys for own, keys in queues.pilots.items() if own in running}
    queues.pilots[successor_id] = pilots or queues.pilots.get(change.id, set())


def _has_taken(ack: readers.Ack, revision: int) -> bool:
    is_restarting = ack.turn is not None and ack.turn.phase == "holding"
    return not ack.closed and (is_restarting or (ack.revision >= revision and not ack.awaits_turn))


def _yields_to_pilot(ctx: context.RequestContext, account: str, ack: readers.Ack) -> bool:
    table, pilots = ctx.component(followers.Reports).table, ctx.component(_Queues).pilots
    for change in (one.change for one in _list_written(ctx, ack.prefix)) if pilots else ():
        own = pilots.get(change.id, set())
        if (account, ack.prefix, ack.id) not in own and ctx.clock.wall() < change.stages[-1].delivered + HEAD_START_S:
            entries = (table.get(key) for key in own if key[:2] == (account, ack.prefix))
            if any(one and one.ack.program == ack.program and not one.ack.closed for one in entries):
                return True
    return False


def answer(ctx: context.RequestContext, account: str, ack: readers.Ack) -> readers.Acked:
    """Respond to a report that the table has just received."""
    if ack.awaits_turn and _yields_to_pilot(ctx, account, ack):
        waiting = readers.TurnDecision(reason="its turn comes after the replica that had the replaced change")
        return readers.Acked(next_s=turns.ASK_S, turn=waiting if ack.turn else msgspec.UNSET)
    if ack.turn is None:
        return _answer_live_process(ctx, account, ack) if ack.staged else readers.Acked()
    changes = (one.change for one in _list_written(ctx, ack.prefix)) if ack.turn.phase == "asking" else ()
    canary_s = max((max(one.stage_s, one.probation_s * ack.restarts) for one in changes), default=0.0)
    table, is_collecting = ctx.component(followers.Reports).table, followers.collecting_s(ctx) > 0
    return turn_grants.answer(
        table, account, ack, ctx.clock.monotonic(), is_collecting=is_collecting, canary_s=canary_s
    )


def _answer_live_process(ctx: context.RequestContext, account: str, ack: readers.Ack) -> readers.Acked:
    assert ctx.kv is not None, "the leader always has a keyspace"
    table, queues, key = ctx.component(followers.Reports).table, ctx.component(_Queues), (account, ack.prefix, ack.id)
    processes = len(table.by_folder.get(ack.prefix, ()))
    acked = readers.Acked(next_s=min(max(turns.ASK_S, processes / turns.ASKS_PER_S), readers.REPORT_S))
    if not ctx.kv.usage.is_counted or ctx.kv.usage.revision < ack.staged:
        return acked
    running = {one.change.revision: one.record for one in _list_written(ctx, "")}
    queues.by_change = {revision: own for revision, own in queues.by_change.items() if revision in running}
    if ack.staged not in running:
        return msgspec.structs.replace(acked, turn=readers.TurnDecision(is_granted=True))
    if (entry := table.get(key)) is None or entry.ack.number != ack.number or ack.closed:  # dropped or delayed
        return acked
    own, program = queues.by_change.setdefault(ack.staged, {}), (account, ack.prefix, ack.program)
    if program not in own:
        own[program] = live_turns.Queue(_find_terms(running[ack.staged], account, ack.program))
    decision = own[program].decide(table, key, ctx.clock.monotonic(), is_collecting=followers.collecting_s(ctx) > 0)
    if decision is None:
        return acked
    if decision.is_rejected:
        entry.ack = msgspec.structs.replace(entry.ack, rejected=ack.staged, reason=decision.reason)
    else:
        entry.ack = msgspec.structs.replace(
            entry.ack, staged=0 if decision.is_granted else ack.staged, postponed=decision.reason
        )
    return msgspec.structs.replace(acked, turn=decision)


def find_ended(ctx: context.RequestContext, folder: str) -> set[bytes]:
    """Return the digests of the programs whose first process has ended with the running change of a folder."""
    table, queues, now = ctx.component(followers.Reports).table, ctx.component(_Queues), ctx.clock.monotonic()
    return {
        observations.digest("", account, program)
        for one in _list_written(ctx, folder)
        for (account, _, program), queue in queues.by_change.get(one.change.revision, {}).items()
        if queue.has_lost_first(table, now)
    }


def _find_terms(own: record.Record, account: str, program: str) -> live_turns.Terms:
    digest = observations.digest("", account, program)
    has_veto = digest in (*own.surviving, *(one.digest for one in own.witnesses)) and digest not in own.crashing
    return live_turns.Terms(own.change.revision, own.change.stage_s, has_veto, digest in own.restless)


def _list_written(ctx: context.RequestContext, prefix: str) -> Iterator[record.Stored]:
    """Yield the running changes that have reached the coordinator's clients."""
    assert ctx.kv is not None, "the leader always has a keyspace"
    for folder, one in ctx.kv.owned.staged.items():
        if one.is_running and one.change.is_written and reader_table.overlap(folder.decode(), prefix):
            yield one
