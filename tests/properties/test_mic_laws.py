"""I1, I4, I7 over MIC's store: whatever two masters, their restarts and full disks do, each number is given once and
kept.

Outside of the store, a master notes what it has issued, and writes the next note beforehand: no restart may take that
for issued.
"""

import errno
from typing import Any

import anyio
import hypothesis
from hypothesis import strategies as st

from coordinator.mic import service
from coordinator.state import keys, state
from coordinator.store import commands
from tests.support import builders, mic_world
from tiercast import errors
from tiercast_core import names

Act = tuple[str, int]
ACTS = st.lists(
    st.tuples(st.sampled_from(["apply", "apply", "lose", "restart", "enroll", "expect", "full"]), st.integers(0, 1)),
    min_size=1,
    max_size=12,
)


def edition(number: int) -> Any:
    """Another document every time; the same number is the same document."""
    role = {"type": "greeter", "params": {"port": 9000, "greeting": f"hello {number}"}}
    return builders.modify(
        lambda plain: (
            plain["roles"].update(greet=role),
            plain["structure"]["north"]["n1"].append("greet"),
        )
    )


class Disk(mic_world.Disk):
    """Of one master."""

    full = False

    def stage(self, name: str, data: bytes) -> None:
        if self.full:
            raise OSError(errno.ENOSPC, "No space left on device")
        super().stage(name, data)


class Play:
    """Two masters share one store. The most recent leader wins, and the other master learns of it."""

    def __init__(self) -> None:
        self.world = mic_world.World()
        self.masters: list[service.Mic] = []
        self.disks = [Disk(), Disk()]
        self.acknowledged: dict[int, str] = {}
        self.issued: dict[int, str] = {}
        self._edition = 0

    async def start(self) -> None:
        self.masters = [await self._opened(which) for which in range(2)]

    async def _opened(self, which: int) -> service.Mic:
        self.world.disk = self.disks[which]
        self.world.disk.full = False  # it becomes the leader only if it can record that
        opened = (await self.world.open())[0]
        assert opened.recovery == ""
        return opened

    async def act(self, act: Act) -> None:
        kind, which = act
        match kind:
            case "restart":
                self.masters[which] = await self._opened(which)
            case "expect":
                await self.masters[which].ctx.expect_revision()
            case "full":
                self.disks[which].full = not self.disks[which].full
            case "enroll":
                await self._enroll(which)
            case _:
                self.world.store.after = self._lost if kind == "lose" else lambda _txn: None
                await self._apply(which)
        await self._check()

    def _lost(self, txn: commands.Txn) -> None:
        if any(op.key == keys.TARGET for op in txn.success):
            self.world.store.after = lambda _txn: None
            raise errors.UnknownOutcomeError("lost")

    async def _apply(self, which: int) -> None:
        self._edition += 1
        code, answer = await self.world.apply(self.masters[which], edition(self._edition))
        if code == "":
            revision = answer["version"][1]
            assert revision not in self.acknowledged
            self.acknowledged[revision] = answer["digest"]
        elif self.disks[which].full:
            assert code in {"no_coordinator", "conflict", "no_space"}
        else:
            assert code in {"no_coordinator", "conflict"}

    async def _enroll(self, which: int) -> None:
        self._edition += 1
        before = self.masters[which].step_down_reason
        try:
            await self.world.enroll(self.masters[which], f"spare{self._edition}")
        except AssertionError:
            assert self.masters[which].step_down_reason is not None or before is not None

    async def _check(self) -> None:
        past = await state.load(self.world.store, mic_world.CLUSTER)
        assert past is not None
        held = {revision: str(record.digest) for revision, record in past.records.items()}
        assert held.items() >= self.acknowledged.items()  # I4
        assert held.items() >= self.issued.items()  # I1: one digest each
        assert past.version == names.Version(1, max(held))
        assert sorted(held) == list(range(1, max(held) + 1))
        self.issued = held
        numbers = [one.content.seq for one in past.content.admissions.values()]
        assert len(numbers) == len(set(numbers))


@hypothesis.settings(max_examples=25)
@hypothesis.given(ACTS)
def test_each_number_is_given_once_and_memory_is_what_the_store_gives_anew(acts: list[Act]) -> None:
    async def main() -> None:
        play = Play()
        await play.start()
        for act in acts:
            await play.act(act)
        leader = max(play.masters, key=lambda one: one.ctx.leadership.term if one.ctx.leadership else 0)
        assert leader.step_down_reason is None
        assert await state.load(play.world.store, mic_world.CLUSTER) == leader.ctx.state

    anyio.run(main)
