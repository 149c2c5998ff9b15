"""Each cell of the table in docs/reference/concurrent-changes.md is what a coordinator does."""

import pytest

from tests.support import manual, secret_world, two_teams
from tests.support.two_teams import NIGHT, settings
from tiercast.api import base, secrets

pytestmark = pytest.mark.anyio
Verb = base.Verb
SHOP_PARAMS = {"environment": {"COLOR": "{var:color}"}, "secrets": {"db": {"from": "shop", "generate": True}}}
SHOP = settings(shop={"variables": {"color": "red"}, "templates": {"shop": {"params": SHOP_PARAMS}}})
OTHER_VALUE = settings(shop={"variables": {"color": "blue"}})
NIGHTLY = {"rollout": NIGHT}
REPLACING = settings(shop={"rollout": {"replace": True}})
PIN = settings(shop={"sites": {"south": {"variables": {"shop": "1"}}}})


def new_address(site, address):
    return {"sites": {site: {"servers": {"a": address}}}}


class System:
    """Two branches to which version 2 of the shop is on its way."""

    async def start(self, *changes, edit=None, is_paused=False, **options):
        self.changes = [SHOP, *changes]
        self.teams = await two_teams.Teams(secret_world.World()).open(two_teams.source("0", "1", *self.changes))
        await self.teams.change(two_teams.source("1", "1", *self.changes), 26, at_once=True)
        self.changes += [edit] if edit else []
        await self.teams.change(two_teams.source("2", "1", *self.changes), **options)
        if is_paused:
            await self.teams.steer("pause")
        return self

    def apply(self, *changes, shop="2", signs="1", **options):
        return self.teams.apply(two_teams.source(shop, signs, *self.changes, *changes), **options)

    def north_shop(self):
        return self.teams.versions("shop").split()[0]

    def roll_back(self, **options):
        return self.teams.ask(Verb.ROLLBACK, base.Rollback(steps=-1, **options))


RELEASES = {
    "Staged": lambda: System().start(stages=("site:north", "rest"), stage_s=600.0),
    "Waiting for windows": lambda: System().start(NIGHTLY),
    "Monitored": lambda: System().start(NIGHTLY, auto_revert=True),
    "Paused": lambda: System().start(NIGHTLY, is_paused=True),
    "Unconfirmed": lambda: System().start(confirm_s=600.0),
    "Migration": lambda: System().start(edit=new_address("south", "10.7.2.9"), steps=1),
}
COMMANDS = {
    "`apply`": lambda system: system.apply(shop="3"),
    "`apply` with the setting `replace`": lambda system: system.apply(REPLACING, shop="3"),
    "`apply --replace --now`": lambda system: system.apply(shop="3", replace=True, at_once=True, steps=-1),
    "`apply --urgent` of another value": lambda system: system.apply(OTHER_VALUE, urgent=True),
    "`apply --urgent` of the same value": lambda system: system.apply(shop="3", urgent=True),
    "A site pin": lambda system: system.apply(PIN),
    "`secret rotate`": lambda system: system.teams.ask(Verb.SECRET_ROTATE, secrets.Rotate(patterns=("shop",))),
    "A new branch": lambda system: system.apply({"sites": {"west": two_teams.site(3)}}),
    "A release of another application": lambda system: system.apply(signs="2"),
    "`apply --confirm`": lambda system: system.apply(OTHER_VALUE, confirm_s=600.0),
    "A migration": lambda system: system.apply(new_address("north", "10.7.1.9"), steps=1),
    "`rollback`": lambda system: system.roll_back(),
    "`rollback --app`": lambda system: system.roll_back(application="shop"),
}


def documented_results():
    """Return the page's result for each command and each state of the release."""
    page = (manual.DOCS / "reference/concurrent-changes.md").read_text(encoding="utf-8")
    table = page[page.index("| New command") :].partition("\n\n")[0]
    header, _, *rows = ([cell.strip() for cell in line.strip("|").split("|")] for line in table.splitlines())
    return {row[0]: dict(zip(header[1:], row[1:], strict=True)) for row in rows}


async def result_of(command, system):
    teams = system.teams
    (release,), running = teams.ctx.state.unfinished_releases, system.north_shop()
    if release.is_replaceable:  # an offline branch keeps the release unfinished after an urgent change
        teams.servers["south-a"].is_online = False
    code, _ = await command(system)
    if code:
        return "rejected" if code == "conflict" else code
    await teams.run(4)
    state = teams.ctx.state
    is_in_progress = release.id in {track.in_progress.id for track in state.tracks.values() if track.in_progress}
    if release.is_replaceable and release.id in {one.id for one in state.unfinished_releases}:
        shares_restart = not is_in_progress or any(one.is_system_wide for one in state.unfinished_releases)
        return "waits" if shares_restart and system.north_shop() == running else "passes"
    return "passes" if is_in_progress else "replaces"


def test_the_table_has_a_row_for_each_command():
    assert list(documented_results()) == list(COMMANDS)


@pytest.mark.parametrize("command", COMMANDS)
async def test_a_command_has_the_documented_result_during_each_kind_of_release(command):
    results = {name: await result_of(COMMANDS[command], await start()) for name, start in RELEASES.items()}
    assert results == documented_results()[command]


@pytest.mark.parametrize("is_paused", [False, True])
async def test_a_new_branch_leaves_a_release_waiting_for_the_window_of_its_option(is_paused):
    system = await System().start(is_paused=is_paused, **NIGHT)
    teams = system.teams
    assert (await COMMANDS["A new branch"](system))[0] == ""
    await teams.run(4)
    if is_paused:
        await teams.open_windows("shop")
        await teams.steer("resume")
        await teams.run(4)
    assert teams.versions("shop") == "1 1"
    await teams.open_windows("shop")
    assert teams.versions("shop") == "2 2"
