"""Bugs that the simulation must find. Most of them were real, and planting one undoes its fix.

Each bug comes with the steps of a scenario that shows it.
"""

import pathlib

import msgspec

from coordinator.releases.artifacts import urgency
from coordinator.releases.backup import memberships
from coordinator.releases.rollout import starting
from coordinator.releases.rollout.actions import controller
from coordinator.releases.rollout.planning import strategy
from coordinator.releases.rollout.reports import running_versions
from coordinator.releases.rollout.rules import decide, policy
from coordinator.request import rollout_history
from coordinator.restarts import pending, rotations
from coordinator.runtime import server_state
from coordinator.runtime.store import recovery
from nodeagent.basedrole import fallback, follower, role_state
from nodeagent.roles import process_params
from nodeagent.roles.jobs import job_role
from nodeagent.servershell.downloads import secret_needs
from nodeagent.servershell.restarts import planning, revert_timer, running
from tiercast.api import group_states
from tiercast_core import role
from tiercast_core.document import standby, topology
from tiercast_core.hop import site_lines
from tiercast_core.propagation import expected, needs, role_states
from tiercast_core.propagation.child import freshness, object_verifier
from tiercast_core.propagation.failover import copies, electorate, placements, protection
from tiercast_core.propagation.parent import restart_permits
from tiercast_core.propagation.protocol import objects, restarts
from tiercast_core.support import service_tracker

BUGS = {}
STORIES = {}


def bug(story):
    def register(plant):
        BUGS[plant.__name__], STORIES[plant.__name__] = plant, story
        return plant

    return register


def stored(name):
    """Return the steps of a file in `stories`."""
    return (pathlib.Path(__file__).with_name("stories") / f"{name}.txt").read_text()


def replace(owner, name, replacement):
    """Replace something that exists, so that a renamed function cannot leave a bug unplanted."""
    getattr(owner, name)
    setattr(owner, name, replacement)


def returning(result):
    return lambda *_given, **_named: result


def alter(owner, name, change):
    """Pass the result of a function, followed by its arguments, through `change`."""
    original = getattr(owner, name)
    replace(owner, name, lambda *given, **named: change(original(*given, **named), *given))


# --- stages and confirmations ---------------------------------------------------------------------------------------


@bug("branch name=b1; release options='--confirm 10s'; wait seconds=3; cut_line site=b1; wait seconds=42")
def unconfirmed_change_stays():
    replace(revert_timer.RevertTimer, "deadline", None)
    replace(revert_timer.RevertTimer, "poll_expired", returning(False))


@bug(
    "branch name=b1; release options='--confirm 50s'; wait seconds=3; cut_line site=b1; wait seconds=37;"
    "kill_agent server=b1a; wait seconds=42"
)
def agent_restart_extends_the_deadline():
    begin = revert_timer.RevertTimer.__init__
    replace(revert_timer.RevertTimer, "__init__", lambda self, _target: begin(self, None))
    replace(revert_timer.RevertTimer, "resume", returning(None))


@bug("branch name=b1 servers=2 shops=2; release options='--stages 1'; wait seconds=8")
def workers_run_the_active_revision():
    replace(object_verifier.Verifier, "_choose", returning(None))


@bug("branch name=b1 servers=2 shops=2; release options='--stages 1'; wait seconds=8")
def canaries_are_expected_on_the_active_revision():
    replace(expected.ExpectedRevisions, "for_server", returning(None))


@bug(stored("revert_to_a_broken_release"))
def program_falls_back_to_an_unconfirmed_release():
    replace(follower.Follower, "_is_unconfirmed", returning(False))


@bug(stored("pause_leaves_the_stages_of_the_other_application_running"))
def pause_delays_the_other_application():
    reconcile = controller._reconcile

    async def wait_for_pauses(ctx):
        others = (one.in_progress for name, one in ctx.root.state.tracks.items() if name != ctx.track)
        return controller.POLL_S if any(one and one.is_halted for one in others) else await reconcile(ctx)

    replace(controller, "_reconcile", wait_for_pauses)


