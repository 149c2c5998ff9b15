"""Hands a store over and crashes at one disk operation after the other: the rest must be the old group or the new
one.

`python -m tests.support.store_crash BASE WHAT FIRST STEP` (WHAT: `members` or `join`): prints `points N`, then each
violation, then `done COUNT`. All operations that change the disk are counted: writes, syncs, renames, removals, new
directories. The process exits as if it were killed, from any thread; another process checks the result.
"""

import os
import pathlib
import shutil
import sys
import traceback
from collections.abc import Callable, Sequence
from typing import Any

import anyio

from coordinator.runtime import server_state
from coordinator.runtime.store import files, handover, member_setup
from coordinator.state import bootstrap, keys
from coordinator.store import commands, membership
from coordinator.store.backends.raft.disk import journal
from tiercast.common import clock, settings
from tiercast_cli.local.coordinator import bootstrap as server_commands_bootstrap
from tiercast_core import names
from tiercast_core.host import disk
from tiercast_core.propagation.protocol import objects
from tiercast_core.trust import authority

ACTS = (
    "fsync", "fdatasync", "pwritev", "pwrite", "write", "rename", "replace", "unlink", "rmdir", "mkdir", "ftruncate",
    "posix_fallocate",
)  # fmt: skip
ADDRESSES = {names.ServerName(f"c{at}"): f"127.0.81.{at}" for at in (1, 2, 3)}
MARKS = 20
KILLED = 9


class Place:
    """Two servers, c1 with a store of one member, c2 enrolled; and the file for the hand-over."""

    def __init__(self, base: pathlib.Path) -> None:
        self.base = base
        self.file = base / "members.file"

    def env(self, name: str) -> handover.StoreEnv:
        return handover.StoreEnv(
            settings.ServerDirectoryLayout(self.base / name), clock.SystemClock(), clock.SystemRandom()
        )

    def make(self) -> None:
        first = server_commands_bootstrap.FirstServerOptions(
            name="c1",
            address=ADDRESSES[names.ServerName("c1")],
            site="s",
            master_domain="acme",
            fqdn="acme.example",
        )
        at = self.env("c1")
        document = server_commands_bootstrap.basic_document(first)
        made = server_commands_bootstrap.initialise(at.layout, first, document, at.clock, at.random)
        held = authority.Authority.load(disk.DirectoryDisk(at.layout.root))
        anyio.run(self._plant, at, made, held)

    async def _plant(
        self,
        at: handover.StoreEnv,
        made: server_commands_bootstrap.BootstrapResult,
        held: authority.Authority,
    ) -> None:
        here = server_state.load(at.layout, at.clock)
        data = here.root.read(bootstrap.FILE)
        assert data is not None
        first = bootstrap.decode(data)
        puts = [
            commands.put(keys.TRUST, first.trust),
            commands.put(keys.admission(made.server_id), first.admission),
        ]
        for number, name in enumerate(("c2", "c3"), 2):
            identity = authority.create_identity(held, names.ServerId(name), at.clock.wall())
            admission = objects.Admission(
                1, number, names.ServerId(name), identity.key_digest, objects.AdmissionState.PARKED,
                names.ServerName(name), names.SiteName(""), (),
            )  # fmt: skip
            raw = held.signer().sign(objects.Kind.ADMISSION, objects.encode(admission))
            puts.append(commands.put(keys.admission(names.ServerId(name)), raw))
            root = disk.DirectoryDisk(self.base / name)
            root.write(authority.TRUST_FILE, first.trust)
            root.write(authority.ADMISSION_FILE, raw)
            root.write(authority.JOINED_FILE, b"[]")
            identity.save(root)
        puts += [commands.put(b"/mark/%d" % number, b"%d" % number) for number in range(MARKS)]
        async with await member_setup.open_store(at.layout.store, here, at.clock, at.random) as store:
            await store.commit(commands.Txn(success=tuple(puts)))

    def members(self) -> None:
        list(handover.hand_over(self.env("c1"), ADDRESSES, self.file))

    def join(self) -> None:
        list(handover.join(self.env("c2"), handover.decode(self.file.read_bytes())))

    # --- checks -----------------------------------------------------------------------------------------------------

    def server_state(self, name: str) -> str:
        """The state of one server: `old`, `ended`, `between` or `new`; asserts that it is one of them."""
        layout = self.env(name).layout
        following = member_setup.staging_directory(layout.store)
        whole = following.exists() and self._identity(following) is not None
        found = self._identity(layout.store) if layout.store.exists() else None
        if found is None:
            assert whole or name == "c2", "no group at all"
            return "between" if whole else "old"
        if len(found.members) == 3:
            return "new"
        with files.lock_directory(layout.store) as held:
            sealed = files.read(held, found.cluster).state.sealed
        assert sealed or not whole, "two groups: the old one has not ended"
        return "ended" if sealed else "old"

    def check_new(self, name: str) -> None:
        """Check that the new group has all data of the old group, and the members that the file lists."""
        layout = self.env(name).layout
        with files.lock_directory(layout.store) as held:
            found = journal.read_identity(held)
            assert found is not None
            image = files.read(held, found.cluster)
        assert found.members == handover.decode(self.file.read_bytes()).members, "the file names another group"
        members = {(one.server, one.address) for one in membership.parse_members(found.members)}
        assert {address for _server, address in members} == set(ADDRESSES.values())
        marks = {item.key: item.value for item in image.items if item.key.startswith(b"/mark/")}
        assert marks == {b"/mark/%d" % number: b"%d" % number for number in range(MARKS)}, "keys are gone"
        assert not image.state.sealed

    def _identity(self, directory: pathlib.Path) -> journal.Identity | None:
        with files.lock_directory(directory) as held:
            return journal.read_identity(held)


