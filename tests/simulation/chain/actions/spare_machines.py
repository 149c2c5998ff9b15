"""Somebody restores a backup on a spare machine while the system runs, to test the backup or to read old keys.

Invariants:

- Only `--supersede` lets a restored server start beside a working coordinator, which then rejects writes.
- An isolated copy sends nothing to any machine but the operator's, and starts no program.
"""

from tests.simulation.chain import registry, servers
from tests.simulation.chain.actions import backups
from tests.simulation.chain.records import BrokenPromiseError
from tests.simulation.linux.kernel import KERNEL
from tests.simulation.linux.network import NETWORK, Fault

ADDRESS = "10.0.0.50"
KEY = "notes/spare"
REFUSED = 4
CALM_S = 30.0
START_S = 60.0


def _require(condition, problem):
    if not condition:
        raise BrokenPromiseError("P7", problem)


def _is_calm(world, **_arguments):
    return not world.records.disturbed(KERNEL.now - CALM_S, site="hq")


def _spare_machine(world):
    spare = servers.Server(world, "spare", "hq", ADDRESS)
    spare.machine.start_program = lambda _world, process, _command: KERNEL.fail(
        BrokenPromiseError("P7", f"the spare machine has started {process.name}")
    )
    return spare


def _restore(world, spare, *options):
    words = ("server", "restore", world.notes["backups"][-1], *backups.FROM_STDIN, "--yes", "--listen", "2s")
    return spare.tiercast(*words, "--address", ADDRESS, *options, **backups.PASSPHRASE)


def _run_until_refused(spare):
    result = spare.tiercast("server", "run")
    _require(result.status == REFUSED and "does not start" in result.errors, f"the first start: {result}")


@registry.action(weight=1, when=_is_calm, network=("connected", "unplugged"))
def restore_on_a_spare_machine(world, network):
    """The restore is refused. If the machine is unplugged during the restore, every start is refused instead."""
    rollout = world.tiercast("rollout", "-o", "json")
    is_changing = rollout.status or (rollout.json() or {}).get("state", "done") not in {"done", "aborted"}
    if is_changing or not _is_calm(world) or "rotated ca" in world.notes:
        return  # the coordinators may be restarting, or may not know the backup's CA any more
    spare = _spare_machine(world)
    cable = Fault(lambda machine: machine is spare.machine, blocks_out=True, blocks_in=True)
    if network == "connected":
        result = _restore(world, spare)
        _require(result.status == REFUSED and not spare.directory.exists(), f"the restore: {result}")
    else:
        NETWORK.faults.append(cable)
        result = _restore(world, spare)
        NETWORK.repair(cable)
        _require(result.status == 0, f"the restore without a network: {result}")
        _run_until_refused(spare)
        NETWORK.faults.append(cable)  # as in an outage of the system
        _run_until_refused(spare)
        NETWORK.repair(cable)
    spare.scrap()


@registry.action(weight=0)
def supersede_on_a_spare_machine(world):
    """Nobody switches off the old coordinators, and no other server knows the address of the restored one."""
    spare, at = servers.Server(world, "spare", "hq", ADDRESS), ("--server", f"https://{ADDRESS}:8443")
    old = ("--server", f"https://{world.servers['hq1'].machine.addresses[0]}:8443")
    result = _restore(world, spare, "--supersede")
    _require(result.status == 0, f"the restore: {result}")
    world.tiercast("kv", "put", KEY, "old", *old, must=True)
    spare.enable()
    is_serving = world.wait_for(START_S, lambda: world.tiercast("kv", "put", KEY, "new", *at).status == 0)
    _require(is_serving, "the restored server accepts no write")
    for _attempt in range(3):
        world.tiercast("kv", "put", KEY, "new", *at, must=True)
        is_accepted = world.tiercast("kv", "put", KEY, "late", *old).status == 0
        value = world.tiercast("kv", "get", KEY, *at, must=True).output.strip()
        _require(not is_accepted or value == "late", "the old coordinator still accepts writes")
        world.wait(CALM_S)
    spare.is_enabled = False
    spare.scrap()


@registry.action(weight=1)
def restore_isolated_copy(world):
    """The copy serves the backup's keys, also after a power cut, and rejects the system's document."""
    count, value = len(world.notes["backups"]), f"{KERNEL.now:.0f}"
    if world.tiercast("kv", "put", KEY, value).status:
        return
    backups.back_up(world)
    if len(world.notes["backups"]) == count:
        return
    exported = world.tiercast(
        "backup", "export", world.notes["backups"][-1], KEY, *backups.FROM_STDIN, must=True, **backups.PASSPHRASE
    )
    _require(exported.json() == {"key": f"/kv/{KEY}", "value": value}, f"the export: {exported}")
    world.tiercast("kv", "del", KEY)
    spare, at = _spare_machine(world), ("--server", f"https://{ADDRESS}:8443")
    result = _restore(world, spare, "--isolated")
    _require(result.status == 0, f"the isolated restore: {result}")
    spare.enable()
    for _boot in range(2):
        is_read = world.wait_for(START_S, lambda: world.tiercast("kv", "get", KEY, *at).output.strip() == value)
        _require(is_read, "the isolated copy does not serve the backup's keys")
        world.wait(CALM_S)
        status = world.tiercast("status", *at)
        _require(status.status == 0 and "isolated copy" in status.output, f"the copy's status: {status}")
        for words in (("apply", world.write(world.document)), ("rollback",)):
            result = world.tiercast(*words, "--yes", *at)
            _require(result.status == REFUSED and "isolated copy" in result.errors, f"a change of the copy: {result}")
        spare.power_off()
        spare.power_on()
    spare.is_enabled = False
    spare.scrap()
    _require(spare.machine.dialled == {ADDRESS}, f"the isolated copy has dialled {spare.machine.dialled}")
    _require(ADDRESS not in world.tiercast("context", "list").output, "the context has learned the copy's address")


@registry.action(weight=0, server=("hq1",))
def recover_working_member(world, server):
    """The operator stops one of several working coordinators, and `store recover` is refused there."""
    member = world.servers[server]
    has_returned = world.disturb("stop", member, 1000)
    member.stop()
    result = member.tiercast("store", "recover", "--yes")
    _require(result.status == REFUSED, f"`store recover`: {result}")
    member.enable()
    has_returned()
    world.await_coordinator()
