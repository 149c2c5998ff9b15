"""A document that has not changed keeps the digest that the previous release gave it."""

import pytest

from tests.support import source_documents
from tiercast_core.document import model

DIGESTS = {
    "{}": "71cc6582d30d0119",
    'rollout: {stages: ["1", rest], keep: 2}': "68fc45f8a5bd9c64",
    'rollout: {window: "22:00-05:00", by: site, keep_per: site}': "ad5c6735de2fcb44",
    "rollout: {auto_revert: true, keep: 1}": "0c8bf54705678b04",
    "rollout: {stage_time: 1h30m}": "dccc8711f8af25cd",
    "sites: {b001: {timezone: Europe/Berlin, bandwidth: 2Mbit}}": "294fd0c677fd1d3e",
}
"""Additions to the example document, each with the beginning of the digest under release 0.12.0."""


@pytest.mark.parametrize("addition", DIGESTS)
def test_an_unchanged_document_keeps_its_digest(addition):
    assert model.digest(model.canonical(source_documents.compiled(addition))).startswith(DIGESTS[addition])
