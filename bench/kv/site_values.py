"""Measures a folder with values by site: the coordinator's CPU time for a change, and the duration of a dry run.

The coordinator is real. Each site has one simulated server, which connects with mutual TLS and stores nothing. A change
makes the requests of `kv apply`. The schema of the two changes has no rule that depends on values, so that checking
it costs almost nothing. The dry run changes a schema with such a rule, so that every site is checked.
The two chains and their two folders take turns, because the speed of a machine varies.

Two further coordinators show the memory for many shared values, which one has in a label's section and one in the base.
"""

import asyncio
import collections
import contextlib
import functools
import pathlib
import statistics
import time
from collections.abc import AsyncIterator, Awaitable, Sequence
from typing import Any, Final

import msgspec

import tiercast
from bench import measures
from bench.demo import cluster, observe
from bench.kv import fan_out, load, published, systems
from tiercast.api import kv, site_values
from tiercast.common import limits
from tiercast.connection import api_client, contexts, key_requests
from tiercast.connection.portable import runtimes
from tiercast_core.propagation.keys import messages

FOLDER: Final = "till/"
PLAIN: Final = "shop/"
"""The same keys without sections."""
KEYS: Final = 100
OWN_KEYS: Final = 5  # of each site, besides the tax of its country
COUNTRIES: Final = 10
WARM_UP: Final = 2  # changes
DRY_RUNS: Final = 3
SHARED_KEYS: Final = 300
MEMORY_APPLIES: Final = 10
PAUSE_S: Final = 0.1  # between two changes
SMALL_ADDRESS: Final = "127.0.71.2"
_NAMES: Final = ("tax", *(f"setting{number}" for number in range(1, KEYS)))
_SCHEMA: Final = {"properties": {name: {"type": "integer"} for name in _NAMES}, "required": list(_NAMES)}
_TEXTS: Final = {"texts": {"type": "object", "additionalProperties": {"type": "string"}}}
_CONDITION: Final = {"if": {"properties": {"tax": {"const": 0}}}, "then": {"properties": {"setting1": {"minimum": 0}}}}


def build_document(sites: int, address: str) -> bytes:
    """The master site is one of the sites."""
    branch = {"type": "communication", "domains": ["branch"], "roles": {"ic": {"type": "ic", "order": 1}}}
    branches = {
        f"s{number}": {
            "like": "branch",
            "labels": {"country": str(number % COUNTRIES), "kind": "shop"},
            "servers": {"a": f"127.73.{number // 250}.{number % 250 + 1}"},
        }
        for number in range(1, sites)
    }
    return msgspec.json.encode(
        {
            "schema": "tiercast/2",
            "general": {"master_domain": "acme"},
            "domains": {"acme": {"fqdn": "acme.example"}, "branch": {"fqdn": "branch.acme.example"}},
            "keys": {"publish": [FOLDER, PLAIN]},
            "site_templates": {"branch": {**branch, "structure": {"a": ["ic"]}}},
            "sites": {"central": {"type": "master", "domains": ["acme"], "labels": {"country": "0"}}, **branches},
            "servers": {"c1": {"interfaces": {"lan": address}}},
            "roles": {f"{kind}1": {"type": kind, "order": 1} for kind in ("mic", "dc", "ws")},
            "structure": {"central": {"c1": ["mic1", "dc1", "ws1"]}},
        }
    )


