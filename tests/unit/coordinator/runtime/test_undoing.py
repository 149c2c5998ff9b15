"""The rollback on the machine of MIC: what it may, what it leaves in the audit, and who is answered at all."""

import pathlib

import anyio
import anyio.to_thread
import msgspec
import pytest

from coordinator.mic import service
from coordinator.runtime import local_rollback
from coordinator.runtime.store import control_socket
from tests.support import conditions, mic_world
from tests.support.admin_endpoint_changes import apply_by, document
from tiercast import errors
from tiercast.api import base
from tiercast_core import names
from tiercast_core.document import document_pair
from tiercast_core.hop import link

pytestmark = pytest.mark.anyio


async def moved() -> tuple[mic_world.World, service.Mic]:
    """Revision 2 has replaced the only admin endpoint with another one."""
    world = mic_world.World()
    served, _ = await world.open()
    assert (await world.apply(served, document(port=9443, override=True)))[0] == ""
    return world, served


async def audited(world: mic_world.World, served: service.Mic) -> list[tuple[str, str, str, str]]:
    _, answer = await world.ask(served, base.Verb.AUDIT)
    return [(one["who"], one["source"], one["verb"], one["outcome"]) for one in answer["entries"]]


async def test_a_local_rollback_restores_an_admin_endpoint_and_is_audited() -> None:
    world, served = await moved()
    assert (await world.ask(served, base.Verb.ROLLBACK, base.Rollback()))[0] == "refused"
    planned = await local_rollback.rollback(served.ctx, base.Rollback(dry_run=True))
    assert served.ctx.state.version.revision == 2
    assert any(one.startswith("D12: ") for one in planned.applied.warnings)
    done = await local_rollback.rollback(served.ctx, base.Rollback(to=planned.to, if_revision=2))
    assert (done.to, done.applied.version.revision) == (1, 3)
    assert (await audited(world, served))[0] == ("local root", "c1, this machine", "server.rollback", "ok")
    assert served.ctx.state.records[3].author == "local root"
    view = await local_rollback.rollout(served.ctx, base.WaitRollout(rollout=done.applied.rollout))
    assert view.version.revision == 3


async def test_a_rejection_is_audited_and_a_dry_run_is_not() -> None:
    world, served = await moved()
    before = await audited(world, served)
    with pytest.raises(errors.ConflictError):
        await local_rollback.rollback(served.ctx, base.Rollback(to=1, if_revision=7, dry_run=True))
    assert await audited(world, served) == before
    with pytest.raises(errors.ConflictError):
        await local_rollback.rollback(served.ctx, base.Rollback(to=1, if_revision=7))
    assert (await audited(world, served))[0] == (
        "local root",
        "c1, this machine",
        "server.rollback",
        "conflict",
    )


async def test_a_mic_that_needs_recovery_takes_nothing_back() -> None:
    _, served = await moved()
    served.ctx.recovery = "older than what a server shows"
    with pytest.raises(errors.TiercastError) as refused:
        await local_rollback.rollback(served.ctx, base.Rollback(to=1))
    assert refused.value.code == "needs_recovery"


async def test_whoever_takes_its_own_ws_away_is_answered_before_that_is_published() -> None:
    world = mic_world.World()
    served, _ = await world.open()
    entry = document_pair.RequestOrigin(document_pair.EntryRole(mic_world.C1, names.RoleName("gone")))
    code, _ = await apply_by(world, served, document(second=True), entry)
    assert (code, served.ctx.master.served.content is served.ctx.state.content) == ("", False)
    served.ctx.publish_postponed()
    assert served.ctx.master.served.content is served.ctx.state.content


# --- the socket -------------------------------------------------------------------------------------------------------


def served_by(undone: local_rollback.RollbackResult | errors.TiercastError) -> control_socket.Handlers:
    async def rollback(_request: base.Rollback, _strand: tuple[str, ...]) -> local_rollback.RollbackResult:
        if isinstance(undone, errors.TiercastError):
            raise undone
        return undone

    async def never(*_: object) -> None:
        raise AssertionError("not asked for")

    return control_socket.Handlers("m", lambda: "active", never, never, never, never, rollback, never, never, never)  # type: ignore[arg-type]  # never answers


UNDONE = local_rollback.RollbackResult(base.Applied(names.Version(1, 3), "d", "r3-a", unchanged=False), 1)
ASK = control_socket.ControlRequest("rollback", back=base.Rollback())


async def send_request(path: str, ask: control_socket.ControlRequest) -> control_socket.ControlResponse | None:
    await conditions.eventually(lambda: conditions.listens(path))
    return await anyio.to_thread.run_sync(control_socket.send_request, path, ask)


async def test_an_answer_and_a_refusal_with_its_hint_come_over_the_socket(tmp_path: pathlib.Path) -> None:
    outcomes: list[local_rollback.RollbackResult | errors.TiercastError] = [
        UNDONE,
        errors.RefusedError("refused by D3", hint="steps"),
    ]
    for number, what in enumerate(outcomes):
        path = str(tmp_path / f"{number}.sock")
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(control_socket.serve, path, served_by(what))
            if number == 0:
                answer = await send_request(path, ASK)
                assert answer is not None
                assert answer.undone == UNDONE
                with pytest.raises(errors.UsageError):
                    await send_request(path, control_socket.ControlRequest("rollback"))
            else:
                with pytest.raises(errors.RefusedError) as refused:
                    await send_request(path, ASK)
                assert refused.value.hint == "steps"
            tasks.cancel_scope.cancel()


async def test_what_the_disk_of_mic_refuses_comes_over_the_socket_as_a_sentence(
    tmp_path: pathlib.Path,
) -> None:
    async def refuse(file: pathlib.Path) -> int:
        raise PermissionError(13, "Permission denied", str(file))

    served = msgspec.structs.replace(served_by(UNDONE), snapshot=refuse)
    path = str(tmp_path / "store.sock")
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(control_socket.serve, path, served)
        with pytest.raises(errors.TiercastError, match="permission denied"):
            await send_request(path, control_socket.ControlRequest("snapshot", "/x/snapshot"))
        tasks.cancel_scope.cancel()


async def test_an_overlong_request_ends_only_its_own_connection(tmp_path):
    path = str(tmp_path / "s.sock")
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(control_socket.serve, path, served_by(UNDONE))
        with pytest.raises(errors.TiercastError):
            await send_request(path, control_socket.ControlRequest("snapshot", "x" * 32 * control_socket.LINE_BYTES))
        assert (await send_request(path, ASK)).undone == UNDONE
        tasks.cancel_scope.cancel()


async def test_another_user_is_not_answered(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def outsider(_connected: object) -> link.UnixPeer:
        raise errors.IdentityError("the process at the socket is another user's")

    monkeypatch.setattr(link, "unix_peer", outsider)
    path = str(tmp_path / "s.sock")
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(control_socket.serve, path, served_by(UNDONE))
        with pytest.raises(errors.TiercastError):
            await send_request(path, ASK)
        tasks.cancel_scope.cancel()


def test_an_ask_does_not_show_its_password() -> None:
    assert "secret" not in repr(control_socket.ControlRequest("reset-admin", password="secret"))
    assert msgspec.json.decode(msgspec.json.encode(ASK), type=control_socket.ControlRequest) == ASK
