"""The head office is behind NAT and has a public name, DNS fails, and servers of private branches use DHCP."""

from tests.simulation.chain import document, registry
from tests.simulation.linux.network import NETWORK

LAN = "hq"


def _is_public(draw):
    return bool(draw.chain.public)


@registry.at_founding
def _put_behind_nat(world):
    """The branches were enrolled before the first document, so they needed the inside address until now."""
    connect(world, world.servers["hq1"])
    if world.chain.public:
        NETWORK.forget_connections(lambda machine: machine.site == "hq")
        world.wait(60.0)


def connect(world, head, is_elsewhere=False):
    """Connect the head office's machine to its router, or to a new router on another network."""
    if not world.chain.public:
        return
    if is_elsewhere:
        head.machine.addresses = [f"10.{200 + len(NETWORK.forwards)}.0.11"]
    if is_elsewhere or not NETWORK.forwards:
        world.notes["router"] = f"203.0.113.{1 + len(NETWORK.forwards)}"
    head.machine.lan = world.desk.lan = LAN
    NETWORK.forwards[world.notes["router"]] = (head.machine, head.machine.addresses[0])
    _repair_dns(world)


def _repair_dns(world):
    NETWORK.names[document.PUBLIC_NAME] = world.notes["router"]


@registry.fault(needs=_is_public, seconds=(1000, 12, 45))
def stop_dns(world, seconds):
    """The fault excuses no site. Only a new machine must wait, because it has no earlier answer."""
    if NETWORK.names.pop(document.PUBLIC_NAME, None):
        world.disturb("dns", "dns", seconds, lambda: _repair_dns(world))


@registry.action(
    weight=1,
    needs=lambda draw: any(branch.private for branch in draw.branches),
    server=registry.server,
    options=registry.options,
)
def use_dhcp(world, server, options):
    world.apply(lambda wanted: wanted["servers"][server]["interfaces"].update(lan="auto"), options)
