"""Carries out what the judge decides about a rollout in stages.

Everything that it needs is in the store, so another MIC goes on where this one ended. Law: each step is one transaction, and
is made only while the rollout is still as the judge has seen it.
"""

import anyio
import msgspec

from coordinator import errors
from coordinator.host import logs
from coordinator.mic.config import prepare_status, returning
from coordinator.mic.request import context
from coordinator.mic.rollout import cohorts, judge, observation, staging, steering
from coordinator.mic.state import keys, records
from coordinator.store import commands

LOOK_S = 0.5
CHECK_S = 30.0  # servers that do not answer by then are judged by how they run it
AGAIN_S = 60.0  # after `retry`: a program that is started again may take so long
_LOG = logs.Log("mic")


class Controller:
    """Of one MIC."""

    def __init__(self, ctx: context.RequestContext) -> None:
        self._ctx = ctx
        self._held: records.Staged | None = None
        self._judge: judge.Judge | None = None
        self._began = 0.0
        """Monotonic second of the first look at this rollout."""

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            held = self._ctx.state.staged
            if held is None or held.state != "running" or self._ctx.recovery:
                self._judge = None
                await self._ctx.notifier.changed()
                continue
            try:
                await self._step(held)
            except errors.TiercastError as problem:
                self._wait(f"not possible yet: {problem.message}")
                _LOG.warning("rollout in stages delayed", reason=problem.message)
            await anyio.sleep(LOOK_S)

    def _wait(self, reason: str) -> None:
        if self._ctx.staged_waits != reason:
            self._ctx.staged_waits = reason
            self._ctx.master.convergence.index += 1
            self._ctx.notifier.notify()

    async def _step(self, held: records.Staged) -> None:
        ctx, now = self._ctx, self._ctx.clock.monotonic()
        if not ctx.settled:
            self._wait("servers are connecting to this coordinator")
            return
        running = observation.early(ctx, held)
        if self._judge is None or self._held is None or self._held.stage != held.stage:
            self._began = now if self._judge is None else self._began
            patience_s = AGAIN_S if held.reason.startswith("retry") and self._judge is None else 0.0
            self._judge = judge.Judge(held, running, now, patience_s)
        self._held = held
        if not running and not await self._checked(held, now):
            return
        picture, back = ctx.master.convergence, returning.present(ctx)
        if back & {
            picture.asked[one].name for one in held.stages[held.stage].servers if one in picture.asked
        }:
            self._wait("servers that change their parent are linked again")
            return
        outputs = self._judge.handle(observation.look(ctx, held), now)
        self._wait(self._judge.waiting)
        for output in outputs:
            await self._carry_out(output)

    async def _checked(self, held: records.Staged, now: float) -> bool:
        """Whether the servers have checked the revision; the rollout stops before it begins where one cannot run it."""
        prepared = self._ctx.state.prepared
        if prepared is None or prepared.record.revision != held.version.revision:
            await self._carry_out(judge.Stop("its revision is not prepared any more"))
            return False
        await prepare_status.ask(self._ctx, prepared)
        view = prepare_status.view(self._ctx, prepared)
        refused = next((one for one in view.servers if one.state == "refused"), None)
        if refused is not None:
            why = "; ".join(trouble.message for trouble in refused.troubles)
            await self._carry_out(judge.Stop(f"{refused.server} ({refused.site}) cannot run it: {why}"))
            return False
        late = view.counts.get("coming", 0) + view.counts.get("silent", 0)
        if late and now - self._began < CHECK_S:
            self._wait(f"{late} {'server is' if late == 1 else 'servers are'} still checking it")
            return False
        return True

    async def _carry_out(self, output: judge.Output) -> None:
        ctx, held = self._ctx, self._ctx.state.staged
        if held is None or held.state != "running":
            return  # a person was faster
        match output:
            case judge.Activate():
                await self._activate(held)
            case judge.Spread():
                await self._spread(held)
            case judge.Enter(stage):
                ctx.staged_waits = ""
                async with ctx.write_lock:
                    if ctx.state.staged is held:
                        await self._commit(msgspec.structs.replace(held, stage=stage))
            case judge.Stop(reason) | judge.Pause(reason):
                self._judge = None
                status = "stopped" if isinstance(output, judge.Stop) else "paused"
                async with ctx.write_lock:
                    if ctx.state.staged is held:
                        caller = context.Caller("MIC", "", "cfg.steer", "")
                        await steering.change(ctx, held, caller, (status, reason))

    async def _activate(self, held: records.Staged) -> None:
        """Let out the rest; where a rule or a freeze forbids it meanwhile, the rollout stops."""
        try:
            await returning.patiently(self._ctx, lambda: staging.activate(self._ctx, held))
        except (errors.RefusedError, errors.ConflictError, errors.NotFoundError) as problem:
            await self._carry_out(judge.Stop(problem.message))

    async def _spread(self, held: records.Staged) -> None:
        ctx = self._ctx
        assert self._judge is not None
        async with ctx.write_lock:
            target = ctx.state.content.target
            if ctx.state.staged is not held or target is None:
                return
            sites = {server: item.site for server, item in ctx.master.convergence.asked.items()}
            early = cohorts.early(held, self._judge.running, sites)
            signed = steering.retargeted(ctx, prepared=target.content.prepared, early=early)
            await ctx.commit(
                context.Change(
                    (commands.put(keys.TARGET, signed.raw),),
                    msgspec.structs.replace(ctx.state, content=ctx.state.content.take(signed)),
                    compare=(commands.compare_mod(keys.TARGET, ctx.state.target_mod),),
                    publish=True,
                )
            )

    async def _commit(self, held: records.Staged) -> None:
        put = commands.put(keys.STAGED, records.encode(held))
        after = msgspec.structs.replace(self._ctx.state, staged=held)
        await self._ctx.commit(context.Change((put,), after, publish=True))
