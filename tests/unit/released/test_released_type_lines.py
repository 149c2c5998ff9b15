"""Each kind of incompatible change of a format is reported by name, and compatible ones are accepted."""

import enum

import msgspec
import pytest

from tests.released import formats, registry, type_lines


class Word(enum.StrEnum):
    GOOD = "good"
    BAD = "bad"


class OneMore(enum.StrEnum):
    GOOD = "good"
    BAD = "bad"
    UGLY = "ugly"


class Released(msgspec.Struct, array_like=True, tag=1):
    name: str
    count: int = 0
    word: Word = Word.GOOD


class Swapped(msgspec.Struct, array_like=True, tag=1):
    count: int
    name: str = ""
    word: Word = Word.GOOD


class Renumbered(msgspec.Struct, array_like=True, tag=2):
    name: str
    count: int = 0
    word: Word = Word.GOOD


class OtherDefault(msgspec.Struct, array_like=True, tag=1):
    name: str
    count: int = 1
    word: Word = Word.GOOD


class OtherKind(msgspec.Struct, array_like=True, tag=1):
    name: bytes
    count: int = 0
    word: Word = Word.GOOD


class Wordy(msgspec.Struct, array_like=True, tag=1):
    name: str
    count: int = 0
    word: OneMore = OneMore.GOOD


class Longer(msgspec.Struct, array_like=True, tag=1):
    name: str
    count: int = 0
    word: Word = Word.GOOD
    note: str = ""


class AnObject(msgspec.Struct, tag=1):
    name: str
    count: int = 0
    word: Word = Word.GOOD


class Open(msgspec.Struct):
    name: str


class Strict(msgspec.Struct, forbid_unknown_fields=True):
    name: str


class Demanding(msgspec.Struct):
    name: str
    age: int


def reported(new: type, old: type = Released, *, extensible: bool = False, added: str = "") -> str:
    known = registry.Format("it", new, extensible=extensible)
    return "\n".join(formats.differences(known, type_lines.describe(old), {added: "only since level 3"}))


@pytest.mark.parametrize(
    ("new", "named"),
    [
        (Swapped, "released line is missing or changed: [1]name: str, required"),
        (Renumbered, "released line is missing or changed: root: array 1"),
        (OtherDefault, "released line is missing or changed: [2]count: int, default 0"),
        (OtherKind, "released line is missing or changed: [1]name: str, required"),
        (Wordy, "new line: [3]word = 'ugly'"),
        (Longer, 'new line: [4]note: str, default ""'),
        (AnObject, "released line is missing or changed: root: array 1"),
    ],
)
def test_an_incompatible_change_is_reported_with_its_line(new: type, named: str) -> None:
    assert named in reported(new)


def test_a_new_field_needs_a_default() -> None:
    assert "without a default" in reported(Demanding, Open)


def test_a_reader_may_become_tolerant_and_never_strict() -> None:
    assert not reported(Open, Strict)
    assert type_lines.STRICT in reported(Strict, Open)


def test_a_recorded_line_is_accepted_and_so_is_any_where_readers_ignore_unknown_fields() -> None:
    assert not reported(Longer, added='[4]note: str, default ""')
    assert not reported(Longer, extensible=True)
    assert "without a default" in reported(Demanding, Open, extensible=True)


def test_re_encoded_values_must_contain_the_old_ones() -> None:
    assert formats.contains([1, {"a": [2]}, "more"], [1, {"a": [2]}])
    assert not formats.contains([1, {"a": [3]}], [1, {"a": [2]}])
    assert not formats.contains([1], [1, 2])
