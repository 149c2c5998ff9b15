"""Tests that a member id contains the member's location, and that a member list is parsed strictly."""

import anyio
import pytest

from coordinator.releases.revisions import plan
from coordinator.store import membership, port
from tests.support import mic_world
from tiercast import errors
from tiercast_core import names


def test_member_id_contains_the_server_and_address() -> None:
    for address in ("10.1.0.11", "fd00::1"):
        made = membership.MemberId("12ab", names.ServerId("id-c1"), address)
        assert membership.parse_member(made.member) == made
    assert membership.parse_member("12ab") is None
    with pytest.raises(errors.DamagedError):
        membership.parse_members(("a/b/10.0.0.1", "12ab"))


@pytest.mark.parametrize(
    "text", ["", "c1", "c1=", "=10.0.0.1", "c1=10.0.0", "c1=10.0.0.1,c1=10.0.0.2", "c1=10.0.0.1,c2=10.0.0.2"]
)
def test_invalid_member_list_is_rejected(text: str) -> None:
    with pytest.raises(errors.UsageError):
        membership.parse_addresses(text)


def test_list_of_three_members_is_parsed() -> None:
    assert membership.parse_addresses("c1=10.0.0.1, c2=10.0.0.2,c3=fd00::1") == {
        "c1": "10.0.0.1",
        "c2": "10.0.0.2",
        "c3": "fd00::1",
    }


class Handed(mic_world.Store):
    """A fake that reports the members that the test specifies."""

    shown: tuple[str, ...] = ()

    async def status(self) -> port.StoreStatus:
        members = tuple(port.MemberStatus(name) for name in self.shown)
        return port.StoreStatus("memory", members, None, 0, 0, 0, 0)


def test_the_plan_knows_the_members_by_the_names_of_their_servers() -> None:
    async def main() -> None:
        world = mic_world.World()
        store = Handed(world.clock)
        store.shown, world.store = ("memory",), store
        served, _tree = await world.open()
        second = await world.enroll(served, "c2")
        assert await plan.store_members(served.ctx) == {"c1"}
        store.shown = (f"a/{mic_world.FIRST}/10.1.0.11", f"b/{second}/10.1.0.12", "c/nobody/10.1.0.13")
        assert await plan.store_members(served.ctx) == {"c1", "c2", "nobody"}

    anyio.run(main)
