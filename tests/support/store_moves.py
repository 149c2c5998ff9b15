"""Changes the members of a group of processes, in the same steps as when the coordinator moves.

Each new member copies the store, a seal closes the old group, and the next group starts from its final state.

Invariant: all processes of the old group have exited before any process of the next group starts, just as a coordinator
exits when its group is sealed.
"""

import asyncio  # noqa: TID251 the bench's links are asyncio's
import contextlib
import os
import pathlib
import random
import shutil
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence

import msgspec

from bench.store import group as groups
from bench.store import ours
from coordinator.runtime.store import member_setup
from coordinator.store.backends import raft
from tests.support import store_copier
from tiercast import errors
from tiercast_core import names
from tiercast_core.trust import authority

POLL_S = 0.05
MOVE_S = 60.0
STRIKES_S = 15.0
"""How long faults are injected during the change of members."""


class Group(groups.Group):
    """`names` lists the current members. There is one spare process, which may become a member."""

    def __init__(
        self,
        base: pathlib.Path,
        count: int,
        hosts: Mapping[str, str] | None = None,
        inside: Mapping[str, Sequence[str]] | None = None,
    ) -> None:
        super().__init__(base, count + 1, hosts=hosts, inside=inside, module="tests.support.store_member")
        self.pool = self.names
        self.names = self.pool[:count]
        self._inside = inside or {}

    async def make(self) -> None:
        wall = ours.Clock().wall()
        issuer = authority.create_authority(ours.CLUSTER, wall)
        identities = {name: authority.create_identity(issuer, names.ServerId(name), wall) for name in self.pool}
        self._plan(identities)
        self._copies(())
        for name in self.names:
            identity = raft.Identity(ours.CLUSTER, name, self.names)
            await raft.create_member(self.base / name, identity, ours.Random())

    async def start(self) -> None:
        for name in self.names:
            self.members[name].start()
        await self.agreed(self.names)

    def _plan(self, identities: dict[str, authority.Identity]) -> None:
        addresses = {name: (self._hosts[name], ours.free_port()) for name in self.names}
        (self.base / "plan").write_bytes(msgspec.msgpack.encode(ours.Plan(addresses, identities)))

    def _copies(self, following: tuple[str, ...]) -> None:
        addresses = {name: (self._hosts[name], ours.free_port()) for name in self.names}
        copies = store_copier.Copies(addresses, following)
        (self.base / store_copier.PLAN).write_bytes(msgspec.msgpack.encode(copies))

    async def change(
        self, source: random.Random, strike: Callable[[], Awaitable[None]], *, early: bool = False
    ) -> None:
        """Replace one member. `strike` repeatedly injects and heals a fault until all new members are ready."""
        leaves = source.choice(self.names)
        joins = source.choice([name for name in self.pool if name not in self.names])
        following = tuple(sorted({*self.names, joins} - {leaves}))
        reported = store_copier.plan(self.base)
        copies = msgspec.structs.replace(reported, following=following)
        (self.base / store_copier.PLAN).write_bytes(msgspec.msgpack.encode(copies))
        copiers = {name: Copier(self, name, early=early) for name in following}
        begun = time.monotonic()
        try:
            while not all(one.done for one in copiers.values()):
                passed_s = time.monotonic() - begun
                if passed_s > MOVE_S:
                    raise errors.TimedOutError("the next members do not have everything")
                for one in copiers.values():
                    one.go_on()
                await asyncio.sleep(source.uniform(0, 0.3))
                if passed_s < STRIKES_S:
                    if source.random() < 0.5 and not early:
                        source.choice(list(copiers.values())).kill()
                    await strike()
                if not early:
                    await self._seal(following)
                await asyncio.sleep(POLL_S)
        finally:
            for one in copiers.values():
                one.kill()
        await self._follow(following)

    async def _seal(self, following: tuple[str, ...]) -> None:
        """Make every member seal the group, as every coordinator does when it finds the decision."""
        value = sum(1 << self.pool.index(name) for name in following)
        for name in self.names:
            with contextlib.suppress(OSError, TimeoutError, errors.TiercastError):
                async with asyncio.timeout(1.0):
                    link = await self.reach(name, 1.0)
                    try:
                        await link.break_("seal", float(value))
                    finally:
                        await link.close()

    async def _follow(self, following: tuple[str, ...]) -> None:
        """Start the next group."""
        for name in self.names:
            self.members[name].kill()
            shutil.rmtree(self.base / name)
        plan = msgspec.msgpack.decode((self.base / "plan").read_bytes(), type=ours.Plan)
        self.names = following
        self._plan(plan.identities)
        self._copies(())
        for name in following:
            member_setup.rename_durably(self.base / f"{name}.next", self.base / name)
        await asyncio.to_thread(os.sync)
        await self.start()


class Copier:
    """The process that creates one member of the next group."""

    def __init__(self, group: Group, name: str, *, early: bool) -> None:
        self._made = group.base / f"{name}.next"
        self._argv = (
            *group._inside.get(name, ()), sys.executable, "-m", "tests.support.store_copier",
            str(group.base.absolute()), name, *(["early"] if early else []),
        )  # fmt: skip
        self._log = group.base / f"{name}.log"
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def done(self) -> bool:
        """Return whether the new member exists. A power cut may remove the member until it has been synced."""
        return self._made.exists()

    def go_on(self) -> None:
        if self.done or (self._process is not None and self._process.poll() is None):
            return
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(self._argv, stdout=log, stderr=log)

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None
