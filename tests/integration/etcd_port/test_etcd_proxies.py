"""The etcd port behind HAProxy, on a slow line, and for JSON clients that use HTTP/2."""

import asyncio
import base64
import contextlib
import json
import socket
import ssl
import subprocess

import aiohttp
import anyio
import grpc
import grpc.aio
import pytest
from aetcd.rpc import rpc_pb2, rpc_pb2_grpc

from bench import ports
from coordinator.api.etcd import budgets
from tests.support import conditions, etcd_listener
from tiercast.common import limits

pytestmark = [pytest.mark.anyio, pytest.mark.integration]
ADDRESS = etcd_listener.ADDRESS
HAPROXY = """\
defaults
  mode http
  timeout connect 60s
  timeout client 60s
  timeout server 60s
listen etcd
  bind {address}:{front} proto h2
  server tiercast {address}:{back} ssl alpn h2,http/1.1 ca-file {directory}/ca.pem crt {directory}/both.pem
"""
LINE_BYTES_PER_S = 125_000  # 1 Mbit/s


@contextlib.asynccontextmanager
async def slow_line(port):
    """Yield the port of a TCP proxy that passes on responses at 1 Mbit/s, and a list of the sizes that it passed on."""
    passed = []

    async def copy(source, target, *, is_slow):
        loop = asyncio.get_running_loop()
        with contextlib.suppress(OSError):
            while data := await loop.sock_recv(source, 4096):
                await loop.sock_sendall(target, data)
                if is_slow:
                    passed.append(len(data))
                    await asyncio.sleep(len(data) / LINE_BYTES_PER_S)

    async def serve():
        client, _ = await asyncio.get_running_loop().sock_accept(listener)
        with client, socket.socket() as server:
            server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16_384)
            server.connect((ADDRESS, port))
            server.setblocking(False)
            async with asyncio.TaskGroup() as directions:
                directions.create_task(copy(client, server, is_slow=False))
                directions.create_task(copy(server, client, is_slow=True))

    with socket.create_server((ADDRESS, 0)) as listener:
        listener.setblocking(False)
        task = asyncio.create_task(serve())
        try:
            yield listener.getsockname()[1], passed
        finally:
            task.cancel()
            await asyncio.wait([task])


@pytest.mark.haproxy
async def test_parallel_large_puts_and_health_checks_pass_through_haproxy(tmp_path):
    async with etcd_listener.serving(tmp_path) as served:
        front, token = ports.free(), (("authorization", served._token),)
        (tmp_path / "ca.pem").write_bytes(served._pems[0])
        text = HAPROXY.format(address=ADDRESS, front=front, back=served.port, directory=tmp_path)
        (tmp_path / "haproxy.cfg").write_text(text)
        with subprocess.Popen(["haproxy", "-db", "-q", "-f", tmp_path / "haproxy.cfg"]) as proxy:
            try:
                async with grpc.aio.insecure_channel(f"{ADDRESS}:{front}") as channel:
                    check = channel.unary_unary("/grpc.health.v1.Health/Check")
                    assert await check(b"", wait_for_ready=True, timeout=etcd_listener.ENDS_S) == b"\x08\1"
                    keys, options = (
                        rpc_pb2_grpc.KVStub(channel),
                        {"metadata": token, "timeout": etcd_listener.ENDS_S},
                    )
                    requests = [
                        rpc_pb2.PutRequest(key=b"big/%d" % number, value=bytes(200_000)) for number in range(20)
                    ]
                    await asyncio.gather(*(keys.Put(request, **options) for request in requests))
                    stored = await keys.Range(rpc_pb2.RangeRequest(key=b"big/", range_end=b"big0"), **options)
            finally:
                proxy.kill()
    assert [len(item.value) for item in stored.kvs] == [200_000] * 20