# --- standby groups -------------------------------------------------------------------------------------------------


@bug("branch name=b1 servers=2 databases=2; wipe server=b1b folder=state; wait seconds=15")
def empty_instance_becomes_active():
    replace(copies, "has_data", returning(True))
    replace(standby.Marker, "continues", returning(True))


@bug("branch name=b1 servers=2 databases=2; change_lease seconds=40; wait seconds=3")
def changed_lease_crashes_the_comparison():
    def mix(is_hot, old, new):
        msgspec.structs.replace(old, lease=new.lease)
        msgspec.structs.replace(new, lease=old.lease)
        return is_hot

    alter(process_params, "can_reload", mix)


@bug("branch name=b1 servers=2 databases=2; break_replication site=b1; wait seconds=35")
def unsynced_standby_counts_as_protection():
    def flatter(group, *_given):
        is_flattered = group.state == group_states.UNPROTECTED
        return msgspec.structs.replace(group, state=group_states.PROTECTED) if is_flattered else group

    alter(protection, "describe", flatter)


@bug(
    "chain secrets=1; branch name=b1 servers=2 databases=2; rotate site=b1 program=db options='--stages 1,rest';"
    "wait seconds=35"
)
def rotation_of_the_group_password_stalls():
    """The instances of a group enter a stage together, which would hide the bug."""
    replace(rotations, "servers_sharing_secret", returning(frozenset()))
    replace(placements, "awaits_secret", returning(False))


@bug("branch name=b1 servers=2 databases=2; cut_line site=b1; stop_server server=b1a seconds=1000; wait seconds=35")
def stopped_servers_stay_voters():
    alter(
        electorate,
        "_voters",
        lambda new, _group, _servers, participant, *_rest: tuple(
            dict.fromkeys((*participant.record.settings.voters, *new))
        ),
    )


# --- windows and keep -----------------------------------------------------------------------------------------------


@bug(
    "chain secrets=1; branch name=b1; branch name=b2 zone=Asia/Tokyo; cut_line site=b1; wait seconds=8;"
    "release options='--window 22:00-05:00'; wait_until site=b2 hour=23 seconds=80; rotate site=b2; wait seconds=8"
)
def offline_branch_loses_its_window():
    def forget_offline(changes, ctx, _listed):
        view = ctx.convergence
        online = {entry.name for server, entry in view.targets.items() if view.facts[server].links}
        return tuple(
            pending.PendingChange(owed.change, owed.servers & online) for owed in changes if owed.servers & online
        )

    alter(pending, "drop_started", forget_offline)


@bug(
    "branch name=b1 servers=2 shops=2; branch name=b2; cut_line site=b1; wait seconds=8;"
    "release options='--by site --keep 1 --stage-time 3s'; wait seconds=20"
)
def returning_branch_ignores_keep():
    alter(restarts, "conditions", lambda owed, *_given: owed if owed is not None and owed.period else None)


@bug("branch name=b1 servers=2 shops=2; release options='--stages 1,rest --stage-time 3s'; wait seconds=25; rollback")
def undo_restarts_all_replicas():
    alter(
        policy,
        "resolve",
        lambda own, kind, *_given: msgspec.structs.replace(own, keep=0) if kind in policy.UNDOS else own,
    )
    replace(restarts, "overdue_conditions", returning(None))


@bug(
    "chain artifacts=1; branch name=b1; cut_line site=b1; wait seconds=8; release options='--window 22:00-05:00';"
    "wait_until site=b1 hour=23 seconds=8; repair_line site=b1 bytes_per_s=1000; wait seconds=15;"
    "wait_until site=b1 hour=12 seconds=80"
)
def slow_download_outlasts_the_window():
    schedule = planning.schedule
    replace(planning, "schedule", lambda *given, **named: schedule(*given, **named | {"stock": None}))


