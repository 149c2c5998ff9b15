"""The operator relies on jobs that follow a database and on nightly runs, and looks at the machines."""

import functools
import pathlib
import signal

from tests.simulation.chain import document, programs, registry
from tests.simulation.chain.records import BrokenPromiseError
from tests.simulation.linux import launcher
from tests.simulation.linux.kernel import KERNEL

RETRIES = 1
NOTICE_S = 15.0


def _dump(world, process, _command):
    """The job, which fails if its ticket is odd."""
    ticket, server = int(process.environment["TICKET"]), process.machine.name
    starts = world.notes.setdefault("dumps", [])
    starts.append((ticket, server))
    world.tell(f"{server}: the dump for the ticket {ticket} starts")
    programs.run_check(_check_dump, world, server, starts.count((ticket, server)), ticket)
    process.handlers[signal.SIGTERM] = lambda: KERNEL.end(process, 1)
    KERNEL.after(1.0, KERNEL.end, process, ticket % 2, process=process)


def _check_dump(world, server, attempts, ticket):
    if attempts > 1 + RETRIES and not world.records.disturbances:
        raise BrokenPromiseError("P7", f"the run with the ticket {ticket} started {attempts} times on {server}")
    local = [one.run for one in programs.of(world.servers[server], "db")]
    runs = (run for run in world.records.runs if run.program == "db" and run.server == server)
    was_active = any(run.is_active and run.ended_at > KERNEL.now - 2 for run in runs)
    if local and all(run.ready_at < KERNEL.now for run in local) and not was_active:
        raise BrokenPromiseError("P7", f"the dump runs on {server}, whose database is a standby")


def _declare(wanted, site):
    for role in document.roles_like(wanted, "db", site):
        server = document.places(wanted)[role][1]
        params = {"command": [f"{document.BIN}/dump"], "follows": role, "parameters": ["ticket"]}
        params |= {"retries": RETRIES, "retry_delay": "1s"}
        if f"dump-{server}" not in wanted["roles"]:
            document.place(wanted, f"dump-{server}", server, {"type": "job", "params": params})


def _remove_dumps(world):
    def remove(wanted):
        for role in [role for role in wanted["roles"] if role.startswith("dump-")]:
            document.remove_role(wanted, role)

    world.document = document.edited(world.document, remove)


@registry.action(needs=registry.has_databases, site=registry.database_site, fails=(0, 1))
def dump_database(world, site, fails):
    """Run a job that follows the database. Every run that `jobs` shows must be in the history."""
    pathlib.Path("bin/dump").write_text("#!/bin/sh\n")
    pathlib.Path("bin/dump").chmod(0o755)
    launcher.PROGRAMS["dump"] = functools.partial(_dump, world)
    if document.edited(world.document, lambda wanted: _declare(wanted, site)) != world.document:
        world.apply(lambda wanted: _declare(wanted, site))
        world.at_end(lambda: _remove_dumps(world))
        world.wait(NOTICE_S)
    ticket = 2 * round(KERNEL.now) + fails
    world.tiercast("run", "dump-*", "--site", site, "--set", f"ticket={ticket}", "--timeout", "10s")
    listed = world.tiercast("jobs", "dump-*", "--site", site, "-o", "json")
    history = world.tiercast("jobs", "dump-*", "--site", site, "--history", "-o", "json")
    if listed.status or history.status:
        return
    stored = {(job["role"], run["id"]) for job in history.json()["jobs"] for run in job["runs"]}
    for job in listed.json()["jobs"]:
        if job["last_run"] and (job["role"], job["last_run"]["id"]) not in stored:
            raise BrokenPromiseError("P7", f"the last run of {job['role']} is missing from its history")


@registry.action(weight=1, needs=lambda draw: any(branch.jobs for branch in draw.branches), site=registry.site)
def await_nightly_report(world, site):
    """A job starts at the time that `jobs` announces, whether or not its worker process is dormant."""
    listed = world.tiercast("jobs", "report-*", "--site", site, "-o", "json")
    idle = [
        job
        for job in ([] if listed.status else listed.json()["jobs"])
        if job["next_run"] > KERNEL.wall + NOTICE_S and not programs.of(world.servers[job["server"]], "report")
    ]
    if not idle:
        return
    began = KERNEL.now
    world.skip(idle[0]["next_run"] - KERNEL.wall - NOTICE_S / 2)
    world.wait(NOTICE_S)
    is_calm = not world.records.disturbances and len(world.records.requests) == 1
    if is_calm and not any(run.role == idle[0]["role"] and run.started_at > began for run in world.records.runs):
        raise BrokenPromiseError("P7", f"{idle[0]['role']} did not start at its scheduled time")


@registry.action(weight=1, server=registry.server)
def describe_machine(world, server):
    """The facts about an offline machine are never presented as newer than the loss of its connection."""
    result = world.tiercast("describe", server, "-o", "json")
    described = {} if result.status else result.json()["server"]
    if "machine" in described and not world.servers[server].machine.is_on and not described["linked"]:
        if described["machine"]["age_s"] < 1:
            raise BrokenPromiseError("P4", f"the facts about {server}, which is off, are shown as current")
    elif described and not world.records.disturbances and described["linked"] and "machine" not in described:
        raise BrokenPromiseError("P7", f"`describe {server}` shows no facts about the machine")
