"""A coordinator in the test's process whose branches each run a till, which answers with the values of its site."""

import contextlib

import anyio

from coordinator.keys import guarded
from coordinator.keyspace.stages import observations, verdicts
from coordinator.settings.staged import controller, surveys
from coordinator.state import holds
from tests.support import conditions, owned_world, site_world
from tiercast.api import base, readers, site_values, staged_changes
from tiercast_core.propagation.keys import reader_table

V = base.Verb
COUNTRIES = {"central": "de", "b1": "de", "b2": "de", "b3": "fr", "b4": "fr", "b5": "de"}
BRANCHES = tuple(COUNTRIES)[1:]
WRONG = "13"
"""The tills reject this value for any key."""
REASON = "13 is unlucky"


class World(site_world.World):
    def __init__(self, monkeypatch):
        super().__init__()
        self.offline, self.seen = set(), {site: [] for site in BRANCHES}
        self.stopped = set()
        """The offline sites that have announced their shutdown."""
        self.ends = {}
        """For each site without a running till, how and how long ago the last one has ended."""
        self.survives = False
        """Whether a till that rejects its values keeps running."""
        self.fields = {}
        """Further fields of the reports of each site."""
        self.reads, self.ignores_types = "/kv/till/", False
        self.pauses_at = lambda _site, _values: False
        """Whether a till has not answered yet."""
        monkeypatch.setattr(surveys, "observe", self._observe)
        monkeypatch.setattr(surveys, "find_offline_sites", lambda _ctx, _folder, sites: self.offline & set(sites))
        monkeypatch.setattr(verdicts, "OFFLINE_S", 0.0)
        monkeypatch.setattr(guarded, "SCHEMA_COST", 0)  # the clock stands still, so the rate limit never recovers
        for name in ("POLL_S", "WRITES_S", "PROBLEM_S"):
            monkeypatch.setattr(controller, name, 0.01)

    async def at(self, site, folder=b"/kv/till/"):
        return await super().at(site, folder, waits=False)

    async def _observe(self, ctx, question):
        folder, sites = question.folder, question.sites
        requested_at, programs = ctx.clock.monotonic(), []
        for site in sorted(set(sites).intersection(BRANCHES) - self.offline - self.ends.keys()):
            if not (reader_table.overlap(folder, self.reads) and (values := await self.at(site, self.reads.encode()))):
                continue  # a till starts once its folder has keys
            self.seen[site].append(values)
            state = readers.REJECTED if WRONG in values.values() else readers.CURRENT
            state = readers.WAITING if self.pauses_at(site, values) else state
            place = {"host": f"{site}-a", "server": f"{site}-a", "site": site, "running_s": 1000.0}
            place["ignores_types"] = self.ignores_types
            place |= {"revision": 1, "rejected": 2} if self.survives and state == readers.REJECTED else {}
            fields = {"state": state, "reason": REASON} | place | self.fields.get(site, {})
            programs.append(readers.Reader(prefix=self.reads, program="till", pid=1, **fields))
        offline = {f"{site}-a" for site in self.offline}
        return observations.Observation(
            requested_at, programs, offline, offline_sites=self.offline, is_system_frozen=surveys.is_system_frozen(ctx),
            invalid_sites=ctx.kv.owned.table_of(folder.encode()).invalid_sites,
            frozen={one.site for one in ctx.state.holds if one.kind == holds.FREEZE and one.site},
            stopped={f"{site}-a" for site in self.stopped},
            departures=[self._depart(site) for site in self.ends if site in sites and site not in self.offline],
        )  # fmt: skip

    def _depart(self, site):
        (end, age_s), place = self.ends[site], {"host": f"{site}-a", "server": f"{site}-a", "site": site}
        till = readers.Reader(prefix=self.reads, program="till", pid=0, state=readers.DOWN, age_s=age_s, **place)
        return reader_table.Departure(till, end)

    async def start(self, values, stages=("site:b1", "2"), *, schema=None, sections=None, code="", **how):
        """Start a staged change without following it. With the `code` None, the request may be refused."""
        stored = {one.key.decode(): one.mod_revision for one in (await self.store.scan(b"/kv/till/")).items}
        writes = tuple(
            staged_changes.Write(key=f"till/{name}", value=value, revision=stored.get(f"/kv/till/{name}", 0))
            for name, value in values.items()
        )
        records = {"schema": owned_world.change(schema, "till/")} if schema else {}
        if sections is not None:
            items = tuple(site_values.NewSection(selector=one, values=own) for one, own in sections.items())
            records["sections"] = site_values.SectionsChange(prefix="till/", sections=items)
        guard = await self.guard("till/")
        request = staged_changes.NewChange(folder=guard, writes=writes, stages=stages, stage_s=0.0, **records)
        actual, answer = await self.ask(self.served, V.KV_STAGE, request, **how)
        assert actual in ({"", "refused"} if code is None else {code}), answer
        return answer

    @property
    def change(self):
        stored = self.served.ctx.kv.owned.staged.get(b"/kv/till/")
        return stored and stored.describe()

    async def reach(self, stage):
        """Wait until a stage waits for a till, which `pauses_at` must hold. Otherwise the stage could pass unseen."""

        def is_held():
            change = self.change
            return change and change.stage == stage and change.is_delivered and "an answer" in change.waits_for

        await conditions.eventually(is_held, lambda: f"a till pauses in stage {stage} of {self.change}")

    async def end(self):
        await conditions.eventually(lambda: self.change and self.change.state != staged_changes.RUNNING)
        return self.change

    async def everywhere(self, name):
        return [(await self.at(site)).get(name) for site in BRANCHES]

    @contextlib.asynccontextmanager
    async def command(self, *arguments, **how):
        """Run `kv_apply` during the block, and yield a list that has its result afterwards."""
        results = []

        async def run():
            results.append(await self.kv_apply(*arguments, **how))

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(run)
            yield results
