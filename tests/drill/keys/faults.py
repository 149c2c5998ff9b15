"""The faults of the drill for keys. A fault has ended when its function returns, but the system may not have recovered.

No fault touches the shop on n1 or separates it from nginx, so a healthy instance always exists.
"""

import fcntl
import functools
import os
import pathlib
import shutil
import signal
import time

from bench import slow_disk
from bench.demo import cleanup, cluster
from tests.drill import network
from tests.drill.keys import system as systems
from tests.support import conditions, outage_system, steady_client

CUT_S = (3.0, 11.0)
SYNC_S = (0.2, 0.5, 1.0, 5.0, 1000.0)
SLOW_S = (8.0, 15.0)
WEB_PORT = 8443
SAFE_TTL_S = 10  # a lock with this TTL outlasts a planned change
REFUSED = 4  # the exit code


def _active_server(system):
    return system.wait(system.active_server, "an active coordinator")


def _choose(system, rng, kind):
    """Return a role and its server. The clients prefer the first web role, and the branch its first relay."""
    if kind == "ic":
        return "ic1", "n1"
    server = _active_server(system) if kind == "mic" else rng.choice(("c1", *outage_system.MICS))
    return f"{kind}{server[1]}", server


def _kill(system, process):
    pid = system.wait(lambda: system.find_processes().get(process), f"a process of {process}")
    os.kill(pid, signal.SIGKILL)
    system.wait(lambda: system.find_processes().get(process, pid) != pid, f"a new {process}")


def restart(kind, system, rng):
    role, _server = _choose(system, rng, kind)
    system.wait(lambda: not system.world.run("restart", role).code, f"a restart of {role}")


def restart_server(system, _rng):
    server = _active_server(system)
    system.run("server", "stop", "--dir", str(system.world.directory(server)))
    system.world.shells.pop(server).wait()
    system.world.start(server)


def kill(kind, system, rng):
    _kill(system, _choose(system, rng, kind))


def kill_shop(system, _rng):
    _kill(system, ("program", "n2"))


def kill_branch_agent(system, _rng):
    """The agent loses the acknowledgements of its programs, which keep running."""
    agent = system.world.shells.pop("n2")
    agent.kill()
    agent.wait()
    system.world.start("n2")


def restart_shop(system, _rng):
    """Unlike a kill, a planned stop first removes the shop from the lists of services."""
    system.wait(lambda: not system.world.run("restart", "shop2").code, "a restart of shop2")


def cut_power(system, _rng):
    """The active coordinator's machine loses all processes, including its member of etcd."""
    server = _active_server(system)
    system.world.cut_power([server])
    if system.etcd is not None:
        system.etcd.kill(server)
    time.sleep(CUT_S[0])
    if system.etcd is not None:
        system.etcd.start(server)
    system.world.start(server)


def replace_member(system, _rng):
    """The active coordinator's machine loses its disk. Its member of etcd is not affected."""
    server = _active_server(system)
    directory = system.world.directory(server)
    system.world.cut_power([server])
    shutil.rmtree(directory)
    join = system.wait(lambda: system.world.run("token", "create", "--server", server, "--replace").out, "a join token")
    system.wait(lambda: not system.world.run(*join.split()[1:], "--dir", str(directory)).code, f"the join of {server}")
    system.world.start(server)


def _resize(system, count):
    system.wait(lambda: not system.world.run("apply", str(system.document), "--yes").code, "the change")
    system.wait(
        lambda: sum(role.startswith("mic") for role, _ in system.find_processes()) == count, f"{count} coordinators"
    )
    system.wait(system.is_whole, "all servers are ready")


def shrink_and_grow(system, rng):
    """The cluster shrinks to c1, and grows to three coordinators again. Neither change may fail a call of a default
    client or cost it a lock. The pauses are only printed, because they depend on the load.
    """
    with system.document.with_suffix(".resizing").open("ab", buffering=0) as file:
        file.write(b"x")
        fcntl.flock(file, fcntl.LOCK_EX)  # waits for the programs' last applies
        fcntl.flock(file, fcntl.LOCK_UN)
        greeting = f"resized{rng.getrandbits(16)}"
        options = {"python": pathlib.Path(cluster.command()).with_name("python"), "token": system.add_account("steady")}
        for count, change in ((1, "shrinking"), (3, "growing")):
            system.write_document(greeting, count)
            with steady_client.running(
                system.world, outage_system.OPERATOR, systems.PATIENCE_S, ttl_s=SAFE_TTL_S, **options
            ) as client:
                _resize(system, count)
            print(f"         {change} paused the keys for {client.pause_s:.1f} s", flush=True)
        file.truncate(0)


