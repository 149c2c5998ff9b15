"""If a site relay has no contact with the coordinator, the relay's server asks other servers for a newer target."""

import pytest

from tests.unit.tiercast_core.propagation.polling_child import IC, LAST, OTHER, Child
from tiercast.common import limits
from tiercast_core.propagation.child import freshness


def test_a_server_leaves_its_relay_for_a_server_that_has_a_newer_target() -> None:
    child = Child("n1", theirs=7)
    child.passes(freshness.QUIET_S + limits.HEARTBEAT_S)
    assert child.machine.parent == OTHER


def test_a_server_asks_all_others_and_stays_if_none_has_a_newer_target() -> None:
    child = Child("n1", theirs=0)
    child.passes(limits.STALE_S - 1)
    assert child.machine.parent == IC
    assert set(child.polled_at) == {one.address for one in (IC, OTHER, LAST)}
    assert min(at for address, at in child.polled_at.items() if address != IC.address) > freshness.QUIET_S


@pytest.mark.parametrize("theirs", [0, 7])
def test_the_other_servers_of_the_relays_site_do_not_ask(theirs: int) -> None:
    child = Child("another server", theirs)
    child.passes(limits.STALE_S - 1)
    assert set(child.polled_at) == {IC.address}
