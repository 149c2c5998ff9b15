"""Drills in which a real database gets a standby, and then loses each of its machines in turn. Needs root.

A writer records every acknowledged write, and none of them may be missing at the end of a drill.
"""

import functools
import pathlib
import re
import shutil
import subprocess
import time

import yaml

from tests.soak import rounds, standbys
from tests.support import conditions, standby_site
from tests.support.standby_site import HEAD_OFFICE, POSTGRESQL, Site, Writer


def add_standby(site: Site) -> Writer:
    """db2 has run alone on n2. The new, empty instance on n1 has the lower `order`."""
    with Writer(site) as writer:
        site.places = {"db1": "n1", "db2": "n2"}
        site.run("apply", site.document(), "--yes", "--wait", "all")
        assert site.settle() == ("n2", "n1")
        writer.wait_for("n2")
    return standbys.check(writer, ["n2"])


def _stop(site: Site, server: str) -> None:
    site.run("server", "stop", "--dir", str(site.world.directory(server)))
    site.world.cut_power([server])


def _install_empty_machine(site: Site, server: str) -> None:
    shutil.rmtree(site.world.directory(server))
    site.network.plug(server)
    site.run("server", "expel", server, "-m", "replaced", "--yes")
    site.enroll(server)


def replace_active(site: Site, active: str, standby: str, *, is_offline: bool = False) -> Writer:
    """The machine is stopped while clients write. An offline site keeps its database without the stopped server."""
    with Writer(site) as writer:
        if is_offline:
            site.network.unplug(HEAD_OFFICE)
        _stop(site, active)
        writer.wait_for(standby)
        if is_offline:
            time.sleep(standbys.OFFLINE_S)
            writer.wait_for(standby)
            site.network.plug(HEAD_OFFICE)
        _install_empty_machine(site, active)
        assert site.settle() == (standby, active)
    return standbys.check(writer, [active, standby])


def replace_active_offline(site: Site, active: str, standby: str) -> Writer:
    return replace_active(site, active, standby, is_offline=True)


def replace_destroyed_active(site: Site, active: str, standby: str) -> Writer:
    """The offline site loses power, and the empty machine is back before the standby that has the only copy."""
    site.network.unplug(HEAD_OFFICE)
    with Writer(site) as writer:
        writer.wait_for(active)
    conditions.until(lambda: not writer.lost(standby), "the standby has every write")
    time.sleep(2.0)  # Redis stores a write within a second
    for server in (active, standby):
        standbys.cut_power(site, server)
    site.network.plug(HEAD_OFFICE)
    _install_empty_machine(site, active)
    time.sleep(10.0)
    standbys.restore_power(site, standby)
    assert site.settle() == (standby, active)
    assert writer.lost(standby) == 0
    return writer


def standby_misses_wal(site: Site, active: str, standby: str) -> Writer:
    """The primary removes WAL that the standby has not received. The standby takes a new base backup by itself."""
    rule = [*site.world.inside[standby], "ip", "rule"]
    selector = ["to", site.hosts[active], "dport", str(POSTGRESQL.port), "blackhole"]
    with Writer(site) as writer:
        subprocess.run([*rule, "add", *selector], check=True)
        conditions.until(lambda: site.describe()["group"]["state"] == "unprotected", "the group is unprotected")
        time.sleep(12.0)  # longer than wal_sender_timeout
        _sql(site, active, "alter system set wal_keep_size = 0", "select pg_reload_conf()")
        for _ in range(3):
            writer.wait_for(active)
            _sql(site, active, "select pg_switch_wal()", "checkpoint")
        _sql(site, active, "alter system reset wal_keep_size", "select pg_reload_conf()")
        subprocess.run([*rule, "del", *selector], check=True)
        site.settle()
        assert "has already been removed" in site.run("logs", standbys.role_on(site, standby), "--tail", "500").out
        site.run("switchover", "db", "--yes")
        writer.wait_for(standby)
    return standbys.check(writer, [active, standby])


def synchronous_failover(site: Site, active: str, standby: str) -> Writer:
    """With the manual's synchronous variant, a power cut under load loses nothing."""
    page = (standby_site.PAGES / POSTGRESQL.page).read_text(encoding="utf-8")
    site.template["params"]["files"] |= yaml.safe_load(re.findall(r"```yaml\n(.*?)```", page, re.DOTALL)[1])["files"]
    site.run("apply", site.document(), "--yes", "--wait", "all")
    assert site.settle() == (active, standby)
    assert _sql(site, active, "select sync_state from pg_stat_replication") == "sync"
    with Writer(site) as writer:
        standbys.cut_power(site, active)
        conditions.until(
            lambda: _sql(site, standby, "select pg_is_in_recovery()") == "f", "the standby takes over", 90.0
        )
        _sql(site, standby, "alter system set synchronous_standby_names = ''", "select pg_reload_conf()")
        writer.wait_for(standby)
    standbys.restore_power(site, active)
    return standbys.check(writer, [active, standby])


def _sql(site: Site, server: str, *statements: str) -> str | None:
    return [site.ask(server, (*POSTGRESQL.read[:-1], statement)) for statement in statements][-1]


DRILLS = (replace_active, replace_active, replace_active_offline, replace_destroyed_active)
"""Each drill makes the other server active, so each machine is replaced once online and once offline."""
ONLY_POSTGRESQL = (standby_misses_wal, synchronous_failover)


def play(database: standby_site.Database, seed: int, _directory: pathlib.Path) -> rounds.Round:
    with Site(database, 2, places={"db2": "n2"}) as site:
        writers = [add_standby(site)]
        for drill in DRILLS + (ONLY_POSTGRESQL if database is POSTGRESQL else ()):
            try:
                writers.append(drill(site, *site.settle()))
                active, _standby = site.settle()
                assert not any(writer.lost(active) for writer in writers), "earlier writes are lost"
            except AssertionError as violation:
                return rounds.Round(seed, 0.0, {}, (f"{drill.__name__}: {violation}\n{site.world.log_ends(10)}",))
    return rounds.Round(seed, 0.0, {"acknowledged writes": sum(len(one.acknowledged) for one in writers)})


REDIS_SUITE = rounds.Suite(
    "redis gets a standby, and each machine is replaced, online and offline",
    functools.partial(play, standby_site.REDIS),
)
POSTGRESQL_SUITE = rounds.Suite(
    "the same with PostgreSQL, which also loses WAL and replicates synchronously",
    functools.partial(play, POSTGRESQL),
)
