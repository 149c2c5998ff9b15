"""A branch with a real database, configured as in the manual, gets a standby and then loses its active server."""

import pathlib
import shutil

import pytest

from tests.soak import replacements, standbys
from tests.support import standby_site

pytestmark = [pytest.mark.integration, pytest.mark.root]


@pytest.mark.skipif(shutil.which("redis-server") is None, reason="needs redis-server")
def test_an_offline_branch_replaces_its_dead_server_and_the_coordinator_adopts_that() -> None:
    with standby_site.Site(standby_site.REDIS, 3, lease_s=12, stop_s=2, places={"db2": "n2"}) as site:
        earlier = replacements.add_standby(site)
        standbys.server_dies_offline(site, "n2", "n1")
        assert earlier.lost("n1") == 0
        fence = site.world.directory("n1") / "state" / "db1" / "files" / ".fence"
        assert int(fence.read_text(encoding="utf-8")) == site.describe()["fence"] == 2


@pytest.mark.system
@pytest.mark.skipif(not pathlib.Path("/usr/lib/postgresql/15").is_dir(), reason="needs PostgreSQL 15")
def test_postgresql_gets_a_standby_and_a_new_machine_without_losing_a_write() -> None:
    with standby_site.Site(standby_site.POSTGRESQL, 2, lease_s=20, stop_s=10, places={"db2": "n2"}) as site:
        earlier = replacements.add_standby(site)
        replacements.replace_active(site, "n2", "n1")
        assert earlier.lost("n2") == 0
