"""The pure core of a rollout: which servers each stage has, and what `decide` does next."""

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from coordinator.releases.rollout.rules import cohorts, decide
from coordinator.releases.rollout.rules.decide import Health
from coordinator.state import rollout_record
from coordinator.state.rollout_record import OnFailure, Policy, Precondition, State
from tiercast import errors
from tiercast_core import names
from tiercast_core.document import rollout_settings
from tiercast_core.propagation import restart_gate
from tiercast_core.propagation.protocol import effective, objects

NEW = names.Version(1, 43)


def members(count, *, offline=0, sites=2):
    return [
        cohorts.AffectedServer(
            f"id-{n}", f"n{n}", f"s{n % sites}", n >= offline, labels={"ring": "pilot" if n < 2 else "main"}
        )
        for n in range(count)
    ]


def divide(stages, servers, **policy):
    rollout_settings.check_stages(stages)
    return cohorts.assign_to_stages(cohorts.StageLayout(tuple(stages), **policy), servers, NEW)


def sizes(stages, servers, **policy):
    return [len(cohort.servers) for cohort in divide(stages, servers, **policy)]


def test_numbers_include_the_servers_of_earlier_stages():
    assert sizes(["1", "10%", "50%", "rest"], members(40)) == [1, 3, 16, 20]
    assert sizes(["1", "site:s1", "rest"], members(10)) in ([1, 4, 5], [1, 5, 4])
    assert sizes(["server:n3", "2", "rest"], members(10)) == [1, 1, 8]
    assert sizes(["label:ring=pilot", "rest"], members(10)) == [2, 8]


def test_by_site_a_stage_consists_of_whole_sites():
    assert sizes(["1", "50%", "rest"], members(30, sites=10), by_site=True) == [3, 12, 15]
    assert sizes(["label:ring=pilot", "server:n5"], members(30, sites=10), by_site=True) == [6, 3, 21]


def test_numbers_that_add_nothing_in_a_small_system_are_dropped():
    found = divide(["1", "10%", "site:s1", "5", "rest"], members(4))
    assert [cohort.text for cohort in found if ":" not in cohort.text] == ["1", "5", "rest"]
    assert sum(len(cohort.servers) for cohort in found) == 4


def test_a_canary_is_online_and_not_the_coordinator():
    assert divide(["1"], members(10, offline=8))[0].servers[0] in {"id-8", "id-9"}
    servers = members(3)
    servers[0] = replace(servers[0], last=True)
    assert divide(["2"], servers)[1].servers == ("id-0",)


@pytest.mark.parametrize("active", [0, 1])
@pytest.mark.parametrize(
    ("stages", "by_site"), [(["1", "rest"], False), (["rest"], False), (["site:s0"], False), (["1"], True)]
)
def test_a_standby_comes_before_its_active_instance(stages, by_site, active):
    servers = members(2, sites=1)
    servers[active] = replace(servers[active], active=True)
    order = [server for cohort in divide(stages, servers, by_site=by_site) for server in cohort.servers]
    assert order == [f"id-{1 - active}", f"id-{active}"]


def test_active_instances_do_not_make_a_large_stage_too_long_for_a_target():
    servers = [replace(member, active=n % 2 == 0) for n, member in enumerate(members(2000, sites=1))]
    canaries, half, _rest = divide(["10%", "50%", "rest"], servers)
    assert not {member.id for member in servers if member.active} & set(canaries.servers)
    sites = {member.id: member.site for member in servers}
    assert cohorts.fits_in_target(cohorts.encode_early_servers(NEW, {*canaries.servers, *half.servers}, sites))


@pytest.mark.parametrize(
    "stages",
    [
        *(
            ["site:s9", "rest"],
            ["server:n99"],
            ["label:ring=none"],
            ["label:ring"],
            ["2", "1"],
            ["rest", "1"],
        ),
        *(
            ["101%"],
            ["0"],
            ["-1"],
            ["some"],
            [""],
            ["server:n3", "server:n3"],
            [str(n) for n in range(1, 34)],
        ),
    ],
)
def test_a_useless_stage_is_rejected(stages):
    with pytest.raises(errors.UsageError):
        divide(stages, members(10, offline=1))


