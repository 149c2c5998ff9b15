"""Every rejection by a parent or a site relay is reported upstream, so that `status` shows it."""

import re

import msgspec

from tests.security import cluster
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation import convergence
from tiercast_core.propagation.protocol import events, messages

SHELL, SID = cluster.KINDS.SHELL, cluster.sid


def rows(outputs: tuple[object, ...]) -> dict[str, messages.Row]:
    return {row.server: row for rollup in cluster.sent_frames(outputs, messages.Rollup) for row in rollup.rows}


def test_the_coordinator_reports_why_it_rejected_a_server_until_the_server_connects() -> None:
    made = cluster.Cluster()
    mic = made.mic()
    hello = made.hello(SHELL, "", "n1")
    outputs = cluster.come(mic, 1, SID("n1"), msgspec.structs.replace(hello, max_protocol=12, program="0.11.0"))
    assert "the server runs Tiercast 0.11.0" in cluster.sent_frames(outputs, messages.Bye)[0].reason
    assert "refused: the server runs Tiercast 0.11.0" in mic.convergence.reason(SID("n1"))
    cluster.come(mic, 2, SID("n1"), hello)
    assert "refused" not in mic.convergence.reason(SID("n1"))


def test_the_coordinator_names_the_version_and_the_steps_for_the_server_of_an_old_relay() -> None:
    made = cluster.Cluster()
    mic = made.mic()
    cluster.come(mic, 1, SID("n1"), made.hello(messages.ChildKind.IC, "icn1", "n1", max_protocol=12, program="0.11.0"))
    reason = mic.convergence.reason(SID("n1"))
    assert ("Tiercast 0.11.0" in reason, "`tiercast server stop`" in reason) == (True, True)


def test_a_relay_reports_rejected_servers_to_the_coordinator() -> None:
    made = cluster.Cluster()
    ic, mic = made.ic(), made.mic()
    cluster.linked_upwards(ic, made)
    hello = msgspec.structs.replace(made.hello(SHELL, "", "n2"), max_protocol=12, program="0.11.0")
    outputs = cluster.come(ic, 1, SID("n2"), hello, 2.0)
    reported = rows((*outputs, *ic.handle(events.Tick(), 3.5)))[SID("n2")]
    assert (reported.linked, "the server runs Tiercast 0.11.0" in reported.remark) == (False, True)
    mic.convergence.row(names.LinkId(5), reported, 12.0)
    assert "refused: the server runs Tiercast 0.11.0" in mic.convergence.reason(SID("n2"))


def test_a_relays_own_rejection_is_reported_for_each_of_its_servers() -> None:
    made = cluster.Cluster()
    ic = made.ic()
    parent = cluster.linked_upwards(ic, made)
    cluster.come(ic, 1, SID("n2"), made.hello(SHELL, "", "n2"), 2.0)
    record, target = made.pair(2, names.Digest("e" * 64), limits.DOCUMENT_BYTES + 1)
    cluster.hear(ic, parent, messages.Offer((record.raw, target.raw), None), 2.5)
    reported = rows(ic.handle(events.Tick(), 3.5))[SID("n2")]
    assert reported.linked
    assert re.search("its site relay rejected.*too_large", reported.remark)


def test_a_servers_row_keeps_its_reason_only_while_it_has_no_link() -> None:
    observed = convergence.Convergence()
    server, targets = SID("n1"), convergence.TargetServer(names.ServerName("n1"), names.SiteName("north"))
    observed.activate(names.RolloutId("r"), names.Version(1, 1), names.Digest("d"), {server: targets}, 0.0)
    observed.row(names.LinkId(1), messages.Row(server, False, None, "unknown server"), 1.0)
    assert observed.reason(server).endswith("refused: unknown server")
    observed.row(names.LinkId(1), messages.Row(server, True, None), 2.0)
    assert "refused" not in observed.reason(server)
