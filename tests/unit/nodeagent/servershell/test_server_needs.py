"""A server keeps the items of a staged release while the release's next document is in transit."""

from nodeagent.servershell.downloads import server_needs
from tiercast_core.document import artifact_references
from tiercast_core.propagation import needs

STAGED, RENUMBERED = ("staged", "n1"), ("renumbered", "n1")
RELEASE = needs.ArtifactsAndSecrets({"shop": (artifact_references.Reference("shop/2", "d2"),)})


def test_the_items_stay_until_the_next_document_has_arrived():
    known, later = server_needs.KnownItems(), 2 * server_needs.DOCUMENT_S
    known.update({STAGED: RELEASE}, 0.0)
    known.update({RENUMBERED: None}, later)
    assert known.by_document == {STAGED: RELEASE}
    known.update({RENUMBERED: needs.ArtifactsAndSecrets()}, later + 1)
    assert list(known.by_document) == [RENUMBERED]


def test_the_items_do_not_stay_if_the_next_document_never_arrives():
    known = server_needs.KnownItems()
    known.update({STAGED: RELEASE}, 0.0)
    known.update({RENUMBERED: None}, 1.0)
    known.update({RENUMBERED: None}, 1.0 + server_needs.DOCUMENT_S)
    assert known.by_document == {}
