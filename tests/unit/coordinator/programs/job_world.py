"""A coordinator with two sites, whose servers each run a job."""

import msgspec

from coordinator.programs.jobs import collector
from tests.support import builders, mic_world, people_world
from tiercast.api import base, job_messages, views
from tiercast_core.document import model
from tiercast_core.propagation import operations
from tiercast_core.propagation.protocol import messages, orders
from tiercast_core.trust import signing

Verb = base.Verb


class System:
    """Two sites, each with a job `backup-SERVER`."""

    async def begin(self):
        self.world = people_world.World()
        self.mic, self.tree = await self.world.open()
        self.n1 = await self.world.enroll(self.mic, "n1")
        document = msgspec.to_builtins(builders.document()) | {"schema": "tiercast/2"}
        for site, server in (("central", "c1"), ("north", "n1")):
            document["roles"][f"backup-{server}"] = {
                "type": "job",
                "params": {
                    "command": ["x"],
                    "schedule": "@daily",
                    "parameters": {"day": {"default": "today"}},
                },
            }
            document["structure"][site][server] = [*document["structure"][site][server], f"backup-{server}"]
            document["sites"][site]["labels"] = {"region": site}
        assert (await self.world.apply(self.mic, msgspec.convert(document, model.Document)))[0] == ""
        return self

    async def change_leader(self):
        self.world.clock.now += 60
        await self.mic.ctx.leadership.release()
        self.mic, self.tree = await self.world.open()

    def connect(self, *results, first=0):
        runs = tuple(
            job_messages.Run(f"{number}", "schedule", 60.0 * number, result)
            for number, result in enumerate(results, first)
        )
        lines = {run.id: f"error {run.id}" for run in runs if run.result == "failed"}
        report = job_messages.Report(
            0.0, {"backup-n1": job_messages.Status(runs, last_success=7.0)}, {"backup-n1": lines}
        )
        self.tree.answers = {
            operations.JOBS.name: ("", msgspec.json.encode(report)),
            operations.JOB_START.name: ("", b""),
        }
        self.tree.connect(self.n1)
        self.tree.ack(self.n1)
        ack = self.mic.ctx.master.convergence.facts[self.n1].ack
        epoch = msgspec.structs.replace(ack.epoch, boot=int(self.world.clock.now))
        self.tree.say(self.n1, msgspec.structs.replace(ack, max_protocol=messages.PROTOCOL, epoch=epoch))

    async def collect(self):
        await collector.reconcile(self.mic.ctx)

    async def ask(self, verb, body=None, **how):
        code, answer = await self.world.ask(self.mic, verb, body, **how)
        return code or answer

    async def events(self):
        events = (await self.ask(Verb.PAST_EVENTS, views.PastEvents()))["events"]
        return [(event["server"], event["now"]) for event in events if event["kind"] == "job"]

    def orders(self):
        keyring = signing.Keyring(mic_world.CLUSTER, self.mic.ctx.state.content.trust.content)
        asks = [sent.frame for sent in self.tree.sent if isinstance(sent.frame, messages.Ask)]
        signed = [keyring.verify(ask.data, orders.JOB_KIND) for ask in asks if ask.verb == operations.JOB_START.name]
        return [msgspec.msgpack.decode(payload, type=orders.JobOrder) for payload in signed]
