"""The team of the signs adds a migration step with `runs_with`, and a variable sets the `count` of a pool
of workers.
"""

import functools
import pathlib
import signal

from tests.simulation.chain import document, programs, registry, teams
from tests.simulation.chain.records import BrokenPromiseError
from tests.simulation.linux import launcher
from tests.simulation.linux.kernel import KERNEL

STEP_S = 2.0
STEP_STARTS = "step starts"
"""The key of `world.notes` that holds the site, the server and the time of each start of a migration step."""
POOL = "pool"


@registry.at_founding
def install_programs(world):
    for name, start in ((teams.STEP, functools.partial(_start_step, world)), (POOL, _start_worker)):
        pathlib.Path("bin", name).touch(0o755)
        pathlib.Path("bin", name).write_text("#!/bin/sh\n")
        launcher.PROGRAMS[name] = start


def _start_step(world, process, _command):
    KERNEL.after(STEP_S, KERNEL.end, process, 0, process=process)
    if (server := world.servers.get(process.machine.name)) is not None:
        world.notes.setdefault(STEP_STARTS, []).append((server.site, server.name, KERNEL.now))
        programs.run_check(_check_placement, world, server.name)


def _check_placement(world, server):
    documents = (request.document for request in world.records.requests)
    if not any(
        one["roles"][role].get("like") == "sign" and location[1] == server
        for one in documents
        for role, location in document.places(one).items()
    ):
        raise BrokenPromiseError("P14", f"the migration step runs on {server}, which never had a sign")


def _start_worker(process, _command):
    process.handlers[signal.SIGTERM] = lambda: KERNEL.after(0.2, KERNEL.end, process, 0, process=process)


@registry.action(
    weight=3,
    needs=lambda draw: bool(teams.declared(draw.world.document)),
    often=registry.has_windows,
    release=(0, 1),
    options=registry.options,
)
def toggle_step(world, release, options):
    """Add the migration step of the signs or remove it, alone or together with a new version."""
    number = world.number

    def toggle(wanted):
        templates = wanted["templates"]
        if templates.pop(teams.STEP, None) is None:
            ready = {"done": True, "tcp": None}
            params = {"command": [f"{document.BIN}/{teams.STEP}"], "ready": ready, "start_after": []}
            templates[teams.STEP] = {"like": "sign", "runs_with": "sign", "params": params}
        wanted["variables"].update({"sign_version": str(number)} if release else {})

    if teams.declared(world.document):
        world.apply(toggle, f"--app signs --allow-removals {len(world.servers)} {options}")


@registry.action(weight=0, site=registry.site, count=(0,))
def expect_steps(world, site, count):
    """For stories: the step has started this often at a site, and no sign has started while it ran."""
    starts = [one for one in world.notes.get(STEP_STARTS, ()) if one[0] == site]
    if len(starts) != count:
        raise BrokenPromiseError("story", f"the step has started {len(starts)} times at {site}, not {count}")
    for _, server, began in starts:
        signs = (run for run in world.records.runs if (run.server, run.program) == (server, "sign"))
        if any(began - 1 <= run.started_at < began + STEP_S for run in signs):
            raise BrokenPromiseError("story", f"the sign of {server} did not wait for the step")


@registry.action(weight=1, site=registry.site, count=(2, 0, 1))
def scale_pool(world, site, count):
    def scale(wanted):
        wanted["templates"][POOL] = {"type": "process", "params": {"command": [f"{document.BIN}/{POOL}"]}}
        wanted["sites"][site].setdefault("variables", {})[POOL] = count
        if f"{POOL}-{site}" not in wanted["roles"]:
            role = {"like": POOL, "count": f"{{var:{POOL}}}"}
            document.place(wanted, f"{POOL}-{site}", next(iter(wanted["structure"][site])), role)

    if world.document["structure"].get(site):
        world.apply(scale, "" if count else "--allow-removals 2")


@registry.action(weight=0, site=registry.site, count=(0,))
def expect_pool(world, site, count):
    """For stories: this many workers run at a site."""
    running = [one.name for server in world.servers_of(site) for one in server.machine.processes.values()]
    if running.count(POOL) != count:
        raise BrokenPromiseError("story", f"{site} runs {running.count(POOL)} workers, not {count}")
