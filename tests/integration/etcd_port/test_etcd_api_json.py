"""etcd's API as JSON at the port of gRPC, compared with a real etcd: both get the same requests and must
answer alike.
"""

import json
import pathlib
import ssl

import aiohttp
import anyio
import pytest

from coordinator.api.etcd import json_gateway, listener, not_served
from tests.support import conditions, etcd_shop
from tests.support.etcd_json import alike, ask, asking, b, real_etcd

pytestmark = [pytest.mark.anyio, pytest.mark.integration, pytest.mark.etcd]


PUT = {"key": b("app/a"), "value": b("1")}
LOCK = {
    "compare": [{"key": b("lock"), "target": "CREATE", "result": "EQUAL", "create_revision": "0"}],
    "success": [{"request_put": {"key": b("lock"), "value": b("me")}}],
    "failure": [{"requestRange": {"key": b("lock")}}],
}
REQUESTS = (
    ("/v3/kv/put", PUT),
    ("/v3/kv/put", {**PUT, "value": b("2"), "prev_kv": True}),
    ("/v3/kv/put", {"key": b("app/b")}),
    ("/v3beta/kv/range", {"key": b("app/"), "range_end": b("app0")}),
    ("/v3/kv/range", {"key": b("app/"), "rangeEnd": b("app0"), "limit": 1, "sort_order": "DESCEND"}),
    ("/v3/kv/range", {"key": b("app/"), "range_end": b("app0"), "count_only": True}),
    ("/v3/kv/range", {"key": b("none")}),
    ("/v3/kv/range", {}),
    ("/v3/kv/range", ""),
    ("/v3/kv/range", {"key": b("a"), "revision": "99999"}),
    ("/v3/kv/txn", LOCK),
    ("/v3/kv/txn", LOCK),
    ("/v3/kv/deleterange", {"key": b("app/"), "range_end": b("app0"), "prev_kv": True}),
    ("/v3/lease/grant", {"TTL": 60}),
    ("/v3/lease/revoke", {"ID": "77777"}),
    ("/v3/kv/lease/revoke", {"ID": "77777"}),
    ("/v3/lease/timetolive", {"ID": "77777"}),
)


async def test_requests_are_answered_as_etcd_answers_them(tmp_path: pathlib.Path) -> None:
    async with real_etcd(tmp_path) as theirs, etcd_shop.opened(tmp_path) as shop, asking(shop) as ours:
        for path, body in REQUESTS:
            got, wanted = await ask(ours, path, body), await ask(theirs, path, body)
            assert alike(got) == alike(wanted), (path, body)
        for path in ("/version", "/health"):
            async with ours.get(path) as one, theirs.get(path) as other:
                assert set(await one.json()) == set(json.loads(await other.text()))
        for path in ("/livez", "/readyz", "/readyz?verbose"):
            async with ours.get(path) as response:
                assert (response.status, await response.text()) == (200, "ok\n")
        async with ours.get("/metrics") as response:
            assert "\netcd_server_has_leader 1.0\n" in await response.text()


def watching(shop: etcd_shop.Shop) -> int:
    """Watches below `w/` that the store serves."""
    return sum(one.prefix == b"/kv/w/" for one in shop.world.store._replica._watches)


@pytest.mark.parametrize("lists", [True, False])
async def test_a_deletion_neither_lists_nor_counts_the_hidden_keys(tmp_path: pathlib.Path, *, lists: bool) -> None:
    async with etcd_shop.opened(tmp_path) as shop, asking(shop) as ours:
        for body in (PUT, {"key": b("app/.types-0-a=n/")}):
            await ask(ours, "/v3/kv/put", body)
        _, found = await ask(ours, "/v3/kv/deleterange", {"key": b("app/"), "range_end": b("app0"), "prev_kv": lists})
        assert ([one["key"] for one in found.get("prev_kvs", ())], found["deleted"]) == ([PUT["key"]] * lists, "1")


async def test_a_watch_goes_on_after_the_last_request_and_ends_with_its_client(
    tmp_path: pathlib.Path,
) -> None:
    async with etcd_shop.opened(tmp_path) as shop, asking(shop) as session:
        watch = {"create_request": {"key": b("w/"), "range_end": b("w0")}}
        with anyio.fail_after(etcd_shop.WAIT_S):
            async with session.post("/v3/watch", json=watch) as stream:
                assert json.loads(await stream.content.readline())["result"]["created"]
                await ask(session, "/v3/kv/put", {"key": b("w/a"), "value": b("1")})
                first = json.loads(await stream.content.readline())["result"]["events"]
                await shop.good("del", "w/a")
                second = json.loads(await stream.content.readline())["result"]["events"]
                assert watching(shop) == 1
            await conditions.eventually(lambda: not watching(shop))
        assert [one["kv"]["key"] for one in (*first, *second)] == [b("w/a"), b("w/a")]
        assert [one.get("type") for one in (*first, *second)] == [None, "DELETE"]


async def test_errors_have_the_status_and_the_form_that_clients_know(tmp_path: pathlib.Path) -> None:
    async with etcd_shop.opened(tmp_path) as shop:
        async with asking(shop) as session:
            assert (await ask(session, "/v3/kv/range", {"key": "app/a"}))[0] == 400
            assert (await ask(session, "/v3/maintenance/snapshot", {}))[1]["code"] == 12
            assert (await ask(session, "/v3/nothing", {}))[0] == 404
            status, current_status = await ask(session, "/v3/kv/put", {**PUT, "value": "A" * (4 * 2**20)})
            assert (status, current_status["code"]) == (400, 3)
            status, current_status = await ask(session, "/v3/watch", "{")
            assert (status, current_status["error"]["grpc_code"], current_status["error"]["http_code"]) == (
                400,
                3,
                400,
            )
        for token, refused in (("", 400), ("wrong", 401)):
            async with asking(shop, token) as session:
                assert (await ask(session, "/v3/kv/put", PUT))[0] == refused
                assert (await ask(session, "/v3/lease/keepalive", {"ID": "1"}))[0] == refused
                assert (await session.get("/metrics")).status == refused
                assert (await session.get("/version")).status == 200


async def test_a_client_without_a_certificate_fails_the_handshake(tmp_path: pathlib.Path) -> None:
    async with etcd_shop.opened(tmp_path) as shop:
        context = ssl.create_default_context(cafile=tmp_path / "ca.pem")
        async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(ssl=context)) as session:
            with pytest.raises(aiohttp.ClientError):
                await session.get(f"https://127.0.0.1:{shop.port}/version")


def test_every_method_has_a_path_and_every_path_a_method() -> None:
    served = {f"{row.service}/{row.method}" for row in listener.ROWS}
    refused = {f"{name}/{method}" for name, methods in not_served.COMMANDS.items() for method in methods}
    methods = {name.partition(".")[2] for name in served | refused}
    assert set(json_gateway.PATHS.values()) == methods - {"Maintenance/HashKV"}  # both have one path