def cut_off_coordinator(system, rng):
    server = _active_server(system)
    system.network.unplug(server)
    time.sleep(rng.uniform(*CUT_S))
    system.network.plug(server)


def _slow_down(system, rng, servers, sync_s):
    """The members of etcd, if any, keep their speed."""
    pids = [pid for server in servers for pid in cleanup.lasting_pids(system.world.directory(server))]
    with slow_disk.delayed_syncs(pids, sync_s):
        time.sleep(rng.uniform(*SLOW_S))


def slow_down_one_disk(system, rng):
    server = _active_server(system) if rng.random() < 0.7 else rng.choice(outage_system.MICS)
    _slow_down(system, rng, [server], rng.choice(SYNC_S))


def slow_down_all_disks(system, rng):
    _slow_down(system, rng, outage_system.MICS, rng.choice((0.2, 0.5, 1.0, 2.0)))


def pause_etcd(system, rng):
    """All members of etcd stall, which ends in an election."""
    if system.etcd is not None:
        system.etcd.freeze(*outage_system.MICS)
        time.sleep(rng.uniform(*CUT_S))
        system.etcd.thaw(*outage_system.MICS)


def cut_off_relays(system, rng):
    """The branch loses its line, and with it the program that runs there."""
    pairs = [(near, far) for near in systems.BRANCH for far in outage_system.MICS]
    system.network.cut([*pairs, *((far, near) for near, far in pairs)])
    time.sleep(rng.uniform(*CUT_S))
    system.network.heal()


def cut_off_web_role(system, rng):
    namespace = pathlib.Path(system.network.space(_choose(system, rng, "ws")[1])).name
    network.block_port(namespace, WEB_PORT, system.network.hosts.values())
    time.sleep(rng.uniform(*CUT_S))
    network.block_port(namespace, WEB_PORT, ())


def restore_copy(system, rng):
    """On the operator's machine, an ordinary restore is refused, and an isolated copy serves the backup's keys."""
    world, address, value = system.world, system.network.hosts[outage_system.OPERATOR], str(rng.random())
    (world.root / "passphrase").write_text("words for the archive\n", encoding="utf-8")
    archive, directory = (f"{value}.tcb", "--passphrase-file", "passphrase"), ("--dir", str(world.directory("copy")))
    system.wait(
        lambda: not world.run("kv", "put", "work/backup", value, "--ttl", "1d").code, "a write before the backup"
    )
    system.wait(lambda: not world.run("backup", "create", "-o", *archive).code, "a backup")
    restore = ("server", "restore", *archive, "--address", address, "--listen", "1s", "--yes", *directory)
    if (ran := world.run(*restore)).code != REFUSED:
        raise conditions.NotReachedError(f"a restore beside the working coordinators was not refused: {ran}")
    system.run(*restore, "--isolated")
    world.launch("copy", [*world.inside[outage_system.OPERATOR], cluster.command(), "server", "run", *directory])
    read = ("kv", "get", "work/backup", "--server", f"https://{address}:{WEB_PORT}")
    system.wait(lambda: world.run(*read).out.strip() == value, "the copy serves the backup's keys")
    system.run("server", "stop", *directory)
    world.helpers.pop().wait()
    shutil.rmtree(world.directory("copy"))


FAULTS = {
    **{
        f"{action.__name__} {noun}": functools.partial(action, kind)
        for action in (restart, kill)
        for kind, noun in (("mic", "the coordinator"), ("ic", "a relay"), ("ws", "a web role"))
    },
    "restart the coordinator's server": restart_server,
    "cut off the coordinator": cut_off_coordinator,
    "cut off the relays": cut_off_relays,
    "cut off a web role": cut_off_web_role,
    "cut the coordinator's power": cut_power,
    "kill a shop": kill_shop,
    "restart a shop": restart_shop,
}
SLOW_DISKS = {
    "slow down one disk": slow_down_one_disk,
    "slow down all disks": slow_down_all_disks,
    "pause etcd": pause_etcd,
}
"""A disk counts as slow only after several seconds, so a short drill leaves these faults out."""
PROCEDURES = {
    "restore a copy": restore_copy,
    "replace the coordinator's machine": replace_member,
    "shrink and grow the cluster": shrink_and_grow,
    "kill a branch's agent": kill_branch_agent,
}
"""The operator's procedures count as faults too. These faults take long, so a short drill leaves them out."""
