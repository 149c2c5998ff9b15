"""When a server may start a revision that takes an instance out of its failover set."""

import pytest
from msgspec.structs import replace

from coordinator.config import active_references, expansion, standby
from coordinator.propagation.failover import departures, electorate, records
from tests.support import source_documents
from tests.unit.coordinator.config.test_data_sets import GROUP

FIRST, SECOND = standby.Instance("b001-b", "b001-pg"), standby.Instance("b001-a", "b001-pg2")
WITH_STANDBY, ALONE = (expansion.expand(source_documents.compiled(*one)) for one in ([GROUP], []))
NAME = "group:b001-db"


def record(holder, lease_s=30.0, **fields):
    members = electorate.members(standby.recorded_contests(WITH_STANDBY)[NAME])
    settled = records.Record(NAME, settings=records.Settings(members, lease_s=lease_s), holder=holder)
    return replace(settled, **{"started": True, "alone": True, **fields})


HANDOVER, LAST = departures.Departure((FIRST,)), departures.Departure((FIRST,), is_last=True)


@pytest.mark.parametrize(
    ("state", "of_first", "of_second"),
    [
        (record(SECOND), HANDOVER, HANDOVER),
        (record(SECOND, successor=FIRST), HANDOVER, HANDOVER),
        (record(FIRST, started=False, synced=(SECOND,)), LAST, HANDOVER),
        (record(FIRST, successor=SECOND), HANDOVER, HANDOVER),
        (record(FIRST), LAST, None),
        (record(FIRST, records.INDEFINITE, alone=False), LAST, None),
        (record(FIRST, records.INDEFINITE), None, None),
        (record(None), None, None),
    ],
)
def test_the_undoing_of_a_standby_waits_until_the_remaining_instance_holds_an_endless_lease(
    state, of_first, of_second
):
    waits = [departures.pending(state, one.server, WITH_STANDBY, ALONE) for one in (FIRST, SECOND)]
    assert waits == [of_first, of_second]


def test_a_revision_that_keeps_the_set_or_removes_all_of_it_never_waits():
    closed = expansion.expand(source_documents.compiled(GROUP, "sites: {b001: null}"))
    for old, new in ((ALONE, WITH_STANDBY), (WITH_STANDBY, WITH_STANDBY), (WITH_STANDBY, closed)):
        assert not any(departures.pending(record(SECOND), one.server, old, new) for one in (FIRST, SECOND))


def test_a_shop_follows_an_instance_that_its_own_revision_does_not_have():
    announced = record(SECOND).announcement()
    active = {
        NAME: active_references.Holder(announced.server, announced.role, announced.address, announced.roles)
    }
    shop = active_references.following(ALONE, ALONE.roles["b001-shop1"], active)
    assert shop.references == {"address:b001-pg": "10.1.1.11"}