def test_an_offline_stage_is_a_conflict_because_it_may_return():
    with pytest.raises(errors.ConflictError):
        divide(["server:n0", "rest"], members(10, offline=1))


@given(st.integers(1, 700), st.integers(1, 200), st.randoms(use_true_random=True))
def test_a_target_describes_exactly_the_released_servers(count, sites, rng):
    servers = members(count, sites=sites)
    released = {member.id for member in rng.sample(servers, rng.randrange(count + 1))}
    early = cohorts.encode_early_servers(NEW, released, {member.id: member.site for member in servers})
    new = objects.RevisionPointer(43, "new")
    target = objects.Target(1, 7, objects.RevisionPointer(42, "old"), new, "r", 1, early)
    assert {
        member.id for member in servers if effective.running_revision(target, member.id, member.site) == new
    } == released


class Fleet:
    """Servers with one replica of `web` each, which are ready one tick after their release."""

    def __init__(self, stages, servers, **policy):
        policy = Policy(tuple(stages), **{"healthy_s": 10.0, "keep": 1, "keep_per": "system", **policy})
        on_failure = OnFailure.REVERT if policy.auto_revert else OnFailure.STOP
        steps = tuple(
            rollout_record.Step(
                NEW, "d", cohort.text, cohort.servers, (Precondition.KEEP,), policy.healthy_s, on_failure
            )
            for cohort in cohorts.assign_to_stages(policy, servers, NEW)
        )
        self.record = rollout_record.Record("r", "ann", "", 0.0, names.Version(1, 42), policy, steps=steps)
        self.servers = {
            member.id: decide.Server(
                member.id, member.name, member.site, Health.HEALTHY if member.online else Health.OFFLINE
            )
            for member in servers
        }
        degraded = {member.site for member in servers if not member.online}
        announced = tuple(member.id for member in servers if member.online and member.site in degraded)
        self.record = replace(self.record, last_replicas=announced)
        self.first, self.now, self.blocked = steps[0].servers, 0.0, None
        self.fewest_up = self.up()

    def key(self, server):
        return "web", server.site if self.record.policy.keep_per == "site" else ""

    def up(self):
        return Counter(self.key(server) for server in self.servers.values() if server.health is Health.HEALTHY)

    def set(self, *ids, **fields):
        self.servers |= {server: replace(self.servers[server], **fields) for server in ids}

    def decide(self, now=None):
        servers = {
            server.id: replace(server, stops=((f"web-{server.name}", "web"),)) for server in self.servers.values()
        }
        health = {Health.HEALTHY: "ready", Health.OFFLINE: "offline"}
        replicas = [
            restart_gate.Replica(*one.stops[0], one.name, one.site, restart_gate.Health(health.get(one.health, "down")))
            for one in servers.values()
        ]
        observed = decide.Observed(servers, replicas, blocked=self.blocked)
        return decide.decide(self.record, observed, self.now if now is None else now)

    def play(self, ticks=200):
        """Return the decisions other than waits, up to the one that ends the stages."""
        actions = []
        for _ in range(ticks):
            decision = self.decide()
            actions += [] if isinstance(decision, decide.Wait) else [decision]
            if isinstance(decision, decide.Release):
                self.set(*decision.servers, released=True)
                self.set(*(s for s in decision.servers if self.servers[s].is_online), health=Health.UPDATING)
                self.fewest_up &= self.up()
            elif isinstance(decision, decide.Advance):
                self.record = rollout_record.advance_step(self.record)
            elif isinstance(decision, decide.Wait):
                self.now += 1
                for server in self.servers.values():
                    if server.released and server.health in {Health.UPDATING, Health.HEALTHY}:
                        self.set(server.id, health=Health.HEALTHY, healthy_s=(server.healthy_s or 0) + 1)
            else:
                break
        return actions


