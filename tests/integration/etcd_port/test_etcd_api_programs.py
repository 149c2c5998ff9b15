"""Programs at etcd's API: a certificate that stands for a token, or a token alone where the role says so."""

import os
import pathlib
import ssl
import sys

import aiohttp
import anyio
import pytest

from bench import ports
from coordinator.api.etcd import listener
from tests.support import etcd_shop, manual
from tests.support.etcd_accounts import as_program
from tiercast.api import base
from tiercast.api import people as api_people
from tiercast_core.trust import authority, certificates

pytestmark = [pytest.mark.anyio, pytest.mark.integration, pytest.mark.etcd]
Verb = base.Verb


async def test_the_python_example_of_the_manual_runs(tmp_path: pathlib.Path) -> None:
    (example,) = manual.python_examples("reference/etcd.md")
    async with etcd_shop.opened(tmp_path) as shop:
        await as_program(shop, tmp_path / "app", "kv:/kv/app/:rw", "kv:/kv//locks/:rw")
        program = example.replace("10.1.0.11", "127.0.0.1").replace("2379", str(shop.port))
        environment = {**os.environ, "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python"}
        result = await anyio.run_process([sys.executable, "-c", program], cwd=tmp_path, env=environment, check=False)
    assert result.stdout == b"b'green'\n", result.stderr.decode()


async def test_a_certificate_has_the_rights_of_its_token_and_ends_with_it(tmp_path: pathlib.Path) -> None:
    async with etcd_shop.opened(tmp_path) as shop:
        issued = await as_program(shop, tmp_path / "program", "kv:/kv/app/:rw")
        assert await shop.good("put", "app/a", "1") == "OK\n"
        assert await shop.good("get", "app/a") == "app/a\n1\n"
        code, _out, error = await shop.etcdctl("put", "other", "1")
        assert (code, "permission denied" in error) == (1, True)
        assert "is healthy" in "".join((await shop.etcdctl("endpoint", "health"))[1:])
        other = f"admin:{shop.world.token.text}"
        code, out, _error = await shop.etcdctl("put", "other", "1", user=other)
        assert (code, out) == (0, "OK\n"), "a token beside it counts"
        await shop.world.ask(shop.mic, Verb.TOKEN_REVOKE, api_people.RevokeToken(issued.id))
        for user in ("", other):
            code, _out, error = await shop.etcdctl("get", "app/a", user=user)
            assert (code != 0, error.count("permission denied")) == (True, 2), "a warning and the error: one try"


async def test_a_token_alone_is_enough_where_the_role_says_so(tmp_path: pathlib.Path) -> None:
    async with etcd_shop.opened(tmp_path) as shop:
        world, key = shop.world, certificates.new_key()
        cert = authority.issue_https(
            world.authority, certificates.public_pem(key), ["127.0.0.1"], ["localhost"], world.clock.wall()
        )
        made = listener.Listener(shop.mic, certificates=False)
        given = listener.Tls(cert, key, world.authority.ca_pem)
        port = await made.listen("127.0.0.1", ports.free(), lambda: given)
        try:
            shop.port = port
            context = ssl.create_default_context(cafile=tmp_path / "ca.pem")
            async with aiohttp.ClientSession(
                f"https://127.0.0.1:{port}", connector=aiohttp.TCPConnector(ssl=context)
            ) as session:
                for path, token, status in (
                    ("/v3/cluster/member/list", "", 400),
                    ("/v3/cluster/member/list", "wrong", 401),
                    ("/v3/cluster/member/list", world.token.text, 200),
                    ("/v3/kv/range", "", 400),
                ):
                    headers = {"Authorization": token} if token else {}
                    async with session.post(path, json={"key": "YQ=="}, headers=headers) as response:
                        assert response.status == status, (path, token)
                assert (await session.get("/metrics")).status == 400
            assert await shop.good("put", "a", "1") == "OK\n"
            assert (await shop.etcdctl("put", "a", "1", user=""))[0] == 1
        finally:
            await made.close()
