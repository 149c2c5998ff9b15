"""Pretends that some existing keys and parameters are new, so that the tests of rule D13 do not depend on what the
current version really adds.
"""

import pytest

from tiercast_core import features

NEW, OLD = max(features.RELEASES), min(features.RELEASES)
_Readers = features.AffectedComponents
_SERVED = _Readers.AGENT | _Readers.COORDINATOR


@pytest.fixture
def example_features(monkeypatch):
    in_documents = (
        *features.keys(NEW, "Document.keys"),
        *features.parameters(NEW, "process", "position", "check"),
        *features.parameters(NEW, "process", "secrets", readers=_SERVED | _Readers.RELAY),
        *features.parameters(NEW, "process", "artifacts", readers=_SERVED),
        *features.parameters(NEW, "process", "sandbox"),
        *features.parameters(NEW, "job", "command", readers=_SERVED),
    )
    in_sources = (features.Feature(NEW, "key", "applications.*.rollout.replace", _Readers.COORDINATOR),)
    monkeypatch.setattr(features, "IN_DOCUMENTS", in_documents)
    monkeypatch.setattr(features, "IN_SOURCES", in_sources)
    monkeypatch.setattr(features, "newer_features", features.newer_features.__wrapped__)