async def test_a_lease_is_renewed_during_a_large_read_on_a_slow_line(tmp_path):
    async with etcd_listener.serving(tmp_path) as served, slow_line(served.port) as (port, passed):
        credentials, token = grpc.ssl_channel_credentials(*served._pems), (("token", served._token),)
        options = (("grpc.http2.lookahead_bytes", 2**22),)  # the socket is the bottleneck, not the window
        async with grpc.aio.secure_channel(f"{ADDRESS}:{port}", credentials, options) as channel:
            keys, leases = rpc_pb2_grpc.KVStub(channel), rpc_pb2_grpc.LeaseStub(channel)
            for number in range(3):
                await keys.Put(rpc_pb2.PutRequest(key=b"data/%d" % number, value=bytes(2**20)), metadata=token)
            lease = await leases.LeaseGrant(rpc_pb2.LeaseGrantRequest(TTL=10), metadata=token)
            read = keys.Range(rpc_pb2.RangeRequest(key=b"data/", range_end=b"data0"), metadata=token)
            with anyio.fail_after(etcd_listener.ENDS_S):
                await conditions.eventually(lambda: sum(passed) >= 30_000)
                renewals = leases.LeaseKeepAlive([rpc_pb2.LeaseKeepAliveRequest(ID=lease.ID)], metadata=token)
                assert [renewal.TTL async for renewal in renewals] == [10]
            assert read.cancel(), "the renewal has overtaken the read"
            assert sum(passed) < 2**20


async def test_curl_gets_the_json_api_over_http2(tmp_path):
    async with etcd_listener.serving(tmp_path) as served:
        (tmp_path / "ca.pem").write_bytes(served._pems[0])

        async def curl(path, *options, body=None):
            command = [
                "curl",
                "-sS",
                "--http2",
                "--noproxy",
                "*",
                "--cacert",
                tmp_path / "ca.pem",
                "--cert",
                tmp_path / "both.pem",
            ]
            command += [
                "-H",
                f"Authorization: {served._token}",
                "-w",
                "\n%{http_version} %{http_code}",
                *options,
            ]
            data = None if body is None else json.dumps(body).encode()
            result = await anyio.run_process([*command, f"https://{ADDRESS}:{served.port}{path}"], input=data)
            text, _, status = result.stdout.decode().rpartition("\n")
            return status, json.loads(text)

        value = base64.b64encode(bytes(300_000)).decode()
        for upload in (("-d", "@-"), ("-X", "POST", "-T", "-")):  # with and without a content length
            assert (await curl("/v3/kv/put", *upload, body={"key": "YQ==", "value": value}))[0] == "2 200"
        assert (await curl("/v3/kv/range", "-d", '{"key": "YQ=="}'))[1]["kvs"][0]["value"] == value
        assert "result" in (await curl("/v3/lease/keepalive", "-d", '{"ID": "1"}'))[1]
        assert await curl("/health?serializable=true") == ("2 200", {"health": "true"})
        assert [(await curl(path))[0] for path in ("/v3/kv/put", "/v2/keys")] == ["2 405", "2 404"]
        assert (await curl("/etcdserverpb.KV/Put", "--http1.1", "-H", "Content-Type: application/grpc"))[0] == "1.1 505"


async def test_json_responses_over_http1_take_turns_at_the_budget_of_the_port(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "KV_ETCD_PORT_BYTES", 2**20)  # for one response
    async with etcd_listener.serving(tmp_path) as served:
        context = ssl.create_default_context(cadata=served._pems[0].decode())
        context.load_cert_chain(tmp_path / "both.pem")
        connector, headers = aiohttp.TCPConnector(ssl=context), {"Authorization": served._token}
        async with aiohttp.ClientSession(
            f"https://{ADDRESS}:{served.port}", connector=connector, headers=headers
        ) as http:

            async def post(path, **body):
                async with http.post(f"/v3/kv/{path}", json={"key": "YQ==", **body}) as response:
                    return await response.json()

            value = base64.b64encode(bytes(2**19)).decode()
            await post("put", value=value)
            budget = served.listener.http2.responses
            (slow_reader := budgets.MessageReservation(budgets.ConnectionShare(budget))).set(2**20)
            reads = asyncio.gather(*(post("range") for _ in range(3)))
            await conditions.eventually(lambda: len(budget.waiting) >= 3)
            slow_reader.set(0)
            assert [response["kvs"][0]["value"] for response in await reads] == [value] * 3
