"""The invariants of standbys hold in random runs, and the runs find each safety measure's absence."""

import math

import msgspec
import pytest

from nodeagent.roles.programs import mode_tracker
from tests.simulation import standby_runs, standby_world
from tests.support import builders, world_seeds
from tiercast_core.document import expansion, standby
from tiercast_core.propagation.failover import (
    coordinating,
    copies,
    electorate,
    handovers,
    holders,
    protection,
    records,
    stored_holder,
    succession,
    voting,
)


@pytest.mark.parametrize("number", world_seeds.sweep(range(15), 4))
def test_random_runs_keep_the_invariants(number: int, seed: int) -> None:
    first = 2 * world_seeds.world(seed, number)
    assert not standby_runs.first_violation([first, first + 1, standby_runs.WITH_DATA + first // 2])


def moving_role_leaves_its_group(monkeypatch: pytest.MonkeyPatch) -> None:
    rivals = expansion._standby_members

    def separate(roles):
        moving = {
            name: msgspec.structs.replace(one, group=None) for name, one in roles.items() if "standby_on" in one.params
        }
        return rivals({**roles, **moving})

    monkeypatch.setattr(expansion, "_standby_members", separate)
    monkeypatch.setattr(coordinating, "_unshared", lambda settings, _record, _owners: settings)


def stranded_server_counts_as_dead(monkeypatch: pytest.MonkeyPatch) -> None:
    def strand(world, _rng):
        offline = frozenset(name for name, one in world.servers.items() if not world.is_linked(one))
        for participant in world.mic.participants.values():
            participant.tick(world.now, succession.Intent(dead=offline))

    monkeypatch.setitem(standby_runs.WEIGHTS, strand, 8)


def handover_needs_no_proof(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(handovers, "takeover_obstacle", lambda _record, _view: "")


def only_the_role_host_enforces_the_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(standby_world.World, "kernel_enforces", False)


def crashed_program_restarts_immediately(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mode_tracker.ModeTracker, "record_crash", lambda _self: False)


def restart_forgets_who_was_synced(monkeypatch: pytest.MonkeyPatch) -> None:
    begin = voting.Participant.__init__

    def forget(self, me, run, vote, now):
        begin(
            self,
            me,
            run,
            records.Vote(msgspec.structs.replace(vote.record, synced=())) if run > 1 else vote,
            now,
        )

    monkeypatch.setattr(voting.Participant, "__init__", forget)

    def power_cut_in_a_calm_period(world, rng):
        world.run(25)
        standby_runs.cut_all_power_and_restore_one(world, rng)
        world.changed_at = world.now
        world.run(int(standby_world.RECOVERY_S))

    monkeypatch.setitem(standby_runs.WEIGHTS, power_cut_in_a_calm_period, 8)


def request_stays_valid(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(succession.Request, "applies_to", lambda self, record: self.to != record.holder)


def voters_do_not_wait_for_the_old_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        voting, "lease_end", lambda granted, lease_s: math.inf if math.isinf(lease_s) else granted + 3.0
    )


FAULTS = [
    (moving_role_leaves_its_group, 0, "two active instances"),
    (stranded_server_counts_as_dead, 134, "two active instances"),
    (handover_needs_no_proof, 34, "acknowledged writes are lost"),
    (only_the_role_host_enforces_the_lease, 33, "two active instances"),
    (crashed_program_restarts_immediately, 8, "acknowledged writes are lost"),
    (restart_forgets_who_was_synced, 3, "no active instance although"),
    (request_stays_valid, 256, "nobody has requested"),
    (voters_do_not_wait_for_the_old_lease, 14, "two active instances"),
]
"""Each fault with a seed that finds it. After a change of the simulation, the search continues with the next seeds."""


@pytest.mark.system
@pytest.mark.timeout(1800)
@pytest.mark.parametrize(("plant", "seed", "violation"), FAULTS, ids=[one[0].__name__ for one in FAULTS])
def test_the_runs_find_a_planted_fault(monkeypatch: pytest.MonkeyPatch, plant, seed: int, violation: str) -> None:
    plant(monkeypatch)
    found = (standby_runs.first_violation([one]) for one in range(seed, seed + 1000))
    assert any(violation in one for one in found)


def site(servers: int, *, position: bool = False) -> standby_world.World:
    """With r1 active on n1, and r2 synced on n2."""
    names = tuple(f"n{number}" for number in range(1, servers + 1))
    world = standby_world.World(names, (("n1",), ("n2",)), position=position)
    world.run(25)
    assert sorted(world.states().values()) == ["active", "synced"]
    return world


def active(world: standby_world.World) -> str | None:
    program = world.active()
    return None if program is None else program.server.name


R2 = standby.Instance("n2", "r2")
MIC = standby_world.MIC


@pytest.mark.parametrize(
    ("servers", "voters"),
    [
        (2, (MIC, "n1", "n2")),
        (3, ("n1", "n2", "n3")),
        (4, (MIC, "n1", "n2", "n3", "n4")),
        (7, ("n1", "n2", "n3", "n4", "n5")),
    ],
)
def test_an_offline_site_keeps_its_active_instance_without_any_pause(servers: int, voters: tuple[str, ...]) -> None:
    world = site(servers)
    assert world.record.settings.voters == voters
    world.partition([MIC])
    before = world.writes
    world.run(120)
    assert world.writes == before + 120


@pytest.mark.parametrize(("servers", "is_online"), [(2, True), (3, False), (4, False)])
@pytest.mark.parametrize("dies", [True, False], ids=["dies", "is isolated"])
def test_a_majority_replaces_the_active_instance(servers: int, is_online: bool, dies: bool) -> None:
    world = site(servers)
    world.mic_up = is_online
    world.power("n1", on=False) if dies else world.partition(["n1"])
    world.run(22)
    assert active(world) == "n2"
    world.heal()
    world.run(10)
    assert {one.server: state for one, state in world.states().items()} == {"n1": "synced", "n2": "active"}


def test_the_last_of_two_servers_waits_for_a_promotion_which_the_coordinator_adopts() -> None:
    world = site(2)
    world.partition([MIC])
    world.power("n1", on=False)
    world.run(120)
    assert active(world) is None
    world.is_exempt = True
    world.promote(R2)
    world.run(2)
    assert active(world) == "n2"
    world.heal()
    world.run(10)
    assert (active(world), world.record.settings.voters) == ("n2", (MIC, "n1", "n2"))


def test_a_standby_that_fell_behind_does_not_take_over() -> None:
    world = site(3)
    world.partition(["n2"])
    world.run(30)
    world.power("n1", on=False)
    world.cuts = set()
    world.run(90)
    assert active(world) is None


@pytest.mark.parametrize("position", [True, False])
def test_a_switchover_without_replication_is_abandoned(position: bool) -> None:
    world = site(3, position=position)
    world.replication_cuts.add(frozenset(("n1", "n2")))
    world.run(3)
    world.request(R2)
    world.run(30)
    assert (active(world), world.record.cause) == ("n1", holders.RESTART)
    assert world.record.failure


def test_a_move_waits_until_the_link_to_its_standby_is_steady() -> None:
    world = standby_world.World(("n1", "n2"), (("n1", "n2"),))
    world.run(25)
    world.cuts.add(frozenset(("n1", "n2")))
    world.run(6)
    world.apply(standby_world.document(("n1", "n2"), (("n2", "n1"),), position=False))
    world.run(30)
    world.heal()
    before = world.writes
    world.run(12)
    assert (active(world), world.writes) == ("n1", before + 12)
    world.run(20)
    assert active(world) == "n2"


def test_servers_that_cannot_reach_each_other_do_not_become_voters() -> None:
    world = standby_world.World(("n1", "n2", "n3"), (("n1",), ("n2",)))
    world.cuts = {frozenset(pair) for pair in (("n1", "n2"), ("n1", "n3"))}
    world.run(60)
    assert (active(world), world.record.is_voted_by_site_servers) == ("n1", False)


def edited(world: standby_world.World, edit) -> None:
    plain = builders.written(world.goal)
    edit(plain)
    world.apply(builders.document(**plain))


def without(plain, role: str, server: str) -> None:
    del plain["roles"][role]
    plain["structure"]["north"][server].remove(role)


@pytest.mark.parametrize(("role", "server", "left"), [("r2", "n2", "n1"), ("r1", "n1", "n2")])
def test_the_last_role_of_a_group_runs_without_a_lease(role: str, server: str, left: str) -> None:
    world = site(3)
    world.switchovers = 1
    edited(world, lambda plain: without(plain, role, server))
    world.run(20)
    assert (active(world), world.record.instances, world.mic.sets_of) == (left, [], {})
    world.partition([left])
    world.run(60)
    assert active(world) == left


def test_a_renamed_group_keeps_its_active_instance_without_any_pause() -> None:
    world = site(3)
    world.request(R2)
    world.run(15)
    before, world.fence = world.writes, 0
    edited(world, lambda plain: [plain["roles"][name].update(group="h") for name in ("r1", "r2")])
    world.run(40)
    assert (active(world), world.writes) == ("n2", before + 40)
    assert world.mic.participants["group:h"].record.is_voted_by_site_servers


def test_the_coordinator_takes_over_from_voters_that_were_revoked() -> None:
    world = site(3)
    for server in ("n1", "n3"):
        world.power(server, on=False)
        world.revoked.add(server)
    world.run(30)
    assert active(world) == "n2"


@pytest.mark.parametrize("is_stored", [True, False], ids=["after a downgrade", "first upgrade"])
def test_a_stored_holder_without_a_current_vote_is_preferred_to_the_order(is_stored: bool) -> None:
    world = standby_world.World(("n1", "n2"), (("n1",), ("n2",)))
    stale = records.Vote(records.Record("group:g", holder=standby.Instance("n1", "r1"), fence=3))
    vote = stored_holder.resume_vote("group:g", stale if is_stored else None, R2)
    world.mic = coordinating.Coordinator(1, {"group:g": vote}, world.now)
    world.run(10)
    assert active(world) == "n2"


R1 = standby.Instance("n1", "r1")


def state(world: standby_world.World) -> str:
    participant = world.mic.participants["group:g"]
    return protection.describe(participant.record, participant.view(world.now), "north").state


@pytest.mark.parametrize("by_bundle", [False, True])
def test_the_role_that_has_run_is_the_first_holder_whatever_its_order(by_bundle: bool) -> None:
    world = standby_world.World(("n1", "n2", "n3"), (None, ("n2",)))
    standby_runs.add_standbys(world, (("n1",), ("n2",)), by_bundle=by_bundle)
    world.run(10)
    assert (active(world), world.record.synced) == ("n2", (R1,))
    assert world.record.settings.voters == ("n1", "n2", "n3")
    world.heal()
    world.run(6)
    assert (active(world), state(world)) == ("n2", "protected")


def test_a_new_group_at_an_offline_site_raises_no_alarm() -> None:
    world = standby_world.World(("n1", "n2"), (None, ("n2",)))
    world.run(10)
    world.partition([MIC])
    world.change((("n1",), ("n2",)), stop_s=4.0)
    world.run(60)
    record = world.mic.participants["group:g"].record
    assert (active(world), state(world)) == ("n2", "unknown")
    assert electorate.coordinator_dependency_reason(world.groups["group:g"], record) == ""


def test_an_offline_site_does_not_guess_which_of_two_used_disks_is_current() -> None:
    world = standby_world.World(("n1", "n2"), (None, ("n2",)))
    world.servers["n1"].program("r1").has_run = True
    with pytest.raises(standby_world.ViolationError, match="no active instance"):
        standby_runs.add_standbys(world, (("n1",), ("n2",)), by_bundle=True)
    world.heal()
    world.run(15)
    assert active(world) == "n2"  # the coordinator knows the previous revision


def lose(world: standby_world.World, how: str) -> None:
    """The site loses power, and n1 comes back alone and without its data."""
    program = world.servers["n1"].program("r1")
    image = program.image()
    world.servers["n1"].program("r1").marking = copies.MarkerScheduler()  # as after a restart of the agent
    world.run(5)
    world.is_exempt = True
    for name in ("n1", "n2"):
        world.power(name, on=False)
    if how == "replaced":
        world.replace("n1")
    else:
        program.restore(image if how == "old image" else None)
    world.power("n1", on=True)
    world.run(50)


@pytest.mark.parametrize("how", ["wiped", "replaced", "old image"])
def test_a_holder_without_its_data_waits_for_the_standby(how: str) -> None:
    world = site(2)
    lose(world, how)
    assert (active(world), state(world)) == (None, "no_active")
    world.power("n2", on=True)
    world.run(35)
    assert (active(world), world.record.cause, state(world)) == ("n2", holders.LOST_DATA, "protected")


@pytest.mark.parametrize("how", ["wiped", "replaced"])
def test_an_instance_without_data_becomes_active_by_force(how: str) -> None:
    world = site(2)
    lose(world, how)
    world.request(R1, force=True)
    world.run(30)
    assert active(world) == "n1"


def test_the_runs_find_an_empty_holder_if_markers_are_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(standby.Marker, "continues", lambda _self, _earlier: True)
    monkeypatch.setattr(copies, "has_data", lambda *_arguments: True)
    with pytest.raises(standby_world.ViolationError, match="without its data"):
        lose(site(2), "wiped")


def test_a_holder_that_keeps_crashing_after_a_power_cut_is_replaced() -> None:
    world = site(2)
    for on in (False, True):
        for name in world.servers:
            world.power(name, on=on)
    world.servers["n1"].program("r1").is_damaged = world.is_exempt = True
    world.run(55)
    assert (active(world), world.record.cause) == ("n2", holders.CRASH)


@pytest.mark.parametrize("position", [True, False])
@pytest.mark.parametrize("is_replicating", [True, False])
def test_a_standby_takes_over_from_a_stopped_server_only_with_all_writes(position: bool, is_replicating: bool) -> None:
    world = site(3, position=position)
    if not is_replicating:
        world.replication_cuts.add(frozenset(("n1", "n2")))
    world.run(2)
    world.stop("n1")
    world.run(10 if is_replicating else 50)
    assert active(world) == ("n2" if is_replicating else None)


def test_a_standby_that_has_seen_a_stop_without_a_majority_does_not_take_over_unchecked() -> None:
    world = site(5, position=True)
    world.replication_cuts.add(frozenset(("n1", "n2")))
    world.run(2)
    world.partition({"n1", "n2"})
    world.stop("n1")
    world.run(10)
    world.cuts = set()
    world.run(65)
    assert active(world) is None
    world.heal()
    world.run(30)
    assert active(world) == "n1"


def test_a_slow_restart_is_not_a_crash() -> None:
    world = site(3)
    world.replication_cuts.add(frozenset(("n1", "n2")))
    world.run(2)
    world.active().must_stop = True
    world.run(20)
    assert (active(world), world.record.fence) == ("n1", 1)


@pytest.mark.parametrize(("stop_s", "held"), [(20.0, "n1"), (20.0, "n2"), (2.0, "n1"), (2.0, "n2")])
def test_the_lease_suits_the_revisions_that_the_servers_run(stop_s: float, held: str) -> None:
    world = site(3)
    world.servers[held].is_held, before = True, world.writes
    world.change(stop_s=stop_s)
    world.run(40)
    assert world.record.settings.lease_s == max(stop_s, standby_world.STOP_S) + 10.0
    assert world.writes >= before + 35  # the program restarts once
    world.heal()
    world.run(20)
    assert (active(world), world.record.settings.lease_s) == ("n1", stop_s + 10.0)


def test_a_removed_holder_stays_active_until_its_server_runs_the_removal() -> None:
    world = site(3, position=True)
    world.servers["n1"].is_held, before = True, world.writes
    world.change((None, ("n2",)))
    world.run(50)
    assert (active(world), world.writes) == ("n1", before + 50)
    world.heal()
    world.run(20)
    assert active(world) == "n2"


@pytest.mark.parametrize("how", ["maintenance", "stopped", "absent"])
def test_servers_without_an_instance_can_be_switched_off(how: str) -> None:
    world = site(5)
    began, before = world.now, world.writes
    if how == "maintenance":
        world.maintenance |= {"n3", "n4", "n5"}
        world.run(6)
    else:
        world.partition([MIC])
    for name in ("n3", "n4", "n5"):
        world.stop(name) if how == "stopped" else world.power(name, on=False)
        world.run({"maintenance": 0, "stopped": 2, "absent": 40}[how])
    world.run(40)
    assert (world.record.settings.voters, world.writes - before) == ((MIC, "n1", "n2"), world.now - began)
    world.maintenance.clear()
    world.heal()
    world.run(10)
    assert len(world.record.settings.voters) == 5


@pytest.mark.parametrize(("stopped", "left"), [("n2", "n1"), ("n1", "n2")])
def test_an_offline_site_of_two_servers_survives_the_clean_stop_of_either(stopped: str, left: str) -> None:
    world = site(2, position=True)
    world.partition([MIC])
    world.stop(stopped)
    world.run(70)
    assert (active(world), world.servers[stopped].up) == (left, False)
    world.power(stopped, on=True)
    world.run(10)
    assert world.record.settings.voters == (MIC, "n1", "n2")


@pytest.mark.parametrize(
    "voters", [{"only": ["n4"]}, {"exclude": ["n[35]"]}, {"only": ["n*"], "exclude": ["n1", "n3", "*5"]}]
)
def test_the_document_chooses_the_voters(voters: dict) -> None:
    world = site(5)
    edited(world, lambda plain: plain["roles"]["r1"]["params"].update(voters=voters))
    world.run(12)
    assert world.record.settings.voters == ("n1", "n2", "n4")


def test_the_state_of_a_group_follows_its_instances() -> None:
    world = site(3)
    states = [state(world)]
    world.power("n2", on=False)
    world.run(20)
    states.append(state(world))
    world.partition([MIC])
    world.run(8)
    states.append(state(world))
    world.cuts = set()
    world.power("n1", on=False)
    world.power("n2", on=True)
    world.run(30)
    assert [*states, state(world)] == ["protected", "unprotected", "unknown", "no_active"]


def test_a_new_machine_counts_as_a_voter_for_a_server_that_knew_its_predecessor() -> None:
    world = site(2)
    world.servers["n1"].participants["group:g"].identities |= {"n2": "n2"}  # as after polling its address
    world.replace("n2")
    world.run(20)
    world.partition([MIC])
    before = world.writes
    world.run(40)
    assert world.writes == before + 40
