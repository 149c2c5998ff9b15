"""Runs the product's coordinator and store in their own process, and publishes pregenerated documents.

The measurement starts with a valid document in memory and ends when the last ack is counted. `bench documents`
measures parsing, validation and planning.
"""

import asyncio
import pathlib
import sys

import anyio
import msgspec

from bench.propagation import drivers, program, roster
from coordinator.mic import service, startup
from coordinator.releases.revisions import revision_changes, revision_traces
from coordinator.request import context
from coordinator.servers import admissions as servers_admissions
from coordinator.state import chunks, high_water_mark, keys, records, state
from coordinator.store import commands
from coordinator.store.backends.raft import store as raft
from tiercast import errors
from tiercast_core import names
from tiercast_core.document import expansion, model
from tiercast_core.document.changes import change_summary
from tiercast_core.hop import driver
from tiercast_core.host import disk, role_types
from tiercast_core.propagation import convergence, master, mirror, signed_revision
from tiercast_core.propagation.protocol import events, messages, objects

CONVERGED_S = 60.0
RESTED_S = 10.0
POLL_S = 0.005
_ADMISSIONS_PER_TXN = 1000  # well below the limit of a transaction
_CALLER = context.Caller("bench", "127.0.0.1", "cfg.apply", "")
_CHANGES = change_summary.Summary("roles changed")  # an apply has this from its plan


class RequestContext(context.RequestContext):
    """A request context that makes the coordinator wait for acks from the benchmark's agents. Normally the
    coordinator would wait for the servers in the published document.
    """

    def __init__(self, ctx: context.RequestContext, participants: roster.Roster) -> None:
        self._expanded, self._everyone = participants.expanded(), dict(participants.must_ack())
        super().__init__(ctx.deps, ctx.store, ctx.leadership, ctx.state, "", mark=ctx.mark)

    def served(self) -> master.ServedState:
        return master.ServedState(self.state.content, self._expanded, self.state.rollout, self._everyone)


class Watched:
    """The coordinator's state machine, extended to record when the last ack has been handled."""

    def __init__(self, machine: driver.Machine, ctx: context.RequestContext) -> None:
        self._machine = machine
        self._ctx = ctx
        self.converged = asyncio.Event()
        self.converged_at = 0.0
        self._target_version = ctx.state.version

    @property
    def deadline(self) -> float:
        return self._machine.deadline

    def handle(self, event: events.Input, now: float) -> tuple[object, ...]:
        outputs = self._machine.handle(event, now)
        tracker = self._ctx.master.convergence
        if tracker.converged_at is not None and tracker.version == self._target_version and not self.converged.is_set():
            self.converged_at = drivers.CLOCK.monotonic()
            self.converged.set()
        return outputs

    def drained(self, link: names.LinkId, now: float) -> tuple[object, ...]:
        return self._machine.drained(link, now)

    def want(self, version: names.Version) -> None:
        """Set the version to wait for."""
        self._target_version = version
        self.converged.clear()

    async def until(self) -> None:
        """Wait until the version that was passed to `want` has converged. Raises `TimedOutError` if it does not
        converge in time.
        """
        try:
            async with asyncio.timeout(CONVERGED_S):
                await self.converged.wait()
        except TimeoutError:
            summary = self._ctx.master.convergence.summary
            raise errors.TimedOutError(
                f"the revision did not converge within {CONVERGED_S:.0f} s: {summary.ready}/{summary.asked} servers"
                f" are ready, and {summary.reachable} are reachable"
            ) from None


async def opened(participants: roster.Roster, directory: pathlib.Path) -> RequestContext:
    """Start an active coordinator with a new store and a membership record for every agent."""
    deps = context.Dependencies(
        participants.cluster,
        roster.MIC_ID,
        roster.MIC,
        participants.authority,
        role_types.load,
        drivers.CLOCK,
        drivers.RANDOM,
        is_quick=True,
    )
    store = await raft.open_store(
        directory / "store",
        cluster=participants.cluster,
        clock=drivers.CLOCK,
        random=drivers.RANDOM,
        create=True,
    )
    memory = startup.LocalState(
        high_water_mark.HighWater(disk.DirectoryDisk(directory / "mark")), participants.seed, None
    )
    ctx = RequestContext((await startup.open_mic(deps, store, memory)).ctx, participants)
    admissions = participants.admissions()
    for start in range(0, len(admissions), _ADMISSIONS_PER_TXN):
        async with ctx.write_lock:
            await ctx.commit(servers_admissions.change(ctx, admissions[start : start + _ADMISSIONS_PER_TXN]))
    return ctx


