"""Runs the store's members as processes that can be killed and suspended. They use the same mutual TLS as in
production.
"""

import asyncio
import itertools
import pathlib
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence

import msgspec

from bench.store import ours, service
from coordinator.store import port
from coordinator.store.backends import raft
from tiercast import errors
from tiercast_core import names
from tiercast_core.trust import authority

POLL_S = 0.02
READY_S = 60.0  # a process starts in half a second; a busy machine takes longer


class Member:
    """One member's process, which may not be running."""

    def __init__(self, base: pathlib.Path, name: str, argv: Sequence[str]) -> None:
        self.base, self.name = base, name
        self._argv = tuple(argv)
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def pid(self) -> int:
        assert self._process is not None, "the member must be running"
        return self._process.pid

    @property
    def running(self) -> bool:
        return self._process is not None

    @property
    def ended(self) -> int | None:
        """Return the exit status if the process has exited on its own."""
        return None if self._process is None else self._process.poll()

    def start(self) -> None:
        with (self.base / f"{self.name}.log").open("ab") as log:
            self._process = subprocess.Popen(self._argv, stdout=log, stderr=log)

    def signal(self, number: signal.Signals) -> None:
        if self._process is not None:
            self._process.send_signal(number)

    def kill(self) -> None:
        """Kill the process and wait until it has exited. Do nothing if it is not running."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None

    def output(self) -> str:
        """Return the end of the member's log."""
        log = self.base / f"{self.name}.log"
        return log.read_text(errors="replace")[-2000:] if log.exists() else ""


class Group:
    """A cluster of store members that run as separate processes, with their data under `base`."""

    def __init__(
        self,
        base: pathlib.Path,
        count: int,
        *,
        hosts: Mapping[str, str] | None = None,
        inside: Mapping[str, Sequence[str]] | None = None,
        module: str = "bench.store.member",
    ) -> None:
        """Describe the group. `hosts` gives the address of each member, and defaults to loopback. `inside` gives
        a prefix for each member's command, such as `ip netns exec`.
        """
        self.base = base
        self.names = tuple(f"m{number}" for number in range(1, count + 1))
        self._hosts = dict.fromkeys(self.names, ours.HOST) | dict(hosts or {})
        prefixes = inside or {}
        self.members = {
            name: Member(
                base,
                name,
                (*prefixes.get(name, ()), sys.executable, "-P", "-m", module, str(base.absolute()), name),
            )
            for name in self.names
        }

    async def make(self) -> None:
        """Create the members' directories, certificates and shared configuration file, without starting a process."""
        wall = ours.Clock().wall()
        issuer = authority.create_authority(ours.CLUSTER, wall)
        plan = ours.Plan(
            {name: (self._hosts[name], ours.free_port()) for name in self.names},
            {name: authority.create_identity(issuer, names.ServerId(name), wall) for name in self.names},
        )
        (self.base / "plan").write_bytes(msgspec.msgpack.encode(plan))
        for name in self.names:
            identity = raft.Identity(ours.CLUSTER, name, self.names)
            await raft.create_member(self.base / name, identity, ours.Random())

    async def start(self) -> None:
        """Start all members, and wait until they agree on a leader."""
        for member in self.members.values():
            member.start()
        await self.agreed(self.names)

    async def reach(self, name: str, limit_s: float = READY_S) -> service.Remote:
        """Connect to a member as soon as it listens. Raises `TimeoutError` if it does not listen in time, and
        `DamagedError` if it exits instead.
        """
        async with asyncio.timeout(limit_s):
            while True:
                try:
                    return await service.dial(self.base, name)
                except OSError:
                    ended = self.members[name].ended
                    if ended is not None:
                        text = self.members[name].output()
                        raise errors.DamagedError(
                            f"the store member {name} exited unexpectedly with code {ended}: {text}"
                        ) from None
                    await asyncio.sleep(POLL_S)

    async def query_status(self, name: str, limit_s: float = 1.0) -> tuple[port.StoreStatus, int] | None:
        """Return a member's status and its number of syncs, or None if it does not respond."""
        try:
            async with asyncio.timeout(limit_s):
                link = await service.dial(self.base, name)
                try:
                    return await link.query_status()
                finally:
                    await link.close()
        except OSError, TimeoutError, errors.TiercastError:
            return None

    async def agreed(self, request: Sequence[str]) -> str:
        """Wait until all of these members name the same leader and have applied the same entries, and return that
        leader. Raises `TimeoutError` if they do not.
        """
        deadline = time.monotonic() + READY_S
        for _ in itertools.count():
            reports = [await self.query_status(name) for name in request]
            views = {(item[0].leader, item[0].term, item[0].applied) for item in reports if item is not None}
            if len(views) == 1 and None not in reports:
                ((leader, _term, _applied),) = views
                if leader in request:
                    assert leader is not None
                    return leader
            for name in request:
                if self.members[name].ended is not None:
                    raise errors.DamagedError(
                        f"the store member {name} exited unexpectedly: {self.members[name].output()}"
                    )
            if time.monotonic() > deadline:
                raise TimeoutError(f"the store members did not agree on a leader in time: {reports}")
            await asyncio.sleep(POLL_S)
        raise AssertionError("never reached")

    async def present(self) -> None:
        """Wait until every member responds and knows a leader. Raises `TimeoutError` if that takes too long."""
        async with asyncio.timeout(READY_S):
            for name in self.names:
                while (report := await self.query_status(name)) is None or report[0].leader is None:  # noqa: ASYNC110 an election sends no event
                    await asyncio.sleep(POLL_S)

    async def leader(self) -> str | None:
        """Ask the running members, and return the member that claims to be the leader. If several do, return the
        one with the highest term. If none does, return None.
        """
        reports = [(name, await self.query_status(name)) for name, member in self.members.items() if member.running]
        leading = [(item[0].term, name) for name, item in reports if item is not None and item[0].leader == name]
        return max(leading)[1] if leading else None

    def end(self) -> None:
        """Kill all processes."""
        for member in self.members.values():
            member.signal(signal.SIGCONT)
            member.kill()
