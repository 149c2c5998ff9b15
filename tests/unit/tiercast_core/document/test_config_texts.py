"""Changed texts are shown line by line, in full, once for all roles that share them."""

from typing import Any

import msgspec
import pytest

from tests.support import builders
from tiercast_core.document import model
from tiercast_core.document.changes import diff, excerpt, rendering, text_changes, text_rendering

CONF = "".join(f"location /{number} {{ root /srv/{number}; }}\n" for number in range(200))


def document(params: Any, *, sites: int = 2, servers: int = 2) -> model.Document:
    """A template `web` of which every server has one role."""

    def change(plain: Any) -> None:
        plain["templates"] = {"web": {"type": "process", "params": {"command": ["/bin/web"]} | params}}
        for servers_ in plain["structure"].values():
            for server, placed in servers_.items():
                plain["roles"][f"web-{server}"] = {"like": "web"}
                placed.append(f"web-{server}")

    return builders.modify(change, builders.large(sites=sites, servers=servers, roles=0))


def difference(old: Any, new: Any, **shape: int) -> diff.Difference:
    return diff.difference(document(old, **shape), document(new, **shape), builders.CATALOGUE)


def lines(old: Any, new: Any, *, full: bool = False) -> list[str]:
    return rendering.render_difference(difference(old, new), full=full).splitlines()


def test_a_changed_file_is_listed_once_for_its_template() -> None:
    new = CONF.replace("/srv/150;", "/data/150;")
    shown = lines({"files": {"web.conf": CONF}}, {"files": {"web.conf": new}})
    assert shown[:4] == [f"restart web-{name}: params.files.web.conf" for name in (
        "s0-0 on s0-0 (s0)", "s0-1 on s0-1 (s0)", "s1-0 on s1-0 (s1)", "s1-1 on s1-1 (s1)"
    )]  # fmt: skip
    assert shown[4:6] == ["web: 4 roles on 2 sites: params.files.web.conf +1 -1", "    @@ -148,7 +148,7 @@"]
    assert shown[9:11] == [
        "    -location /150 { root /srv/150; }",
        "    +location /150 { root /data/150; }",
    ]
    assert len(shown) == 15


def test_a_long_command_is_compared_by_its_words() -> None:
    words = ["/usr/bin/java", "-Xmx2g", "-jar", "/srv/application/releases/application-2.14.1.jar"]
    shown = lines({"command": words}, {"command": [*words[:-1], words[-1].replace("14.1", "14.2")]})
    assert "    -/srv/application/releases/application-2.14.1.jar" in shown
    assert "    +/srv/application/releases/application-2.14.2.jar" in shown


def test_a_long_line_is_cut_around_what_differs() -> None:
    old = "x" * 30_000 + "secret=1" + "y" * 30_000
    shown = lines({"files": {"a": old}}, {"files": {"a": old.replace("=1", "=2")}})
    (gone,), (come,) = ([line for line in shown if line.startswith(f"    {sign}")] for sign in "-+")
    assert "secret=1" in gone
    assert "secret=2" in come
    assert len(gone) < 200
    full = lines({"files": {"a": old}}, {"files": {"a": old.replace("=1", "=2")}}, full=True)
    assert f"    -{old}" in full


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("a \nb\n", "a\nb\n"),
        ("a\tx\nb\n", "a  x\nb\n"),
        ("\ta\nb\n", "        a\nb\n"),
        ("a\nb\n", "a\nb"),
        ("a\r\nb\r\n", "a\nb\n"),
        ("caf\u00e9\nb\n", "cafe\u0301\nb\n"),
        ("a\u00a0b\nb\n", "a b\nb\n"),
        ("a\x1b[1mb\nb\n", "a\x1b[2mb\nb\n"),
        ("a\u200bb\nb\n", "ab\nb\n"),
        ("", "\n"),
    ],
)
def test_lines_that_appear_identical_are_distinguished(old: str, new: str) -> None:
    shown = [line for line in lines({"files": {"a": old}}, {"files": {"a": new}}) if line.startswith("    ")]
    gone, come = ([line[5:] for line in shown if line[4] == sign] for sign in "-+")
    assert gone != come
    assert [text_rendering._as_displayed(line) for line in gone] != [
        text_rendering._as_displayed(line) for line in come
    ]
    assert "\t" not in "".join(gone)
    assert all(line.isprintable() for line in shown)


@pytest.mark.parametrize(("old", "new"), [(["ab\nc"], ["ab", "c"]), ([1], ["1"]), ({"a": "b\nc"}, "a:\n  b\n  c")])
def test_values_that_read_alike_are_compared_as_json(old: Any, new: Any) -> None:
    assert text_changes.differing_lines(old, new)


def test_a_file_that_gets_a_mode_shows_the_mode_alone() -> None:
    found = text_changes.differing_lines("a\nb\n", {"text": "a\nb\n", "mode": "0644"})
    assert [line for line in found if line[0] in "+-"] == ["+mode: 0644"]


def test_a_long_difference_is_bounded_and_says_how_much_is_left_out() -> None:
    new = CONF.replace("root", "alias")
    made = difference({"files": {"web.conf": CONF}}, {"files": {"web.conf": new}})
    page = rendering.render_diff_with_omissions(made)
    assert page.left_out == 401 - text_rendering.LINES
    assert f"    and {page.left_out} more lines" in page.text.splitlines()
    whole = rendering.render_diff_with_omissions(made, full=True)
    assert (whole.left_out, whole.text.count("\n    +"), whole.text.count("\n    -")) == (0, 200, 200)


def test_the_json_form_has_the_texts_in_addition_to_the_earlier_fields() -> None:
    made = difference({"files": {"web.conf": CONF}}, {"files": {"web.conf": CONF.replace("/srv/9;", "/9;")}})
    data = excerpt.encode_difference_json(made, 10_000_000)
    response = msgspec.json.decode(data)
    assert response["roles"][0]["changes"][0]["old"] == CONF
    (text,) = response["texts"]
    assert (text["template"], text["roles"], text["sites"], text["added"], text["removed"]) == (
        "web",
        4,
        2,
        1,
        1,
    )


def test_a_change_that_affects_no_running_role_is_listed_too() -> None:
    def build(word: str, site: str) -> model.Document:
        def change(plain: Any) -> None:
            plain["templates"] = {"spare": {"type": "process", "params": {"command": [word]}}}
            plain["roles"]["off"] = {"like": "spare", "enabled": False, "order": len(word)}
            plain["servers"]["empty"] = {"interfaces": {"lan": "10.9.0.1"}}
            plain["structure"][site]["empty"] = []

        return builders.modify(change)

    made = diff.difference(build("a", "north"), build("bb", "central"), builders.CATALOGUE)
    assert rendering.render_difference(made).splitlines()[:-1] == [
        'server empty changed: site "north" -> "central"',
        'template spare changed: params.command ["a"] -> ["bb"]',
        "off changed: order 1 -> 2; it does not run",
    ]
