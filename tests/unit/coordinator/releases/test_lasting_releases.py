"""A release keeps its identity and its controls until its last server has started it."""

import pytest

from coordinator.releases.rollout.actions import transaction
from coordinator.restarts import urgent_fixes
from tests.support import branches
from tests.support.branches import BROKEN, document, with_shops
from tiercast.api import base, holds
from tiercast_core.propagation.protocol import objects

pytestmark = pytest.mark.anyio
Verb = base.Verb
NIGHT = "22:00-05:00"
PILOT = {"stages": ("site:a", "rest"), "stage_s": 60.0}


@pytest.fixture
async def chain():
    opened = await branches.Chain().open()
    await opened.at_utc(11, 0)  # noon in Berlin, 20:00 in Tokyo
    return opened


def with_new_site(plain):
    plain["sites"]["e"] = plain["sites"]["b"]
    plain["servers"]["e1"] = {"interfaces": {"lan": "10.9.0.11"}}
    plain["roles"] |= {"ice": {**plain["roles"]["icb"], "order": 19}, "shope1": {"like": "shop"}}
    plain["structure"]["e"] = {"e1": ["ice", "shope1"]}


def with_signs(*servers):
    def change(plain):
        for server in servers:
            plain["roles"][f"signs{server}"] = {"type": "process", "params": {"command": ["/bin/signs"]}}
            plain["structure"][server[0]][server].append(f"signs{server}")

    return change


async def releases(chain):
    return [(one["revision"], one["state"]) for one in (await chain.view())["releases"]]


async def active_change(chain):
    return (await chain.ask(Verb.ROLLOUT, base.WaitRollout(rollout="active")))[1]["change"]


async def without_branches(chain, sites, wanted, **options):
    """Roll a release out while some branches are offline."""
    for site in sites:
        await chain.set_line(site, is_up=False)
    await chain.change(wanted, 60, stages=("rest",), stage_s=4.0, **options)
    assert chain.record.state == "done"


# --- changes that alter no existing role ------------------------------------------------------------------------------


@pytest.mark.parametrize("is_paused_first", [False, True])
async def test_a_waiting_release_can_be_paused_after_a_branch_is_added(chain, is_paused_first):
    await chain.change(document("v2"), 10, window=NIGHT, message="shop 2")
    before = await chain.view()
    if is_paused_first:
        await chain.steer("pause")
        await chain.run(2)
    await chain.change(document("v2", change=with_new_site))
    assert chain.target.restart_policy.hold.everyone == is_paused_first
    assert (await chain.steer("pause"))[0] == ""
    await chain.run(4)
    await chain.at_utc(13)
    after = await chain.view()
    assert (chain.versions(), after["id"], after["message"]) == ("v1 v1 v1 v1 v1 v1", before["id"], "shop 2")
    assert after["releases"][0]["sites"]["waiting"] == ["a", "b", "d"]
    await chain.steer("resume", revision=3)
    await chain.run(30)
    assert chain.versions() == "v1 v1 v1 v1 v2 v2"


@pytest.mark.parametrize("based_on", ["v1", "v2"])
async def test_a_new_branch_passes_a_staged_rollout_and_leaves_its_timer(chain, based_on):
    await chain.change(document("v2"), 60, **PILOT)
    await chain.change(document(based_on, change=with_new_site), 4)
    assert (chain.versions(), "e" in chain.ctx.state.document.sites) == ("v2 v2 v1 v1 v1 v1", True)
    await chain.run(40)
    assert chain.versions() == "v2 v2 v2 v2 v2 v2"


async def test_a_new_program_for_several_sites_does_not_skip_the_stages_of_the_document(chain):
    section = {"stages": ["site:a", "rest"], "stage_time": "10m"}
    await chain.change(document("v2", rollout=section), 20)
    assert (await chain.apply(document("v2", rollout=section, change=with_signs("a1", "b1"))))[0] == "conflict"
    assert (await chain.apply(document("v2", rollout=section, change=with_signs("b1"))))[0] == ""


