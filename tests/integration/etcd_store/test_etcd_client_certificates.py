"""An etcd that requires client certificates and serves HTTP at a separate address, and the error messages for
mistakes.
"""

import contextlib
import http.client
import pathlib
import ssl
from collections.abc import Iterator

import pytest
import trustme

from bench import ports
from coordinator.runtime.store import engine
from coordinator.store import commands
from coordinator.store.backends.etcd import store
from tests.support import conditions, etcd_cluster, etcd_releases
from tiercast import errors
from tiercast_core import names

pytestmark = [
    pytest.mark.integration,
    pytest.mark.etcd,
    pytest.mark.anyio,
]


class Strict:
    """Its addresses, and the files that a client has."""

    def __init__(self, directory: pathlib.Path) -> None:
        self.directory = directory
        directory.mkdir()
        (port,) = ports.several(1)
        self.http = f"127.0.0.1:{port}"
        ca = directory / "etcd-ca.pem"
        flags = (
            "--client-cert-auth",
            "--trusted-ca-file",
            str(ca),
            "--listen-client-http-urls",
            f"https://{self.http}",
        )
        self.cluster = etcd_cluster.Cluster(directory / "c", tls=True, flags=flags)
        self.cluster.program = etcd_releases.program("sid")
        ca.write_text(self.cluster.ca_pem)
        self.files = [ca, self.cluster.directory / "cert.pem", self.cluster.directory / "key.pem"]
        self.grpc = self.cluster.endpoint("e0")

    def is_healthy(self) -> bool:
        ca, cert, key = self.files
        tls = ssl.create_default_context(cafile=ca)
        tls.load_cert_chain(cert, key)
        with contextlib.closing(http.client.HTTPSConnection(self.http, timeout=10, context=tls)) as connection:
            connection.request("GET", "/health")
            return connection.getresponse().status == http.HTTPStatus.OK

    def opened(self, endpoint: str, *files: pathlib.Path | None) -> store.EtcdStore:
        ca, cert, key = (*files, None, None, None)[:3]
        used = engine.access_from_options(f"etcd://{endpoint}/x", ca, None, cert, key)
        assert used is not None
        return store.EtcdStore(used, names.ClusterId("c1"), etcd_cluster.CLOCK, etcd_cluster.RANDOM, create=True)


@pytest.fixture(scope="module")
def strict(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Strict]:
    made = Strict(tmp_path_factory.mktemp("strict") / "c")
    made.cluster.start("e0")
    try:
        conditions.until(made.is_healthy, "etcd serves requests", ignoring=(OSError, http.client.HTTPException))
        yield made
    finally:
        made.cluster.end()


async def refused(opened: store.EtcdStore) -> errors.TiercastError:
    """Return the error with which the store's first read fails."""
    async with opened:
        with pytest.raises(errors.TiercastError) as raised:
            await opened.get(b"a")
    return raised.value


async def test_each_mistake_of_an_address_is_named_with_the_option_that_mends_it(strict: Strict) -> None:
    ca, cert, key = strict.files
    outsider = trustme.CA().issue_cert("client")
    foreign = strict.directory / "foreign.pem"
    foreign.write_bytes(outsider.private_key_and_cert_chain_pem.bytes())
    cases = {
        "requires a client certificate": ((strict.http, ca), "--store-cert and --store-key"),
        "rejected the client certificate": ((strict.http, ca, foreign), "--trusted-ca-file"),
        "serves only gRPC": ((strict.grpc, ca, cert, key), "--listen-client-http-urls"),
        "requires TLS": ((strict.http,), "--store-ca"),
    }
    for reported, (used, hint) in cases.items():
        found = await refused(strict.opened(*used))
        assert reported in found.message, found.message
        assert hint in found.hint


async def test_a_store_is_kept_by_an_etcd_that_wants_a_certificate(strict: Strict) -> None:
    async with strict.opened(strict.http, *strict.files) as opened:
        assert (await opened.commit(commands.Txn(success=(commands.put(b"a", b"1"),)))).succeeded
        with opened.watch(b"") as watch:
            batch = await watch.next()
        assert batch.reset is not None
        assert [one.value for one in batch.reset.items] == [b"1"]
        assert (await opened.status()).leader