@bug(
    "branch name=b1; release options='--window 22:00-05:00'; wait seconds=5; cut_line site=b1; cut_power server=b1a;"
    "wait seconds=50"
)
def agent_forgets_its_revision():
    replace(running.RevisionTracker, "restore", returning(None))


@bug("branch name=b1; branch name=b2; release options='--stages rest --stage-time 3s'; wait seconds=15")
def coordinator_ignores_keep():
    replace(decide, "_short_of", returning(None))


@bug(
    "branch name=b1 servers=2 shops=2; release_broken options='--window 22:00-05:00'; wait seconds=5;"
    "cut_line site=b1; wait seconds=8; wait_until site=b1 hour=23 seconds=100; expect_an_untouched_replica site=b1"
)
def relay_permits_every_restart():
    replace(restart_permits.RestartPermitIssuer, "decide", returning(""))


@bug(stored("offline_site_with_two_relays"))
def relay_overlooks_the_replicas_of_another_relay():
    decide_permit = restart_permits.RestartPermitIssuer.decide
    replace(
        restart_permits.RestartPermitIssuer,
        "decide",
        lambda self, server, request, *rest: decide_permit(
            self, server, msgspec.structs.replace(request, reported={}), *rest
        ),
    )


@bug(stored("fix_after_a_fallback"))
def replica_that_fell_back_counts_as_down():
    not_ready = role_states.unready_roles

    def ignore_fallbacks(ack, **named):
        roles = tuple(msgspec.structs.replace(one, serves=False) for one in ack.roles)
        return not_ready(msgspec.structs.replace(ack, roles=roles), **named)

    replace(role_states, "unready_roles", ignore_fallbacks)


@bug(stored("upgrade_waits_for_the_window"))
def upgrade_ignores_the_window():
    replace(
        planning,
        "affects",
        lambda old, new, server: topology.nodes(old, server) != topology.nodes(new, server),
    )


@bug(stored("now_with_a_reformatted_file"))
def now_has_no_effect_with_a_new_source_text():
    alter(starting, "_opens_window", lambda opens, _ctx, proposal: opens and proposal.is_unchanged)
    alter(
        policy,
        "resolve",
        lambda resolved, kind, *_given: (
            policy.Policy(respects_windows=True) if kind is policy.Kind.SOURCE else resolved
        ),
    )


@bug("branch name=b1; branch name=b2; freeze site=b1; release options=--skip-frozen; settle")
def frozen_site_restarts():
    replace(restarts, "frozen_until", returning(0.0))


# --- secrets --------------------------------------------------------------------------------------------------------


@bug(
    "chain secrets=1; branch name=b1; release_broken; wait seconds=10; rotate site=b1 options=--now; wait seconds=15;"
    "cut_line site=b1; cut_power server=b1a; wait seconds=30; expect_shops site=b1 versions=0"
)
def fallback_loses_its_secret():
    """A fallback tries the new secret first, which would hide the loss of the old one."""
    replace(fallback, "with_secrets", lambda earlier, _wanted: earlier)
    decide_needs = secret_needs.SecretFetchPlanner.decide
    replace(
        secret_needs.SecretFetchPlanner,
        "decide",
        lambda self, wanted, stored, _fallback, now: decide_needs(self, wanted, stored, (), now),
    )


@bug("chain secrets=1; branch name=b1; rotate site=b1")
def old_secrets_stay():
    alter(
        secret_needs.SecretFetchPlanner,
        "decide",
        lambda actions, *_given: msgspec.structs.replace(actions, delete=frozenset()),
    )


# --- the tree -------------------------------------------------------------------------------------------------------


@bug("chain artifacts=1; branch name=b1 jobs=1; run_jobs; release; wait seconds=16; release; wait seconds=30")
def running_job_loses_its_artifact():
    alter(
        job_role.JobRole,
        "report",
        lambda report, _self: role.Report(report.health) if report.code == role.EARLIER_RUN else report,
    )


