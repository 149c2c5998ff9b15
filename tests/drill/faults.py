"""Lines, power, machines and replication fail, and recover."""

import json
import signal
import time

from tests.drill import chain as chains
from tests.drill import network, record, witnesses
from tests.drill.steps import always, site_of, step

IN_FLIGHT_S = 3.0
"""A failover loses the writes that the standby has not received."""
UNNOTICED_S = 25.0
"""The manual's worst case: Redis needs 10 s to notice that replication has stopped, and Tiercast about 10 s more."""


def _note_reachability(chain):
    for name, branch in chain.branches.items():
        for server in branch.servers:
            if server in chain.off or chain.lines.get(name) in {"cut", "one-way"}:
                chain.record.unreachable.setdefault(server, time.monotonic())
            else:
                chain.record.unreachable.pop(server, None)


def _lines(chain):
    return [
        (name, state)
        for name in chain.branches
        if name not in chain.lines
        for state in ("cut", "cut", "one-way", "slow")
    ]


@step(_lines, weight=3)
def line(chain, name, state):
    network.set_line(name, state)
    chain.lines[name] = state
    _note_reachability(chain)


@step(lambda chain: [(name,) for name in chain.lines], weight=3)
def reconnect(chain, name):
    network.set_line(name, "up")
    del chain.lines[name]
    _note_reachability(chain)
    time.sleep(15)


@step(lambda chain: [(name,) for name, one in chain.branches.items() if one.relays > 1 and chain.is_calm(name)])
def cut_line_of_first_relay(chain, name):
    """The second relay keeps its line, so the branch must be online after a minute."""
    branch = chain.branches[name]
    network.block_line_of(name, [branch.addresses[branch.servers[0]]])
    time.sleep(60)
    rows = json.loads(chain.must("servers", "--site", name, "-o", "json"))
    if offline := [row["server"] for row in rows if not row["linked"]]:
        chain.record.violations.append(f"P7: {offline} are offline, although a relay of their site has a line")
    network.block_line_of(name, [])


def running_servers(chain):
    return [(server,) for branch in chain.branches.values() for server in branch.servers if server not in chain.off]


def interrupt(chain, server):
    """Record that a server is about to fail without warning."""
    writer = chain.writers[site_of(server)]
    behind = site_of(server) in chain.unreplicated or not writer.synced
    chain.record.interrupt(server, loses_writes_s=UNNOTICED_S if behind else IN_FLIGHT_S)


@step(running_servers, weight=2)
def power_cut(chain, server):
    interrupt(chain, server)
    chain.power_off(server)
    _note_reachability(chain)


@step(lambda chain: [(server,) for server in sorted(chain.off)], weight=4)
def power_on(chain, server):
    chain.power_on(server)
    expect_shop(chain, server)


def expect_shop(chain, server):
    """After a boot, the shop must come back from what the server holds, with or without a line."""
    _note_reachability(chain)
    answers = chain.clients[site_of(server)].answers
    if chain.record.starts(server) and not chains.until(lambda: answers[server], 120):
        chain.record.violations.append(f"P5: the shop on {server} did not start after the server was switched on")


@step(lambda chain: [(*server, seconds) for server in running_servers(chain) for seconds in ("5", "25")])
def pause(chain, server, seconds):
    """Freeze a machine. The manual names a paused machine as a limit of the lease."""
    interrupt(chain, server)
    period = record.Period("pause")
    chain.record.sites[site_of(server)].losses.append(period)
    chain.freeze(server)
    time.sleep(int(seconds))
    chain.send_signal(server, signal.SIGCONT)
    time.sleep(IN_FLIGHT_S)
    period.close()


def _replicating(chain):
    return [
        (name,) for name, branch in chain.branches.items() if branch.standby_order and name not in chain.unreplicated
    ]


@step(lambda chain: [(*name, seconds) for name in _replicating(chain) for seconds in ("0", "65")], weight=2)
def cut_replication(chain, name, seconds):
    """Stop the traffic between the instances of a database, while their servers still reach each other, and
    wait for `seconds`.
    """
    pair = chain.branches[name].pair
    for server in pair:
        network.block_port(server, witnesses.REDIS_PORT, [pair[other] for other in pair if other != server])
    chain.unreplicated.add(name)
    time.sleep(int(seconds))


@step(lambda chain: [(name,) for name in sorted(chain.unreplicated)])
def repair_replication(chain, name):
    for server in chain.branches[name].pair:
        network.block_port(server, witnesses.REDIS_PORT, [])
    chain.unreplicated.remove(name)


@step(always)
def reboot_head_office(chain):
    for server in chain.coordinators:
        chain.power_off(server)
    for server in chain.coordinators:
        chain.power_on(server)
    chain.wait_for_head_office()


def end_all(chain):
    for name in sorted(chain.unreplicated):
        repair_replication(chain, name)
    for name in list(chain.lines):
        reconnect(chain, name)
    for server in sorted(chain.off):
        power_on(chain, server)