class _Chain:
    """A running coordinator with the folder, and what the simulated servers have received."""

    def __init__(self, world: cluster.World, sites: int, address: str) -> None:
        saved = contexts.read(world.context_file)
        context, authority = saved.contexts[saved.current], world.directory("c1") / "identity" / "ca.pem"
        self.client = tiercast.Client(servers=context.servers, ca=authority, token=context.token)
        self.sites = [f"s{number}" for number in range(1, sites)]
        self.pids = [observe.holder((address, limits.PORT_MIC)).pid]
        self.sections: list[dict[str, Any]] = []
        self.samples: dict[str, list[float]] = collections.defaultdict(list)
        self.reached: set[str] = set()
        """The sites that have received keys since the last change began."""
        self._values = {folder: dict.fromkeys(_NAMES, "0") for folder in (FOLDER, PLAIN)}
        self._expected, self._arrived = 0, asyncio.Event()

    def note(self, site: str, update: messages.Update) -> None:
        if update.patches:
            self.reached.add(site)
            if len(self.reached) == self._expected:
                self._arrived.set()

    def send[T](self, ask: api_client.Ask, kind: type[T]) -> T:
        return runtimes.run(self.client._api.send(ask)).as_(kind)  # noqa: SLF001 as a command does

    def _post[T](self, path: str, body: dict[str, Any], kind: type[T]) -> T:
        return self.send(api_client.post(f"{key_requests.KV}/{path}", msgspec.json.encode(body), ""), kind)

    def check(self, folder: str, schema: dict[str, Any] | None = None) -> dict[str, Any]:
        """Make the requests of a dry run, and return the fields that the transaction needs besides its writes."""
        stored = self.send(key_requests.get("keys", {"key": folder, "prefix": True}), kv.Ranged)
        self.send(key_requests.get("usage", {}), kv.Usage)
        self.send(key_requests.get("schemas", {"key": folder}), kv.FolderSchemas)
        fields: dict[str, Any] = (
            {"sections": {"prefix": folder, "sections": self.sections}} if self.sections and folder == FOLDER else {}
        )
        fields |= {"schema": {"prefix": folder, "text": msgspec.json.encode(schema).decode()}} if schema else {}
        checked = self._post("check", {"prefix": folder, "values": self._values[folder], **fields}, kv.Checked)
        if checked.problems:
            raise observe.UnseenError(f"the folder is invalid: {checked.problems[0].message}")
        if checked.sites and (given := fields.pop("sections", None)):
            change = site_values.reduce_change(
                msgspec.convert(given, site_values.SectionsChange), checked.sites.sections
            )
            fields |= {"sections": change} if change else {}
        return fields | {"folder": {"prefix": folder, "revision": stored.revision, "count": len(stored.items)}}

    def _write(self, folder: str, values: dict[str, str], schema: dict[str, Any] | None) -> None:
        self._values[folder] |= values
        puts = [{"op": "put", "key": folder + name, "value": text} for name, text in values.items()]
        if not self._post("txn", {"success": puts, **self.check(folder, schema)}, kv.Done).succeeded:
            raise observe.UnseenError("another client has changed the folder")

    async def apply(
        self, folder: str, values: dict[str, str], expected: int, schema: dict[str, Any] | None = None
    ) -> None:
        """Write values and the sections, and wait until so many sites have received keys."""
        self.reached, self._expected, self._arrived = set(), expected, asyncio.Event()
        await asyncio.to_thread(self._write, folder, values, schema)
        await asyncio.wait_for(self._arrived.wait(), load.SEEN_S)

    async def add_sections(self) -> None:
        countries = ({"selector": f"label:country={one}", "values": {"tax": str(one + 1)}} for one in range(COUNTRIES))
        own = (
            {"selector": f"site:{site}", "values": dict.fromkeys(_NAMES[1 : OWN_KEYS + 1], site[1:])}
            for site in self.sites
        )
        self.sections = [*countries, *own]
        await self.apply(FOLDER, {}, len(self.sites))

    async def change_shared_value(self, folder: str, number: int) -> None:
        await self.apply(folder, {_NAMES[-1]: str(-number)}, len(self.sites))

    async def change_one_site(self, number: int) -> None:
        self.sections[-1]["values"][_NAMES[1]] = str(-number)
        await self.apply(FOLDER, {}, 1)

    async def sample_cpu(self, figure: str, change: Awaitable[None], *, is_counted: bool) -> None:
        before = fan_out.cpu_s(self.pids)
        await change
        self.samples[figure] += [1000 * (fan_out.cpu_s(self.pids) - before)] * is_counted
        await asyncio.sleep(PAUSE_S)

    async def sample_dry_run(self) -> None:
        """Time a dry run with a new schema, and then the slowest read during a second one."""
        began, before = time.monotonic(), fan_out.cpu_s(self.pids)
        await asyncio.to_thread(self.check, FOLDER, _SCHEMA | _CONDITION)
        self.samples["dry_run_ms"].append(1000 * (time.monotonic() - began))
        self.samples["dry_run_cpu_ms"].append(1000 * (fan_out.cpu_s(self.pids) - before))
        slowest_s, read = 0.0, key_requests.get("keys", {"key": FOLDER + _NAMES[-1]})
        running = asyncio.create_task(asyncio.to_thread(self.check, FOLDER, _SCHEMA | _CONDITION))
        while not running.done():
            began = time.monotonic()
            await asyncio.to_thread(self.send, read, kv.Ranged)
            slowest_s = max(slowest_s, time.monotonic() - began)
        await running
        self.samples["slowest_read_ms"].append(1000 * slowest_s)

    async def measure_peak_mib(self, *, is_in_section: bool) -> float:
        """Give each site a number, change all shared values several times, and return the coordinator's peak memory."""
        own = [{"selector": f"site:{site}", "values": {"tax": site[1:]}} for site in self.sites]
        schema = {"properties": {name: {"type": "integer"} for name in _NAMES} | _TEXTS}
        for number in range(MEMORY_APPLIES):
            shared = {f"texts/t{one}": f"v{number}" for one in range(SHARED_KEYS)}
            self.sections = [{"selector": "label:kind=shop", "values": shared}, *own] if is_in_section else own
            await self.apply(FOLDER, {} if is_in_section else shared, len(self.sites), None if number else schema)
        status = await asyncio.to_thread(pathlib.Path(f"/proc/{self.pids[0]}/status").read_text)
        return int(status.partition("VmHWM:")[2].split()[0]) / 1024

    def figures(self) -> dict[str, float]:
        medians = {name: statistics.median(samples) for name, samples in self.samples.items()}
        return medians | {"other_sites_reached": max(self.samples["other_sites_reached"])}


