"""Drills with a real replicated database and a writer that records every acknowledged write. Needs root.

Odd seeds use a branch of two servers, and even seeds a branch of three. Each drill starts from one active instance and
one synced standby, and returns its writer.
"""

import collections
import contextlib
import functools
import os
import pathlib
import signal
import subprocess
import time

from tests.released import releases
from tests.simulation import standby_runs
from tests.soak import rounds
from tests.support import conditions, released_program, standby_site
from tests.support.standby_site import HEAD_OFFICE, Site, Writer

OFFLINE_S = 35.0
"""More than two leases."""
LAST_WRITES = 3
"""The writes that asynchronous replication may lose when a server loses its power."""
ROLLOUT_FAILED = 5
"""The exit code of `apply`."""
SEEDS_PER_ROUND = 500


def role_on(site: Site, server: str) -> str:
    return next(role for role, place in site.places.items() if place == server)


def processes(site: Site, server: str) -> dict[int, tuple[str, bytes]]:
    """Return the name and the command line of each process in the server's network."""
    namespace, found = pathlib.Path(site.network.space(server)).name, {}
    for pid in subprocess.run(
        ["ip", "netns", "pids", namespace], capture_output=True, text=True, check=True
    ).stdout.split():
        with contextlib.suppress(OSError):
            folder = pathlib.Path("/proc", pid)
            found[int(pid)] = (
                (folder / "comm").read_text(encoding="utf-8").strip(),
                (folder / "cmdline").read_bytes(),
            )
    return found


def agent_processes(site: Site, server: str) -> list[int]:
    workers = [pid for pid, (_name, words) in processes(site, server).items() if b"\0nodeagent\0node\0" in words]
    return [site.world.shells[server].pid, *workers]


def _database_processes(site: Site, server: str) -> list[int]:
    return [pid for pid, (name, _words) in processes(site, server).items() if name == site.database.process]


def kill_database(site: Site, server: str) -> None:
    for pid in _database_processes(site, server):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def cut_power(site: Site, server: str) -> None:
    """The other servers get no notice, as they would from the kernel of a machine that keeps running."""
    site.network.unplug(server)
    site.world.cut_power([server])
    kill_database(site, server)


def restore_power(site: Site, server: str) -> None:
    site.network.plug(server)
    site.world.start(server)


def check(writer: Writer, servers: list[str], may_lose: int = 0) -> Writer:
    assert writer.servers == servers, f"writes were acknowledged by {writer.servers}, not by {servers}"
    assert (lost := writer.lost()) <= may_lose, f"{lost} of {len(writer.acknowledged)} acknowledged writes are lost"
    return writer


def line_down(site: Site, active: str, _standby: str) -> Writer:
    with Writer(site) as writer:
        site.network.unplug(HEAD_OFFICE)
        time.sleep(OFFLINE_S)
        writer.wait_for(active)
    site.network.plug(HEAD_OFFICE)
    return check(writer, [active])


def line_back(site: Site, active: str, _standby: str) -> Writer:
    site.network.unplug(HEAD_OFFICE)
    time.sleep(10.0)
    with Writer(site) as writer:
        site.network.plug(HEAD_OFFICE)
        site.settle()
        writer.wait_for(active)
    return check(writer, [active])


def server_dies(site: Site, active: str, standby: str) -> Writer:
    """The drill unplugs the server before it kills the database, which accepts local writes in between."""
    with Writer(site) as writer:
        before = len(writer.acknowledged)
        cut_power(site, active)
        writer.wait_for(standby)
    restore_power(site, active)
    unplugged = sum(one[2] == active for one in writer.acknowledged[before:])
    return check(writer, [active, standby], unplugged + LAST_WRITES)


def server_is_isolated(site: Site, active: str, standby: str) -> Writer:
    """The isolated instance acknowledges its own machine's writes until its lease ends, and those are lost."""
    with Writer(site) as writer:
        before = len(writer.acknowledged)
        site.network.unplug(active)
        writer.wait_for(standby)
    site.network.plug(active)
    isolated = sum(one[2] == active for one in writer.acknowledged[before:])
    return check(writer, [active, standby], isolated + LAST_WRITES)


def _adopted(site: Site, standby: str) -> None:
    site.network.plug(HEAD_OFFICE)

    def is_recorded() -> bool:
        events = site.world.run("events", "--since", "10m", "--on", standby, "-o", "json").out
        return f"fencing number {site.describe().get('fence')})" in events

    conditions.until(
        lambda: {"role": role_on(site, standby), "server": standby, "does": "active"} in site.describe()["instances"],
        "adoption",
    )
    conditions.until(is_recorded, "the coordinator records the site's decision")


def server_dies_offline(site: Site, active: str, standby: str) -> Writer:
    site.network.unplug(HEAD_OFFICE)
    writer = server_dies(site, active, standby)
    conditions.until(lambda: site.consumer_uses(standby), "the consumer learns the new address", 15.0)
    _adopted(site, standby)
    return writer


