"""Two pipelines change the schema of an owned folder, while a program keeps writing a key in it, and while a response
is lost or the active coordinator restarts. Each schema allows only its own number as a value.
"""

import asyncio  # noqa: TID251 the client is built on it
import contextlib
import json

import tiercast
from tests.simulation.chain import registry
from tests.simulation.chain.actions import coordinators, machines
from tests.simulation.chain.records import BrokenPromiseError
from tests.simulation.linux import kernel, standard_library
from tests.simulation.linux.kernel import KERNEL
from tests.simulation.linux.network import LOCAL_S, NETWORK
from tiercast import aio, errors
from tiercast.api import kv
from tiercast.connection import key_requests

ROUNDS = 5  # of each pipeline; the history must keep every schema
LONGEST_S = 900.0


class _Program:
    def __init__(self, prefix, inject_fault):
        self.prefix, self.inject_fault = prefix, inject_fault
        self.schemas, self.puts = {}, {}
        """The number in each acknowledged schema and in each acknowledged put, by its revision."""
        self.recorded = None
        self.rejections = 0
        self.is_over = False

    async def run(self):
        first, second, writer = (aio.Client(tiercast.Client(retry=30.0)) for _ in range(3))
        writing = asyncio.gather(*(self.write(writer, pause_s) for pause_s in (0.0007, 0.0013, 0.0029)))
        await asyncio.gather(self.release(first, 100), self.release(second, 200))
        self.is_over = True
        await writing

    def read_history(self, world):
        result = world.tiercast("kv", "history", self.prefix, "--prefix", "--limit=100", "-o", "json", quiet=True)
        if not result.status:
            schemas = (one for one in result.json()["entries"] if one["type"] == "schema")
            self.recorded = {
                one["revision"]: json.loads(one["value"])["additionalProperties"]["const"] for one in schemas
            }

    async def release(self, client, first):
        for number in range(first, first + ROUNDS):
            with contextlib.suppress(errors.TiercastError):
                revision = await client.put(f"{self.prefix[:-1]}-clock", "")
                if number == 100 + ROUNDS - 2:
                    KERNEL.after(LOCAL_S, self.inject_fault)  # while the transaction is on the line
                schema = {"additionalProperties": {"type": "integer", "const": number}}
                request = kv.Txn(
                    success=(kv.Operation(op="delete", key=f"{self.prefix}busy"),),
                    folder=kv.FolderGuard(prefix=self.prefix, revision=revision, count=0, lenient=True),
                    schema=kv.SchemaChange(prefix=self.prefix, text=json.dumps(schema)),
                )
                if (done := (await client._api.submit(f"{key_requests.KV}/txn", request)).as_(kv.Done)).succeeded:
                    self.schemas[done.revision] = number
            await asyncio.sleep(0.03)  # the writers learn the new number

    async def write(self, client, pause_s):
        while not self.is_over:
            for _, number in sorted(self.schemas.items())[-1:]:
                try:
                    self.puts[await client.put(f"{self.prefix}busy", str(number))] = number
                except errors.TiercastError as error:
                    self.rejections += isinstance(error, errors.UsageError)
                    await asyncio.sleep(0.02)
            await asyncio.sleep(pause_s)

    def check(self):
        if self.recorded is None:
            return
        if lost := self.schemas.items() - self.recorded.items():
            yield f"the history lacks the acknowledged schemas {sorted(lost)}"
        for revision, number in self.puts.items():
            allowed = self.recorded[max(one for one in self.recorded if one < revision)]
            if number != allowed:
                yield f"revision {revision} has written {number}, although the schema allowed only {allowed}"


@registry.action(weight=1, part=registry.FAULT, what=("calm", "lost_response", "restart"))
def change_owned_schema(world, what):
    """Every write fits the schema that the folder has at the write's revision, and the history has each schema."""
    active, _ = coordinators.run_on_active(world, "server", "rotation")
    if active is None:
        return

    def inject_fault():
        if what != "calm":
            NETWORK.forget_connections(lambda machine: machine is world.desk)
        if what == "restart":
            KERNEL.after(0.2, machines.cut_power, world, active.name, 2)

    program = world.notes["owned folder"] = _Program(f"/kv/owned/{KERNEL.number()}/", inject_fault)
    process = kernel.Process(world.desk, "program")
    process.streams = standard_library.Streams()
    KERNEL.start(process, lambda: asyncio.run(program.run()))
    if not KERNEL.run(LONGEST_S, lambda: not process.is_alive):
        raise BrokenPromiseError("P7", "the changes of an owned folder do not end")
    world.tell(f"{len(program.schemas)} schemas, {len(program.puts)} puts, {program.rejections} rejections")
    program.read_history(world)
    for violation in program.check():
        raise BrokenPromiseError("keys", violation)


@registry.action(weight=0)
def expect_checked_writes(world):
    """For stories: the last program has seen several schemas, which have both accepted and rejected its writes."""
    program = world.notes["owned folder"]
    if len(program.recorded or ()) < 2 or not program.puts or not program.rejections:
        raise BrokenPromiseError("story", f"the schemas were {program.recorded}, and the puts {program.puts}")
