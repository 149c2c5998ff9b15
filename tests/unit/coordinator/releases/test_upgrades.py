"""The coordinator checks a release, rolls it out, and lets new machines download it."""

import asyncio  # noqa: TID251 the shortest way to write a proxy
import base64
import functools
import hashlib
import io
import socket
import types
import zlib

import anyio
import anyio.to_thread
import msgspec
import pytest

from coordinator.auth import accounts, scopes
from coordinator.releases.artifacts import catalogue, site_access, uploads
from coordinator.releases.rollout.rules import cohorts
from coordinator.releases.upgrades import downgrade
from coordinator.request import context, permissions
from coordinator.settings import secret_readers
from coordinator.store import commands
from nodeagent.installer import from_server
from tests.released import releases as released
from tests.support import branches, release_builds
from tests.unit.coordinator.releases import upgrade_world
from tiercast import errors
from tiercast.api import artifacts, base, servers, upgrades
from tiercast.common import limits
from tiercast_cli.servers import install_line
from tiercast_core import names
from tiercast_core.artifacts import release
from tiercast_core.document import model
from tiercast_core.hop.artifacts import installs
from tiercast_core.propagation.protocol import join_messages, messages

system = upgrade_world.system
pytestmark = pytest.mark.anyio
PREVIOUS = released.PREVIOUS.version
Verb = base.Verb


async def test_only_an_upgrade_and_its_rollback_change_the_release(system):
    for version in ("1.0", "2.0"):
        await system.upload(version)
        code, applied = await system.upgrade(version)
        assert (code, system.release, "b2" in applied["warnings"][-1]) == ("", version, True)
    assert (await system.apply(branches.document()))[1]["unchanged"]
    await system.change(branches.document("v2"), 10)
    assert (await system.ask(Verb.ROLLBACK, base.Rollback(to=2)))[0] == ""
    assert system.release == "2.0"
    await system.run(20)
    assert (await system.ask(Verb.ARTIFACT_REMOVE, artifacts.Named(name=f"{release.FAMILY}/1.0")))[0] == "refused"
    assert ((await system.upgrade(rollback=True))[0], system.release) == ("", "1.0")
    assert (await system.upgrade(rollback=True))[0] == "not_found"
    _, view = await system.ask(Verb.UPGRADE_STATUS, upgrades.Look())
    assert [one["server"] for one in view["servers"] if one["state"] == upgrades.UNMANAGED] == ["b2"]


async def test_the_check_of_a_downgrade_names_the_command_that_changes_the_selected_release(system):
    assert await system.downgrade_command() == ""
    await system.upload("1.0")
    await system.upgrade("1.0")
    assert await system.downgrade_command() == f"tiercast upgrade tiercast-{PREVIOUS}.tar.zst"
    await system.upload(PREVIOUS)
    for version in (PREVIOUS, "1.0"):
        await system.upgrade(version)
    assert await system.downgrade_command() == "tiercast upgrade rollback"
    await system.upgrade(rollback=True)
    assert await system.downgrade_command() == ""


async def test_servers_that_were_installed_with_pip_can_be_downgraded_by_hand(system):
    await system.upload("1.0")
    await system.upgrade("1.0")
    system.unmanaged = tuple(system.agents)
    await system.run(4)
    assert await system.downgrade_command() == ""


async def test_a_rollback_after_a_refresh_undoes_the_change_before(system):
    await system.change(branches.document("v2"), 10)
    assert (await system.upgrade(refresh=True))[0] == ""
    assert (await system.apply(branches.document("v2")))[1]["unchanged"]
    assert (await system.ask(Verb.ROLLBACK, base.Rollback()))[0] == ""
    await system.run(30)
    assert system.versions() == "v1 v1 v1 v1 v1 v1"
    assert (await system.ask(Verb.UPGRADE_STATUS, upgrades.Look()))[1]["refresh"]