def activation(ctx: context.RequestContext, body: bytes, document: expansion.Expanded) -> context.Change:
    """Build the store transaction that `tiercast apply` would commit. The transaction writes the new revision, the
    signed target, the history entries and the audit entry. It succeeds only if the current target has not changed.
    """
    current, digest = ctx.state, model.digest(body)
    before = current.content.target
    assert before is not None
    version = names.Version(current.version.generation, current.version.revision + 1)
    rollout_id = names.RolloutId(f"r{version.revision}")
    record = objects.Record(
        version.generation,
        version.revision,
        current.content.digest,
        digest,
        len(body),
        "bench",
        "",
        ctx.clock.wall(),
    )
    pointer = objects.RevisionPointer(version.revision, digest)
    target = objects.Target(
        version.generation, before.content.seq + 1, pointer, None, rollout_id, ctx.require_writable().term
    )
    signed = mirror.SignedRecord(ctx.sign(objects.Kind.RECORD, record), record)
    content = current.content.with_objects((signed, signed_revision.sign_target(ctx.signer, target, signed)))
    rollout = records.Rollout(
        rollout_id,
        version,
        digest,
        ctx.clock.wall(),
        roles=0,
        sites=0,
        asked=len(ctx.served().asked),
        author="bench",
    )
    after = msgspec.structs.replace(
        current,
        content=content,
        body=body,
        expanded=document,
        records={**current.records, version.revision: record},
        rollouts={**current.rollouts, rollout_id: rollout},
    )
    pruned, after = state.prune_old_revisions(after, frozenset())
    ctx.rollout_progress.activated_at[rollout_id] = ctx.clock.monotonic()
    operations = (
        *chunks.chunk_write_operations(keys.document_body_prefix(digest), body),
        commands.put(keys.revision_record_key(version.revision), _raw(content.record)),
        commands.put(keys.TARGET, _raw(content.target)),
        commands.put(keys.rollout(rollout_id), records.encode(rollout)),
        *pruned,
        *revision_changes.store_operations(version.revision, _CHANGES),
        revision_traces.start_operation(version.revision, _CALLER, ctx.rollout_progress.activated_at[rollout_id]),
    )
    guard = commands.compare_mod(keys.TARGET, current.target_mod)
    return context.Change(operations, after, compare=(guard,), caller=_CALLER, publish=True)


def _raw(signed: mirror.SignedRecord | mirror.SignedTarget | None) -> bytes:
    assert signed is not None
    return signed.raw


Prepared = tuple[bytes, expansion.Expanded]


def prepared(path: str) -> Prepared:
    """Read a document from a file, and return its bytes and its expanded form. This work happens before the timer
    starts.
    """
    body = pathlib.Path(path).read_bytes()
    return body, expansion.expand(model.decode(body))


async def publish(ctx: RequestContext, watched: Watched, ready: Prepared) -> dict[str, object]:
    """Publish one revision, and measure the time from the document in memory to the last ack."""
    body, document = ready
    watched.want(names.Version(ctx.state.version.generation, ctx.state.version.revision + 1))
    began = drivers.CLOCK.monotonic()
    async with ctx.write_lock:
        await ctx.commit(activation(ctx, body, document))
    published = drivers.CLOCK.monotonic()
    await watched.until()
    return {
        "began": began,
        "publish_ms": (published - began) * 1000,
        "convergence_ms": (watched.converged_at - began) * 1000,
    }


def acks(status: convergence.Convergence) -> int:
    """Count the servers that have acknowledged the revision as ready. Disconnected servers count too, because on a
    busy machine a server's connection may time out just after its ack.
    """
    latest_acks = [status.facts[server].ack for server in status.targets]
    wanted = (status.version, status.digest, messages.Level.READY, messages.Outcome.OK)
    return sum(ack is not None and (ack.version, ack.digest, ack.level, ack.outcome) == wanted for ack in latest_acks)


async def rested(ctx: RequestContext) -> int:
    """Wait until the result of the last rollout is stored, and return the number of commits so far. Raises
    `TimeoutError` if it is not stored in time.
    """
    async with asyncio.timeout(RESTED_S):
        while (last := ctx.state.rollouts.get(ctx.state.rollout)) is not None and last.converged_ms is None:  # noqa: ASYNC110 that commit has no event
            await asyncio.sleep(POLL_S)
    return (await ctx.store.status()).revision


async def work(line: program.Line) -> None:
    """Run the coordinator. The process responds to the requests `prepare` and `publish` (each with a path),
    `acks`, `converged`, `rested` and `report`.
    """
    directory = pathlib.Path(sys.argv[1])
    participants = roster.load(directory / roster.FILE)
    ctx = await opened(participants, directory / "mic")
    served = service.Mic(ctx)
    watched = Watched(served.machine, ctx)
    network_driver = drivers.create_driver(watched, participants, roster.MIC_ID, served.perform)
    served.attach(network_driver.act)
    server = await network_driver.listen(roster.ADDRESS, 0)
    network_driver.start()
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(served.run)
        line.print_reply(port=server.port, loop=type(asyncio.get_running_loop()).__module__)
        ready: Prepared = b"", participants.expanded()
        while (question := await line.next()) is not None:
            if "prepare" in question:
                ready = prepared(question["prepare"])
                line.print_reply(bytes=len(ready[0]))
            elif "publish" in question:
                line.print_reply(**await publish(ctx, watched, ready))
            elif "acks" in question:
                line.print_reply(acks=acks(ctx.master.convergence))
            elif "converged" in question:
                await watched.until()
                line.print_reply(acks=ctx.master.convergence.summary.ready)
            elif "rested" in question:
                line.print_reply(commits=await rested(ctx))
            else:
                line.print_reply(traffic=drivers.traffic(network_driver.traffic))
        tasks.cancel_scope.cancel()
    await network_driver.close("the bench is over")


if __name__ == "__main__":
    program.run(work)
