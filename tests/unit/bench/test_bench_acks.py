"""What the publisher of the benchmark counts as acks."""

from bench.propagation import mic
from tiercast_core import names
from tiercast_core.propagation import convergence
from tiercast_core.propagation.protocol import messages

SERVERS = [names.ServerId(name) for name in ("a", "b", "c")]
VERSION, DIGEST = names.Version(1, 2), names.Digest("d" * 64)
RELAY = names.LinkId(1)


def row(server: names.ServerId, *, linked: bool = True, version: names.Version = VERSION) -> messages.Row:
    epoch = names.Epoch(1, version.revision)
    ack = messages.AckState(version, DIGEST, messages.Level.READY, messages.Outcome.OK, epoch)
    return messages.Row(server, linked, ack)


def test_an_ack_counts_also_where_its_server_counts_as_silent_right_afterwards() -> None:
    evaluated = convergence.Convergence()
    targets = {server: convergence.TargetServer(names.ServerName(server), names.SiteName("s")) for server in SERVERS}
    evaluated.activate(names.RolloutId("r2"), VERSION, DIGEST, targets, 1.0)
    evaluated.record_rows(RELAY, True, [row(server, version=names.Version(1, 1)) for server in SERVERS], 2.0)
    assert mic.acks(evaluated) == 0
    evaluated.record_rows(RELAY, False, [row(server) for server in SERVERS[:2]], 3.0)
    assert (mic.acks(evaluated), evaluated.converged_at) == (2, None)
    evaluated.record_rows(RELAY, False, [row(SERVERS[2]), row(SERVERS[0], linked=False)], 4.0)
    assert evaluated.converged_at == 4.0
    assert (evaluated.summary.ready, mic.acks(evaluated)) == (2, 3)