class Counting:
    """Counts disk operations of this process, and exits instead of the last one."""

    def __init__(self, stop_at: int) -> None:
        self.count = 0
        self._stop_at = stop_at
        for name in ACTS:
            setattr(os, name, self._counted(getattr(os, name)))

    def _counted(self, act: Callable[..., Any]) -> Callable[..., Any]:
        def counted(*words: Any, **options: Any) -> Any:
            self.count += 1
            if self.count == self._stop_at:
                os._exit(KILLED)
            return act(*words, **options)

        return counted


def apart(act: Callable[[], int]) -> int:
    """Run `act` in its own process, and return its exit status, which is 1 if `act` raised an exception."""
    pid = os.fork()
    if pid:
        return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    try:
        os._exit(act())
    except BaseException:  # noqa: BLE001 whatever it was, it is shown and counts as wrong
        traceback.print_exc()
        os._exit(1)


def _acted(place: Place, what: str, stop_at: int) -> int:
    counting = Counting(stop_at)
    getattr(place, what)()
    (place.base.parent / "points").write_text(str(counting.count))
    return 0


def _looked(place: Place, name: str) -> int:
    place.server_state(name)
    return 0


def _again(place: Place, what: str, name: str) -> int:
    """Repeating the command completes it; data from before is unchanged."""
    before = handover.decode(place.file.read_bytes()).members if place.file.exists() else None
    getattr(place, what)()
    place.check_new(name)
    after = handover.decode(place.file.read_bytes()).members
    assert before in (None, after), "a file that may have been carried away names another group"
    return 0


def main(words: Sequence[str]) -> None:
    base, what, first, step = pathlib.Path(words[0]), words[1], int(words[2]), int(words[3])
    name = "c1" if what == "members" else "c2"
    made = Place(base / "made")
    assert apart(lambda: _none(made.make)) == 0
    if what == "join":
        assert apart(lambda: _none(made.members)) == 0

    def tried(stop_at: int) -> tuple[Place, int]:
        shutil.rmtree(base / "tried", ignore_errors=True)
        shutil.copytree(base / "made", base / "tried")
        place = Place(base / "tried")
        return place, apart(lambda: _acted(place, what, stop_at))

    assert tried(0)[1] == 0
    points = int((base / "points").read_text())
    print(f"points {points}")
    done = 0
    for stop_at in range(first, points + 1, step):
        place, status = tried(stop_at)
        steps = (lambda: _looked(place, name), lambda: _again(place, what, name))  # noqa: B023 run at once
        if status != KILLED or any(apart(one) for one in steps):
            print(f"violation at act {stop_at}: exit {status}")
        done += 1
    print(f"done {done}")


def _none(act: Callable[[], None]) -> int:
    act()
    return 0


if __name__ == "__main__":
    main(sys.argv[1:])
