"""The operator looks after databases, machines, branches and the head office."""

import shutil
import time

from tests.drill import chain as chains
from tests.drill import changes, coordinators, faults, promises
from tests.drill.steps import always, site_of, step

NO_ROTATION = "no rotation is in progress"


def _without_standby(chain):
    names = [name for name, branch in chain.branches.items() if not branch.standby_order]
    return [(name, order) for name in names for order in ("1", "3")]


def _groups(chain):
    return [(name,) for name, branch in chain.branches.items() if branch.standby_order]


@step(_without_standby, weight=3)
def add_standby(chain, name, order):
    with changes.requested(chain) as result:
        changes.plain(chain)
        chain.branches[name].standby_order = int(order)
        result(chain.apply("--now", wait="40s"))


@step(_groups, weight=2)
def remove_standby(chain, name):
    """If the standby is the active instance, it must hand over first."""
    with changes.requested(chain) as result:
        changes.plain(chain)
        chain.branches[name].standby_order = 0
        result(chain.apply("--now", wait="40s"))


@step(lambda chain: [(name, seconds) for name in chain.branches for seconds in ("5", "10", "20")])
def change_lease(chain, name, stop_timeout_s):
    with changes.requested(chain) as result:
        changes.plain(chain)
        chain.branches[name].stop_timeout_s = int(stop_timeout_s)
        result(chain.apply("--now", wait="30s"))


@step(_groups, weight=2)
def switchover(chain, name):
    chain.run("switchover", f"{name}-db", "--yes")


@step(faults.running_servers, weight=2)
def stop_server(chain, server):
    """Shut a server down in an orderly way, which must not lose a write."""
    chain.record.interrupt(server)
    chain.run("maintenance", server, "--until", "1m", "-m", "drill")
    if chain.run("server", "stop", on=server).returncode:
        faults.interrupt(chain, server)
    chain.power_off(server)
    chain.record.unreachable.setdefault(server, time.monotonic())


def _replaceable(chain):
    """The servers of calm branches, except a server that has the only copy of a database."""
    for name, branch in chain.branches.items():
        writer = chain.writers[name]
        if chain.is_calm(name) and writer.active:
            yield from ((server,) for server in branch.servers if writer.synced or server != writer.active)
            yield from [(writer.active,)] * 2 if writer.synced else ()  # the riskiest choice


@step(lambda chain: list(_replaceable(chain)), weight=2)
def replace_machine(chain, server):
    """Lose a machine with its disk, and give its name to a new one, as the manual describes."""
    name = site_of(server)
    time.sleep(12)  # a standby that has just caught up does not count as synced yet
    faults.power_cut(chain, server)
    shutil.rmtree(chain.root / server)
    (chain.record.journals / server).unlink(missing_ok=True)
    chain.must("server", "expel", server, "--yes", "-m", "drill")
    chain.join(server)
    chain.record.unreachable.pop(server)
    chains.until(lambda: all(chain.clients[name].answers.values()) and chain.writers[name].active, 60)


@step(lambda chain: [] if "east" in chain.clients or "backup" in chain.notes else [()])
def open_branch(chain):
    chain.prepare_branch(chains.Branch("east", size=2, relays=1, standby_order=3))
    chain.notes.pop("undo", None)
    changes.plain(chain)
    if not chains.until(lambda: chain.apply("--now", "--replace", wait="40s").returncode not in changes.REJECTED, 90):
        raise chains.SetupError("the new branch was not accepted")


@step(lambda chain: [()] if "east" in chain.branches and chain.is_calm("east") else [])
def close_branch(chain):
    """Remove a branch from the document. Its programs must stop."""
    branch = chain.branches.pop("east")
    chain.notes.pop("undo", None)
    changes.plain(chain)
    options = ("--now", "--replace", "--allow-removals", "20")
    if not chains.until(lambda: chain.apply(*options, wait="40s").returncode not in changes.REJECTED, 90):
        raise chains.SetupError("the branch could not be closed")
    client = chain.clients[branch.name]
    if not chains.until(lambda: not any(client.answers.values()), 60):
        chain.record.violations.append(f"P7: the closed branch still runs {client.answers}")
    client.stopped.set()
    chain.writers[branch.name].stopped.set()


@step(always, weight=2)
def back_up(chain):
    folder = chain.root / f"backup-{time.monotonic_ns()}"
    folder.mkdir()
    (chain.root / "passphrase").write_text("the passphrase of the drill\n", encoding="utf-8")
    secret = ("--passphrase-file", "passphrase")
    chain.must("backup", "create", "-o", folder / "archive", *secret)
    chain.notes["backup"] = folder


@step(lambda chain: [("keys",), ("ca",)] if "east" not in chain.clients else [])
def rotate_keys(chain, what):
    """Replace the system's keys or its CA. If every server can be reached, the rotation must finish."""
    if chain.run("server", f"rotate-{what}", on=coordinators.active(chain)).returncode:
        return
    if "backup" in chain.notes:  # the manual asks for a new backup after a rotation
        back_up(chain)

    def progress():
        return chain.run("server", "rotation", on=coordinators.active(chain)).stdout

    if all(map(chain.is_calm, chain.branches)) and not chains.until(lambda: NO_ROTATION in progress(), 180):
        chain.record.violations.append(f"P7: the rotation does not finish: {progress()}")


@step(lambda chain: [()] if "backup" in chain.notes and len(chain.coordinators) == 1 else [], weight=2)
def restore(chain):
    """Lose the head office and restore it from the last backup. No branch may go back to what the backup holds."""
    folder, data = chain.notes["backup"], chain.root / chains.COORDINATOR
    secret = ("--passphrase-file", "passphrase")
    chain.notes.pop("undo", None)
    chain.power_off(chains.COORDINATOR)
    shutil.rmtree(data)
    chain.must("server", "restore", folder / "archive", *secret, "--listen", "40s", "--yes", on=chains.COORDINATOR)
    chain.power_on(chains.COORDINATOR)
    chain.wait_for_head_office()
    time.sleep(promises.NOTICE_S)
    for release in {branch.release for branch in chain.branches.values()}:
        chain.upload(release)