def kinds(actions):
    return [type(action).__name__ for action in actions]


def test_each_stage_stays_healthy_for_its_time_before_the_next_one():
    fleet = Fleet(["1", "30%", "rest"], members(10), keep=0)
    assert kinds(fleet.play()) == ["Release", "Advance", "Release", "Advance", "Activate"]
    assert fleet.now == 20


@pytest.mark.parametrize(("auto_revert", "kind"), [(False, decide.Stop), (True, decide.Revert)])
def test_only_the_failure_of_a_released_server_counts(auto_revert, kind):
    fleet = Fleet(["2", "rest"], members(4), auto_revert=auto_revert)
    fleet.set(*fleet.first, released=True, healthy_s=1.0)
    fleet.set(fleet.record.steps[1].servers[0], health=Health.FAILED)
    assert fleet.decide().code == "healthy_time"
    fleet.set(fleet.first[1], health=Health.FAILED)
    assert isinstance(fleet.decide(), kind)
    assert f"{fleet.servers[fleet.first[1]].name} (" in fleet.decide().reason


@pytest.mark.parametrize(("health", "code"), [(Health.UPDATING, "servers"), (Health.LOST, "reconnect")])
def test_a_canary_that_never_becomes_ready_fails_at_the_deadline(health, code):
    fleet = Fleet(["1", "rest"], members(4))
    fleet.set(*fleet.first, released=True, health=health)
    assert fleet.decide(decide.DEADLINE_S).code == code
    assert isinstance(fleet.decide(decide.DEADLINE_S + 1), decide.Stop)


def test_offline_servers_delay_nothing_but_a_stage_needs_one_server():
    fleet = Fleet(["site:s1", "rest"], members(10), keep=0)
    fleet.set(*fleet.first, health=Health.OFFLINE)
    wait = fleet.decide(1e6)
    assert (wait.code, wait.hint, wait.override) == ("pilot", decide.SKIP, decide.Advance())
    fleet.set(fleet.first[0], health=Health.HEALTHY)
    assert kinds(fleet.play()) == ["Release", "Advance", "Activate"]


def test_a_pilot_whose_line_drops_is_waited_for_briefly():
    fleet = Fleet(["2", "rest"], members(4))
    fleet.set(*fleet.first, released=True, healthy_s=10.0)
    fleet.set(fleet.first[0], health=Health.OFFLINE, healthy_s=3.0)
    assert fleet.decide(60.0).code == "reconnect"
    assert fleet.decide(decide.OFFLINE_GRACE_S) == decide.Advance()


def test_after_a_retry_a_failed_server_has_time_to_recover():
    fleet = Fleet(["1", "rest"], members(4))
    fleet.record = replace(fleet.record, retried=True)
    fleet.set(*fleet.first, released=True, health=Health.FAILED)
    assert fleet.decide(59.0).code == "recovery"
    assert isinstance(fleet.decide(60.0), decide.Stop)


def test_an_unmet_precondition_blocks_every_release():
    fleet = Fleet(["1", "rest"], members(4))
    fleet.blocked = decide.Wait("freeze")
    assert fleet.play(20) == []


@given(st.integers(2, 30), st.integers(0, 40), st.booleans(), st.booleans())
def test_enough_replicas_stay_up(count, keep, by_site, per_site):
    fleet = Fleet(
        ["1", "rest"],
        members(count, sites=3),
        keep=keep,
        healthy_s=0.0,
        by_site=by_site,
        keep_per="site" if per_site else "system",
    )
    before, actions = fleet.up(), fleet.play(400)
    assert actions[-1] == decide.Activate()
    assert all(fleet.fewest_up[key] >= min(keep, replicas - 1) for key, replicas in before.items())
    released = [server for action in actions if isinstance(action, decide.Release) for server in action.servers]
    assert len(released) == len(set(released))


