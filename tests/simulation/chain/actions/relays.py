"""One relay of a site loses its line to the head office, while the site's own network keeps working."""

from tests.simulation.chain import document, registry
from tests.simulation.chain.records import BrokenPromiseError
from tests.simulation.linux import network
from tests.simulation.linux.kernel import KERNEL
from tests.simulation.linux.network import NETWORK

MOVE_S = 45.0  # 20 s without a heartbeat, and a few attempts to find the other relay


def _has_two_relays(draw):
    return any(branch.relays > 1 for branch in draw.branches)


def _site_with_two_relays(draw):
    return draw.rng.choice([branch.name for branch in draw.branches if branch.relays > 1])


@registry.fault(
    weight=6,
    needs=_has_two_relays,
    site=_site_with_two_relays,
    relay=("a", "b"),
    seconds=(1000, 1000, 30, 70),
)
def cut_relay_line(world, site, relay, seconds):
    """P4: a site stays online while one of its relays has a line."""
    name = site + relay
    if name not in world.servers or f"ic-{name}" not in world.document["roles"]:
        return
    fault = network.Fault(
        lambda machine: machine.name == name,
        blocks_out=True,
        blocks_in=True,
        spares=lambda machine: machine.site == site,
    )
    NETWORK.faults.append(fault)
    world.disturb("line", site, seconds, lambda: NETWORK.repair(fault))
    world.notes.setdefault("relay lines", {})[world.records.disturbances[-1]] = name
    world.checks_before_healing[site] = lambda: expect_site_online(world, site)


@registry.action(
    weight=1,
    often=registry.together_with("cut_relay_line"),
    needs=_has_two_relays,
    site=_site_with_two_relays,
)
def expect_site_online(world, site):
    """If the only recent fault is the line of one relay, every server of the site must be connected."""
    if not _lacks_one_relay_only(world, site):
        return
    world.wait(max(0.0, world.records.disturbances[-1].began_at + MOVE_S - KERNEL.now))
    if not _lacks_one_relay_only(world, site):
        return
    rows = world.tiercast("servers", "--site", site, "-o", "json", must=True).json()
    if offline := [row["server"] for row in rows if not row["linked"]]:
        raise BrokenPromiseError("P4", f"{offline} count as offline, although a relay of {site} has a line")
    if world.chain.keys:
        _expect_delivery(world, site)


def _lacks_one_relay_only(world, site):
    relays = [name for name in world.document["roles"] if name.startswith(f"ic-{site}")]
    faults = [
        one for one in world.records.disturbed(KERNEL.now - MOVE_S) if one.site not in world.branches.keys() - {site}
    ]
    without_line = {world.notes.get("relay lines", {}).get(one) for one in faults}
    needs_operator = world.records.disturbed(0, only={"wipe", "image", "upgrade"})
    return len(relays) > 1 and len(without_line) == 1 and None not in without_line and not needs_operator


def _expect_delivery(world, site):
    """`kv put` must succeed, and by then every relay with an etcd port must have the value on its disk."""
    value = f"relays at {KERNEL.now:.0f}"
    world.tiercast("kv", "put", "flags/relays", value, "--timeout", "40s", must=True)  # a new leader collects for 30 s
    for server in world.servers_of(site):
        if "params" in world.document["roles"].get(f"ic-{server.name}", {}):
            stored = server.directory / "state" / f"ic-{server.name}" / "published" / "keys.log"
            if value.encode() not in stored.read_bytes():
                raise BrokenPromiseError(
                    "P4", f"`kv put` has succeeded, but the relay on {server.name} lacks the value"
                )


@registry.action(weight=2, needs=lambda draw: draw.chain.keys and _has_two_relays(draw), site=_site_with_two_relays)
def open_relay_ports(world, site):
    def edit(wanted):
        for name, role in wanted["roles"].items():
            if name.startswith(f"ic-{site}"):
                role["params"] = {"etcd_port": 2479}

    world.apply(edit, "--now")
    world.wait(5)


@registry.action(weight=0, site=registry.site)
def add_web_role_to_relay_server(world, site):
    """The relay restarts, because both roles share a worker process."""
    world.apply(lambda wanted: document.place(wanted, f"ws-{site}a", f"{site}a", {"type": "ws", "order": 2}))