def server_is_isolated_offline(site: Site, active: str, standby: str) -> Writer:
    site.network.unplug(HEAD_OFFICE)
    writer = server_is_isolated(site, active, standby)
    _adopted(site, standby)
    return writer


def promotion_offline(site: Site, active: str, standby: str) -> Writer:
    """The gap is counted from the start of the command, because the administrator decides when that is."""
    site.network.unplug(HEAD_OFFICE)
    with Writer(site) as writer:
        cut_power(site, active)
        time.sleep(OFFLINE_S)
        assert writer.servers == [active], "one server of two has taken over without the coordinator"
        writer.counted_from = time.monotonic()
        ran = site.run(
            "server", "promote", role_on(site, standby), "--yes", "--dir", str(site.world.directory(standby))
        )
        assert "two instances can be active" in ran.stderr
        writer.wait_for(standby)
        restore_power(site, active)
        _adopted(site, standby)
    return check(writer, [active, standby], LAST_WRITES)


def switchover(site: Site, active: str, standby: str) -> Writer:
    with Writer(site) as writer:
        site.run("switchover", "db", "--yes")
        writer.wait_for(standby)
    return check(writer, [active, standby])


def failing_canary(site: Site, active: str, _standby: str) -> Writer:
    """A staged rollout tries the change on the standby, and reverts it without touching the active instance."""
    params, running = site.template["params"], _database_processes(site, active)
    params["pre_start"] = ["false"]
    document = site.document()
    del params["pre_start"]
    with Writer(site) as writer:
        ran = site.world.run("apply", document, "--yes", "--stages", "1,rest", "--auto-revert")
        assert ran.code == ROLLOUT_FAILED, ran
        site.settle()
        writer.wait_for(active)
    assert min(running) in _database_processes(site, active), "the active instance was restarted"
    return check(writer, [active])


def crash_after_switchover(site: Site, active: str, standby: str) -> Writer:
    """The standby takes over from the crashed program, and the earlier request does not switch back."""
    switchover(site, active, standby)
    site.settle()
    with Writer(site) as writer:
        kill_database(site, standby)
        writer.wait_for(active)
        site.settle()
        time.sleep(5.0)
    return check(writer, [standby, active], LAST_WRITES)


def paused_agent(site: Site, active: str, standby: str) -> Writer:
    with Writer(site) as writer, conditions.frozen(*agent_processes(site, active)):
        writer.wait_for(standby)
        time.sleep(3.0)
    return check(writer, [active, standby], LAST_WRITES)


def only_the_standby_returns(site: Site, active: str, standby: str) -> Writer:
    with Writer(site) as writer:
        for server in (active, standby):
            cut_power(site, server)
        site.world.cut_power([HEAD_OFFICE])
        site.world.start(HEAD_OFFICE)
        restore_power(site, standby)
        writer.wait_for(standby)
    restore_power(site, active)
    return check(writer, [active, standby], LAST_WRITES)


def forced_switchover(site: Site, active: str, standby: str) -> Writer:
    """The standby has fallen behind, so only an administrator lets it take over."""
    cut_power(site, standby)
    time.sleep(20.0)
    with Writer(site) as writer:
        cut_power(site, active)
        restore_power(site, standby)
        time.sleep(OFFLINE_S)
        assert writer.servers == [active], "a standby that was behind has taken over"
        writer.counted_from = time.monotonic()
        ran = site.run("switchover", "db", "--to", role_on(site, standby), "--force", "--yes")
        assert "is not known to be synced" in ran.stderr
        writer.wait_for(standby)
    restore_power(site, active)
    return check(writer, [active, standby], len(writer.acknowledged))


def _free_server(site: Site) -> str:
    return next(server for server in site.servers if server not in site.places.values())


def standby_moves(site: Site, active: str, standby: str) -> Writer:
    site.places[role_on(site, standby)] = _free_server(site)
    with Writer(site) as writer:
        site.run("apply", site.document(), "--yes")
        writer.wait_for(active)
    return check(writer, [active])


def move_without_replication(site: Site, active: str, _standby: str) -> Writer:
    """Only the database's own connection fails. The migration stops, and completes after the repair."""
    target = _free_server(site)
    site.places[role_on(site, active)] = target
    rule = [*site.world.inside[target], "ip", "rule"]
    selector = ["to", site.hosts[active], "dport", str(site.database.port), "blackhole"]
    back = [*site.world.inside[active], "ip", "rule"]
    back_selector = ["to", site.hosts[target], "sport", str(site.database.port), "blackhole"]
    with Writer(site) as writer:
        site.run("apply", site.document(), "--yes", "--step", "1")
        conditions.until(
            lambda: sum(one["does"] == "synced" for one in site.describe()["instances"]) == 2,
            "the new standby is synced",
        )
        subprocess.run([*rule, "add", *selector], check=True)
        subprocess.run([*back, "add", *back_selector], check=True)
        site.run("migration", "resume")
        conditions.until(lambda: site.describe().get("failure"), "the handover is abandoned")
        writer.wait_for(active)
        conditions.until(
            lambda: '"stopped"' in site.world.run("migration", "-o", "json").out, "the migration stops", 20.0
        )
        subprocess.run([*rule, "del", *selector], check=True)
        subprocess.run([*back, "del", *back_selector], check=True)
        site.run("migration", "resume")
        writer.wait_for(target)
    return check(writer, [active, target])