@contextlib.asynccontextmanager
async def _chain(sites: int, address: str) -> AsyncIterator[_Chain]:
    async with systems.ours(address=address) as world:
        document = world.root / "chain.json"
        document.write_bytes(build_document(sites, address))
        await asyncio.to_thread(systems.succeed, world, "apply", str(document), "--yes", "--wait", "none")
        chain, servers = _Chain(world, sites, address), published.SimulatedServers(world)
        parent = address, limits.PORT_MIC
        watchers = [
            functools.partial(servers.run, f"bench-{site}", site, parent, functools.partial(chain.note, site))
            for site in chain.sites
        ]
        with contextlib.closing(chain.client):
            async with published.watching(watchers):
                for folder in (FOLDER, PLAIN):
                    await chain.apply(folder, dict.fromkeys(_NAMES, "0"), len(chain.sites), _SCHEMA)
                yield chain


async def _take_turns(chains: Sequence[_Chain], changes: int) -> None:
    turns = [(number, number > WARM_UP, chain) for number in range(1, WARM_UP + changes + 1) for chain in chains]
    for chain in chains:
        await chain.add_sections()
    for number, counts, chain in turns:
        for figure, folder in (("shared_without_sections_cpu_ms", PLAIN), ("shared_cpu_ms", FOLDER)):
            await chain.sample_cpu(figure, chain.change_shared_value(folder, number), is_counted=counts)
    for number, counts, chain in turns:
        await chain.sample_cpu("one_site_cpu_ms", chain.change_one_site(number), is_counted=counts)
        chain.samples["other_sites_reached"].append(len(chain.reached) - 1)
    for chain in [*chains] * DRY_RUNS:
        await chain.sample_dry_run()


async def measure_memory(sites: int) -> dict[str, float]:
    peaks_mib = {}
    for figure, is_in_section in (("base_peak_mib", False), ("label_peak_mib", True)):
        async with _chain(sites, systems.C1.address) as chain:
            peaks_mib[figure] = await chain.measure_peak_mib(is_in_section=is_in_section)
    return peaks_mib | {"label_extra_mib": peaks_mib["label_peak_mib"] - peaks_mib["base_peak_mib"]}


async def measure(sites: int, changes: int) -> list[measures.Measure]:
    """Measure a chain with this many sites and one with a tenth of them, and return the figures with their ratios."""
    memory = await measure_memory(sites)
    async with _chain(sites // 10, SMALL_ADDRESS) as few, _chain(sites, systems.C1.address) as many:
        used = load.Used([*few.pids, *many.pids])
        await _take_turns((few, many), changes)
        small, large = few.figures(), many.figures() | memory
        large |= {
            "one_site_cpu_ratio": large["one_site_cpu_ms"] / small["one_site_cpu_ms"],
            "shared_cpu_ratio": large["shared_cpu_ms"] / large["shared_without_sections_cpu_ms"],
            "dry_run_ratio": large["dry_run_ms"] / small["dry_run_ms"],
        }
        result = fan_out.figures(f"tiercast, values at {sites // 10} sites", small, used)
        return result + fan_out.figures(f"tiercast, values at {sites} sites", large, used)