async def test_a_plain_upgrade_ends_the_request_of_an_earlier_refresh(system):
    for version, refresh in (("1.0", True), ("2.0", False)):
        await system.upload(version)
        await system.upgrade(version, refresh=refresh)
        assert (await system.ask(Verb.UPGRADE_STATUS, upgrades.Look()))[1]["refresh"] is refresh
    assert (await system.upgrade(rollback=True, refresh=True))[0] == "usage"


async def test_the_rollback_of_an_upgrade_starts_waiting_changes_in_turn(system):
    for version in ("1.0", "2.0"):
        await system.upload(version)
        await system.upgrade(version)
    await system.at_utc(11, 0)
    await system.change(branches.document("v2"), 10, window="22:00-05:00")
    assert (await system.ask(Verb.UPGRADE, upgrades.Upgrade(rollback=True, stage_s=0.0)))[0] == ""
    assert await system.dark_sites(60) == set()
    assert (system.release, system.versions()) == ("1.0", "v2 v2 v2 v2 v2 v2")


@pytest.mark.parametrize("name", ["tiercast-release/1.0", "tiercast-release/test/1.0"])
@pytest.mark.parametrize(("rank", "scope"), [("operator", ()), ("administrator", (scopes.Scope("artifacts"),))])
async def test_storing_a_release_requires_the_right_to_upgrade(system, name, rank, scope):
    person = accounts.Person("ci", accounts.rank(rank), "", system.ctx.master_domain, scope)
    with pytest.raises(errors.NotAllowedError):
        await uploads.put(
            system.ctx, context.Caller("ci", "", "", "", person), artifacts.Put(name=name, digest="a" * 64)
        )


async def test_only_a_recorded_release_or_one_that_0_4_0_stored_is_offered(system):
    for created, (name, more) in enumerate([("1.0", {}), ("test/2.0", {}), ("3.0", {"is_release": False})]):
        stored = {
            "name": f"{release.FAMILY}/{name}",
            "digest": "a" * 64,
            "files": 1,
            "size_bytes": 1,
            "author": "",
            "created": created,
        }
        put = commands.put(catalogue.PREFIX + name.encode(), msgspec.json.encode(stored | more))
        await system.ctx.store.commit(commands.Txn((), (put,)))
    await catalogue.load_records(system.ctx, system.artifact_cache)
    assert (await system.ask(Verb.UPGRADE_RELEASE, upgrades.Look()))[1]["version"] == "1.0"
    assert (await system.upgrade("3.0"))[0] == "not_found"


async def test_every_site_may_download_a_release_but_no_artifact_that_its_revisions_do_not_name(system):
    await system.upload("1.0")
    stored = catalogue.from_context(system.ctx).find(f"{release.FAMILY}/1.0")
    assert await site_access.may_download(system.ctx, "anywhere", stored.digest)
    active = system.ctx.state.document
    placed = next(
        one
        for one in system.ctx.state.expanded.roles.values()
        if one.server == "a1" and one.type not in model.CORE_TYPES
    )
    role = msgspec.structs.replace(
        active.roles[placed.name], type="process", params={"artifacts": {"app": f"shop/1@sha256:{'b' * 64}"}}
    )
    users = site_access.ArtifactConsumers(msgspec.structs.replace(active, roles={**active.roles, placed.name: role}))
    assert [site for site in active.sites if users.is_used_at_site("b" * 64, active, site)] == [placed.site]
    assert not await site_access.may_download(system.ctx, placed.site, "b" * 64)


@pytest.mark.parametrize("described", [{"store_level": 0}, {"protocol": 12}, {"platforms": ["x86_64-3.11"]}])
async def test_a_release_that_cannot_run_the_system_is_refused(system, described):
    await system.change(
        branches.document(change=lambda plain: plain.update(schema="tiercast/2", keys={"publish": ["a/"]})),
        10,
    )
    await system.upload("1.0", **described)
    assert ((await system.upgrade("1.0"))[0], system.release) == ("refused", "")


