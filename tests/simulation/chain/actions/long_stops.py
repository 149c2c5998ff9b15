"""A queue worker finishes a long job after its stop signal, because of a restart, a change or its removal."""

import copy
import pathlib
import signal

from tests.simulation.chain import document, records, registry
from tests.simulation.chain.actions import machines
from tests.simulation.linux import launcher
from tests.simulation.linux.kernel import KERNEL

JOB_S = 130.0  # longer than every limit for an ordinary stop of a server
COPIES = 2
TEMPLATES = {
    "patient": {"type": "process", "params": {"stop": {"timeout": "30m", "scope": "main"}}},
    "queue": {"like": "patient", "params": {"command": [f"{document.BIN}/queue", "{index}"]}},
}


def _require(condition, problem):
    if not condition:
        raise records.BrokenPromiseError("P7", problem)


def _start_worker(process, _command):
    """A worker is idle unless the step has given it a job."""
    process.job_s, process.is_stopping = 0.2, False

    def stop():
        if not process.is_stopping:
            process.is_stopping = True
            KERNEL.after(process.job_s, KERNEL.end, process, 0, process=process)

    process.handlers[signal.SIGTERM] = stop


def _workers(server):
    """Return the processes of the first copy."""
    running = (one for one in server.machine.processes.values() if one.name == "queue")
    return [one for one in running if one.environment["TIERCAST_ROLE"].endswith("-1")]


def _add_worker(world, server, role):
    pathlib.Path("bin", "queue").touch(0o755)
    pathlib.Path("bin", "queue").write_text("#!/bin/sh\n")
    launcher.PROGRAMS["queue"] = _start_worker

    def add(wanted):
        wanted["templates"] |= copy.deepcopy(TEMPLATES)
        document.place(wanted, role, server.name, {"like": "queue", "count": COPIES, "params": {}})

    if role not in world.document["roles"]:
        world.apply(add)
    return role in world.document["roles"] and world.wait_for(20, lambda: _workers(server))


@registry.action(weight=1, site=registry.site, cause=("restart", "change", "removal"), restarts_agent=(0, 1))
def drain_worker(world, site, cause, restarts_agent):
    """The job finishes, no second worker runs concurrently, and the server reports the wait."""
    names = list(world.document["structure"].get(site, ()))
    server, role = world.servers.get(names[-1]) if names else None, f"queue-{site}"
    if server is None or not _add_worker(world, server, role):
        return
    world.wait(3)
    if len(workers := _workers(server)) != 1:
        return
    worker, began = workers[0], KERNEL.now
    worker.job_s = JOB_S
    if cause == "restart":
        server.tiercast("server", "restart", f"{role}-1", "--timeout", "5s")
    elif cause == "change":
        environment = {"QUEUE": str(world.number)}
        world.apply(lambda wanted: wanted["roles"][role]["params"].update(environment=environment))
    else:
        world.apply(lambda wanted: document.remove_role(wanted, role))
    if not world.wait_for(20, lambda: worker.is_stopping):
        worker.job_s = 0.2  # the change waits, for example for a window
        return
    if restarts_agent and server.agent is not None:
        world.wait(10)
        machines.kill_agent(world, server.name)
    world.wait(JOB_S / 2)
    status, others = server.tiercast("server", "status", "-o", "json"), _workers(server)
    world.wait_for(JOB_S, lambda: not worker.is_alive)
    if not world.records.disturbed(began, server=server.name, only={"power", "crash", "pause", "disk", "stop"}):
        _require(worker.status == 0, f"the job of {role} was killed with status {worker.status}")
        _require(others == [worker], f"{role} ran {len(others)} times during its stop")
        _require(
            status.status or '"draining"' in status.output,
            f"{server.name} does not report the stop of {role}",
        )
