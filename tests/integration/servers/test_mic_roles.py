"""The core roles over real links on loopback: MIC, DC and WS on one server, an IC on another, two bare leaves."""

import contextlib
import errno
import pathlib
import socket
from collections.abc import AsyncIterator
from typing import Any

import aiohttp
import anyio
import anyio.abc
import anyio.to_thread
import msgspec
import pytest

from bench import https_trust
from coordinator import role_types
from coordinator.ic import ic
from coordinator.runtime import server_state
from coordinator.runtime.roles import dc, mic, ws
from coordinator.runtime.store import adoption, handover, recovery
from coordinator.state import keys, moves
from coordinator.store import commands
from coordinator.store.backends.raft.disk import files
from tests.support import conditions, mic_world
from tests.support.core_roles import (
    C1,
    CLOCK,
    N1,
    RANDOM,
    Leaf,
    SingleServer,
    ask,
    enrolled,
    first_server,
    two_sites,
)
from tiercast import errors
from tiercast.api import base
from tiercast.common import limits, settings
from tiercast_core import names, role
from tiercast_core.document import core_params, model
from tiercast_core.hop import link

pytestmark = pytest.mark.integration

Verb = base.Verb


@contextlib.asynccontextmanager
async def leaf_of(single_server: SingleServer) -> AsyncIterator[Leaf]:
    single_server.leaf = leaf = Leaf(single_server.directory, single_server.address)
    leaf.driver.start()
    try:
        yield leaf
    finally:
        single_server.leaf = None
        await leaf.driver.close("test ends")


async def converged(web: ws.WsRole, token: str, rollout: str, ready: int) -> Any:
    index = 0
    with anyio.fail_after(60):
        while True:
            request = base.WaitRollout(rollout=rollout, index=index, wait_s=10)
            view = await ask(web, token, Verb.ROLLOUT, request)
            if view["state"] == "converged":
                assert (view["ready"], view["reachable"], view["asked"]) == (ready, ready, ready)
                return view
            index = view["index"]


def test_a_configuration_goes_from_mic_through_an_ic_to_a_leaf_and_its_ack_comes_back(
    tmp_path: pathlib.Path,
) -> None:
    async def main() -> None:
        async with (
            first_server(tmp_path) as (c1, token),
            c1.running("mic1", mic.MicRole(), core_params.MicParams()) as top,
        ):
            assert top.report().health is role.Health.HEALTHY
            async with leaf_of(c1) as leaf:
                leaf.follow("c1", C1, 7401)
                await mic_world.until(lambda: leaf.view.version == names.Version(1, 1))
                async with (
                    c1.running("dc1", dc.DcRole(), core_params.DcParams()) as domain,
                    c1.running("ws1", ws.WsRole(), core_params.WsParams()) as web,
                ):
                    await applied(c1, leaf, web, token)
                    await mic_world.until(lambda: domain.report() == role.Report(role.Health.HEALTHY))

    async def applied(c1: SingleServer, leaf: Leaf, web: ws.WsRole, token: str) -> None:
        await enrolled(web, token, tmp_path / "n1")
        source = base.Source(files=(mic_world.file(two_sites()),))
        answer = await ask(web, token, Verb.APPLY, base.Apply(source=source))
        assert (answer["version"], answer["warnings"]) == ([1, 2], [])
        n1 = SingleServer(tmp_path / "n1", "n1", N1, c1._tasks)
        async with n1.running("icn1", ic.IcRole(), core_params.IcParams()) as relay, leaf_of(n1) as far:
            far.follow("n1", N1, 7402)
            view = await converged(web, token, answer["rollout"], 2)
            assert view["converged_after_ms"] is not None
            assert far.view == leaf.view
            assert relay.report().health is role.Health.HEALTHY
            await answers_over_https(c1, token)

    async def answers_over_https(c1: SingleServer, token: str) -> None:
        ca = (c1.directory / "identity" / "ca.pem").read_bytes()
        headers = {"Authorization": f"Bearer {token}"}
        async with aiohttp.ClientSession() as session:
            url = f"https://{C1}:8443/api/admin/v1/cfg/status"
            async with session.get(url, headers=headers, ssl=https_trust.pinned_client_context(ca)) as response:
                assert response.status == 200
                status = await response.json()
        assert [site["sync"] for site in status["sites"]] == ["converged", "converged"]

    anyio.run(main)


