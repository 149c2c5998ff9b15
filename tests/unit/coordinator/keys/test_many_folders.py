"""The work for one folder does not go through the histories and records of all others."""

from coordinator.keyspace import history_recorder, owned_folders
from coordinator.state import key_history, keys
from coordinator.store import commands, port


class Unlisted(dict):
    """Allows only look-ups."""

    def __iter__(self):
        raise AssertionError("all items were read")

    keys = values = items = __iter__


def record_event(name, value=b"{}", *, deleted=False):
    return port.Event(port.KeyValue(keys.KV_FOLDERS + name, value, 1, 1, 1), deleted=deleted)


def test_a_new_folder_gets_its_history_without_a_search_of_the_other_histories():
    recorder, nothing = history_recorder.Recorder(1), port.Scan((), 5)
    recorder.set_prefixes((b"/kv/a/old/",), nothing, (), 0.0)
    recorder.index.add(key_history.Entry(b"/kv/a/old/size", key_history.Type.PUT, 0.0, revision=5))
    recorder.index.slots = Unlisted(recorder.index.slots)
    recorder.horizons._known = Unlisted(recorder.horizons._known)
    recorder.set_prefixes((b"/kv/a/new/", b"/kv/a/old/"), nothing, (), 0.0)
    assert recorder.horizons.listing(b"/kv/a/new/db/", commands.prefix_end(b"/kv/a/new/db/")).start == b"/kv/a/new/"
    assert recorder.horizons.listing(b"/kv/a/new/", commands.prefix_end(b"/kv/a/")) is None


def test_the_keys_under_a_prefix_are_found_until_their_last_entry_is_removed():
    index, names = history_recorder.Recorder(1).index, [b"/kv/a/b/one", b"/kv/a/two"]
    for revision, key in enumerate(names * 2, 1):
        index.add(key_history.Entry(key, key_history.Type.PUT, 0.0, revision=revision))
    index.remove(index.slots[names[0]][:1])
    assert [index.keys_under([one]) for one in (b"/kv/a/", b"/kv/a/b/", b"/kv/a/t")] == [names, names[:1], names[1:]]
    index.remove(index.slots[names[0]])
    assert index.keys_under([b"/kv/a/"]) == names[1:]
    index.slots = Unlisted(index.slots)
    assert index.keys_under([b"/kv/a/b/"]) == []


def test_the_recorded_folders_are_replaced_only_when_one_joins_or_leaves():
    owned = owned_folders.OwnedFolders()
    for name in (b"b/", b"a/", b"c/"):
        owned.apply(record_event(name))
    before = owned.recorded
    owned.apply(record_event(b"b/", b'{"stage_s": 1}'))
    assert owned.recorded is before
    owned.apply(record_event(b"b/", deleted=True))
    assert owned.recorded == (b"/kv/a/", b"/kv/c/")


def test_saved_stages_are_looked_up_from_the_innermost_folder():
    owned = owned_folders.OwnedFolders()
    for name, value in ((b"a/", b'{"stage_s": 1}'), (b"a/b/", b'{"stage_s": 2}'), (b"a/b/c/", b"{}")):
        owned.apply(record_event(name, value))
    owned.applied = Unlisted(owned.applied)
    assert [owned.saved_stages(key).stage_s for key in (b"/kv/a/", b"/kv/a/b/c/size")] == [1, 2]
    assert owned.saved_stages(b"/kv/other/") is None
