"""The file of contexts belongs to a person: several commands change it at once, it may be a link, and it may be written
by hand.
"""

import os
import pathlib
import stat
from concurrent import futures

import msgspec
import pytest
from hypothesis import given, settings, strategies

from tests.support import terminal
from tiercast import errors
from tiercast.connection import api_client, contexts, yaml_edit

BY_HAND = """\
# my systems
current: demo   # the one at work

contexts:
    demo: {server: 'https://a:1', ca: PEM, token: old}   # short
    # at home
    home:
        server:
        - https://b:1
        - https://c:1   # the spare
        ca: |
            first line
            second line

        # of May
        token: "older"  # secret
    # below all
"""


def private(place: pathlib.Path, text: str) -> pathlib.Path:
    place.write_text(text)
    place.chmod(0o600)
    return place


@pytest.mark.parametrize("begun", [None, "{}", "# mine\n"])
def test_no_write_of_several_commands_is_lost(begun: str | None, tmp_path: pathlib.Path) -> None:
    place = tmp_path / "new" / "contexts.yaml"
    if begun is not None:
        place.parent.mkdir()
        private(place, begun)

    def add_some(who: str) -> None:
        for number in range(10):
            contexts.write_context(place, f"{who}{number}", "https://a:1", b"PEM", who)

    with futures.ThreadPoolExecutor(4) as writers:  # each with a descriptor of its own, as processes have
        list(writers.map(add_some, "abcd"))
    found = contexts.read(place).contexts
    assert len(found) == 40
    assert [path.name for path in place.parent.iterdir()] == ["contexts.yaml"]
    assert place.read_text().startswith("# mine") is (begun == "# mine\n")


def test_a_command_that_writes_for_ever_is_not_waited_for(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    place = private(tmp_path / "contexts.yaml", "")
    monkeypatch.setattr(contexts, "WAIT_S", 0.02)
    with contexts._file_lock(place), pytest.raises(errors.InUseError, match="another command"):
        contexts.write(place, contexts.Contexts())


@pytest.mark.parametrize("variant", ["beside", "elsewhere", "twice", "to nothing"])
def test_a_link_stays_one_and_what_it_leads_to_is_written(variant: str, tmp_path: pathlib.Path) -> None:
    cli = terminal.Terminal(tmp_path)
    link = contexts.path(cli.environment)
    real = (tmp_path / "dotfiles" if variant != "beside" else link.parent) / "mine.yaml"
    real.parent.mkdir(exist_ok=True)
    link.rename(real)
    if variant == "twice":
        (tmp_path / "between").symlink_to(real)
        link.symlink_to(tmp_path / "between")
    else:
        link.symlink_to(os.path.relpath(real, link.parent))
    if variant == "to nothing":
        real.unlink()
        contexts.write_context(link, "demo", "https://a:1", b"PEM", "t")
    assert cli.run("context", "servers", "https://10.1.0.11:8443").exit == 0
    assert link.is_symlink()
    assert stat.S_IMODE(real.stat().st_mode) == 0o600
    assert contexts.read(real).contexts["demo"].servers == ("https://10.1.0.11:8443",)


def test_what_was_written_by_hand_keeps_its_comments(tmp_path: pathlib.Path) -> None:
    cli = terminal.Terminal(tmp_path)
    place = private(contexts.path(cli.environment), BY_HAND)
    assert cli.run("context", "use", "home").exit == 0
    assert place.read_text() == BY_HAND.replace("current: demo", "current: home")
    cli.run("context", "servers", "https://d:1")
    contexts.write_context(place, "new", "https://e:1", b"one\ntwo\n", "t")
    text = place.read_text()
    comments = [line.partition("#")[2] for line in BY_HAND.splitlines() if "#" in line]
    assert [line.partition("#")[2] for line in text.splitlines() if "#" in line] == comments
    found = contexts.read(place)
    assert found.current == "new"
    assert found.contexts["home"] == contexts.Context(("https://d:1",), "first line\nsecond line\n", "older")
    assert found.contexts["new"] == contexts.Context("https://e:1", "one\ntwo\n", "t")


def test_what_cannot_be_changed_in_place_is_left_alone(tmp_path: pathlib.Path) -> None:
    text = "current: a\ncontexts:\n  a: &same {server: 'https://a:1'}\n  b: *same\n"
    place = private(tmp_path / "contexts.yaml", text)
    with pytest.raises(errors.UsageError, match="written by hand and cannot be updated"):
        contexts.write_context(place, "a", "https://c:1", b"PEM", "t")
    assert place.read_text() == text


WORDS = strategies.text(strategies.characters(codec="utf-8", exclude_categories=["Cc", "Zl", "Zp"]), max_size=8)
KNOWN = strategies.dictionaries(
    WORDS.filter(bool),
    strategies.builds(contexts.Context, WORDS | strategies.lists(WORDS, max_size=2).map(tuple), WORDS, WORDS),
    max_size=3,
)


@settings(max_examples=150, deadline=None)
@given(strategies.sampled_from([BY_HAND, "# only\n", "contexts:\n", "{contexts: {}, current: x}"]), WORDS, KNOWN)
def test_whatever_is_written_into_a_text_of_a_person_reads_the_same(
    text: str, current: str, known: dict[str, contexts.Context]
) -> None:
    held = contexts.parsed(text.encode())
    assert isinstance(held, dict)
    wanted = contexts.Contexts(
        current, {**msgspec.convert(held.get("contexts") or {}, dict[str, contexts.Context]), **known}
    )
    made = yaml_edit.edit_to_match(text, msgspec.json.decode(msgspec.json.encode(wanted)))
    assert msgspec.convert(contexts.parsed(made.encode()), contexts.Contexts) == wanted


def test_an_empty_part_is_as_if_it_were_not_there(tmp_path: pathlib.Path) -> None:
    for text, wanted in {
        "": contexts.Contexts(),
        "# only\n": contexts.Contexts(),
        "current:\ncontexts:\n": contexts.Contexts(),
        "contexts: {a: {server: x, token: }}": contexts.Contexts("", {"a": contexts.Context("x")}),
    }.items():
        assert contexts.read(private(tmp_path / "contexts.yaml", text)) == wanted


@pytest.mark.parametrize(
    "text",
    [
        "current: *geheim\n",
        "current: !geheim x\n",
        "current: 'geheim\n",
        "contexts: {a: {token: geheim: b}}",
        "{geheim",
    ],
)
def test_the_error_for_a_broken_file_omits_its_content(text: str, tmp_path: pathlib.Path) -> None:
    with pytest.raises(errors.UsageError, match=r"cannot be used: line \d+, column \d+") as raised:
        contexts.read(private(tmp_path / "contexts.yaml", text))
    assert "geheim" not in raised.value.message


def test_the_token_is_saved_for_the_system_that_issued_it(tmp_path: pathlib.Path) -> None:
    """Whatever another command makes the current context meanwhile."""
    cli = terminal.Terminal(tmp_path)
    place = contexts.path(cli.environment)
    contexts.write_context(place, "other", "https://b:1", b"PEM", "theirs")
    cli.run("context", "use", "demo")
    call = cli.system.call

    def meanwhile(ask: api_client.Ask) -> api_client.Answer:
        contexts.change(place, lambda known: msgspec.structs.replace(known, current="other"))
        return call(ask)

    cli.system.call = meanwhile  # type: ignore[method-assign]
    assert cli.run("login", "bob@branch", "--password-stdin", stdin=b"some words here").exit == 0
    known = contexts.read(place)
    assert (known.current, known.contexts["other"].token) == ("other", "theirs")
    assert known.contexts["demo"].token not in {"secret-token", ""}
