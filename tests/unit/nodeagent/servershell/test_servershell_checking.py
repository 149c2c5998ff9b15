"""What a ServerShell answers about the prepared revision, while revisions go on."""

from types import SimpleNamespace
from typing import cast

import pytest

from nodeagent.servershell import shell
from nodeagent.servershell.checks import prepare_check, prepared_checks, rehearsal
from tests.support import two_teams
from tiercast_core import names
from tiercast_core.document import expansion
from tiercast_core.propagation.child import prepared_body
from tiercast_core.propagation.protocol import objects

pytestmark = pytest.mark.anyio
FIRST = objects.RevisionPointer(1, names.Digest("1" * 64), 5)
SECOND = objects.RevisionPointer(2, names.Digest("2" * 64), 5)
PROBLEM = prepared_body.Problem("db", "port", "taken")
LAYOUT = SimpleNamespace(nodes=None)


class Machine:
    """Holds the body of the first revision."""

    def __init__(self) -> None:
        self.verifier = SimpleNamespace(holding=prepared_body.Prefetch())
        self.verifier.holding.set_revision(FIRST, held=True)
        self.admission = SimpleNamespace(name=names.ServerName("s1"))
        self.prepared_body = b"first"
        self.expanded = None


async def test_a_problem_of_one_revision_is_not_reported_for_the_next_prepared_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    machine = Machine()

    def check(*_given: object) -> tuple[prepared_body.Problem, ...]:
        machine.verifier.holding.set_revision(SECOND, held=False)
        return (PROBLEM,)

    async def rehearsed(*_given: object) -> tuple[prepared_body.Problem, ...]:
        return ()

    async def downloaded(_content: object) -> None:
        return None

    monkeypatch.setattr(prepare_check, "check_body", check)
    monkeypatch.setattr(rehearsal, "find_problems", rehearsed)
    one = SimpleNamespace(
        machine=machine,
        _catalogue={},
        _releases=SimpleNamespace(check_prepared=downloaded),
        _prepared_checks=prepared_checks.PreparedChecks(),
        _layout=LAYOUT,
        _prepares_second_schema=lambda: False,
        _env=SimpleNamespace(launcher=None),
    )
    reported = await shell.ServerShell._check_prepared(cast("shell.ServerShell", one), None)
    assert reported == prepared_body.PrepareStatus(1, FIRST.digest, "held", (PROBLEM,))


async def test_an_application_is_checked_once_while_another_one_downloads(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    checked = []

    async def run_check(_check_env: rehearsal.CheckEnv, placed: expansion.PlacedRole) -> str:
        checked.append(placed.name)
        return ""

    monkeypatch.setattr(prepare_check, "check_body", lambda *_given: ())
    monkeypatch.setattr(rehearsal, "run_check", run_check)
    teams = await two_teams.Teams().open(two_teams.source())
    check_env = cast("rehearsal.CheckEnv", SimpleNamespace(server="north-a", catalogue={}, layout=LAYOUT))
    checks, complete = prepared_checks.PreparedChecks(), prepared_body.PrepareStatus(1, FIRST.digest, "held")
    partial = prepared_body.PrepareStatus(1, FIRST.digest, "coming", (), "1 of 2 MB", {"shop": "1 of 2 MB"})
    for _ in range(2):
        assert await checks.with_problems(partial, check_env, teams.ctx.state.body, None) == partial
    assert sorted(checked) == ["north-relay", "north-signs"]
    await checks.with_problems(complete, check_env, teams.ctx.state.body, None)
    assert "north-shop" in checked