@pytest.mark.parametrize("policy", [{}, {"by_site": True, "keep_per": "site"}])
def test_a_fleet_too_large_to_list_is_rolled_out_too(policy):
    fleet = Fleet(["40%", "rest"], members(900, offline=30, sites=300), healthy_s=0.0, **policy)
    actions = fleet.play(40)
    assert sum(server.released for server in fleet.servers.values()) >= 340
    assert actions[-1] == decide.Activate()


def test_a_failed_replica_does_not_count_as_up():
    fleet = Fleet(["rest"], members(4), keep=2)
    fleet.set(fleet.first[3], health=Health.FAILED)
    assert set(fleet.decide().servers) == {fleet.first[0], fleet.first[3]}, "a restart cannot make it worse"


def test_a_wait_for_replicas_names_them_and_can_be_skipped():
    fleet = Fleet(["server:n0", "rest"], members(2))
    fleet.set("id-1", health=Health.FAILED)
    wait = fleet.decide()
    assert (wait.code, wait.override) == ("keep", decide.Release(("id-0",)))
    assert "web before n0 restarts: web-n1 on n1 must be ready" in wait.text
    fleet.set("id-1", health=Health.OFFLINE)
    assert fleet.decide() == decide.Release(("id-0",))


def test_a_replica_that_goes_offline_after_the_plan_is_waited_for():
    fleet = Fleet(["server:n0", "rest"], members(2, sites=1), keep_per="site")
    fleet.set("id-1", health=Health.OFFLINE)
    assert (fleet.decide().code, fleet.decide().override) == ("keep", decide.Release(("id-0",)))
    fleet.record = replace(fleet.record, last_replicas=("id-0",))
    assert fleet.decide() == decide.Release(("id-0",))


def test_a_site_that_has_begun_finishes_despite_a_pause():
    fleet = Fleet(["site:s0", "rest"], members(4), by_site=True, keep_per="site")
    fleet.set(fleet.first[0], released=True, healthy_s=1.0)
    fleet.record = rollout_record.with_state(fleet.record, State.PAUSED)
    assert kinds(fleet.play(30)) == ["Release"]


def test_in_a_window_a_pause_holds_all_servers_but_those_of_a_site_that_has_begun():
    fleet = Fleet(["rest"], members(4), by_site=True, keep_per="site", window="22:00-05:00")
    fleet.set(*fleet.servers, released=True)
    fleet.record = rollout_record.with_state(fleet.record, State.PAUSED)
    assert fleet.decide() == objects.HeldServers(everyone=True)
    fleet.set("id-0", has_started=True)
    assert fleet.decide() == objects.HeldServers(servers=("id-1", "id-3"))


@pytest.mark.parametrize(("by_site", "state"), [(False, State.PAUSED), (True, State.STOPPED)])
def test_in_a_window_only_a_paused_rollout_by_site_finishes_a_site(by_site, state):
    fleet = Fleet(["rest"], members(4), by_site=by_site, keep_per="site", window="22:00-05:00")
    fleet.set(*fleet.servers, released=True)
    fleet.set("id-0", has_started=True)
    fleet.record = rollout_record.with_state(fleet.record, state)
    assert fleet.decide() == objects.HeldServers(everyone=True)


@pytest.mark.parametrize("second_server", [{"has_started": True}, {"health": Health.OFFLINE}])
def test_in_a_window_a_pause_holds_all_servers_once_no_server_of_a_begun_site_is_due(second_server):
    fleet = Fleet(["rest"], members(4), by_site=True, keep_per="site", window="22:00-05:00")
    fleet.set(*fleet.servers, released=True)
    fleet.set("id-0", has_started=True)
    fleet.set("id-2", **second_server)
    fleet.record = rollout_record.with_state(fleet.record, State.PAUSED)
    assert fleet.decide() == objects.HeldServers(everyone=True)
