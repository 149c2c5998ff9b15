"""Every etcd that Debian has, with users, one after the other on the same data while a store and a watch stay open."""

from collections.abc import AsyncIterator

import pytest

from coordinator.runtime.store import inspect
from coordinator.store import commands, port
from coordinator.store.backends.etcd import store
from tests.support import etcd_cluster, etcd_releases
from tiercast import errors

pytestmark = [
    pytest.mark.integration,
    pytest.mark.story,
    pytest.mark.anyio,
]


class Held:
    """What stays open through all upgrades."""

    def __init__(self, cluster: etcd_cluster.Cluster, opened: store.EtcdStore, watch: port.Watch) -> None:
        self.cluster = cluster
        self.store = opened
        self.watch = watch
        self.seen: list[bytes] = []

    async def see(self, value: bytes) -> None:
        while value not in self.seen:
            batch = await self.watch.next()
            assert batch.reset is None, "nothing was compacted, so nothing is read anew"
            self.seen += [event.item.value for event in batch.events]


@pytest.fixture(scope="module")
def anyio_backend() -> str:
    return "asyncio"


@pytest.fixture(scope="module")
async def held(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Held]:
    with etcd_cluster.running(tmp_path_factory.mktemp("etcd") / "c") as cluster:
        etcd_cluster.guard(cluster, "mic", "pw")
        async with await cluster.store("/mine/x", user="mic", password="pw") as opened:
            with opened.watch(b"", 1) as watch:
                yield Held(cluster, opened, watch)


@pytest.mark.parametrize("release", etcd_releases.ALL)
async def test_a_store_of_a_user_without_root_goes_on_through_an_upgrade_of_etcd(held: Held, release: str) -> None:
    program = etcd_releases.program(release)
    if release != "installed":
        held.cluster.become(program)
    opened, value = held.store, release.encode()
    lease = await etcd_cluster.when_available(lambda: opened.grant(60))
    await opened.commit(commands.Txn(success=(commands.put(b"release", value),)))
    await held.see(value)
    opened.gateway.logins.token = "expired.1"
    await opened.keep_alive(lease)
    opened.gateway.logins.token = "expired.1"
    found = await opened.status()
    assert (found.keys, found.alarms, len(found.members)) == (1, (), 1)
    print(*inspect.status_lines(found, ""), sep="\n")
    with pytest.raises(errors.NotFoundError):
        await opened.keep_alive(lease + 1)


@pytest.mark.etcd
async def test_a_compaction_that_only_root_may_do_names_what_does_it(held: Held) -> None:
    """The newest release of the test before still runs."""
    etcd_releases.program(etcd_releases.SUITES[-1])
    with pytest.raises(errors.NotAllowedError) as refused:
        await held.store.compact(held.store.gateway.revision)
    assert "--auto-compaction-retention" in refused.value.hint
    assert held.seen[0] == b"installed"
    assert held.seen[-1] == b"sid"
