"""Health, progress and presence are independent, so a waiting release neither hides a failure nor invents one."""

import msgspec
import pytest

from coordinator.status import last_seen
from tests.support import branches
from tests.unit.coordinator.status.chain_health import metric, status_of, waiting_chain
from tiercast.api import base, views
from tiercast_cli.console import exits
from tiercast_cli.console.output import condition_text, rollouts, status_summary
from tiercast_cli.status import status as status_command
from tiercast_core.propagation import role_states
from tiercast_core.propagation.protocol import messages
from tiercast_core.propagation.protocol.messages import Level, Outcome

pytestmark = pytest.mark.anyio


async def roles_at(chain, site):
    rows = msgspec.convert((await chain.ask(base.Verb.ROLES, views.Roles(site=site)))[1], views.RolesView).roles
    return {row.role: (condition_text.role_state(row), row.health, row.progress) for row in rows}


async def test_a_branch_that_waits_for_its_window_is_healthy_and_ready():
    chain = await waiting_chain()
    view = await status_of(chain)
    assert ("a", "healthy", "scheduled", "online", "2 of 2", "") in status_summary.site_rows(view, every=False)
    assert status_summary.overall_state(view) == (
        "scheduled",
        "7/8 servers ready, 1 not installed; 6 servers with a scheduled change",
    )
    assert status_command._system_exit_code(view) is exits.Exit.TIMED_OUT
    assert await roles_at(chain, "a") == {
        "ica": ("ready", "healthy", "current"),
        "shopa1": ("ready", "healthy", "scheduled"),
        "shopa2": ("ready", "healthy", "scheduled"),
    }
    assert (await metric(chain, "roles"))["process", "ready"] == 6


async def test_a_failure_shows_while_a_release_waits_and_only_on_the_failed_role():
    chain = await waiting_chain()
    chain.agents["a1"].failing_roles = ("shopa1",)
    await chain.run(2)
    view = await status_of(chain, site="a", details=True)
    assert [(one.health, one.progress, one.presence) for one in (view.sites[0], *view.sites[0].servers)] == [
        ("failed", "scheduled", "online"),
        ("failed", "scheduled", "online"),
        ("healthy", "scheduled", "online"),
    ]
    assert status_command._system_exit_code(await status_of(chain)) is exits.Exit.FAILED
    roles = await roles_at(chain, "a")
    assert (roles["ica"], roles["shopa1"]) == (
        ("ready", "healthy", "current"),
        ("failed", "failed", "scheduled"),
    )


async def test_a_branch_that_is_not_installed_is_not_offline():
    chain = await waiting_chain()
    await chain.set_line("b", is_up=False)
    await last_seen.Watcher(chain.ctx).commit()
    await chain.fail_over()
    sites = {site.site: condition_text.cells(site) for site in (await status_of(chain)).sites}
    assert (sites["b"], sites["p00"]) == (("was healthy", "scheduled", "offline"), ("", "", "not installed"))
    closing = rollouts.closing_line((await status_of(chain)).rollout)
    assert ("2 offline, 1 not installed)" in closing, "b2 (b" in closing, "p00" in closing) == (
        True,
        True,
        False,
    )
    assert ("p00",) not in await metric(chain, "site_contact_age_seconds")
    assert await metric(chain, "servers_by_presence") == {
        ("online",): 5,
        ("offline",): 2,
        ("not_installed",): 1,
    }


async def test_servers_that_a_staged_rollout_has_not_reached_are_scheduled():
    chain = await branches.Chain().open()
    await chain.change(branches.document("v2"), 30, stages=("site:a",), stage_s=1.0)
    progress = {site.site: site.progress for site in (await status_of(chain)).sites}
    assert progress == {"a": "current", "b": "scheduled", "central": "current", "d": "scheduled"}


@pytest.mark.parametrize(
    ("level", "outcome", "serves", "health"),
    [
        (Level.ACCEPTED, Outcome.FAILED, False, "failed"),
        (Level.ACCEPTED, Outcome.FAILED, True, "degraded"),  # it has fallen back
        (Level.ACCEPTED, Outcome.OK, True, "healthy"),  # it waits for a download
        (Level.APPLIED, Outcome.OK, False, "degraded"),  # it starts
    ],
)
def test_the_health_of_a_server_is_that_of_its_worst_role(level, outcome, serves, health):
    role = messages.RoleAck("shop", level, outcome, serves=serves)
    assert role_states.server_health(messages.AckState((1, 2), "", level, outcome, (1, 1), roles=(role,))) == health