async def test_an_abort_names_what_it_undoes_and_what_it_keeps(chain):
    await chain.change(document("v2"), 10, window=NIGHT, message="shop 2")
    await chain.change(document("v2", change=with_shops(b="fix")), 20, urgent=True, message="tax")
    note = (await chain.steer("abort", dry_run=True))[1]["forecast"]["notes"][0]
    assert note["kind"] == "undo"
    assert [word in note["message"].partition("keeps")[0] for word in ("shop 2", "tax")] == [True, False]


# --- owed releases ----------------------------------------------------------------------------------------------------


async def test_a_release_that_only_an_offline_branch_owes_can_be_paused(chain):
    await without_branches(chain, "d", document("v2"))
    await chain.change(document("v2", change=with_signs("a1")), 10)
    assert (await chain.steer("pause"))[0] == ""
    await chain.fail_over()
    await chain.set_line("d", is_up=True)
    await chain.run(30)
    assert (chain.versions(), await releases(chain)) == ("v2 v2 v2 v2 v1 v1", [(3, "paused")])
    await chain.steer("resume")
    await chain.run(30)
    assert (chain.versions(), chain.ctx.state.latest_rollout.owed) == ("v2 v2 v2 v2 v2 v2", ())


async def test_a_late_failure_halts_the_release_until_a_later_one_replaces_it(chain):
    def broken_at(*sites):
        return document("v2", change=with_shops(**dict.fromkeys(sites, BROKEN)))

    await without_branches(chain, "bd", broken_at("b", "d"))
    await chain.set_line("b", is_up=True)
    await chain.run(20)
    await chain.set_line("d", is_up=True)
    await chain.run(20)
    assert (chain.versions()[-5:], await releases(chain)) == ("v1 v1", [(3, "stopped")])
    await chain.change(document("v3"), 30)
    assert (chain.versions(), await releases(chain)) == ("v3 v3 v3 v3 v3 v3", [])


@pytest.mark.parametrize("options", [None, {"stages": ("site:a", "rest"), "stage_s": 600.0}], ids=["idle", "staged"])
async def test_a_late_failure_reverts_the_release_and_keeps_later_changes(chain, options):
    broken = with_shops(d=BROKEN)
    await without_branches(chain, "d", document("v2", change=broken), auto_revert=True)
    await chain.change(
        document("v2", change=lambda plain: (broken(plain), with_signs("a1", "b1")(plain))),
        20,
        **options or {},
    )
    await chain.set_line("d", is_up=True)
    await chain.run(60)
    assert chain.versions() == "v1 v1 v1 v1 v1 v1"
    assert "signsa1" in chain.documents[chain.agents["a1"].pointer.digest].roles


async def test_an_earlier_release_keeps_its_row_and_can_be_aborted_by_its_revision(chain):
    await chain.change(document("v2"), 10, window=NIGHT)
    await chain.change(document("v2", change=with_signs("b1")), 10, window=NIGHT)
    assert await releases(chain) == [(3, "running"), (4, "running")]
    assert (await chain.steer("abort", revision=3))[0] == ""
    await chain.at_utc(21)
    assert (chain.versions(), "signsb1" in chain.ctx.state.document.roles) == ("v1 v1 v1 v1 v1 v1", True)


async def test_an_abort_must_name_its_subject_if_the_last_change_is_complete(chain):
    await without_branches(chain, "d", document("v2"))
    await chain.change(document("v2", change=with_signs("a1")), 10)
    code, problem = await chain.steer("abort")
    assert (code, "--revision 3" in problem["hint"]) == ("conflict", True)


async def test_an_abort_must_name_a_done_release_that_an_offline_branch_owes(chain):
    await without_branches(chain, "d", document("v2"))
    assert (await chain.view())["state"] == "done"
    code, problem = await chain.steer("abort")
    assert (code, "--revision 3" in problem["hint"]) == ("conflict", True)
    await chain.run(30)
    assert chain.versions() == "v2 v2 v2 v2 v1 v1"
    assert (await chain.steer("abort", revision=3))[0] == ""
    await chain.run(30)
    assert chain.versions() == "v1 v1 v1 v1 v1 v1"


async def test_an_owed_release_does_not_hide_that_a_stopped_rollout_cannot_be_resumed(chain):
    await without_branches(chain, "d", document("v2"))
    await chain.change(document("v2", change=with_shops(a=BROKEN)), 20, stages=("1", "rest"))
    assert await releases(chain) == [(3, "running"), (4, "stopped")]
    assert (await chain.steer("resume"))[0] == "conflict"


