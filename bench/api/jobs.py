"""`tiercast bench jobs`: the time and the coordinator's CPU time for `tiercast run` on many servers.

The coordinator is real, with its store in memory. It receives the requests that the command line sends. The servers are
simulated and respond after a fixed delay, so the figures exclude TLS, the web role and the start of the programs.
"""

import asyncio
import functools
import statistics
import time

import anyio
import click
import msgspec

from bench.api import stand
from coordinator.request import server_requests
from tiercast.api import base, job_messages
from tiercast.api import jobs as api
from tiercast_cli.console.output import printing
from tiercast_core import names
from tiercast_core.document import model, references
from tiercast_core.propagation import operations

SERVERS_PER_SITE = 10
ROUND_TRIP_S = 0.05
REPEATS = 5
_RESULT = msgspec.json.encode(
    job_messages.Result(job_messages.Run("0" * 16, job_messages.REQUEST, 1.0, job_messages.SUCCEEDED), "x" * 1024)
)


@click.command()
@click.option("--servers", "sizes", type=click.IntRange(10, 10_000), multiple=True, default=(100, 1000),
              show_default=True, help="Measure a system of this size. Can be repeated.")  # fmt: skip
def jobs(sizes: tuple[int, ...]) -> int:
    """Measure the time and the coordinator's CPU time for running one job on every server."""
    rows = []
    for servers in sizes:
        elapsed_s, cpu_s = anyio.run(_measure, servers)
        rows.append((str(servers), f"{elapsed_s:.2f} s", f"{cpu_s * 1000:.0f} ms"))
    click.echo("\n".join(printing.table(("SERVERS", "TIME", "COORDINATOR CPU"), rows)))
    return 0


def _respond(
    requests: server_requests.ServerRequests, number: int, peer: server_requests.Peer, verb: str, data: bytes
) -> None:
    del peer, data
    response = _RESULT if verb == operations.JOB_RESULT.name else b""
    asyncio.get_running_loop().call_later(ROUND_TRIP_S, requests.on_response, number, "", response)


async def _measure(servers: int) -> tuple[float, float]:
    """Run one job on every server several times, and return the median elapsed time and CPU time in seconds."""
    document = stand.document(servers // SERVERS_PER_SITE, servers)
    template = model.Template(type=references.JOB, params={"command": ["df"]})
    roles = [name for name, role in document.roles.items() if role.like]
    samples = []
    async with stand.running_mic(msgspec.structs.replace(document, templates={"service": template})) as system:
        system.everyone(linked=True)
        requests = system.served.ctx.servers
        requests.send = functools.partial(_respond, requests)  # type: ignore[method-assign]  # there are no real servers
        for _ in range(REPEATS):
            began, cpu_began = time.monotonic(), time.process_time()
            await _run(system, roles)
            samples.append((time.monotonic() - began, time.process_time() - cpu_began))
    return statistics.median(sample[0] for sample in samples), statistics.median(sample[1] for sample in samples)


async def _run(system: stand.Stand, roles: list[names.RoleName]) -> None:
    batches = []
    for first in range(0, len(roles), api.BATCH):
        response = await system.ask(base.Verb.JOB_START, api.StartRuns(roles=tuple(roles[first : first + api.BATCH])))
        batches.append({run.role: run.id for run in msgspec.json.decode(response, type=api.RunsView).runs})
    for batch in batches:
        response = await system.ask(base.Verb.JOB_RESULTS, api.ReadRuns(runs=batch))
        assert {run.state for run in msgspec.json.decode(response, type=api.RunsView).runs} == {job_messages.SUCCEEDED}
