"""The checker excuses a server's wrong clock only if a fault keeps the coordinator's time from that server."""

import types

import pytest

from tests.simulation.chain import document, records, shapes
from tests.simulation.chain.promises import windows


@pytest.mark.parametrize(
    ("kind", "site", "server", "is_exempt"),
    [
        ("line", "b1", "", True),
        ("cut", "b1", "b1b", True),
        ("power", "b1", "b1a", True),
        ("pause", "hq", "hq1", True),
        ("line", "b2", "", False),
        ("power", "b1", "b1c", False),
        ("crash", "b1", "b1a", False),
        ("hang", "b1", "b1b", False),
        ("disk", "b1", "b1b", False),
    ],
)
def test_only_a_fault_between_the_coordinator_and_the_server_excuses_its_clock(kind, site, server, is_exempt):
    known = records.Records()
    first = document.first(shapes.Chain(), [shapes.Branch("b1", servers=3)])
    known.requests.append(types.SimpleNamespace(document=first, is_refused=False))
    known.disturbances += [
        records.Disturbance("clock", "b1", "b1b", 10.0, error_s=3600.0),
        records.Disturbance(kind, site, server, 5.0),
    ]
    stopped = types.SimpleNamespace(site="b1", server="b1b", stopped_at=20.0)
    assert list(windows.unnoticed_clock_errors(known, stopped)) == [3600.0] * is_exempt
