"""The operator sets windows for single sites and makes urgent changes, and the shops postpone restarts."""

import functools
import pathlib

from tests.simulation.chain import document, registry
from tests.simulation.chain.actions import changes
from tests.simulation.chain.promises import windows
from tests.simulation.chain.records import BrokenPromiseError
from tests.simulation.linux import launcher
from tests.simulation.linux.kernel import KERNEL
from tests.simulation.linux.network import NETWORK
from tiercast.common import limits

registry.OPTIONS += ["--urgent", "--urgent"]
WINDOWS = ("Mon-Sun 01:00-03:00", "Mon-Thu 22:00-05:00, Fri-Sun 10:00-20:00", "Sun 02:00-06:00", "")


@registry.action(weight=3, often=registry.has_windows, site=registry.site, window=WINDOWS)
def set_site_window(world, site, window):
    world.apply(lambda wanted: wanted["sites"][site].update(window=window.split(", ") if window else []))


@registry.action(
    weight=3,
    part=registry.UNDO,
    when=registry.has_changed,
    options=("--urgent", "--keep 1", "--window 22:00-05:00", "--now"),
)
def rollback_with(world, options):
    words = ("rollback", "--yes", "--wait", "none", "--allow-removals", len(world.servers), *options.split())
    changes.check_possible(changes.roll_back(world, words))


@registry.fault(weight=1, needs=lambda draw: any(branch.relays > 1 for branch in draw.branches), site=registry.site)
def divide_between_relays(world, site):
    """A firewall rule keeps the second server of a site from the first relay, so that it uses its own."""
    if f"ic-{site}b" in world.document["roles"]:
        rule = (f"{site}b", f"{site}a", limits.PORT_IC)
        NETWORK.rejected.add(rule)
        NETWORK.forget_connections(lambda machine: machine.name == rule[0])
        world.disturb("line", site, 1000, lambda: NETWORK.rejected.discard(rule))


@registry.action(needs=lambda _draw: False, site=registry.site)
def expect_an_untouched_replica(world, site):
    """For stories: a broken release must not have reached every shop of a site."""
    shops = [run for run in world.records.runs if (run.site, run.program) == (site, "shop")]
    tried = {run.role for run in shops if run.settings["version"] in world.records.broken_versions}
    if len(tried) in {0, len({run.role for run in shops})}:
        raise BrokenPromiseError("P2", f"the broken release was started by {sorted(tried)}")


@registry.action(weight=1, part=registry.UNDO, when=registry.is_waiting, server=registry.server)
def open_window_on_site(world, server):
    world.records.overrides.append((server, KERNEL.now))
    world.servers[server].tiercast("server", "open-window")


@registry.action(weight=2, site=registry.site, seconds=(20, 200))
def ring_up_sales(world, site, seconds):
    """The shops get a `restart_when` check, and those of one site are busy for a time."""
    _make_busy(world, site, seconds)


@registry.action(weight=0, server=registry.server, seconds=(200,))
def ring_up_sale_on(world, server, seconds):
    _make_busy(world, server, seconds)


def _make_busy(world, place, seconds):
    pathlib.Path("bin", "idle").touch(0o755)
    pathlib.Path("bin", "idle").write_text("#!/bin/sh\n")
    launcher.PROGRAMS["idle"] = functools.partial(_idle, world)
    check = {"exec": [f"{document.BIN}/idle"], "give_up": f"{windows.GIVE_UP_S}s"}
    world.apply(lambda wanted: wanted["templates"]["shop"]["params"].update(restart_when=check))
    world.records.sales.append((place, KERNEL.now, KERNEL.now + seconds))


def _idle(world, process, _command):
    places = {process.machine.name, world.servers[process.machine.name].site}
    is_busy = any(one in places and began <= KERNEL.now < ends for one, began, ends in world.records.sales)
    if is_busy:
        world.records.postponed.append((world.role_of(process), KERNEL.now))
    KERNEL.after(0.05, KERNEL.end, process, int(is_busy), process=process)
