"""The role `mic` while its store moves: every member of the old group ends it, and the process that copied the store is
still there.
"""

import errno
import pathlib
import types
from typing import Any, cast

import msgspec
import pytest

from coordinator.runtime.roles import mic, store_move
from coordinator.runtime.store import early_member, next_group
from coordinator.state import keys, moves, records
from coordinator.store import commands, membership, mvcc, port
from nodeagent.servershell.requests import store_orders
from tests.support import mic_world
from tiercast import errors
from tiercast.common import settings
from tiercast_core import names

pytestmark = pytest.mark.anyio

NEXT = (membership.MemberId("t1", names.ServerId("s1"), "10.1.0.12").member,)
DECIDED = port.KeyValue(keys.MOVE, msgspec.msgpack.encode(moves.StoreMove(NEXT, (), decided=True)), 1, 1, 1)


class EndedElsewhere:
    """A member that learns only at its next read that another one has ended the group."""

    member_ids = ("t0/s1",)
    next_members: tuple[str, ...] = ()
    refused = False

    def local(self, _key: bytes) -> None:
        return None

    async def get(self, _key: bytes) -> port.KeyValue:
        self.next_members = NEXT if self.refused else ()
        return DECIDED

    async def seal(self, _members: tuple[str, ...]) -> int:
        self.refused = True
        raise errors.NoQuorumError("this group has ended")

    def source(self) -> Any:
        return types.SimpleNamespace(state=types.SimpleNamespace(keys={keys.MOVE: DECIDED}, sealed=NEXT))


async def test_a_group_that_another_member_has_ended_has_ended_here_too() -> None:
    server_state: Any = types.SimpleNamespace(
        identity=types.SimpleNamespace(cluster="acme", server_id=names.ServerId("s1")), own=None
    )
    layout: Any = None
    moving = store_move.StoreMove(server_state, layout, mic_world.Clock())
    store: Any = EndedElsewhere()
    moving._store = store
    assert await moving.seal_group()
    assert moving.is_in_next_group()


@pytest.mark.parametrize(
    "problem",
    [errors.InUseError("another process holds the store"), OSError(errno.EADDRINUSE, "Address in use")],
    ids=["directory", "port"],
)
async def test_the_next_member_waits_for_the_end_of_the_copy(problem: Exception) -> None:
    role: Any = mic.MicRole()
    role._context = types.SimpleNamespace(clock=mic_world.Clock())
    tries = [problem, problem]

    async def opened() -> None:
        if tries:
            raise tries.pop()

    role._open = opened
    await role._open_when_released()
    assert not tries


async def test_a_leadership_that_is_free_because_the_store_moves_is_not_acquired() -> None:
    """Between two polls, the active coordinator has decided the move and thereby given up its leadership."""
    role: Any = mic.MicRole()
    done = list[str]()
    ended = iter([False, True, True])

    def note(what: str, answer: object = None) -> Any:
        async def called(*_: object, **__: object) -> object:
            done.append(what)
            return answer

        return called

    async def end_group() -> bool:
        return next(ended)

    role._store = object()
    role._move = types.SimpleNamespace(
        has_missed_move=False, seal_group=end_group, is_in_next_group=lambda: True, mark_complete=lambda: None
    )
    role._begin_next, role._pass_on, role._stand_by = note("next"), note("pass"), note("by")
    role._become_leader = note("serve")
    checks = iter([None, role._waits])

    async def looked(_store: object) -> object:
        return next(checks)

    role._check_eligibility = looked
    await role._campaign()
    assert done == ["pass", "next", "pass", "by"]


def test_mic_and_the_copy_replace_the_store_one_after_the_other(tmp_path: pathlib.Path) -> None:
    """The state is never read: the other one makes the same member."""
    layout, never = settings.ServerDirectoryLayout(tmp_path), cast("Any", None)
    (tmp_path / next_group.ORDER).write_bytes(b"{}")
    with (
        next_group.lock_directory(layout, wait=True),
        pytest.raises(errors.InUseError, match="is replacing its store"),
    ):
        next_group.create_and_install_member(layout, names.ClusterId("acme"), names.ServerId("s1"), never, never)
    with next_group.lock_directory(layout, wait=False):
        pass


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [("1", "123", True), ("1", "2", False), ("1", "234", False), ("135", "235", True), ("235", "2", False)],
)
def test_a_copy_runs_its_member_only_for_a_coordinator_that_continues(old, new, expected):
    def members(numbers):
        return tuple(membership.MemberId("t", f"s{number}", f"10.1.0.{number}").member for number in numbers)

    term = commands.put(keys.TERM, records.encode(records.Term(1, f"s{old[0]}", "")))
    state, _result = mvcc.apply(mvcc.State(), commands.Txn(success=(term,)))
    sealed = msgspec.structs.replace(state, sealed=members(new))
    assert early_member.has_continuing_coordinator(members(old) if old[1:] else ("token",), sealed, "s2") is expected


def test_the_copy_sees_the_claim_of_the_coordinator(tmp_path):
    with early_member.claim(tmp_path):  # there is no copy
        (tmp_path / store_orders.PROCESS).touch()
    assert not early_member._is_claimed(tmp_path)
    with early_member.claim(tmp_path):
        assert early_member._is_claimed(tmp_path)
