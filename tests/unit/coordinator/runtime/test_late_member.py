"""A new member that has lost its copy joins a running group, while its coordinator keeps trying to start."""

import types

import anyio
import pytest

from coordinator.runtime.store import copies, member_setup, next_group, receive
from coordinator.store import membership
from coordinator.store.backends.raft import catching_up
from coordinator.store.backends.raft.disk import files, journal
from tests.support import conditions
from tiercast import errors
from tiercast.common import settings
from tiercast_core.host import disk

pytestmark = pytest.mark.anyio
MEMBERS = tuple(membership.MemberId(f"t{n}", f"s{n}", f"127.0.0.{n}").member for n in (1, 2, 3))
PARENTS = (("127.0.0.1", 1), ("127.0.0.2", 1))


@pytest.fixture
def layout(tmp_path):
    return settings.ServerDirectoryLayout(tmp_path)


@pytest.fixture
def receiver(layout):
    state = types.SimpleNamespace(
        root=disk.DirectoryDisk(layout.root),
        identity=types.SimpleNamespace(cluster="acme", server_id="s3"),
        content=types.SimpleNamespace(admissions={}),
        own=None,
    )
    return receive.StoreReceiver(layout, receive.CopyOrder("127.0.0.3", PARENTS), state)


class Stream:
    async def send(self, _data):
        pass


async def test_a_coordinator_that_looked_for_its_store_too_early_starts_afterwards(layout, receiver, monkeypatch):
    recreate = catching_up.recreate_member

    def recreate_while_the_coordinator_starts(*arguments):
        assert anyio.from_thread.run(member_setup._identity, layout.store) is None
        recreate(*arguments)

    monkeypatch.setattr(catching_up, "recreate_member", recreate_while_the_coordinator_starts)
    await receiver._handle_frame(Stream(), copies.LateJoin(MEMBERS, b""))
    assert await member_setup._identity(layout.store) == journal.Identity("acme", MEMBERS[2], MEMBERS)
    assert next_group.load_previous_group(layout, "acme", MEMBERS[2]) is None


def test_an_empty_directory_that_an_earlier_release_has_moved_aside_is_no_previous_group(layout):
    files.DiskFiles(layout.root / f"{next_group.BEFORE}t3").close()
    assert next_group.load_previous_group(layout, "acme", MEMBERS[2]) is None


async def test_the_refusal_of_a_standby_does_not_hide_why_the_copy_fails(layout, receiver):
    attempts = []

    async def copy(place):
        attempts.append(place)
        raise errors.RefusedError("the disk is full" if place == PARENTS[0] else "not the active one")

    async def has_tried_both():
        return len(attempts) >= len(PARENTS)

    receiver._copy = copy
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(receiver._copy_loop, tasks.cancel_scope)
        await conditions.eventually(has_tried_both)
        tasks.cancel_scope.cancel()
    assert (layout.root / receive.PROBLEM_FILE).read_text() == "the disk is full; not the active one"