def test_a_mic_that_comes_back_goes_on_where_it_was_and_a_lost_store_is_served_read_only(
    tmp_path: pathlib.Path,
) -> None:
    async def main() -> None:
        async with first_server(tmp_path) as (c1, _):
            async with leaf_of(c1) as leaf:
                leaf.follow("c1", C1, 7401)
                async with c1.running("mic1", mic.MicRole(), core_params.MicParams()) as first:
                    at = first._running.mic.ctx
                    await mic_world.until(lambda: at.state.rollouts[at.state.rollout].state == "converged")
                async with c1.running("mic1", mic.MicRole(), core_params.MicParams()) as second:
                    at = second._running.mic.ctx
                    assert at.leadership.term == 2
                    assert at.state.rollouts[at.state.rollout].state == "converged"
                    assert at.state.seen["central"].servers
                    await mic_world.until(lambda: at.master.convergence.summary.ready == 1)
            for file in (c1.directory / "store").iterdir():
                file.unlink()
            async with c1.running("mic1", mic.MicRole(), core_params.MicParams()) as third:
                assert third.report().health is role.Health.DEGRADED
                assert third.report().code == "needs_recovery"
                assert third._running.mic.ctx.state.version == names.Version(1, 1)

    anyio.run(main)


def test_a_recovered_store_does_not_resume_an_unfinished_move_to_the_lost_members(tmp_path):
    members = tuple(f"{str(n) * 16}/{str(n) * 16}/127.0.21.{n}" for n in (1, 2, 3))
    unfinished = commands.put(keys.MOVE, msgspec.msgpack.encode(moves.StoreMove(members, (), decided=True)))

    def recover(directory):
        env = handover.StoreEnv(settings.ServerDirectoryLayout(directory), CLOCK, RANDOM)
        found = recovery.find_newest_config(env, None, supersede=True)
        state = adoption.with_puts(found.state, (unfinished,))
        adoption.adopt(env, msgspec.structs.replace(found, state=state, coordinators=()))

    async def main() -> None:
        async with first_server(tmp_path) as (c1, _):
            async with c1.running("mic1", mic.MicRole(), core_params.MicParams()):
                pass
            await anyio.to_thread.run_sync(recover, c1.directory)
            async with c1.running("mic1", mic.MicRole(), core_params.MicParams()) as recovered:
                await mic_world.until(lambda: recovered.report().health is role.Health.HEALTHY)
                assert len(recovered._store.member_ids) == 1

    anyio.run(main)


def test_a_store_that_loads_slowly_is_opened_once_and_can_be_stopped_meanwhile(tmp_path, monkeypatch):
    monkeypatch.setattr(mic, "START_S", 0.0)
    open_store = mic.engine.open_store

    async def main() -> None:
        loaded, attempts = anyio.Event(), []

        async def open_slowly(*arguments):
            attempts.append(arguments)
            await loaded.wait()
            return await open_store(*arguments)

        monkeypatch.setattr(mic.engine, "open_store", open_slowly)
        async with first_server(tmp_path) as (c1, _):
            stopped = mic.MicRole()
            await stopped.start(core_params.MicParams(), c1.context("mic1", []))
            await mic_world.until(lambda: attempts)
            await stopped.stop()
            async with c1.running("mic1", mic.MicRole(), core_params.MicParams()) as slow:
                assert slow.report().health is role.Health.PROGRESSING
                loaded.set()
                await mic_world.until(lambda: slow.report().health is role.Health.HEALTHY)
        assert len(attempts) == 2

    anyio.run(main)


def test_a_stop_that_runs_out_of_time_during_a_campaign_still_closes_the_store(tmp_path, monkeypatch):
    monkeypatch.setattr(mic, "START_S", 0.0)

    async def main() -> None:
        campaigns, may_continue = anyio.Event(), anyio.Event()

        async def campaign_slowly():
            campaigns.set()
            await may_continue.wait()

        async with first_server(tmp_path) as (c1, _):
            abandoned = mic.MicRole()
            abandoned._campaign = campaign_slowly
            await abandoned.start(core_params.MicParams(), c1.context("mic1", []))
            await campaigns.wait()
            with pytest.raises(errors.InUseError) as in_use:
                files.DiskFiles(c1.directory / "store")
            assert "is using the store" in server_state.to_role_error(in_use.value, f"{C1}:7401").detail
            with anyio.move_on_after(0):
                may_continue.set()
                await abandoned.stop()
            files.DiskFiles(c1.directory / "store").close()

    anyio.run(main)