def active_server_is_stranded(site: Site, active: str, _standby: str) -> Writer:
    """`--strand` for an unrelated change does not declare the server dead. No lease can end, so nothing takes over.

    The head office keeps its new address and the group keeps `lease: 0s`, so this drill comes last.
    """
    site.template["params"]["lease"] = "0s"
    site.run("apply", site.document(), "--yes", "--wait", "all")
    site.settle(site_votes=False)
    address = f"{site.hosts[HEAD_OFFICE].rpartition('.')[0]}.200"
    subprocess.run([*site.world.inside[HEAD_OFFICE], "ip", "addr", "add", f"{address}/24", "dev", "wire"], check=True)
    site.hosts[HEAD_OFFICE] = address
    with Writer(site) as writer:
        site.network.unplug(active)
        conditions.until(lambda: "1 offline" in site.world.run("status").out, "the coordinator misses the server")
        ran = site.run("apply", site.document(), "--yes", "--strand", active)
        assert "steps" in ran.out + ran.stderr, "the change was not a migration, so --strand had no effect"
        time.sleep(OFFLINE_S)
        writer.wait_for(active)
        site.network.plug(active)
        site.settle(site_votes=False)
        writer.wait_for(active)
    return check(writer, [active])


DRILLS = {
    2: (line_down, line_back, switchover, failing_canary, server_dies, server_is_isolated, promotion_offline,
    crash_after_switchover, forced_switchover, active_server_is_stranded),
    3: (server_dies_offline, server_is_isolated_offline, paused_agent, only_the_standby_returns, standby_moves,
    move_without_replication),
}  # fmt: skip


def play(database: standby_site.Database, seed: int, _directory: pathlib.Path) -> rounds.Round:
    servers, counts, violations = 2 if seed % 2 else 3, {}, []
    with Site(database, servers) as site:
        for drill in DRILLS[servers]:
            try:
                writer = drill(site, *site.settle())
            except AssertionError as violation:
                violations.append(f"{drill.__name__}: {violation}\n{site.world.log_ends(10)}")
                break
            counts[rounds.TIME + drill.__name__.replace("_", " ")] = writer.longest_gap_s
            counts["acknowledged writes"] = counts.get("acknowledged writes", 0) + len(writer.acknowledged)
    return rounds.Round(seed, 0.0, counts, tuple(violations))


def upgrade(seed: int, directory: pathlib.Path) -> rounds.Round:
    """Upgrade a running group of the previous release, switching over at every stage, and go back."""
    release = released_program.install(directory, releases.PREVIOUS.commit)
    stages = [(name, None) for name in ((HEAD_OFFICE, "n1", "n2") if seed % 2 else ("n2", "n1", HEAD_OFFICE))]
    with Site(standby_site.REDIS, 2, lease_s=30, release=release) as site, Writer(site) as writer:
        turns = ["n1"]
        for number, (server, program) in enumerate([*stages, (HEAD_OFFICE, release), (HEAD_OFFICE, None)], 1):
            site.install(server, program)
            time.sleep(10.0)
            active, standby = site.settle()
            assert active == turns[-1], f"the active instance has changed at stage {number}"
            site.run("switchover", "db", "--yes")
            writer.wait_for(standby)
            site.settle()
            turns.append(standby)
        check(writer, turns)
    return rounds.Round(seed, 0.0, {"acknowledged writes": len(writer.acknowledged)})


def simulate(seed: int, _directory: pathlib.Path) -> rounds.Round:
    counts, violations, began = collections.Counter(), [], time.process_time()
    for one in range((seed - 1) * SEEDS_PER_ROUND, seed * SEEDS_PER_ROUND):
        try:
            standby_runs.play(one + one % 2 * standby_runs.WITH_DATA, counts)
        except AssertionError as violation:
            violations.append(str(violation))
    return rounds.Round(seed, 0.0, {**counts, rounds.CPU_S: round(time.process_time() - began)}, tuple(violations))


REDIS = rounds.Suite(
    "failover drills with redis on a branch of two or three servers",
    functools.partial(play, standby_site.REDIS),
)
POSTGRESQL = rounds.Suite("the same drills with PostgreSQL", functools.partial(play, standby_site.POSTGRESQL))
UPGRADE = rounds.Suite("a group with redis while its servers and its coordinator change their release", upgrade)
SIMULATED = rounds.Suite(f"standbys under random faults in virtual time, {SEEDS_PER_ROUND} seeds a round", simulate)
