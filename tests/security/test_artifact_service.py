"""A coordinator, a site relay and servers with real TLS connections: who is served, how often, and how fast."""

import contextlib
import random
import time

import anyio
import pytest

from tests.security import cluster
from tests.support import artifact_trees
from tiercast import errors
from tiercast.common import clock
from tiercast_core.artifacts import admission, messages, store, transfer
from tiercast_core.hop import credentials, serve, streams
from tiercast_core.hop.artifacts import artifact_cache, download, replication, service

pytestmark = pytest.mark.anyio
DATA = random.Random(0).randbytes(60_000)


class Tree:
    def __init__(self, folder, tasks):
        self.folder, self.tasks, self.signed = folder, tasks, cluster.Cluster()
        self.listeners, self.bytes_per_s, self.sites = [], None, {"north", "central"}
        self.uplink_bytes_per_s, self.ranks = None, {}

    def artifact_cache(self, name, *sources, shows=None, is_relay=False):
        own = credentials.Credentials(self.signed.identity(name, clock.SystemClock().wall()), clock.SystemClock())
        admission = self.signed.admissions.get(cluster.sid(shows or name))
        route = download.ArtifactSources(admission.raw if admission else b"", sources, is_relay=is_relay)
        uplink = download.DownloadEnv(own, None, lambda: route, clock.SystemClock())
        return artifact_cache.ArtifactCache(
            store.Store(self.folder / name), uplink, self.tasks.start_soon, artifact_trees.in_this_process
        )

    async def listen(self, artifacts, *, is_relay=False):
        async def content():
            return self.signed.content

        def terms(client):
            return service.DownloadTerms(
                None if is_relay else self.bytes_per_s,
                may_replicate=client.site == "central",
                uses_uplink=not is_relay,
            )

        async def serves_site(client, _digest):
            return client.site in self.sites

        served = service.Service(
            artifacts,
            service.Policy(
                content,
                terms,
                fetches_on_demand=is_relay,
                serves_site=serves_site,
                rank=lambda client, _digest: self.ranks.get(client.name, admission.Rank()),
                uplink_bytes_per_s=lambda: self.uplink_bytes_per_s,
            ),
        )
        listener = await serve.serve("127.0.0.1", 0, artifacts.uplink.own, None, strangers=served)
        self.listeners.append((served, listener))
        return "127.0.0.1", listener.port

    async def open(self):
        self.coordinator = self.artifact_cache("c1")
        release = artifact_trees.write_tree(self.folder / "release", {"data": DATA})
        self.digest = artifact_trees.stored(self.coordinator.store, release, "shop/1")
        self.address = await self.listen(self.coordinator)

    async def fetch(self, *depots):
        for job in [one.fetch(self.digest, "shop/1") for one in depots]:
            assert await job.wait(30)
        assert all((one.store.files(self.digest) / "data").read_bytes() == DATA for one in depots)

    async def first_response(self, client, request):
        stream = await download.connect(client.uplink, self.address)
        try:
            await download.send(stream, request)
            return await download.receive(stream)
        finally:
            stream.close()


@pytest.fixture
async def tree(tmp_path):
    async with anyio.create_task_group() as tasks:
        opened = Tree(tmp_path, tasks)
        await opened.open()
        yield opened
        for served, listener in opened.listeners:
            served.close_connections()
            await listener.close("the test has ended")
        tasks.cancel_scope.cancel()
    await anyio.sleep(0.02)  # for the TLS shutdown


@pytest.mark.parametrize("name", ["p1", "x1", "r1", "u1"])
async def test_an_unassigned_expelled_revoked_or_unknown_server_is_not_served(tree, name):
    for shows in (name, "n2"):
        response = await tree.first_response(
            tree.artifact_cache(name, shows=shows), messages.ArtifactRequest(tree.digest, "shop/1")
        )
        assert isinstance(response, messages.Refused)


@pytest.mark.parametrize(
    ("name", "is_relay", "response"),
    [("n2", False, messages.Refused), ("c2", True, messages.Refused), ("c2", False, messages.Offer)],
)
async def test_only_a_coordinator_gets_an_artifact_that_its_site_does_not_need(tree, name, is_relay, response):
    tree.sites.clear()
    await tree.coordinator.wait_for_pack(tree.digest, 30)
    client = tree.artifact_cache(name, is_relay=is_relay)
    assert isinstance(await tree.first_response(client, messages.ArtifactRequest(tree.digest, "shop/1")), response)


async def test_only_a_coordinator_may_ask_for_replication(tree):
    keep = messages.StoreRequest(tree.digest, "shop/1")
    assert isinstance(await tree.first_response(tree.artifact_cache("n2"), keep), messages.Refused)
    standby = tree.artifact_cache("c2", tree.address)
    peers = {"c2": await tree.listen(standby)}
    assert await replication.replicate_to_peers(tree.coordinator.uplink, peers, keep, 1) == (1, {})
    assert standby.store.has(tree.digest)


