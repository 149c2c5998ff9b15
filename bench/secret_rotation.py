"""`tiercast bench secrets`: the cost of rotating one secret that every server uses.

The coordinator and its store are the real ones, in this process and without sockets. The servers' work happens outside
the measured time. Bytes are those of the protocol's frames, without TLS.
"""

import asyncio
import pathlib
import tempfile
import time
from collections.abc import Iterator, Sequence

import anyio
import click
import msgspec

from bench import chain_document, measures, showing
from bench.propagation import cpu_load, drivers, roster
from coordinator.mic import service, startup
from coordinator.request import context
from coordinator.servers import admissions, enroll
from coordinator.state import high_water_mark, membership
from coordinator.store.backends.raft import store as raft
from tiercast.api import base, secrets
from tiercast_cli.console.output import printing
from tiercast_core import names
from tiercast_core.document import secret_references
from tiercast_core.host import disk, role_types
from tiercast_core.propagation.parent import requests
from tiercast_core.propagation.protocol import join_messages, messages
from tiercast_core.propagation.transfer import encoding
from tiercast_core.trust import authority, certificates, secret_transfer, secret_values, tokens

NAME = "db/shop"
MOST_SERVERS = 9990  # the head office is one of the 1,000 sites that a document may have
AT_ONCE = 500  # requests in progress, and membership records in one transaction
_HEAD = f"""\
schema: tiercast/2
general: {{master_domain: bench}}
domains: {{bench: {{fqdn: bench.invalid}}, branch: {{fqdn: branch.bench.invalid}}}}
templates:
  shop: {{type: process, params: {{user: shop, command: [shop, "{{secret:db}}"], secrets: {{db: {{from: {NAME}}}}}}}}}
"""


@click.command()
@click.option(
    "--servers",
    "sizes",
    type=click.IntRange(10, MOST_SERVERS),
    multiple=True,
    default=(1000, MOST_SERVERS),
    show_default=True,
    help="The number of servers. Can be repeated.",
)
@printing.output_option("table", "json")
def secret_rotation(form: str, sizes: tuple[int, ...]) -> int:
    """Rotate one secret that every server uses, and measure the coordinator's CPU time and the bytes for each site."""
    return showing.drain(showing.Showing(form, None), _measure(sizes))


