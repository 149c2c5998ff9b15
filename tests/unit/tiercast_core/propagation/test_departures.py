"""When a server may start a revision that takes an instance out of its failover set."""

import pytest
from msgspec.structs import replace

from tests.support import source_documents
from tests.support.standby_documents import GROUP
from tiercast_core.document import active_references, expansion, standby
from tiercast_core.propagation.failover import departures, electorate, evidence, handovers, placements, records, voting
from tiercast_core.propagation.protocol import activity

FIRST, SECOND = standby.Instance("b001-b", "b001-pg"), standby.Instance("b001-a", "b001-pg2")
WITH_STANDBY, ALONE = (expansion.expand(source_documents.compiled(*one)) for one in ([GROUP], []))
NAME = "group:b001-db"


def record(holder, lease_s=30.0, **fields):
    members = electorate.members(standby.groups_by_identity(WITH_STANDBY)[NAME])
    settled = records.Record(NAME, settings=records.Settings(members, lease_s=lease_s), holder=holder)
    return replace(settled, **{"started": True, "alone": True, **fields})


HANDOVER, LAST = (
    departures.RevisionPrerequisite((FIRST,)),
    departures.RevisionPrerequisite((FIRST,), is_last=True),
)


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
def test_the_undoing_of_a_standby_waits_until_the_remaining_instance_holds_an_endless_lease(state, of_first, of_second):
    waits = [departures.pending(state, one.server, WITH_STANDBY, ALONE) for one in (FIRST, SECOND)]
    assert waits == [of_first, of_second]


def test_a_revision_that_keeps_the_set_or_removes_all_of_it_never_waits():
    closed = expansion.expand(source_documents.compiled(GROUP, "sites: {b001: null}"))
    for old, new in ((ALONE, WITH_STANDBY), (WITH_STANDBY, WITH_STANDBY), (WITH_STANDBY, closed)):
        assert not any(departures.pending(record(SECOND), one.server, old, new) for one in (FIRST, SECOND))


def test_a_shop_follows_an_instance_that_its_own_revision_does_not_have():
    announced = record(SECOND).announced_holder()
    active = {
        NAME: active_references.ActiveInstance(announced.server, announced.role, announced.address, announced.roles)
    }
    shop = active_references.resolve(ALONE, ALONE.roles["b001-shop1"], active)
    assert shop.references == {"address:b001-pg": "10.1.1.11"}


def test_a_move_switches_over_only_once_the_server_of_the_holder_runs_its_revision():
    def moved(server_name, other):
        pair = {"templates": {"pg": {"params": {"standby": ["follow"], "synced": ["true"], "standby_on": other}}}}
        roles = {"a": ["ic", "shop1"], "b": ["shop2"]}
        roles[server_name].append("pg")
        return expansion.expand(source_documents.compiled(pair, {"site_templates": {"branch": {"structure": roles}}}))

    before, after = moved("b", "a"), moved("a", "b")
    members = electorate.members(standby.groups_by_identity(after)["b001-pg"])
    state = records.Record("b001-pg", settings=records.Settings(members), holder=FIRST)
    for running, successor in ((before, None), (after, standby.Instance("b001-a", "b001-pg"))):
        report = placements.with_revision(
            activity.InstanceReport(FIRST.role, "active"), state.name, standby.role_of(running, FIRST), 1
        )
        view = evidence.View({FIRST: evidence.ObservedInstance(report, True, True, False, 30.0)})
        assert handovers.desired_successor(state, evidence.Intent(), view) == successor


def test_a_dissolved_group_releases_the_instance_whose_server_cannot_see_the_holder():
    dissolve = "templates: {pg: {group: null, params: {standby: null, synced: null}}}"
    dissolved = expansion.expand(source_documents.compiled(GROUP, dissolve))
    contacts = {one.server: records.Contact(one.server, f"id-{one.server}", "10.0.0.1") for one in (FIRST, SECOND)}
    fleet = electorate.Fleet(contacts, {}, frozenset())
    coordinator = voting.Participant(records.COORDINATOR, 1, records.Vote(record(FIRST)), 0.0)

    def members(revision):
        group = standby.remaining_group(revision, NAME, FIRST.role, (FIRST, SECOND))
        return [one.instance for one in electorate.settings(group, coordinator, fleet, 1.0).members]

    assert members(dissolved) == [FIRST]
    assert members(ALONE) == [FIRST, SECOND]