async def test_a_site_shares_one_bandwidth_limit(tree):
    tree.bytes_per_s, began = 300_000, time.monotonic()
    await tree.fetch(tree.artifact_cache("n1", tree.address), tree.artifact_cache("n2", tree.address))
    assert time.monotonic() - began > 0.7 * 2 * len(DATA) / tree.bytes_per_s


async def test_all_transfers_share_the_limit_of_the_uplink(tree):
    tree.uplink_bytes_per_s, began = 300_000, time.monotonic()
    await tree.fetch(tree.artifact_cache("n1", tree.address), tree.artifact_cache("c2", tree.address))
    assert time.monotonic() - began > 0.7 * 2 * len(DATA) / tree.uplink_bytes_per_s


async def test_an_urgent_transfer_pauses_another_one_which_resumes_on_the_same_connection(tree, monkeypatch):
    monkeypatch.setattr(admission, "MIN_SLOTS", 1)
    monkeypatch.setattr(admission, "ROUND_S", 3600.0)
    monkeypatch.setattr(service, "QUEUED_S", 0.01)
    await tree.coordinator.wait_for_pack(tree.digest, 30)
    tree.ranks = {"n1": admission.Rank(stage=1)}
    later, canary = [await download.connect(tree.artifact_cache(name).uplink, tree.address) for name in ("n1", "n2")]
    for stream in (later, canary):
        await download.send(stream, messages.ArtifactRequest(tree.digest, "shop/1"))
        assert isinstance(await download.receive(stream), messages.Offer)
    await download.send(later, messages.Read(0, 8))
    assert await download.receive(later) == messages.Waiting(messages.Progress(is_queued=True))
    canary.close()
    with anyio.fail_after(30):
        while isinstance(response := await download.receive(later), messages.Waiting):
            pass
    later.close()
    assert response == messages.Data(tree.coordinator.store.pack(tree.digest).read_bytes()[:8])


async def test_a_relay_serves_its_cache_without_the_coordinator_and_replaces_a_damaged_pack(tree):
    relay = tree.artifact_cache("n1", tree.address)
    address = await tree.listen(relay, is_relay=True)
    await tree.fetch(tree.artifact_cache("n2", address))
    tree.coordinator.store.remove(tree.digest)
    cached = relay.store.pack(tree.digest)
    cached.write_bytes(cached.read_bytes().replace(DATA[:8], bytes(8)))
    await tree.fetch(tree.artifact_cache("c2", address))


async def test_a_cancelled_download_keeps_every_byte_that_has_arrived(tree, monkeypatch):
    monkeypatch.setattr(download, "UNWRITTEN_S", 3600.0)
    tree.bytes_per_s, client = 20_000, tree.artifact_cache("n2", tree.address)
    job = client.fetch(tree.digest, "shop/1")
    with anyio.fail_after(30):
        while job.progress.done <= transfer.WINDOW_MIN_BYTES:
            await job.wait(0.01)
    job.scope.cancel()
    await job.wait()
    assert [file.stat().st_size for file in store.listing(client.store.partials)] == [job.progress.done]
    tree.bytes_per_s = None
    await tree.fetch(client)


async def listen(tree, service):
    return await serve.serve("127.0.0.1", 0, tree.coordinator.uplink.own, None, strangers=service)


async def test_a_stream_separates_messages_that_arrive_together_or_in_parts(tree):
    sent = [b"one", b"", DATA * 8, b"two"]

    class Echo:
        async def attend(self, connected, until):
            stream = await streams.accept(connected, until, tree.coordinator.uplink.own)
            with contextlib.closing(stream), contextlib.suppress(errors.UnreachableError):
                while True:
                    await stream.send(await stream.receive())

    listener = await listen(tree, Echo())
    with contextlib.closing(
        await streams.dial("127.0.0.1", listener.port, tree.artifact_cache("n2").uplink.own)
    ) as own:
        for message in sent:
            await own.send(message)
        received = [await own.receive() for _ in sent]
    await listener.close("the test has ended")
    assert received == sent


async def test_a_stream_that_is_still_closing_does_not_disturb_the_next_connection(tree):
    class Rejects:
        async def attend(self, connected, until):
            with contextlib.closing(await streams.accept(connected, until, tree.coordinator.uplink.own)) as stream:
                await stream.send(b"no")

    listener = await listen(tree, Rejects())
    own = tree.artifact_cache("n2").uplink.own
    for _ in range(20):  # the descriptors of earlier connections are used again
        with contextlib.closing(await streams.dial("127.0.0.1", listener.port, own)) as stream:
            assert await stream.receive() == b"no"
            with pytest.raises(errors.UnreachableError):
                await stream.receive()
    await listener.close("the test has ended")
