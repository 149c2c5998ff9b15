"""The last good report of a server that has shut down."""

from tiercast_core import names
from tiercast_core.propagation import convergence
from tiercast_core.propagation.protocol import messages

SERVER, LINK = names.ServerId("s1"), names.LinkId(1)


def facts_after(*acks, linked=False):
    view = convergence.Convergence()
    for number, (revision, level) in enumerate(acks):
        version, epoch = names.Version(1, revision), names.Epoch(1, number)
        ack = messages.AckState(version, names.Digest("d"), level, messages.Outcome.OK, epoch)
        view.row(LINK, messages.Row(SERVER, True, ack), 1.0)
    if not linked:
        view.link_down(LINK, 2.0)
    return view.facts[SERVER]


def test_a_server_that_has_shut_down_keeps_its_last_good_report():
    acks = (2, messages.Level.READY), (2, messages.Level.ACCEPTED), (2, messages.Level.ACCEPTED)
    assert facts_after(*acks).report.level is messages.Level.READY
    assert facts_after(*acks, linked=True).report.level is messages.Level.ACCEPTED


def test_a_report_about_an_earlier_revision_does_not_stand_for_a_later_one():
    facts = facts_after((2, messages.Level.READY), (2, messages.Level.ACCEPTED), (3, messages.Level.ACCEPTED))
    assert facts.report is facts.ack