def test_a_silent_connection_to_a_standby_does_not_delay_its_takeover(tmp_path, monkeypatch):
    monkeypatch.setattr(link, "CLOSE_S", 600.0)
    monkeypatch.setattr(limits, "HELLO_S", 600.0)

    async def main() -> None:
        standby, other_leader = mic.MicRole(), [role.Report(role.Health.HEALTHY, "standby", "c2 is active")]

        async def check_eligibility(_store):
            return next(iter(other_leader), None)

        standby._check_eligibility = check_eligibility
        async with first_server(tmp_path) as (c1, _), c1.running("mic1", standby, core_params.MicParams()):
            await conditions.eventually(lambda: standby.report().code == "standby")
            with socket.create_connection((C1, 7401)):
                await conditions.eventually(lambda: standby._driver._servers[0].connections)
                other_leader.clear()
                await conditions.eventually(lambda: standby.report() == role.Report(role.Health.HEALTHY))
                async with leaf_of(c1) as leaf:
                    leaf.follow("c1", C1, 7401)
                    await conditions.eventually(lambda: leaf.view.version == names.Version(1, 1))

    anyio.run(main)


def test_an_ic_whose_mic_is_away_serves_what_its_server_has_accepted_and_keeps_it(
    tmp_path: pathlib.Path,
) -> None:
    async def serve(c1: SingleServer, *, full: bool = False) -> None:
        async with c1.running("icc1", ic.IcRole(), core_params.IcParams()) as relay, leaf_of(c1) as leaf:
            assert relay.report().health is role.Health.HEALTHY
            leaf.follow("c1", C1, 7402)
            await mic_world.until(lambda: leaf.view.version == names.Version(1, 1))
            if full:
                await without_room(relay)

    async def without_room(relay: ic.IcRole) -> None:
        """It serves nothing while its disk is full, says so, and goes on by itself."""
        before = relay._driver
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(ic, "ROOM_S", 0.02)
            patch.setattr(ic, "_has_room", lambda _directory: False)
            before._fail(OSError(errno.ENOSPC, "No space left on device"))
            await mic_world.until(lambda: relay.report().code == "disk_full")
            patch.setattr(ic, "_has_room", lambda _directory: True)
            await mic_world.until(lambda: relay.report().health is role.Health.HEALTHY)
        assert relay._driver is not before
        await mic_world.until(lambda: bool(relay._relay.publisher.children))

    async def main() -> None:
        async with first_server(tmp_path) as (c1, _):
            await serve(c1, full=True)
            (c1.directory / "ledger" / "head").unlink()
            await serve(c1)  # from its own copy alone

    anyio.run(main)


def test_a_port_that_is_taken_is_a_refusal_with_its_code_and_leaves_nothing_open(
    tmp_path: pathlib.Path,
) -> None:
    async def main() -> None:
        async with first_server(tmp_path) as (c1, _):
            taken: tuple[tuple[str, Any, role.Params], ...] = (
                ("mic1", mic.MicRole, core_params.MicParams(port=7411)),
                ("ws1", ws.WsRole, core_params.WsParams(port=7411)),
                ("ic1", ic.IcRole, core_params.IcParams(port=7411)),
            )
            for name, made, params in taken:
                with socket.create_server((C1, 7411)):
                    instance = made()
                    with pytest.raises(role.RoleRefusedError) as refused:
                        await instance.start(params, c1.context(name, []))
                    assert refused.value.code == "port_taken"
                    await instance.stop()
            c1._tasks.cancel_scope.cancel()

    anyio.run(main)


def test_the_core_types_are_those_of_the_document_and_light_to_import() -> None:
    assert {kind.name for kind in (role_types.MIC, role_types.IC, role_types.DC, role_types.WS)} == set(
        model.CORE_TYPES
    )
    assert [kind.load() for kind in (role_types.MIC, role_types.IC, role_types.DC, role_types.WS)] == [
        mic.MicRole,
        ic.IcRole,
        dc.DcRole,
        ws.WsRole,
    ]
