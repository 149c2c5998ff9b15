"""One text gives one result, whichever editor, console or system saved it; and an error about a secret holds none of
it.
"""

import traceback
import unicodedata

import pytest

from tiercast import errors
from tiercast.common import decoding

TEXT = "schema: tiercast/1\nname: Gärtnerei 木 🔧\n"

SAVED = {
    "as it is": TEXT.encode(),
    "Notepad, UTF-8 with a mark": TEXT.encode("utf-8-sig"),
    "PowerShell 5, >": b"\xff\xfe" + TEXT.replace("\n", "\r\n").encode("utf-16-le"),
    "UTF-16, the other byte first": b"\xfe\xff" + TEXT.encode("utf-16-be"),
    "UTF-16 without a mark": TEXT.encode("utf-16-le"),
    "UTF-16 without a mark, the other byte first": TEXT.encode("utf-16-be"),
    "UTF-32": b"\xff\xfe\0\0" + TEXT.encode("utf-32-le"),
    "UTF-32, the other byte first": b"\0\0\xfe\xff" + TEXT.encode("utf-32-be"),
    "lines of Windows": TEXT.replace("\n", "\r\n").encode(),
    "lines of an old Mac": TEXT.replace("\n", "\r").encode(),
}


@pytest.mark.parametrize("how", SAVED)
def test_a_document_is_one_text_however_it_was_saved(how: str) -> None:
    assert decoding.document(SAVED[how]) == TEXT


@pytest.mark.parametrize("how", SAVED)
def test_a_secret_is_what_was_typed_however_it_was_saved(how: str) -> None:
    assert decoding.secret(SAVED[how]) == TEXT.rstrip("\n")


def test_a_secret_of_decomposed_characters_is_the_one_that_a_keyboard_gives() -> None:
    typed = "Gärtner é"
    apart = unicodedata.normalize("NFD", typed)
    assert apart != typed
    assert decoding.secret(apart.encode() + b"\r\n\r\n") == typed == decoding.normalize_nfc(apart)


def test_blanks_of_a_secret_are_its_own() -> None:
    assert decoding.secret(b" two  words \n") == " two  words "


@pytest.mark.parametrize("data", [b"", b"\xef\xbb\xbf", b"\xff\xfe"])
def test_nothing_is_no_text_at_all(data: bytes) -> None:
    assert decoding.document(data) == decoding.secret(data) == ""


WRONG = [
    ("Latin-1", b"one\r\ntwo=m\xfcller-geheim\n", (2, 6), "UTF-8"),
    ("half of a pair", b"\xff\xfe" + "ab".encode("utf-16-le") + b"\x00\xd8x\0", (1, 3), "UTF-16"),
    ("Latin-1 after a mark", b"\xef\xbb\xbfab\xfc", (1, 3), "UTF-8"),
    ("beyond Unicode", "a\r\nb".encode("utf-32") + b"\xff" * 4, (2, 2), "UTF-32"),
    ("an odd byte", b"\xff\xfea\0b", (1, 2), "UTF-16"),
    ("a zero", b"ab\n\0geheim", (2, 1), "text"),
]


@pytest.mark.parametrize(("how", "data", "place", "wanted"), WRONG, ids=[one[0] for one in WRONG])
def test_invalid_text_is_reported_by_its_position_alone(
    how: str, data: bytes, place: tuple[int, int], wanted: str
) -> None:
    with pytest.raises(decoding.NotTextError) as raised:
        decoding.secret(data)
    error = raised.value
    assert isinstance(error, errors.UsageError)
    assert (error.line, error.column) == place
    assert f"not {wanted} (" in error.message
    assert error.hint
    shown = "".join(traceback.format_exception(error))  # whatever was chained would show here
    assert "codec" not in shown
    assert error.__context__ is None
    assert "geheim" not in repr((error.args, vars(error)))
