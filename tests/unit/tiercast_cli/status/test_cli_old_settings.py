"""`status` and `describe` name the sites that do not use their current settings."""

import msgspec
import pytest

from tests.support import simulated_chain, site_world
from tiercast.api import base, views
from tiercast_cli.console.output import condition_text, status_summary
from tiercast_core import names, role
from tiercast_core.propagation.protocol import messages

pytestmark = pytest.mark.anyio
V = base.Verb
BUSY = "it postpones the settings in /kv/till/: the program is busy"
REJECTED = "has rejected its current settings"


def report(chain, code, detail, old_settings=""):
    """Let a ready role at b001 report this, and return the names of the role and its server."""
    ctx = chain.mic.ctx
    server, (name, *_) = next(iter(ctx.state.document.structure["b001"].items()))
    listed = messages.RoleAck(
        name, messages.Level.READY, messages.Outcome.OK, code, detail, "healthy", old_settings=old_settings
    )
    ack = ctx.convergence.facts[chain.ids[server]].ack
    chain.tree.say(chain.ids[server], msgspec.structs.replace(ack, epoch=names.Epoch(10, 1), roles=(listed,)))
    return name, server


async def read_status(chain):
    return msgspec.convert(await chain.call(V.STATUS, base.Status()), base.StatusView)


@pytest.mark.parametrize(
    ("code", "detail", "cause"),
    [
        (role.SETTINGS_POSTPONED, BUSY, BUSY.removeprefix("it ")),
        (role.STOP_IGNORED, f"{BUSY}; it was killed", BUSY.removeprefix("it ")),
        (role.PROGRAM_PROBLEM, "the program runs with earlier values, because it has rejected revision 7", REJECTED),
        (role.PROGRAM_PROBLEM, "it reports: main rejects revision 7 of the settings in /kv/till/", REJECTED),
        (role.PROGRAM_PROBLEM, "cannot save the last good settings from /kv/till/: the disk is full", ""),
    ],
)
async def test_a_site_with_old_settings_is_listed_among_many_converged_ones(code, detail, cause, monkeypatch):
    monkeypatch.setattr(status_summary, "SITES_SHOWN", 1)
    async with simulated_chain.running(2) as chain:
        name, _ = report(chain, code, detail)
        view = await read_status(chain)
        rows = [row[:3] for row in status_summary.site_rows(view, every=False)]
        assert rows == ([("b001", "healthy", "old settings")] if cause else [])
        assert (f"b001: {name} {cause}" in status_summary.notes(view, every=False)) == bool(cause)
        chain.disconnect("b001")
        assert not any(site.old_settings for site in (await read_status(chain)).sites)


@pytest.mark.parametrize(("old_settings", "cause"), [("rejected", REJECTED), ("postponed", "reworded")])
async def test_old_settings_are_recognised_whatever_the_message_says(old_settings, cause):
    async with simulated_chain.running(1) as chain:
        name, _ = report(chain, role.PROGRAM_PROBLEM, "reworded", old_settings)
        assert f"b001: {name} {cause}" in status_summary.notes(await read_status(chain), every=False)


async def test_a_postponement_is_neither_a_problem_nor_a_deviation():
    async def summarize():
        view = await read_status(chain)
        states = [one["state"] for one in (await chain.call(V.ROLES, views.Roles()))["roles"]]
        sites = [msgspec.structs.replace(one, old_settings=msgspec.UNSET) for one in view.sites]
        return sites, view.remarked, view.problems_count, states, await chain.call(V.STATE, views.State())

    async with simulated_chain.running(1) as chain:
        before = await summarize()
        report(chain, role.SETTINGS_POSTPONED, BUSY)
        assert await summarize() == before


async def test_an_invalid_site_is_named_in_its_own_status(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    world = site_world.World()
    async with world.leader():
        await world.label()
        assert (await world.kv_apply()).exit == 0
        await world.label(site_world.COUNTRIES | {"b1": "es"})
        shown = (await world.tiercast("status", "--site", "b1")).out
        assert "b1: the site's values in till/ are invalid (see `tiercast kv readers till/`)" in shown
        assert "invalid" not in (await world.tiercast("status", "--site", "b2")).out
        assert "settings: the site's values in till/ are invalid" in (await world.tiercast("describe", "b1-a")).out


async def test_an_offline_site_is_not_shown_as_current():
    async with simulated_chain.running(1) as chain:
        chain.disconnect("b001")
        site = next(one for one in (await read_status(chain)).sites if one.site == "b001")
        assert (site.progress, condition_text.cells(site)) == ("current", ("was healthy", "was current", "offline"))
