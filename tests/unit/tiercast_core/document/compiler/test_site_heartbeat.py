"""The `heartbeat` setting of a site."""

import pytest

from tests.support import source_documents
from tiercast_core.document import expansion, site_heartbeat

STANDBY = "templates: {pg: {params: {standby: [follow], synced: [synced], standby_on: a}}}"


def test_a_site_inherits_the_interval_and_can_return_to_the_default():
    document = source_documents.compiled("{site_templates: {branch: {heartbeat: 30s}}, sites: {b002: {heartbeat: 2s}}}")
    assert site_heartbeat.intervals_s(expansion.expand(document)) == {"b001": 30}


@pytest.mark.parametrize("text", ["31s", "1m", "1s", "30", "often", "-5s"])
def test_an_invalid_interval_is_reported_where_it_is_written(text):
    finding = source_documents.only_finding({"sites": {"b001": {"heartbeat": text}}})
    assert (finding.rule, finding.path) == ("S19", ("sites", "b001", "heartbeat"))


def test_a_site_with_a_standby_must_keep_the_default():
    finding = source_documents.only_finding(STANDBY, "sites: {b001: {heartbeat: 30s}}")
    assert (finding.rule, finding.path) == ("S19", ("sites", "b001", "heartbeat"))
    source_documents.compiled(STANDBY, "sites: {b001: {heartbeat: 2s}}")
