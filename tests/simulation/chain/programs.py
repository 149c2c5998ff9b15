"""The simulated programs: a shop with replicas, a printer, a sign and a nightly report. The database is in
`database`.
"""

import functools
import pathlib
import signal
import socket

from tests.simulation.chain import document, records
from tests.simulation.linux import launcher
from tests.simulation.linux.kernel import KERNEL
from tests.simulation.linux.network import NETWORK

RELEASE_BYTES = 60_000
SHOP_START_S = (1.0, 4.0)
REPORT_S = 70.0
START_DELAYS = "start delays"
"""The key of `world.notes` that holds, by server, the least time that its shop needs to start."""
FAILURES = "failures"
"""The key of `world.notes` that says, by version, how a broken shop fails if it does not exit at once."""
ON_SHOP_START = "on shop start"
"""The key of `world.notes` that holds a function, which gets the process of each shop that starts."""


def install(world):
    starts = {
        "shop": _shop,
        "report": _report,
        "printer": _printer,
        "sign": _sign,
        **world.databases.commands(),
    }
    pathlib.Path("bin").mkdir()
    for name, start in starts.items():
        pathlib.Path("bin", name).touch(0o755)
        pathlib.Path("bin", name).write_text("#!/bin/sh\n")
        launcher.PROGRAMS[name] = functools.partial(_start, start, world)


def _start(start, world, process, command):
    """A machine that is not a server of the chain, such as a clone, decides for itself what its programs do."""
    getattr(process.machine, "start_program", start)(world, process, command)


def begin(world, process, stop_s=0.2):
    """Record the start of a program, and later its stop and its exit."""
    environment, server = process.environment, world.servers[process.machine.name]
    names = (*document.SETTINGS[process.name], "password")
    role = world.role_of(process)
    earlier = (run for run in reversed(world.records.runs) if (run.role, run.disk) == (role, server.disk))
    run = process.run = records.Run(
        role=role,
        program=process.name,
        site=server.site,
        server=server.name,
        disk=server.disk,
        settings={name: int(environment[name.upper()].split()[-1]) for name in names if name.upper() in environment},
        started_at=KERNEL.now,
        started_wall=KERNEL.wall,
        previous=next(earlier, None),
    )
    if process.name == "shop":
        run.port, run.port_server = int(environment.get("PORT", document.SHOP_PORT)), server.name
    elif "SHOP_PORT" in environment:
        run.port = int(environment["SHOP_PORT"])
        run.port_server = document.called_server(world.chain, server.name)
    if "DB" in environment:
        target, _ = NETWORK.find(process.machine, environment["DB"])
        run.database = "" if target is None else target.name

    def stop():
        if run.stopped_at > KERNEL.now and process.parent.is_alive:
            run.stopped_at, run.stopped_wall = KERNEL.now, KERNEL.wall
            world.tell(f"{server.name}: {run} is told to stop")
            run_check(world.checker.stopped, run)
        KERNEL.after(stop_s, KERNEL.end, process, 0, process=process)

    def ended():
        run.ended_at = KERNEL.now
        world.tell(f"{server.name}: {run} exits with {process.status}")

    process.handlers[signal.SIGTERM], process.at_exit["run"] = stop, ended
    world.records.runs.append(run)
    world.tell(f"{server.name}: {run} starts")
    run_check(world.checker.started, run)
    run_check(_check_release, process)
    return run


def run_check(check, *arguments):
    """Call the checker from inside a simulated process, whose code must not see the exception."""
    try:
        check(*arguments)
    except Exception as problem:  # noqa: BLE001 the simulation's main loop raises it
        KERNEL.fail(problem)


def listen(process, port):
    """Become ready."""
    listener = socket.socket()
    listener.bind((process.environment["TIERCAST_ADDRESS"], port))
    listener.listen()
    process.run.ready_at = KERNEL.now


def _shop(world, process, _command):
    run = begin(world, process)
    world.notes.get(ON_SHOP_START, lambda _process: None)(process)
    if failure := world.notes.get(FAILURES, {}).get(run.settings["version"]):
        if failure == "crashes":
            KERNEL.after(0.2, listen, process, run.port, process=process)
            KERNEL.after(3.0, KERNEL.end, process, 1, process=process)
    elif run.settings["version"] in world.records.broken_versions:
        KERNEL.after(0.5, KERNEL.end, process, 1, process=process)
    else:
        KERNEL.after(KERNEL.random.uniform(*SHOP_START_S), _open_shop, world, process, process=process)


def _open_shop(world, process):
    if KERNEL.now < process.run.started_at + world.notes.get(START_DELAYS, {}).get(process.run.server, 0.0):
        KERNEL.after(1.0, _open_shop, world, process, process=process)
    else:
        listen(process, process.run.port)


def _printer(world, process, _command):
    run = begin(world, process)
    run.is_jammed = any(
        jam.site == run.site and run.settings["driver"] <= jam.driver and KERNEL.now < jam.ended_at
        for jam in world.records.jams
    )
    if run.is_jammed:
        KERNEL.after(0.5, KERNEL.end, process, 1, process=process)
    else:
        KERNEL.after(0.3, listen, process, document.PRINTER_PORT, process=process)


def _sign(world, process, _command):
    if begin(world, process).settings["version"] in world.records.broken_versions:
        KERNEL.after(0.5, KERNEL.end, process, 1, process=process)
    else:
        KERNEL.after(1.0, listen, process, document.SIGN_PORT, process=process)


def _report(world, process, _command):
    begin(world, process)
    KERNEL.after(REPORT_S, KERNEL.end, process, 0, process=process)


def of(server, program=None):
    """Return the processes of a server's programs."""
    running = server.machine.processes.values()
    return [one for one in running if hasattr(one, "run") and program in {None, one.name}]


def check_releases(world):
    for server in world.servers.values():
        for process in of(server):
            _check_release(process)


def _check_release(process):
    if "RELEASE" in process.environment:
        path = pathlib.Path(process.environment["RELEASE"], "version")
        if not path.exists() or path.read_text() != process.environment["VERSION"]:
            raise records.BrokenPromiseError("P5", f"{process.run} runs, but its release is not on the disk")
