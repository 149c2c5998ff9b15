"""Plays random combinations of all rollout strategies, with failovers, offline sites and an interfering operator.

After every action of the coordinator, and at every restart in a maintenance window, the run checks `--keep` and the
window against what the servers really run. At the end, every server must run the active revision, and that must be the goal or the document before it.
"""

import random
from collections import Counter

import pytest

from coordinator.apitypes import base, stages
from coordinator.config import maintenance_windows, rollout_settings
from coordinator.mic.config import returning
from coordinator.mic.rollout import decide
from coordinator.mic.state import rollout_store
from coordinator.propagation.parent import restart_permits
from coordinator.propagation.protocol import effective
from nodeagent.servershell import deferral
from tests.support import branches

pytestmark = pytest.mark.anyio

SEEDS = 16
CHANGES = 3
STAGES = ((), ("1", "rest"), ("1", "50%", "rest"), ("label:ring=pilot", "rest"), ("site:b",), ("rest",))


@pytest.fixture(autouse=True)
def _no_real_waits(monkeypatch):
    monkeypatch.setattr(returning, "PATIENCE_S", 0.0)
    monkeypatch.setattr(deferral, "TURN_S", 10.0)


class Run:
    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.chain = branches.Chain(self.rng)
        self.story = []
        self.seen = Counter()
        self.chain.before_restart = self.check_restart

    def chance(self, probability):
        return self.rng.random() < probability

    async def change(self, number):
        """Apply one random change, play it to its end, and check the result."""
        rng, chain = self.rng, self.chain
        options = {"stages": rng.choice(STAGES), "stage_s": 6.0, "keep": rng.randint(1, 4), "steps": -1}
        options |= {"by": rng.choice(("", "site")), "keep_per": rng.choice(("", "system", "site"))}
        options |= {"auto_revert": self.chance(0.4), "confirm_s": rng.choice((0.0, 0.0, 40.0, 900.0))}
        options |= {"window": "22:00-05:00"} if self.chance(0.4) else {}
        chain.start_s = (1.0, 40.0) if "window" in options else (1.0, 5.0)  # often longer than a turn
        if "window" in options and self.chance(0.7):  # at 10:00 UTC, the windows of all sites are closed
            chain.world.clock.now += (10 * 3600 - chain.world.clock.wall()) % 86400
        before = chain.ctx.state.document
        hosts = {
            name: int(before.servers[name].interfaces["lan"].rpartition(".")[2]) for name in branches.SERVERS
        }
        if self.chance(0.4):
            is_cut_off = options["confirm_s"] and self.chance(0.4)
            hosts[rng.choice(branches.SERVERS)] = branches.UNROUTABLE if is_cut_off else 20 + number
        self.is_fatal = branches.UNROUTABLE in hosts.values()
        goal = branches.document(branches.BROKEN if self.chance(0.2) else f"v{number + 2}", hosts)
        code, response = await chain.apply(goal, **options)
        self.story.append((options, hosts, code))
        assert code in {"", "conflict"}, response  # a conflict if the first stage is offline
        if code:
            return
        self.goal = rollout_settings.portable(goal)
        if "window" in options and self.chance(0.7):
            await self.day_without_lines()
        for _ in range(rng.randrange(40)):
            await self.disturb()
            await self.tick()
        await self.finish()
        assert {agent.pointer for agent in chain.agents.values()} == {chain.target.active}
        assert (chain.target.prepared, chain.target.early, chain.target.unconfirmed) == (None, None, None)
        state = (await chain.view())["state"]
        assert chain.ctx.state.document == (before if state == "aborted" else self.goal), state
        assert await rollout_store.load(chain.world.store, chain.target) == chain.ctx.state.latest_rollout
        self.seen[state] += 1
        if branches.BROKEN in chain.versions():
            assert not options["auto_revert"] or any(item == "skip" for item in self.story)
            assert (await chain.apply(branches.document("fixed", hosts)))[0] == ""
            await chain.run(10)

    async def disturb(self):
        chain = self.chain
        if self.chance(0.08):
            site, is_up = self.rng.choice(list(branches.ZONES)), self.chance(0.5)
            self.story.append((site, is_up))
            for agent in chain.agents.values():
                agent.line_is_up = is_up if agent.site == site else agent.line_is_up
        if self.chance(0.04):
            self.story.append("failover")
            await chain.fail_over()
        if self.chance(0.08) and chain.ctx.state.latest_rollout.in_progress:
            action = self.rng.choice(("pause", "resume", "resume", "retry", "abort", "confirm"))
            self.story.append((action, (await self.operate(action))[0]))

    async def day_without_lines(self):
        for _ in range(3):
            await self.tick()
        chain, site = self.chain, self.rng.choice(list(branches.ZONES))
        self.story.append((site, "the only site that is online for a day"))
        for agent in chain.agents.values():
            agent.line_is_up = agent.site in {site, chain.agents["c1"].site}
        for _ in range(4):
            await self.tick(6 * 3600.0)
            for _ in range(10):
                await self.tick(5.0)

    async def operate(self, action):
        if action != "confirm":
            return await self.chain.steer(action)
        if self.is_fatal:  # an operator who confirms a change that cuts a site off cannot be helped
            return "not sent", None
        return await self.chain.ask(base.Verb.CONFIRM, stages.Confirm())

    async def finish(self):
        """Restore all lines, and do what the rollout asks an operator to do."""
        chain = self.chain
        for agent in chain.agents.values():
            agent.line_is_up = True
        for _ in range(2000):
            record = chain.ctx.state.latest_rollout.in_progress
            is_slow = chain.waiting in {"window", "reconnect", "confirmation", "pilot", "migration"}
            await self.tick(1800.0 if chain.waiting == "window" else 30.0 if is_slow else 2.0)
            if record is None:
                if all(agent.pointer == chain.target.active for agent in chain.agents.values()):
                    await chain.run(chain.start_s[1] + 1)
                    return
                if any(agent.deferral.remark[0] == "window_closed" for agent in chain.agents.values()):
                    chain.world.clock.now += 1800.0
                chain.world.clock.now += 30.0  # a server that is cut off reverts when its own time ends
            elif record.state != "running":
                await self.operate("resume" if record.state == "paused" else "abort")
            elif chain.waiting == "confirmation" and self.chance(0.2):
                await self.operate("confirm")
            elif (
                chain.waiting == "migration"
                and branches.BROKEN in chain.versions()
                and not record.migration.back
            ):
                await self.operate("abort")
        pytest.fail(f"the rollout does not end: {chain.record} {chain.ctx.rollout_progress.waiting}")

    async def tick(self, seconds=2.0):
        chain = self.chain
        chain.world.clock.now += seconds
        await chain.step_servers()
        before, target = chain.ctx.state.latest_rollout.in_progress, chain.target
        await chain.reconcile()
        assert chain.waiting != "error", chain.ctx.rollout_progress.waiting
        if (
            before
            and before.current
            and before.current.is_gradual
            and not before.policy.window
            and not chain.record.reverted_automatically
        ):
            await self.check_releases(before, target)

    async def check_releases(self, record, earlier):
        chain, policy = self.chain, record.policy
        agents = [chain.agents[name] for name in branches.SERVERS]
        told = {agent: effective.running(chain.target, agent.id, agent.site) for agent in agents}
        released = [
            agent
            for agent in agents
            if told[agent].revision != effective.running(earlier, agent.id, agent.site).revision
        ]
        restarting = {agent for agent in agents if await chain.shop_in(told[agent], agent) != agent.shop}
        online = [agent for agent in agents if agent.id in chain.tree.links]
        for agent in restarting.intersection(released):
            if agent in online and agent.is_up(chain.now):
                self.check_keep(policy, agent, online, restarting)

    def check_restart(self, agent, pointer):
        """Check a server that is about to restart its shop for a newer revision of a rollout with a window."""
        chain, record = self.chain, self.chain.record
        if not (record and record.policy.window and pointer.revision == record.version.revision):
            return
        zone = rollout_settings.zone_named(branches.ZONES[agent.site])
        window, wall = maintenance_windows.Window.parse(record.policy.window), chain.world.clock.wall()
        is_open = window.is_open(wall, zone) or window.is_open(wall - 2 * deferral.GRACE_S, zone)
        assert is_open, f"{agent.name} restarts outside its window"
        self.seen["window"] += 1
        online = [
            chain.agents[name] for name in branches.SERVERS if chain.agents[name].id in chain.tree.links
        ]
        is_gradual = record.steps[-1].is_gradual and record.in_progress
        if is_gradual and agent in online and agent.line_is_up and agent.is_up(chain.now):
            self.check_keep(record.policy, agent, online, {agent})
        if record.steps[-1].is_gradual and record.policy.keep_per != "system" and agent.is_up(chain.now):
            at_site = [other for other in chain.agents.values() if other.site == agent.site]
            assert all(other.is_up(chain.now) or other.is_cut_off for other in at_site), (
                f"--keep is violated within the site of {agent.name}"
            )
            self.seen["offline keep"] += not agent.line_is_up

    def check_keep(self, policy, agent, online, restarting):
        at_site = [other for other in online if other.site == agent.site]
        scopes = {"site": [(at_site, policy.keep)], "system": [(online, policy.keep)]}
        for replicas, keep in scopes.get(policy.keep_per, [(at_site, 1), (online, policy.keep)]):
            up = sum(other.is_up(self.chain.now) and other not in restarting for other in replicas)
            assert up >= min(keep, len(replicas) - 1), f"--keep is violated by {agent.name}"
        self.seen["keep"] += 1


