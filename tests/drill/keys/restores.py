"""The last part of the drill: etcd is restored from a snapshot, and the operator recovers either kind of store.

A restore loses acknowledged writes, so this part follows the checks of the other workloads and has its own client.
"""

import contextlib
import json
import os
import random
import threading

import tiercast
from tests.drill.keys import system as systems
from tests.support import conditions, outage_system
from tiercast.connection import contexts

PREFIX = "restored/"
COMMAND = "tiercast store recover"
OFFLINE = "n2"
TTL_S = 86400
REFUSED_COMMANDS = (("kv", "get", f"{PREFIX}key"), ("kv", "put", f"{PREFIX}key", "refused"), ("kv", "usage"))


def _stop(system, *servers):
    for server in servers:
        system.run("server", "stop", "--dir", str(system.world.directory(server)))
        system.world.shells.pop(server).wait()


def _start(system, rng, *servers):
    for server in rng.sample(servers, len(servers)):
        system.world.start(server)


def _without_restarts(_system, _rng, restore):
    restore()


def _before_restarts(system, rng, restore):
    restore()
    system.wait(lambda: _reports_loss(system), "`status` reports the loss before the restarts")
    servers = list(system.world.shells)
    _stop(system, *servers)
    _start(system, rng, *servers)


def _during_power_cut(system, rng, restore):
    servers = list(system.world.shells)
    system.world.cut_power(servers)
    restore()
    _start(system, rng, *servers)


RESTORES = {
    "restore etcd without restarts": _without_restarts,
    "restore etcd and restart all servers": _before_restarts,
    "restore etcd during a power cut": _during_power_cut,
}


def _reports_loss(system):
    return any(one["summary"] == "the store needs recovery" for one in system.status().get("problems", ()))


def _counts(system):
    """Return the newest write count that each coordinator has on its disk."""
    files = (system.world.directory(server) / "store" / "etcd-mark" for server in outage_system.MICS)
    return [json.loads(file.read_bytes())["point"]["index"] for file in files]


def _take_token(client):
    with client.lock(f"{PREFIX}lock", timeout=systems.PATIENCE_S) as lock:
        return lock.revision


@contextlib.contextmanager
def _watching(client):
    batches, watch = [], client.watch(PREFIX, prefix=True)
    threading.Thread(target=batches.extend, args=(watch,), daemon=True).start()
    try:
        yield batches
    finally:
        watch.close()


def _lose_writes(system, client, snapshot):
    """Write beyond a snapshot, and return the last fencing token."""
    client.put(f"{PREFIX}key", "kept", ttl=TTL_S)
    system.etcd.save_snapshot(snapshot)
    in_snapshot = max(system.wait(lambda: _counts(system), "the coordinators have saved a count")) + 2

    def is_counted():
        client.put(f"{PREFIX}key", "lost")
        return min(_counts(system)) > in_snapshot

    system.wait(is_counted, "every coordinator has seen writes that the snapshot lacks")
    return _take_token(client)


def _check_refusal(system):
    served = []

    def is_refused():
        ran = system.world.run(*REFUSED_COMMANDS[0])
        served.extend([] if ran.code else [f"the restored etcd has served the value {ran.out!r}"])
        return served or COMMAND in ran.stderr

    system.wait(is_refused, "`kv get` names the recovery")
    system.wait(lambda: _reports_loss(system), "`status` reports the loss")
    for words in (*REFUSED_COMMANDS, ("status",), ("store", "status", "--dir", str(system.world.directory("c2")))):
        system.wait(
            lambda words=words: COMMAND in (ran := system.world.run(*words)).out + ran.stderr,
            f"`{' '.join(words)}` names the recovery",
        )
    return served + ([] if system.world.run("status", "--exit-code").code else ["`status --exit-code` succeeds"])


def _recover(system, server, *options):
    """The other coordinators keep running."""
    _stop(system, server)
    directory, inside = str(system.world.directory(server)), system.world.inside
    inside[""] = inside[server]
    try:
        system.run("store", "recover", *options, "--yes", "--dir", directory)
    finally:
        inside[""] = inside[outage_system.OPERATOR]
    system.world.start(server)
    system.wait(lambda: not system.world.run("kv", "put", f"{PREFIX}recovered", server).code, "a write")


def _play_one(system, rng, client, action):
    snapshot = system.world.root / "etcd.snapshot"
    token = rng.choice(("etcd-cluster", f"new{rng.getrandbits(16)}"))
    with _watching(client) as batches:
        system.wait(lambda: batches, "the watch starts")
        before = _lose_writes(system, client, snapshot)
        _stop(system, OFFLINE)
        action(system, rng, lambda: system.etcd.restore_snapshot(snapshot, token))
        violations, count = _check_refusal(system), len(batches)
        _recover(system, rng.choice(outage_system.MICS))
        system.wait(lambda: batches[count:], "the watch continues")
        if not batches[count].reset:
            violations.append(f"a watch has continued without a reset: {batches[count]}")
    system.world.start(OFFLINE)
    system.wait(system.is_whole, "all servers are ready, including the one with old evidence")
    if (after := _take_token(client)) <= before:
        violations.append(f"the fencing token went from {before} to {after}")
    if (item := client.get(f"{PREFIX}key")) is None or item.text != "kept":
        violations.append(f"the recovered store has {item}")
    system.wait(lambda: not _reports_loss(system), "the problem ends")
    return violations


def play(system, seed):
    """Play each kind of restore once, and return the violations."""
    rng, violations = random.Random(seed), []
    os.environ[contexts.VARIABLE] = str(system.world.context_file)
    for name in rng.sample(list(RESTORES), len(RESTORES)):
        print(f"         {name}", flush=True)
        try:
            with contextlib.closing(tiercast.Client(retry=systems.PATIENCE_S)) as client:
                violations += [f"`{name}`: {one}" for one in _play_one(system, rng, client, RESTORES[name])]
        except conditions.NotReachedError as error:
            return [*violations, f"`{name}`: {error}"]
    return violations


def play_with_expiring_keys(system):
    """Recover the store from a snapshot whose keys have a TTL or a lease, and return the violations. Only one
    coordinator runs afterwards.
    """
    (server, *others), snapshot = outage_system.MICS, str(system.world.root / "expiring.snapshot")
    folder, violations = f"{PREFIX}expiring/", []

    def listing():
        return system.wait(
            lambda: system.world.run("kv", "get", folder, "--prefix", "-o", "name").out, "the keys"
        ).split()

    print("         restore keys that have a TTL", flush=True)
    lease = system.run("kv", "lease", "grant", "1d").out.strip()
    system.run("kv", "put", f"{folder}leased", "1", "--lease", lease)
    system.run("kv", "put", f"{folder}long", "1", "--ttl", "1d")
    system.run("kv", "put", f"{folder}plain", "1")
    before = listing()
    system.run("store", "snapshot", "-o", snapshot, "--dir", str(system.world.directory(server)))
    system.run("kv", "del", f"{folder}long")
    _stop(system, *others)
    _recover(system, server, "--snapshot", snapshot)
    if (after := listing()) != before:
        return [f"a restore has turned the keys {before} into {after}"]
    system.run("kv", "lease", "revoke", lease)
    if (after := listing()) != before[1:]:
        violations.append(f"the revocation of a restored lease has left the keys {after}")
    if not json.loads(system.run("kv", "get", f"{folder}long", "-o", "json").out)["items"][0]["lease"]:
        violations.append("a restored key has lost its TTL")
    return violations
