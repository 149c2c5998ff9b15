import pytest

from coordinator.keyspace import ack_keys
from coordinator.store import watch
from tiercast import errors

A, B = b"/acks/north/n1", b"/acks/south/s1"


def changes(keys, revision, prefix=ack_keys.PREFIX):
    return [(event.item.key, event.item.value, event.deleted) for event in keys.events_since(revision, prefix)]


def test_a_watcher_receives_only_what_changed_under_its_prefix():
    keys = ack_keys.AckKeys()
    keys.update(10, {A: b"1", B: b"1"})
    keys.update(12, {A: b"2", B: b"1"})
    keys.update(15, {A: b"2"})
    assert changes(keys, 11) == [(A, b"2", False), (B, b"", True)]
    assert changes(keys, 11, b"/acks/south/") == changes(keys, 13) == [(B, b"", True)]
    assert [item.value for item in keys.scan(watch.ScanQuery(ack_keys.PREFIX), 11).items] == [b"1", b"1"]


def test_a_revision_of_an_earlier_leader_or_beyond_the_history_is_not_guessed(monkeypatch):
    monkeypatch.setattr(ack_keys, "UPDATES_KEPT", 2)
    keys = ack_keys.AckKeys()
    for revision in (10, 11, 12):
        keys.update(revision, {A: b"%d" % revision})
    assert keys.events_since(5, A) is None
    assert keys.events_since(11, A) is None
    assert changes(keys, 12) == [(A, b"12", False)]
    for revision in (10, 13):
        with pytest.raises(errors.ConflictError):
            keys.scan(watch.ScanQuery(A), revision)