def _measure(sizes: Sequence[int]) -> Iterator[measures.Measure]:
    for size in sizes:
        showing.progress(f"{size} servers")
        watch = cpu_load.Watch()
        with tempfile.TemporaryDirectory() as directory:
            figures = anyio.run(_rotate, size // chain_document.SITE_SERVERS, pathlib.Path(directory))
        foreign = round(watch.foreign_excluding_children(), 3)
        for figure, value in figures.items():
            yield measures.Measure(
                bench="secrets", case=f"{size} servers", figure=figure, value=round(value, 3), foreign=foreign
            )


async def _rotate(sites: int, directory: pathlib.Path) -> dict[str, float]:
    token = tokens.new_token(drivers.RANDOM)
    system = roster.make(sites=0, agents=0, tls=False, wall=drivers.CLOCK.wall(), token=token)
    clock, random = drivers.CLOCK, drivers.RANDOM
    deps = context.Dependencies(
        system.cluster, roster.MIC_ID, roster.MIC, system.authority, role_types.load, clock, random
    )
    store = await raft.open_store(directory / "store", cluster=system.cluster, clock=clock, random=random, create=True)
    try:
        memory = startup.LocalState(
            high_water_mark.HighWater(disk.DirectoryDisk(directory / "mark")), system.seed, None
        )
        coordinator = await startup.open_mic(deps, store, memory)
        ctx = coordinator.ctx
        await _call(coordinator, token, base.Verb.SECRET_PUT, secrets.Put(name=NAME, value=b"first"))
        source = base.Source(files=(base.File("system.json", _document(ctx, sites)),))
        await _call(coordinator, token, base.Verb.APPLY, base.Apply(source=source))
        identities = await _enroll(ctx)
        before, value = ctx.state.body, random.token(16).encode()
        began = time.process_time()
        await _call(coordinator, token, base.Verb.SECRET_PUT, secrets.Put(name=NAME, value=value))
        revision_s = time.process_time() - began
        delivery_s, size_bytes = await _deliver(coordinator, identities, value)
        return {
            "revision_cpu_s": revision_s,
            "delivery_cpu_s": delivery_s,
            "revision_per_site_bytes": _revision_bytes(ctx, before),
            "delivery_per_site_bytes": size_bytes / sites,
        }
    finally:
        await store.close()


async def _call(coordinator: service.Mic, token: tokens.Token, verb: str, request: msgspec.Struct) -> None:
    call = msgspec.msgpack.encode(base.Call(token.text, roster.ADDRESS, "", msgspec.json.encode(request)))
    code, response = await coordinator.handle_request(verb, messages.ChildKind.WS, call)
    assert not code, response[:1000]


def _document(ctx: context.RequestContext, sites: int) -> str:
    """Return the active document with additional sites. Each site has a relay, and each server runs a program that
    uses the secret.
    """
    document = msgspec.json.decode(ctx.state.body) | msgspec.yaml.decode(_HEAD)
    document["roles"]["ic-hq"] = {"type": "ic", "order": 1}
    next(iter(document["structure"].values()))[roster.MIC].append("ic-hq")
    for number in range(sites):
        site = f"b{number:04}"
        servers = [f"{site}-{host}" for host in range(chain_document.SITE_SERVERS)]
        document["sites"][site] = {"type": "communication", "domains": ["branch"]}
        document["structure"][site] = {server: [f"shop-{server}"] for server in servers}
        document["structure"][site][servers[0]].append(f"ic-{site}")
        document["roles"][f"ic-{site}"] = {"type": "ic", "order": 1}
        for host, server in enumerate(servers, 1):
            document["servers"][server] = {"interfaces": {"lan": f"127.{1 + number // 250}.{number % 250}.{host}"}}
            document["roles"][f"shop-{server}"] = {"like": "shop"}
    return msgspec.json.encode(document).decode()


async def _enroll(ctx: context.RequestContext) -> list[authority.Identity]:
    identities, records = [], []
    for name in sorted(ctx.state.document.servers.keys() - {roster.MIC}):
        key = certificates.new_key()
        digest = certificates.key_digest(certificates.private_key(key).public_key())
        records.append(enroll.new_membership_record(ctx, names.ServerName(name), digest))
        identities.append(authority.Identity(records[-1].server_id, ctx.deps.cluster, key, b"", b""))
    for start in range(0, len(records), AT_ONCE):
        async with ctx.write_lock:
            batch = membership.assign_serials(ctx.state.content, tuple(records[start : start + AT_ONCE]))
            await ctx.commit(admissions.change(ctx, batch))
    return identities


async def _deliver(
    coordinator: service.Mic, identities: Sequence[authority.Identity], value: bytes
) -> tuple[float, int]:
    """Simulate every server fetching the new secret. Return the coordinator's CPU seconds, and the total bytes of
    the requests and responses.
    """
    reference = secret_references.newest_versions(coordinator.ctx.state.expanded)[NAME]
    cpu_s, size_bytes = 0.0, 0
    for start in range(0, len(identities), AT_ONCE):
        batch = identities[start : start + AT_ONCE]
        bodies = [
            join_messages.encode(
                join_messages.RelayedRequest("", secret_transfer.Download(*reference).request(identity))
            )
            for identity in batch
        ]
        began = time.process_time()
        responses = await asyncio.gather(
            *(coordinator.handle_request(requests.SECRET, messages.ChildKind.IC, body) for body in bodies)
        )
        cpu_s += time.process_time() - began
        for identity, body, (code, response) in zip(batch, bodies, responses, strict=True):
            assert not code, response
            assert (
                secret_values.value_of(secret_transfer.Download(*reference).handle_response(identity, response) or b"")
                == value
            )
            frames = (
                messages.Ask(start, requests.SECRET, "", True, body),
                messages.Answer(start, "", True, response),
            )
            size_bytes += sum(len(msgspec.msgpack.encode(frame)) for frame in frames)
    return cpu_s, size_bytes


def _revision_bytes(ctx: context.RequestContext, before: bytes) -> int:
    """Return the bytes that each site receives for the active revision: the signed objects, and the delta from the
    previous document `before`.
    """
    content = ctx.state.content
    assert content.target is not None
    assert content.record is not None
    return len(content.target.raw) + len(content.record.raw) + len(encoding.encode(ctx.state.body, before))
