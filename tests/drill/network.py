"""Builds the drill's network: a backbone, one router for each site, and one namespace for each machine.

Every branch is behind NAT and uses the same LAN addresses. The drill runs in namespaces of its own, so nothing here
has to be removed.
"""

import ctypes
import os
import pathlib
import subprocess
import sys

HEAD_OFFICE = "hq"
BACKBONE = "backbone"
_CLONE_NEWNET = 0x40000000
_NAMESPACES = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
_INIT = ["bash", "-c", '"$@"; exit', "init"]  # the first process of the namespace collects the orphans


def restart_in_own_namespaces():
    """Run this program again in namespaces that end with it, unless it already runs there."""
    if os.getppid() != 1 or os.getpid() > 100:
        os.execvp("unshare", [*_NAMESPACES, *_INIT, *sys.orig_argv])


def address(site, number):
    return f"10.0.0.{10 + number}" if site == HEAD_OFFICE else f"192.168.1.{10 + number}"


def inside(namespace):
    """The words that run a command in a namespace."""
    return ["nsenter", f"--net=/run/netns/{namespace}"]


def enter(namespace):
    """Move the calling thread into a namespace."""
    with pathlib.Path(f"/run/netns/{namespace}").open("rb") as file:
        if ctypes.CDLL(None, use_errno=True).setns(file.fileno(), _CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), f"cannot enter {namespace}")


def processes(namespace):
    return [int(word) for word in _run(["ip", "netns", "pids", namespace]).split()]


def _run(words, text=None):
    done = subprocess.run(words, input=text, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(f"{' '.join(words)}: {done.stderr.strip()}")
    return done.stdout


def _ip(namespace, *lines):
    _run(["ip", "-netns", namespace, "-batch", "-"], "\n".join(lines) + "\n")


def _create(namespace):
    _run(["ip", "netns", "add", namespace])
    _ip(namespace, "link set lo up")


def _rules(namespace, table, hook, rules):
    """Replace one table of a namespace's firewall."""
    chain = f"chain {table} {{\n type {hook};\n {rules}\n }}"
    script = f"table ip {table}\ndelete table ip {table}\ntable ip {table} {{\n {chain}\n}}\n"
    _run([*inside(namespace), "nft", "-f", "-"], script)


def add_backbone():
    _run(["mount", "--mkdir", "-t", "tmpfs", "none", "/run/netns"])
    _create(BACKBONE)
    _ip(BACKBONE, "link add wan type bridge", "link set wan up")


def add_site(site, number):
    """Add a site's router, whose namespace has the site's name. The head office must have the number 1."""
    _create(site)
    _ip(BACKBONE, f"link add {site} type veth peer name wan netns {site}", f"link set {site} master wan up")
    _ip(
        site,
        f"address add 100.64.0.{number}/24 dev wan",
        "link set wan up",
        "link add lan type bridge",
        f"address add {address(site, -9)}/24 dev lan",
        "link set lan up",
    )
    _run([*inside(site), "tee", "/proc/sys/net/ipv4/ip_forward"], "1")
    if site != HEAD_OFFICE:
        _ip(site, "route add default via 100.64.0.1")
        _rules(site, "translate", "nat hook postrouting priority 100", 'oifname "wan" masquerade')


def add_machine(name, site, number):
    _create(name)
    _ip(site, f"link add {name} type veth peer name eth0 netns {name}", f"link set {name} master lan up")
    add_address(name, site, number)


def add_address(machine, site, number):
    _ip(
        machine,
        f"address add {address(site, number)}/24 dev eth0",
        "link set eth0 up",
        f"route add default via {address(site, -9)}",
    )


def remove_address(machine):
    _ip(machine, "address flush dev eth0")


def set_line(site, state):
    """Set a branch's line to `up`, `cut`, `one-way` (nothing arrives at the branch) or `slow`."""
    rules = {"cut": 'iifname "wan" drop\n oifname "wan" drop', "one-way": 'iifname "wan" drop'}
    _rules(site, "line", "filter hook forward priority 0", rules.get(state, ""))
    rate = "128kbit" if state == "slow" else "1gbit"
    for namespace, device in ((BACKBONE, site), (site, "wan")):
        shape = ["root", "tbf", "rate", rate, "burst", "16kb", "latency", "400ms"]
        _run([*inside(namespace), "tc", "qdisc", "replace", "dev", device, *shape])


def block_line_of(site, addresses):
    """Drop what the machines with these addresses send to other sites. Without addresses, drop nothing."""
    rules = [f'ip saddr {sender} oifname "wan" drop' for sender in addresses]
    _rules(site, "machines", "filter hook forward priority 1", "\n".join(rules))


def block_port(machine, port, senders):
    """Drop what `senders` send to or from a port of the machine. Without senders, drop nothing."""
    rules = [f"ip saddr {sender} tcp {end} {port} drop" for sender in senders for end in ("dport", "sport")]
    _rules(machine, "ports", "filter hook input priority 0", "\n".join(rules))
