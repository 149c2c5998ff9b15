"""The `uplink` setting of the master site."""

import pytest

from tests.support import source_documents
from tiercast_core.document import bandwidth

MASTER = next(name for name, site in source_documents.compiled().sites.items() if site.type != "communication")


def test_the_master_site_limits_its_uplink():
    assert bandwidth.uplink_bytes_per_s(source_documents.compiled()) is None
    document = source_documents.compiled({"sites": {MASTER: {"uplink": "8Mbit"}}})
    assert bandwidth.uplink_bytes_per_s(document) == 1_000_000


@pytest.mark.parametrize(("site", "text"), [(MASTER, "fast"), (MASTER, "8"), (MASTER, "1kbit"), ("b001", "8Mbit")])
def test_an_invalid_or_misplaced_limit_is_reported_where_it_is_written(site, text):
    finding = source_documents.only_finding({"sites": {site: {"uplink": text}}})
    assert (finding.rule, finding.path) == ("S19", ("sites", site, "uplink"))
