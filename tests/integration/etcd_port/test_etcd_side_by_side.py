"""The same requests to Debian's etcd and to our listener: every field and every refusal is the same.

What differs and why: ours count the system's own writes among the revisions, so that revisions are compared by the step
that wrote them.
"""

import json
import os
import pathlib
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager

import anyio
import grpc
import grpc.aio
import pytest
from aetcd.rpc import rpc_pb2

from tests.support import etcd_cluster, etcd_requests, etcd_shop, etcd_sides

pytestmark = [pytest.mark.anyio, pytest.mark.integration, pytest.mark.etcd]


UNSYNCED = ("--unsafe-no-fsync",)
"""A disk that others use, too, delays no answer."""


@pytest.fixture(scope="module")
def real(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address of a real etcd."""
    with etcd_cluster.Cluster(tmp_path_factory.mktemp("real") / "c", quick=False, flags=UNSYNCED) as made:
        yield made.endpoint("e0")


@asynccontextmanager
async def both(directory: pathlib.Path, real: str) -> AsyncIterator[tuple[etcd_sides.Side, etcd_sides.Side]]:
    """Ours, and the real one."""
    async with etcd_shop.opened(directory) as shop:
        pems = [(directory / name).read_bytes() for name in ("ca.pem", "key.pem", "cert.pem")]
        credentials = grpc.ssl_channel_credentials(*pems)
        async with (
            grpc.aio.secure_channel(f"127.0.0.1:{shop.port}", credentials) as secure,
            grpc.aio.insecure_channel(real) as plain,
        ):
            yield etcd_sides.Side(secure, shop.world.token.text), etcd_sides.Side(plain)


async def test_every_request_is_answered_as_etcd_answers_it(tmp_path: pathlib.Path, real: str) -> None:
    async with both(tmp_path, real) as (ours, etcd):
        for name, make in etcd_requests.STEPS:
            answer, wanted = [await side.ask(name, make(side)) for side in (ours, etcd)]
            assert answer == wanted, name


async def test_watches_tell_what_etcds_tell(tmp_path: pathlib.Path, real: str) -> None:
    async with both(tmp_path, real) as (ours, etcd):
        for name, make in etcd_requests.WATCHED:
            for side in (ours, etcd):
                await side.ask(name, make(side))
        for name, count, requests in etcd_requests.WATCHES:
            answers, wanted = [await side.watch(requests(side), count) for side in (ours, etcd)]
            assert answers == wanted, name
        for side in (ours, etcd):
            await side.ask("compact", rpc_pb2.CompactionRequest(revision=side.revisions["change"]))
        answers, wanted = [await side.watch([etcd_requests.w(side, "begin")], 2) for side in (ours, etcd)]
        assert answers == wanted
        answers, wanted = [await side.watch([etcd_requests.w(side, "change")], 2) for side in (ours, etcd)]
        assert answers == wanted


async def python_client(**given: object) -> str:
    """What Python's `etcd3` prints of one endpoint."""
    program = pathlib.Path(__file__).parents[2] / "support" / "etcd3_client.py"
    ran = await anyio.run_process(
        [sys.executable, str(program), json.dumps(given)],
        env={**os.environ, "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python"},
        check=False,
    )
    assert ran.returncode == 0, ran.stderr.decode()[-2000:]
    return ran.stdout.decode()


async def test_pythons_client_finds_the_same(tmp_path: pathlib.Path, real: str) -> None:
    async with etcd_shop.opened(tmp_path) as shop:
        files = {
            name: str(tmp_path / f"{file}.pem")
            for name, file in (("ca_cert", "ca"), ("cert_key", "key"), ("cert_cert", "cert"))
        }
        user, password = shop.user.split(":")
        ours = await python_client(host="127.0.0.1", port=shop.port, user=user, password=password, **files)
    assert ours == await python_client(host="127.0.0.1", port=int(real.rpartition(":")[2]))
