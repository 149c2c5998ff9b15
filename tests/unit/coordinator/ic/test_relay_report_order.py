"""The order in which a site relay informs a server and the coordinator."""

from tests.security import cluster
from tiercast_core.propagation.protocol import events, messages


def test_a_relay_reports_a_converged_server_before_it_welcomes_that_server():
    """The server leaves its previous parent after the welcome, so the relay must have reported it by then."""
    system = cluster.Cluster()
    relay = system.ic()
    cluster.linked_upwards(relay, system)

    hello = system.hello(cluster.KINDS.SHELL, "", "n2", ack=system.ack())
    outputs = cluster.come(relay, 1, cluster.sid("n2"), hello)

    report, welcome, *_ = (output.frame for output in outputs if isinstance(output, events.Send))
    assert isinstance(report, messages.Rollup)
    assert [(row.server, row.linked) for row in report.rows] == [(cluster.sid("n2"), True)]
    assert isinstance(welcome, messages.Welcome)