@pytest.mark.parametrize(
    ("entry", "protocol", "is_refused", "warns"),
    [({}, 14, True, False), ({"environment": "DB_PASSWORD"}, 14, False, True), ({}, 15, False, False)],
)
async def test_a_rollback_is_refused_if_a_role_would_lose_its_password_and_warns_about_other_readers(
    system, monkeypatch, entry, protocol, is_refused, warns
):
    for version, described in (("1.0", {"protocol": protocol}), ("2.0", {})):
        await system.upload(version, **described)
        await system.upgrade(version)
    entries = ["/kv/shop/DB_PASSWORD"]
    role = types.SimpleNamespace(name="till", params={"secrets": {"db": {"from": "shop/DB_PASSWORD", **entry}}})

    async def list_secrets(_ctx):
        return entries

    async def find_roles(*_arguments):
        return [(role, entries)]

    monkeypatch.setattr(downgrade, "_list_folders_secrets", list_secrets)
    monkeypatch.setattr(secret_readers, "find_roles", find_roles)
    code, response = await system.upgrade(rollback=True)
    assert (code, system.release) == (("refused", "2.0") if is_refused else ("", "1.0"))
    assert ("without the secrets of their settings: till" in str(response)) is is_refused
    assert ("1.0 ignores these secrets of folders: shop/DB_PASSWORD" in str(response)) is warns


async def test_a_server_that_restarts_its_agent_for_an_upgrade_is_not_lost_immediately(system):
    await system.upload("1.0")
    await system.ask(Verb.UPGRADE, upgrades.Upgrade(version="1.0", stages=("server:a1", "rest")))
    agent, honest = system.agents["a1"], system._ack
    switching = {"level": messages.Level.APPLIED, "code": messages.UPGRADE_PENDING}
    system._ack = lambda one: msgspec.structs.replace(honest(one), **(switching if one is agent else {}))
    await system.run(6)
    agent.line_is_up, facts = False, system.ctx.master.convergence.facts[agent.id]
    await system.run(4 * limits.SILENT_S)
    assert facts.sync == "applying"
    await system.run(limits.UPGRADE_SILENT_S)
    assert facts.sync == "lost"


async def test_the_rollback_of_an_upgrade_does_not_warn_that_it_undoes_the_upgrade(system):
    for version in ("1.0", "2.0"):
        await system.upload(version)
        await system.upgrade(version)
    code, planned = await system.upgrade(rollback=True, dry_run=True)
    assert (code, "would be undone" in str(planned)) == ("", False)


async def test_an_upgrade_that_meets_a_rollout_is_not_advised_to_be_urgent(system):
    for version in ("1.0", "2.0"):
        await system.upload(version)
    await system.ask(Verb.UPGRADE, upgrades.Upgrade(version="1.0", stage_s=600.0))
    code, error = await system.upgrade("2.0")
    assert (code, "--replace" in str(error), "--urgent" in str(error)) == ("conflict", True, False)


def test_coordinators_come_last_and_alone_and_no_stage_is_only_offline():
    members = [
        cohorts.AffectedServer(
            name, name, name[0], online=name not in {"s1", "c3"}, last=name[0] == "c" and name != "c4"
        )
        for name in ("c1", "c2", "c3", "c4", "n1", "s1")
    ]
    policy = cohorts.StageLayout(stages=("site:n", "site:c", "rest"), by_site=True)
    stages, requested = cohorts.assign_upgrade_stages(policy, members, names.Version(1, 2), "c1")
    assert ([stage.servers for stage in stages], requested) == (
        [("n1",), ("c4",), ("c2",), ("c1", "s1", "c3")],
        2,
    )


async def serve(system, listener):
    service = installs.Service(
        system.artifact_cache,
        functools.partial(system.mic.handle_request, join_messages.INSTALL, permissions.JOIN_ENDPOINT),
        is_relay=False,
    )
    while True:
        await anyio.wait_readable(listener)
        with listener.accept()[0] as connected:
            connected.setblocking(False)
            await service.attend(connected, anyio.current_time() + 60)


