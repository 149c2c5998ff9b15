"""Network namespaces for two branches with the same LAN addresses, each behind a router that masquerades."""

import os
import subprocess

import pytest

from bench.demo import addresses

HEAD_OFFICE = "10.92.0.1"
PLACES = {
    "hq1": addresses.ServerAddress("hq1", "hq", HEAD_OFFICE),
    "b1-a": addresses.ServerAddress("b1-a", "b1", "192.168.1.11"),
    "b1-b": addresses.ServerAddress("b1-b", "b1", "192.168.1.12"),
    "b2-a": addresses.ServerAddress("b2-a", "b2", "192.168.1.11"),
}
MASQUERADE = "table ip nat { chain out { type nat hook postrouting priority 100; oifname wan masquerade; }; }"


def inside(name):
    return ("ip", "netns", "exec", f"tcnat{os.getpid()}-{name}")


def ip(name, *lines):
    subprocess.run([*inside(name), "ip", "-batch", "-"], input="\n".join(lines), text=True, check=True)


@pytest.fixture
def network():
    """The head office has no route into the branches, so it sees only the routers' addresses."""
    spaces = {name: inside(name)[-1] for name in ("hq", "b1-router", "b1", "b2-router", "b2")}
    try:
        for name, space in spaces.items():
            subprocess.run(["ip", "netns", "add", space], check=True)
            ip(name, "link set lo up")
        ip("hq", "link add wan type bridge", f"addr add {HEAD_OFFICE}/24 dev wan", "link set wan up")
        for number, site in enumerate(("b1", "b2"), 101):
            router = f"{site}-router"
            ip(
                "hq",
                f"link add {site} type veth peer name wan netns {spaces[router]}",
                f"link set {site} master wan up",
            )
            ip(
                router,
                f"link add lan type veth peer name lan netns {spaces[site]}",
                "link set lan up",
                "link set wan up",
            )
            ip(router, f"addr add 10.92.0.{number}/24 dev wan", "addr add 192.168.1.1/24 dev lan")
            ip(
                site,
                *(f"addr add {place.address}/24 dev lan" for place in PLACES.values() if place.site == site),
            )
            ip(site, "link set lan up", "route add default via 192.168.1.1")
            subprocess.run([*inside(router), "sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward"], check=True)
            subprocess.run([*inside(router), "nft", "-f", "-"], input=MASQUERADE, text=True, check=True)
        yield
    finally:
        for space in spaces.values():
            subprocess.run(["ip", "netns", "del", space], check=False, capture_output=True)