async def test_a_freeze_names_the_offline_sites(chain):
    await chain.set_line("d", is_up=False)
    for site, unreached in (("", ["d"]), ("a", [])):
        response = await chain.ask(Verb.FREEZE, holds.Freeze(seconds=60, site=site, message="stocktaking"))
        assert response[1]["unreached"] == unreached


# --- faults that a change has not caused ------------------------------------------------------------------------------


@pytest.mark.parametrize("role", ["ica", "shopa1"], ids=["another program", "the changed program"])
async def test_a_fault_that_begins_while_a_release_waits_does_not_revert_it(chain, role):
    await chain.change(document("v2"), 10, window=NIGHT, auto_revert=True, stage_s=4.0, keep=0)
    chain.agents["a1"].failing_roles = (role,)
    await chain.run(4)
    await chain.fail_over()
    await chain.at_utc(13)
    await chain.at_utc(21)
    assert (chain.versions(), chain.record.state) == ("v2 v2 v2 v2 v2 v2", "done")


async def test_a_canary_that_was_already_failing_stops_the_release_without_a_revert(chain):
    chain.agents["a1"].failing_roles = ("shopa1",)
    await chain.run(4)
    await chain.change(document("v2"), 30, stages=("server:a1", "rest"), auto_revert=True)
    assert (chain.versions(), chain.record.state) == ("v2 v1 v1 v1 v1 v1", "stopped")


@pytest.mark.parametrize(("command", "state"), [("{address:shopa1}", "aborted"), ("alone", "done")])
async def test_a_release_answers_for_the_programs_that_depend_on_it(chain, command, state):
    def with_client(version):
        def change(plain):
            with_signs("b1")(plain)
            plain["roles"]["signsb1"]["params"]["command"].append(command)
            with_shops(a=version)(plain)

        return document(change=change)

    await chain.change(with_client("v1"), 10)
    await chain.change(with_client("v2"), 10, auto_revert=True, stage_s=20.0)
    chain.agents["b1"].failing_roles = ("signsb1",)
    await chain.run(120, tick_s=5.0)
    assert chain.record.state == state


@pytest.mark.parametrize(("version", "state"), [("fix", "done"), (BROKEN, "failed")])
async def test_a_repair_is_evaluated_by_its_own_programs(chain, version, state):
    await chain.change(document("v2"), 10, window=NIGHT)
    chain.agents["b1"].failing_roles, chain.agents["d1"].failing_roles = ("icb",), ("shopd1",)
    await chain.run(4)
    await chain.change(document("v2", change=with_shops(b=version)), urgent=True)
    assert (await active_change(chain))["state"] == "running"
    await chain.run(30)
    assert (await active_change(chain))["state"] == state


# --- urgent fixes that an offline branch owes -------------------------------------------------------------------------


async def miss_a_fix(chain, **options):
    await chain.set_line("b", is_up=False)
    await chain.change(document("fix"), 30, urgent=True, **options)
    await chain.change(document("v2"), 10, window=NIGHT)


def earlier_revisions(chain):
    return [(one.pointer.revision, one.sites) for one in chain.target.earlier_revisions]


async def test_a_branch_gets_its_urgent_fix_alone_and_the_later_releases_in_its_window(chain):
    await chain.run(4)
    await chain.set_line("b", is_up=False)
    await chain.change(document("fix"), 30, urgent=True)
    await chain.change(document("v2"), 10, window=NIGHT)
    await chain.change(document("v3"), 10, window=NIGHT)
    await chain.set_line("b", is_up=True)
    await chain.run(4)
    await chain.fail_over()
    assert (await chain.dark_sites(30), chain.versions()) == (set(), "fix fix fix fix fix fix")
    assert (chain.target.prepared, chain.record.state) == (None, "running")
    await chain.at_utc(21)
    assert chain.versions() == "v3 v3 v3 v3 fix fix"


