"""The coordinator's list of services."""

import anyio
import msgspec
import pytest

from tests.support import builders, people_world
from tiercast.api import base, people, services
from tiercast_core.document import model
from tiercast_core.propagation import operations
from tiercast_core.support import service_tracker

pytestmark = pytest.mark.anyio


class System:
    """Two sites, each with a program `shop-SERVER`. Only n1 is connected, and it claims to be another server."""

    async def begin(self):
        self.world = people_world.World()
        self.mic, tree = await self.world.open()
        n1 = await self.world.enroll(self.mic, "n1")
        document = msgspec.to_builtins(builders.document())
        for site, server in (("central", "c1"), ("north", "n1")):
            document["roles"][f"shop-{server}"] = {"type": "process", "params": {"command": ["shop"]}}
            document["structure"][site][server] = [*document["structure"][site][server], f"shop-{server}"]
        assert (await self.world.apply(self.mic, msgspec.convert(document, model.Document)))[0] == ""
        shop = services.Service("shop-n1", "shop", "c1", "10.2.0.11", 8000, services.READY, "central")
        tree.answers = {operations.SERVICES.name: ("", msgspec.msgpack.encode(services.ServiceList((shop,))))}
        tree.connect(n1)
        tree.ack(n1)
        self.mic.ctx.end_grace_period()
        self.tree = tree
        return self

    async def list(self, request=None, **how):
        code, view = await self.world.ask(self.mic, base.Verb.SERVICES, request, **how)
        assert code == ""
        return [(one["site"], one["server"], one["role"], one["state"]) for one in view["services"]], view["next"]


CENTRAL, NORTH = ("central", "c1", "shop-c1", "unknown"), ("north", "n1", "shop-n1", "ready")


async def test_a_connected_server_reports_only_for_itself_and_an_offline_one_is_unknown():
    system = await System().begin()
    assert await system.list() == ([CENTRAL, NORTH], "")
    assert await system.list(services.ListServices(site="central")) == ([CENTRAL], "")
    assert await system.list(services.ListServices(like="shop")) == ([NORTH], "")


async def test_a_server_that_stops_responding_keeps_its_state_for_a_limited_time():
    system, north = await System().begin(), services.ListServices(site="north")
    assert await system.list(north) == ([NORTH], "")
    system.tree.answers = {operations.SERVICES.name: ("unreachable", b"")}
    assert await system.list(north) == ([NORTH], "")
    system.world.clock.now += service_tracker.KEEP_S
    assert {row[3] for row in (await system.list(north))[0]} == {"unknown"}


async def test_a_list_waits_for_a_server_without_a_recent_state():
    system = await System().begin()
    report, system.tree.answers = system.tree.answers, {operations.SERVICES.name: ("unreachable", b"")}

    async def reconnect():
        await anyio.wait_all_tasks_blocked()
        system.tree.answers = report

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(reconnect)
        assert await system.list(services.ListServices(site="north")) == ([NORTH], "")


@pytest.mark.parametrize(("name", "is_defined"), [("shop-c1", True), ("shopp", False)])
async def test_a_name_is_looked_up_in_the_whole_document(name, is_defined):
    system = await System().begin()
    request = services.ListServices(site="north", like=name)
    _code, view = await system.world.ask(system.mic, base.Verb.SERVICES, request)
    assert view["lookup"]["is_defined"] is is_defined


async def test_the_pages_cover_every_server_once():
    system, rows, after = await System().begin(), [], ""
    while after or not rows:
        page, after = await system.list(services.ListServices(limit=1, after=after))
        rows += page
    assert rows == [CENTRAL, NORTH]


async def test_an_account_that_is_limited_to_a_site_sees_no_other_site():
    system = await System().begin()
    await system.world.add(system.mic, "local", "viewer", sites=people.SiteLimit(site="north"))
    token = (await system.world.login(system.mic, "local"))[1]["token"]
    assert await system.list(token=token) == ([NORTH], "")
    assert await system.list(services.ListServices(site="central"), token=token) == ([], "")
