"""The templates of the manual keep the data of a real Redis and a real PostgreSQL."""

import pathlib
import re
import shutil

import pytest
import yaml

from tests.soak import replacements, standbys
from tests.support import conditions, standby_site

pytestmark = [pytest.mark.integration, pytest.mark.root, pytest.mark.system]


def yaml_block(page, containing):
    blocks = re.findall(r"```yaml\n(.*?)```", (standby_site.PAGES / page).read_text(encoding="utf-8"), re.DOTALL)
    return yaml.safe_load(next(block for block in blocks if containing in block))


@pytest.mark.skipif(shutil.which("redis-server") is None, reason="needs redis-server")
def test_redis_keeps_its_snapshot_and_is_replaced_when_it_is_suspended():
    site = standby_site.Site(standby_site.REDIS, 2, lease_s=25, stop_s=15, places={"db2": "n2"})
    files = site.template["params"]["files"]
    documented = files["redis.conf"]
    files["redis.conf"] = documented.replace("appendonly yes\n", "")
    with site:
        with standby_site.Writer(site) as first:
            files["redis.conf"] = documented
            site.run("apply", site.document(), "--yes", "--wait", "all")
            first.wait_for("n2")
        assert site.query("n2", ("redis-cli", "-h", "{host}", "config", "get", "appendonly")).split()[1] == "yes"
        assert first.lost("n2") == 0

        second = replacements.add_standby(site)
        conditions.until(lambda: not second.lost("n1"), "the standby has every write")
        (pid,) = (pid for pid, (name, _) in standbys.processes(site, "n2").items() if name == "redis-server")
        conditions.stopped([pid])
        conditions.until(lambda: site.ask("n1", site.database.write, 1) == "1", "the standby has taken over", 90.0)
        assert (first.lost("n1"), second.lost("n1")) == (0, 0)


@pytest.mark.skipif(not pathlib.Path("/usr/lib/postgresql/15").is_dir(), reason="needs PostgreSQL 15")
def test_postgresql_keeps_unlogged_tables_synchronous_commits_and_its_password():
    site = standby_site.Site(standby_site.POSTGRESQL, 2, lease_s=20, stop_s=10)
    params, password = site.template["params"], yaml_block("secrets.md", "password.sh")
    params["files"] |= yaml_block("standbys-postgresql.md", "synchronous_standby_names = 'standby'")["files"]
    params["files"] |= {name: text.replace("{secret_value:db}", "first") for name, text in password["files"].items()}
    params["pre_start"] = password["pre_start"]

    def sql(server, text):
        return site.query(server, ("psql", "-h", "{host}", "-U", "postgres", "-Atc", text))

    def is_synchronous(server):
        return sql(server, "select sync_state from pg_stat_replication") == "sync"

    with site:
        assert sql("n1", "create unlogged table carts as select generate_series(1, 100)") == "SELECT 100"
        params["files"]["password.sql"] = params["files"]["password.sql"].replace("first", "second")
        site.run("apply", site.document(), "--yes", "--wait", "all")
        assert site.settle() == ("n1", "n2")
        assert sql("n1", "select count(*) from carts") == "100"
        has_password = "select rolpassword is not null from pg_authid where rolname = 'postgres'"
        conditions.until(lambda: sql("n2", has_password) == "t", "the standby has the password")

        setting = "show synchronous_standby_names"
        assert sql("n2", setting) == "standby"
        assert sql("n2", "alter system set synchronous_standby_names = ''") == "ALTER SYSTEM"
        assert sql("n2", "select pg_reload_conf()") == "t"
        conditions.until(lambda: sql("n2", setting) == "", "the standby has reloaded its settings")
        for role, active, standby in (("db2", "n2", "n1"), ("db1", "n1", "n2")):
            site.run("switchover", "db", "--to", role, "--yes")
            assert site.settle() == (active, standby)
            assert is_synchronous(active)