@pytest.mark.parametrize("options", [{}, {"keep": 0}])
async def test_the_target_names_a_fix_during_a_staged_release_until_its_branch_has_started_it(chain, options):
    await miss_a_fix(chain, **options)
    response = await chain.change(document("v3"), 10, window=NIGHT, **PILOT)
    assert "postpones" not in response["plan_text"]
    assert (earlier_revisions(chain), list(urgent_fixes.open_problems(chain.ctx))) == ([(3, ("b",))], [])
    await chain.set_line("b", is_up=True)
    await chain.run(30)
    assert (chain.versions(), earlier_revisions(chain)) == ("fix fix fix fix fix fix", [])


async def test_a_branch_finishes_the_turns_of_its_fix_after_its_line_has_failed_again(chain):
    await miss_a_fix(chain)
    await chain.set_line("b", is_up=True)
    await chain.run(2)
    assert "v1" in chain.versions()
    await chain.set_line("b", is_up=False)
    assert (await chain.dark_sites(30), chain.versions()) == (set(), "fix fix fix fix fix fix")


async def test_a_new_coordinator_serves_the_document_of_an_owed_fix(chain):
    await miss_a_fix(chain)
    await chain.fail_over()
    assert chain.target.earlier_revisions[0].pointer.digest in chain.ctx.bodies


async def test_the_offer_of_a_fix_in_a_stored_target_ends(chain):
    await miss_a_fix(chain)
    (fix,) = chain.target.earlier_revisions
    txn = transaction.Transaction(chain.ctx, None)
    txn.sign_new_target(prepared=fix.pointer, early=objects.EarlyServers(servers=(chain.agents["b1"].id,)))
    await txn.commit()
    assert chain.target.prepared == fix.pointer
    await chain.fail_over()
    await chain.set_line("b", is_up=True)
    await chain.run(4)
    assert (chain.target.prepared, chain.target.early) == (None, None)
    assert (await chain.dark_sites(60), chain.versions()) == (set(), "fix fix fix fix fix fix")


async def test_a_release_of_a_new_executable_is_not_replaced_by_a_change_of_its_argument(chain):
    def with_executable(plain):
        plain["templates"]["shop"]["params"]["command"][0] = "/bin/new-shop"

    await without_branches(chain, "d", document("v1", change=with_executable))
    await chain.change(document("v2", change=with_executable), 30)
    assert (3, "running") in await releases(chain)


async def test_an_owed_release_cannot_be_aborted_while_a_staged_rollout_changes_the_same_value(chain):
    await without_branches(chain, "d", document("v2"))
    await chain.change(document("v3"), 10, **PILOT)
    code, problem = await chain.steer("abort", revision=3)
    assert (code, "cannot be undone on its own" in problem["detail"]) == ("refused", True)


async def test_a_release_that_removes_a_program_is_owed_until_the_program_returns(chain):
    await chain.change(document(change=with_signs("a1", "d1")), 10)
    await without_branches(chain, "d", document())
    await chain.change(document("v2"), 30)
    assert (4, "running") in await releases(chain)
    await chain.change(document("v2", change=with_signs("a1", "d1")), 30)
    assert (4, "running") not in await releases(chain)


async def test_a_release_that_changes_the_length_of_a_list_is_replaced_by_a_list_without_its_items(chain):
    def with_arguments(version, *arguments):
        return document(version, change=lambda plain: plain["templates"]["shop"]["params"]["command"].extend(arguments))

    await chain.change(with_arguments("v1", "eu"), 10)
    await without_branches(chain, "d", with_arguments("v2", "--debug", "eu"))
    assert (4, "running") in await releases(chain)
    await chain.change(with_arguments("v3", "eu"), 30)
    assert (4, "running") not in await releases(chain)


@pytest.mark.parametrize(("before", "after"), [((), ("--debug",)), (("--debug",), ())], ids=["longer", "shorter"])
async def test_a_later_change_of_another_item_does_not_replace_the_resizing_of_a_list(chain, before, after):
    def with_arguments(*arguments):
        return document(change=lambda plain: plain["templates"]["shop"]["params"]["command"].extend(arguments))

    await chain.change(with_arguments(*before, "eu"), 10)
    await without_branches(chain, "d", with_arguments(*after, "eu"))
    await chain.change(with_arguments(*after, "us"), 30)
    assert (4, "running") in await releases(chain)
    await chain.change(with_arguments(*before, "us"), 30)
    assert (4, "running") not in await releases(chain)
