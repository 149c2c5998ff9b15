"""Which keys a program does not get, and what a waiting command makes of that."""

from tiercast.api import readers
from tiercast_cli.keys.settings import reader_text
from tiercast_core.settings import overrides, settings_variables


def test_a_key_comes_with_the_revision_of_its_last_change_unless_the_variable_has_its_value():
    found = overrides.Overrides(settings_variables.choose_names("shop/"), {"SHOP_DB_PORT": "1", "SHOP_OTHER": ""})
    states = []
    for revision, (port, colour) in enumerate((("2", "a"), ("3", "a"), ("3", "b"), ("1", "b")), 10):
        found.update({"db/port": port, "colour": colour}, revision)
        states.append(found.found)
    assert states == [{"db/port": 0}, {"db/port": 11}, {"db/port": 11}, {"db/port": None}]


def test_a_report_keeps_the_keys_that_have_changed_last():
    keys = {f"k{number}": "a" for number in range(2 * readers.OVERRIDDEN)}
    found = overrides.Overrides(settings_variables.choose_names("s/"), {f"S_{key.upper()}": "" for key in keys})
    found.update(keys, 1)
    found.update(keys | {"k30": "b"}, 2)
    assert (len(found.found), found.found["k30"]) == (readers.OVERRIDDEN, 2)


def test_only_a_write_of_the_overridden_key_is_not_confirmed():
    def count(written, key):
        left, lines = reader_text.discount_overrides(state, written, key)
        return left.current, lines

    web = readers.Reader(
        prefix="/kv/s/", host="h", program="web", pid=1, state="current", overridden=(("a", 5), ("b", None))
    )
    state = readers.Readers(revision=9, current=1, readers=(web,))
    named = 0, ["warning: no effect on web on h (pid 1), where a variable overrides a"]
    assert [count(5, "/kv/s/"), count(9, "/kv/s/a")] == [named] * 2
    left = reader_text.discount_overrides(state, 5, "/kv/s/")[0]
    assert reader_text.summarise(left, 5) == "0 of 1 reporting program uses revision 5"
    assert [count(9, "/kv/s/"), count(0, "/kv/s/"), count(9, "/kv/s/b")] == [(1, [])] * 3


def test_a_secret_is_reported_while_its_variable_has_another_value():
    found = overrides.Overrides(settings_variables.choose_names("s/"), {"S_PASSWORD": "old"})
    states = []
    for password in ("old", "new"):
        found.update({"password": "none", "port": "1"}, 5, {"password": password, "token": "t"})
        states.append(found.found)
    assert states == [{}, {"password": readers.OVERRIDDEN_SECRET}]
