"""The coordinator takes no step for a steady failover set, until something happens that a step could act on."""

import msgspec
import pytest

from tests.simulation import standby_world
from tiercast_core.document import standby
from tiercast_core.propagation.failover import coordinating, electorate, records

SET, R2 = "group:g", standby.Instance("n2", "r2")


class Steady:
    """A site of three servers whose set has been steady for a while, at the moment of a complete round of reports."""

    def __init__(self):
        self.world = world = standby_world.World(("n1", "n2", "n3"), (("n1",), ("n2",)))
        world.run(41)
        contacts = {name: records.Contact(name, one.id, one.address) for name, one in world.servers.items()}
        self.fleet = electorate.Fleet(contacts, {"north": tuple(contacts)}, world.mic.responded, set())
        self.groups, self.requests = dict(world.announced), {}
        self.participant = world.mic.participants[SET]
        assert self.participant.silent_s("n1", world.now) == 0
        assert self.takes_a_step(0.0)

    def takes_a_step(self, after_s):
        self.participant.identities = before = dict(self.participant.identities)
        self.world.mic.tick(self.groups, self.fleet, self.requests, (), self.world.now + after_s)
        return self.participant.identities is not before

    def report(self):
        world, server = self.world, self.world.servers["n2"]
        message = world.mic.reports_for("n2", world.now)
        world.mic.receive("n2", message, server.answer(world, message), world.now)

    def request(self):
        self.world.request(R2)
        self.requests = {name: request for name, (request, _until) in self.world.requests.items()}

    def edit(self):
        self.groups[SET] = msgspec.structs.replace(self.groups[SET], only_voters=("n1", "n2"))

    def maintain(self):
        self.fleet = msgspec.structs.replace(self.fleet, maintenance={"n3"})


def test_a_steady_set_rests_and_stays_polled_until_a_report_is_overdue():
    site = Steady()
    assert not any(site.takes_a_step(turn / 4) for turn in range(1, 10))
    assert site.world.mic.sets_of == {name: [SET] for name in ("n1", "n2", "n3")}
    assert all(site.takes_a_step(coordinating.STEADY_S + turn / 4) for turn in range(4))


@pytest.mark.parametrize("event", [Steady.report, Steady.request, Steady.edit, Steady.maintain])
def test_any_input_ends_the_rest_immediately(event):
    site = Steady()
    event(site)
    assert site.takes_a_step(0.25)
