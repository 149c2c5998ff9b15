"""Which nodes a server runs by its admission and its document, where the two are not of one time."""

import pytest

from nodeagent.servershell import placement
from tiercast_core import names
from tiercast_core.document import expansion, initial_document
from tiercast_core.propagation.protocol import objects

C1 = names.ServerName("c1")


@pytest.mark.parametrize(
    ("state", "runs"), [(objects.AdmissionState.PLACED, True), (objects.AdmissionState.PARKED, False)]
)
def test_a_parked_server_runs_nothing_of_an_old_document(state: objects.AdmissionState, runs: bool) -> None:
    document = initial_document.basic_document(
        server=C1,
        address="10.1.0.11",
        site=names.SiteName("central"),
        master_domain="acme",
        fqdn="acme.example",
    )
    own = objects.Admission(1, 9, names.ServerId("id"), "", state, C1, names.SiteName("central"), ())
    assert bool(placement.desired_workers(own, expansion.expand(document))) is runs