async def run_line(created, place, prefix):
    line = install_line.line(created, [place], "").replace("python3", release_builds.PYTHON, 1)
    return (await anyio.run_process(["sh", "-c", f"{line} --prefix {prefix}"], check=False)).stderr.decode()


async def test_the_line_runs_only_what_it_pins_and_downloads_only_with_a_valid_token(system, tmp_path):
    request = servers.CreateLine(server="new", install=True)
    assert (await system.ask(Verb.LINE_CREATE, request))[0] == "not_found"
    await system.upload("1.0")
    created = msgspec.convert((await system.ask(Verb.LINE_CREATE, request))[1], servers.LineMade)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address, prefix = listener.getsockname(), tmp_path / "opt"
        place = f"127.0.0.1:{address[1]}"
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(serve, system, listener)
            assert "riscv64" in await run_line(created, place, prefix)
            other = msgspec.structs.replace(created, installer="0" * 64)
            assert "no server sent the expected installer" in await run_line(other, place, prefix)
            other = msgspec.structs.replace(created, line=created.line[:-8] + "0" * 8)
            assert "the join token is wrong" in await run_line(other, place, prefix)

            index, description = release.read_index(tmp_path / "release-1.0" / release.INDEX)
            last_size, last_digest = description.files[-1][1:]
            resumed = io.BytesIO()
            resumed.write(bytes(len(index) + sum(size for _, size, _ in description.files[:-1])))
            await anyio.to_thread.run_sync(
                from_server.fetch, created.line, [address], resumed, resumed.tell() + last_size
            )
            assert hashlib.sha256(resumed.getvalue()[-last_size:]).hexdigest() == last_digest

            await system.ask(Verb.LINE_REVOKE, servers.RevokeLine(created.id))
            assert "was revoked" in await run_line(created, place, prefix)
            tasks.cancel_scope.cancel()
    assert not prefix.exists()


async def test_the_line_downloads_through_a_proxy_and_the_release_is_compressed_once(system, tmp_path, monkeypatch):
    await system.upload("1.0")
    request = servers.CreateLine(server="new", install=True)
    created = msgspec.convert((await system.ask(Verb.LINE_CREATE, request))[1], servers.LineMade)
    heads, compressed, compress = [], [], zlib.compress
    monkeypatch.setattr(zlib, "compress", lambda data, level: compressed.append(data) or compress(data, level))

    async def tunnel(reader, writer):
        heads.append(await reader.readuntil(b"\r\n\r\n"))
        writer.write(b"HTTP/1.1 200 OK\r\nVia: proxy\r\n\r\n")
        responses, requests = await asyncio.open_connection(*listener.getsockname())
        requests.write(await reader.readline())
        writer.write(await responses.read())
        requests.close()
        writer.close()

    with socket.create_server(("127.0.0.1", 0)) as listener, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        place = f"127.0.0.1:{closed.getsockname()[1]}"
        async with (
            await asyncio.start_server(tunnel, "127.0.0.1", 0) as proxy,
            anyio.create_task_group() as tasks,
        ):
            tasks.start_soon(serve, system, listener)
            url = f"http://ada:a%40b@127.0.0.1:{proxy.sockets[0].getsockname()[1]}"
            assert "riscv64" in await run_line(created, place, f"{tmp_path} --proxy {url}")
            monkeypatch.setenv("TIERCAST_PROXY", url)
            assert "riscv64" in await run_line(created, place, tmp_path)
            tasks.cancel_scope.cancel()
    credentials = base64.b64encode(b"ada:a@b").decode()
    assert set(heads) == {
        f"CONNECT {place} HTTP/1.1\r\nHost: {place}\r\nProxy-Authorization: Basic {credentials}\r\n\r\n".encode()
    }
    assert compressed.count(compressed[0]) == 1
