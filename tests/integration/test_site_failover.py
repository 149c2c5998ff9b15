"""A branch of three servers with real redis switches over, and fails over while its line is down."""

import shutil

import pytest

from tests.soak import standbys
from tests.support import standby_site

pytestmark = [pytest.mark.integration, pytest.mark.root]


@pytest.mark.skipif(shutil.which("redis-server") is None, reason="needs redis-server")
def test_an_offline_branch_replaces_its_dead_server_and_the_coordinator_adopts_that() -> None:
    with standby_site.Site(standby_site.REDIS, 3, lease_s=12, stop_s=2) as site:
        standbys.server_dies_offline(site, "n1", "n2")
        fence = site.world.directory("n2") / "state" / "db2" / "files" / ".fence"
        assert int(fence.read_text(encoding="utf-8")) == site.describe()["fence"] == 2
