"""A standby group gets an active instance again when the server of its holder returns with a release that does not
vote.
"""

import pytest

from tests.simulation import standby_world


@pytest.mark.parametrize("servers", [("n1", "n2"), ("n1", "n2", "n3")])
def test_a_downgraded_holder_becomes_active_again_if_its_standby_could_not_take_over(servers):
    world = standby_world.World(servers, (("n1",), ("n2",)))
    world.run(25)
    world.replication_cuts.add(frozenset(("n1", "n2")))
    world.run(70)
    world.stop("n1")
    world.run(12)
    world.power("n1", on=False)
    holder = world.servers["n1"]
    holder.is_older, holder.participants = True, {}
    for program in holder.programs.values():
        program.grant = None
    world.power("n1", on=True)
    world.run(55)
    assert (list(world.states().values()), world.record.is_voted_by_site_servers) == (
        ["active", "standby"],
        False,
    )
    world.replication_cuts.clear()
    world.run(15)
    assert list(world.states().values()) == ["active", "synced"]