@bug(
    "chain artifacts=1; branch name=b1; cut_line site=b1; wait seconds=8; release; release options='--confirm 30s';"
    "repair_line site=b1; slow_line site=b1; cut_line_at_next_start site=b1; wait seconds=70"
)
def revert_lacks_its_artifact():
    def omit_previous(digests, target, runs, *_site):
        previous = target.unconfirmed and target.unconfirmed.previous.digest
        return [digest for digest in digests if digest != previous or digest == runs]

    replace(running.RevisionTracker, "_missing_for_revert", returning(""))
    alter(needs, "revisions", omit_previous)


@bug(stored("power_cut_between_two_releases"))
def power_cut_starts_an_older_release():
    begin = role_state.RoleMachine.__init__
    replace(role_state.RoleMachine, "__init__", lambda self, name, good, _latest: begin(self, name, good, None))


@bug("branch name=b1 servers=3 relays=2; cut_relay_line site=b1 relay=a; expect_site_online site=b1")
def servers_stay_with_a_relay_without_a_line():
    replace(freshness.StalenessTracker, "lead_of", returning(0))


# --- restores -------------------------------------------------------------------------------------------------------


@bug("branch name=b1 private=1; release; wait seconds=8; cut_line site=b1; restore")
def restore_takes_a_late_branch_back():
    replace(objects, "is_unrecovered", returning(False))


@bug("branch name=b1 servers=2; replace_machine server=b1b; wait seconds=8; cut_line site=b1; restore")
def restore_forgets_a_replaced_server():
    async def ignore(_ctx, _held):
        return False

    replace(memberships, "_merge", ignore)


@bug(stored("adoption_with_default_stages"))
def adoption_waits_for_the_adopted_site():
    replace(strategy, "_without_adopted", lambda _ctx, _document, members: members)


@bug(
    "branch name=b1; release; wait seconds=3; cut_line site=b1 seconds=12; wait seconds=15; restore decision=overwrite;"
    "wait seconds=11; cut_line site=b1; wait seconds=8; restore place=elsewhere; be_patient"
)
def recovered_rollout_shows_an_earlier_generation():
    def oldest(ctx, revision):
        return next((one for one in ctx.state.rollouts.values() if one.version.revision == revision), None)

    replace(rollout_history, "_of_revision", oldest)


@bug(stored("restore_during_an_unconfirmed_change"))
def restore_keeps_an_unconfirmed_change():
    replace(recovery, "_confirmed_source", lambda newest, _sources: newest)


@bug(stored("backup_in_the_middle_of_a_rotation"))
def backup_from_a_rotation_cannot_be_restored():
    replace(server_state, "with_current_certificate", lambda directory, *_given: directory)


@bug(stored("transfers_share_the_bandwidth_of_a_site"))
def each_transfer_has_its_own_budget():
    wait = site_lines.SiteBudgets.wait
    replace(
        site_lines.SiteBudgets,
        "wait",
        lambda lines, site, direction, piece, *rest: wait(lines, f"{site} {piece.traffic}", direction, piece, *rest),
    )


@bug(stored("transfers_share_the_bandwidth_of_a_site"))
def urgent_artifact_shares_the_line_equally():
    async def never(*_arguments):
        return False

    replace(urgency, "is_urgent", never)


@bug(stored("status_lists_each_site_under_what_it_runs"))
def pinned_site_is_listed_under_the_newest_release():
    with_artifacts = running_versions.with_artifacts

    def with_newest(sites, uses):
        newest = max(use.runs for use in uses)
        return with_artifacts(sites, [msgspec.structs.replace(use, runs=newest) for use in uses])

    replace(running_versions, "with_artifacts", with_newest)


@bug("""
    chain seed=1
    branch name=b1 servers=2 shops=2
    wait seconds=61
    restart_while_listing server=b1b target=coordinator seconds=0
""")
def list_of_services_does_not_wait_until_it_is_known():
    replace(service_tracker.ServiceTracker, "is_pending", returning(False))
