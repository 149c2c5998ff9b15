"""The two systems of `tiercast bench applications` are comparable."""

from bench import applications
from tests.support import source_documents
from tiercast_core.document import expansion


def test_both_documents_have_the_same_roles():
    plain, declared = (
        source_documents.check_data(applications.document(3, 2, "10.0.0", 7, is_declared=one)).document
        for one in (False, True)
    )
    assert expansion.expand(plain).roles == expansion.expand(declared).roles
    assert (len(plain.applications), len(declared.applications)) == (0, 3)
