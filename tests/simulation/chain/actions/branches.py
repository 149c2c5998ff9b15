"""The operator opens and closes branches, and replaces, stops and readdresses their servers."""

import re

from tests.simulation.chain import document, registry, shapes
from tests.simulation.chain.actions import changes
from tests.simulation.chain.records import BrokenPromiseError
from tests.simulation.linux.kernel import KERNEL

NEW_BRANCH = "b9"
STOP_S = 20.0


@registry.action(
    weight=4,
    when=lambda world, **_: NEW_BRANCH not in world.branches,
    often=registry.has_windows,
    servers=(1, 1, 2),
    private=(0, 1),
    databases=(0, 0, 2),
    options=registry.options,
    release=(0, 1),
)
def open_branch(world, servers, private, databases, options, release):
    if NEW_BRANCH not in world.branches:
        private, zone = (1, "Europe/Berlin") if world.chain.example else (private, "UTC")
        signs = int("sign" in world.document["templates"])
        branch = shapes.Branch(
            NEW_BRANCH,
            servers,
            private,
            zone=zone,
            shops=servers,
            databases=min(databases, servers),
            signs=signs,
        )
        changes.apply(world, lambda wanted: document.add_branch(wanted, branch), options, release)
        if NEW_BRANCH in world.document["sites"]:
            world.open(branch)


@registry.action(weight=0)
def plan_branch(world):
    """Add a branch whose machine is installed only at the end."""
    branch = shapes.Branch(NEW_BRANCH)
    world.apply(lambda wanted: document.add_branch(wanted, branch), must=True)
    world.at_end(lambda: world.open(branch))


@registry.action(
    weight=4,
    needs=lambda draw: len(draw.branches) > 1,
    site=registry.site,
    options=registry.options,
    expel=(0, 1, 1),
)
def close_branch(world, site, options, expel):
    """With `expel`, the operator also revokes the servers, as the manual says."""
    if len(world.document["sites"]) > 2:
        servers = list(world.document["structure"][site])
        words = f"--allow-removals {len(servers)} --strand {','.join(servers)} {options}"
        if world.apply(lambda wanted: document.remove_branch(wanted, site), words).status == 0 and expel:
            world.wait(3.0)
            for server in servers:
                _expel(world, world.servers[server])
            world.notes.setdefault("closed", []).append(site)


def close_again(world):
    """An undo may have brought a closed branch back, and its revoked servers can never connect."""
    if not (closed := world.notes.get("closed")):
        return
    rows = world.tiercast("servers", "-o", "json")
    if rows.status == 0 and any(row["site"] in closed and row["sync"] != "expelled" for row in rows.json()):
        world.apply(lambda _wanted: None, f"--replace --now --allow-removals {len(world.servers)}")


def _expel(world, server):
    """P4: a revoked server that still runs programs is no longer in the status, so the command must say so."""
    result = world.tiercast("server", "expel", server.name, "--yes", "-m", "branch closed")
    if result.status in {0, 6, 8}:
        world.disturb("expel", server)
    if result.status or re.search(r"still run|programs again", result.output + result.errors):
        return
    world.final_checks.append(lambda: [f"{run} serves, and `server expel` did not say so" for run in serving()])

    def serving():
        return [run for run in world.records.running() if run.server == server.name and run.serves(KERNEL.now)]

    if not world.wait_for(STOP_S, lambda: not serving()):
        raise BrokenPromiseError("P4", f"{serving()[0]} still serves, and `server expel` did not say so")


@registry.action(
    weight=3, part=registry.FAULT, often=registry.has_windows, server=registry.server, way=("enroll", "join")
)
def replace_machine(world, server, way):
    """A machine is lost, and a new one gets its name and its addresses."""
    old = world.servers[server]
    old.scrap()
    world.disturb("wipe", old)
    has_returned = world.disturb("power", old, 1000)
    new = world.add_machine(server, old.site, old.machine.addresses[0])
    new.machine.addresses = old.machine.addresses

    def install():
        if world.servers[server] is not new:
            return
        if world.tiercast("server", "expel", server, "--yes", "-m", "disk failure").status in {6, 8}:
            world.at_end(install)  # the head office is down, or the outcome is unknown
            return
        if way == "enroll":
            world.enroll(new)
        elif not _join(world, new):
            world.at_end(lambda: _join_at_last(world, new))
        if new.is_enabled:
            has_returned()

    install()


def _join_at_last(world, server):
    if any(one.kind == "restore" for one in world.records.accepted()):
        if _join(world, server):
            return
        world.tiercast("server", "expel", server.name, "--yes")  # a late site has reported an earlier replacement
    _join(world, server, must=True)


def _join(world, server, **how):
    if world.servers[server.name] is not server:
        return True
    if not hasattr(server, "join_words"):
        printed = world.tiercast("token", "create", "--server", server.name, "--ttl", "700h", **how)
        if printed.status:
            return False
        server.join_words = printed.output.split()
    line, *places = server.join_words[3:]
    if server.tiercast("server", "join", "-", *places, "--timeout", "5s", given=line, **how).status:
        return False
    server.enable()
    return True


@registry.action(part=registry.FAULT, server=registry.server, seconds=(2, 20, 1000))
def stop_server(world, server, seconds):
    stopped = world.servers[server]
    if stopped.is_enabled and stopped.machine.is_on:
        world.disturb("handover", stopped)
        has_stopped = world.disturb("stop", stopped, 1000)
        stopped.stop()
        has_stopped()
        world.disturb("stop", stopped, seconds, stopped.enable)


@registry.action(
    weight=1, part=registry.FAULT, server=registry.server, program=("shop", "db"), where=("desk", "server")
)
def restart(world, server, program, where):
    role = f"{program}-{server}"
    if role in world.document["structure"][world.servers[server].site][server]:
        has_ended = world.disturb("handover", world.servers[server], 1000)
        if where == "desk":
            world.tiercast("restart", role, "--timeout", "15s")
        else:
            world.servers[server].tiercast("server", "restart", role, "--timeout", "15s")
        has_ended()


@registry.action(weight=2, server=registry.server, options=registry.options)
def change_address(world, server, options):
    addresses = world.servers[server].machine.addresses
    network, _, host = addresses[-1].rpartition(".")
    addresses.append(f"{network}.{int(host) + 10}")
    world.apply(lambda wanted: wanted["servers"][server]["interfaces"].update(lan=addresses[-1]), options)
