"""Tests how the Raft leader delays and combines the messages that no commit waits for."""

import pytest

from coordinator.store.backends.raft import announcements, log, messages
from tests.support import conditions

pytestmark = pytest.mark.anyio


def append(commit, *, may_wait=False):
    return messages.Send("b", messages.AppendEntries(1, log.Position(commit, 1), (), commit, 0), True, may_wait)


def entry(index, *, term=1, may_wait=True):
    entries = (log.Entry(index, term, log.COMMAND, b""),)
    return messages.Send("b", messages.AppendEntries(term, log.Position(index - 1, 1), entries, 0, 0), True, may_wait)


def create_sender():
    sent = []
    return announcements.Sender(lambda _member, frame: sent.append(frame)), sent


async def test_the_next_append_replaces_an_announcement_and_the_last_one_is_still_sent():
    sender, sent = create_sender()
    for output in (append(1, may_wait=True), append(2), append(3, may_wait=True)):
        sender.send(output)
    assert [frame.commit for frame in sent] == [2]

    async def is_announced():
        return [frame.commit for frame in sent] == [2, 3]

    await conditions.eventually(is_announced)


async def test_another_message_does_not_overtake_an_announcement():
    sender, sent = create_sender()
    outputs = (append(1, may_wait=True), messages.Send("b", messages.TimeoutNow(1)))
    for output in outputs:
        sender.send(output)
    assert sent == [output.message for output in outputs]


async def test_a_member_that_has_forwarded_a_request_gets_the_announcement_at_once(monkeypatch):
    monkeypatch.setattr(announcements, "WAITING_S", 3600.0)
    sender, sent = create_sender()
    sender.record_forwarding("b")
    sender.send(append(1, may_wait=True))
    assert [frame.commit for frame in sent] == [1]


async def test_consecutive_appends_and_an_announcement_become_one_message():
    sender, sent = create_sender()
    for output in (entry(5), entry(6), append(4, may_wait=True)):
        sender.send(output)
    assert not sent
    sender.record_forwarding("b")
    (frame,) = sent
    assert (frame.prev.index, [one.index for one in frame.entries], frame.commit) == (4, [5, 6], 4)


@pytest.mark.parametrize(
    "later",
    [append(4), entry(7, may_wait=False), entry(5, may_wait=False), entry(6, term=2, may_wait=False)],
    ids=["heartbeat", "gap", "repetition", "another term"],
)
async def test_delayed_entries_go_out_before_a_message_that_does_not_continue_them(later):
    sender, sent = create_sender()
    sender.send(entry(5))
    sender.send(later)
    assert sent == [entry(5).message, later.message]