async def play(seed):
    run = Run(seed)
    await run.chain.open()
    try:
        for number in range(CHANGES):
            await run.change(number)
    except BaseException as error:
        error.add_note(f"seed {seed}:\n" + "\n".join(map(str, run.story)))
        raise
    return run.seen


async def test_every_server_ends_on_one_revision_and_keep_always_holds():
    seen = Counter()
    for seed in range(SEEDS):
        seen += await play(seed)
    assert all(seen[event] >= 5 for event in ("done", "aborted", "keep", "window", "offline keep")), seen


async def test_a_violation_of_keep_is_found(monkeypatch):
    monkeypatch.setattr(decide, "_short_of", lambda *_: [])
    with pytest.raises(AssertionError, match="--keep is violated"):
        await test_every_server_ends_on_one_revision_and_keep_always_holds()


async def test_a_violation_of_keep_in_an_offline_site_is_found(monkeypatch):
    monkeypatch.setattr(restart_permits.Permits, "decide", lambda *_: "")
    with pytest.raises(AssertionError, match="--keep is violated within the site"):
        await test_every_server_ends_on_one_revision_and_keep_always_holds()


async def test_an_aborted_migration_does_not_wait_for_servers_that_its_window_holds_back():
    assert (await play(391))["aborted"]


async def test_an_abort_is_possible_although_waiting_servers_have_skipped_a_revision():
    assert (await play(165))["aborted"]
