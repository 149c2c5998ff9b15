"""An entry of a `.env` file is accepted only with the value that its common readers agree on."""

import os
import threading
import tracemalloc

import pytest

from tests.support import history_world
from tests.support import settings_folders as folders
from tiercast_cli.console.output import findings
from tiercast_cli.keys.settings import kv_file

ABOVE = "HOST=db1\nEMPTY=\n"


def convert(text, **stored):
    return kv_file.to_keys(kv_file.read([(".env", ABOVE + text)]), stored=stored)


def rejection(text, **stored):
    with pytest.raises(findings.InvalidError) as caught:
        convert(text, **stored)
    assert not caught.value.texts
    return caught.value.findings


def test_a_reference_takes_an_entry_above_it_or_of_an_earlier_file():
    layers = kv_file.read([("a.yaml", "PORT: 80"), (".env", "A=a\n"), (".env.local", 'B="${A}:${PORT}/${NONE:-n}"\n')])
    assert (kv_file.to_keys(layers).texts["B"], layers.root.value["B"].includes) == ("a:80/n", {"A", "PORT"})


@pytest.mark.parametrize("written", ["${TOKEN}", "${BELOW}", "${TOKEN:?}${TOKEN}", "${}"])
def test_an_unknown_reference_is_an_error_whatever_the_environment_has(monkeypatch, written):
    monkeypatch.setenv("TOKEN", "hunter2")
    assert [one.line for one in rejection(f"V={written}\nBELOW=1\n", V="")] == [3]


@pytest.mark.parametrize(
    ("written", "python", "compose"),
    [
        ("pg://$HOST/a", ("'pg://$HOST/a'", "pg://$HOST/a"), ("pg://${HOST}/a", "pg://db1/a")),
        ('"a\\$b"', ("'a\\$b'", "a\\$b"), ("'a$b'", "a$b")),
        ("a$$b", ("'a$$b'", "a$$b"), ("'a$b'", "a$b")),
        ("'\\\\files'", ("\\files", "\\files"), ("\\\\files", "\\\\files")),
        ("${HOST:?no}", ("'${HOST:?no}'", "${HOST:?no}"), ("${HOST}", "db1")),
        ("${NONE:-${HOST}}", ('"${DOLLAR:-$}{HOST}"', "${HOST}"), ("${HOST}", "db1")),
        ("'${HOST}'", ("${HOST}", "db1"), ('"${DOLLAR:-$}{HOST}"', "${HOST}")),
        ("${EMPTY:-d}", ("${EMPTY}", ""), ("d", "d")),
        ("a\t# b", ("a", "a"), ('"a\\t# b"', "a\t# b")),
    ],
)
def test_a_disputed_line_is_rejected_with_the_spelling_of_each_meaning_unless_one_is_stored(written, python, compose):
    (found,) = rejection(f"V={written}\n", V="other")
    assert f"{found.hint};".count(f"V={python[0]};") == f"{found.hint};".count(f"V={compose[0]};") == 1
    for spelling, value in (python, compose):
        plain, kept = convert(f"V={spelling}\n"), convert(f"V={written}\n", V=value)
        assert (plain.texts["V"], plain.warnings, kept.texts["V"], len(kept.warnings)) == (value, [], value, 1)


def test_an_unknown_reference_that_is_stored_as_text_stays():
    assert convert("V=${HOST}/${NONE}\n", V="db1/${NONE}").texts["V"] == "db1/${NONE}"


def test_a_new_entry_cannot_take_the_value_of_a_disputed_one():
    assert [one.line for one in rejection("A=a$$b\nB=${A}\n", A="a$$b")] == [4]


def test_a_disputed_line_that_a_later_file_overrides_is_no_error():
    assert kv_file.to_keys(kv_file.read([(".env", "A=$B\n"), (".env.local", "A=1\n")])).texts == {"A": "1"}


def test_a_name_with_a_colon_is_rejected():
    assert [one.line for one in rejection("Logging:Level=1\n")] == [3]


@pytest.mark.parametrize("line", ['DB_PASSWORD="hunter2\\$x"', "DB_PASS=a$hunter2", "URL=pg://a:hunter2$$@b"])
def test_the_spelling_of_a_password_has_only_its_special_characters(line):
    (found,) = rejection(line)
    assert ("hunter2" in found.message + found.hint, "$..." in found.hint) == (False, True)


def test_the_spelling_of_a_write_only_field_is_hidden():
    schema = folders.listed({"properties": {"PIN": {"writeOnly": True}}}, owned=False)
    with pytest.raises(findings.InvalidError) as caught:
        kv_file.to_keys(kv_file.read([(".env", "PIN=hunter2$$")]), folders.PREFIX, schema)
    assert "hunter2" not in caught.value.findings[0].hint


@pytest.mark.parametrize(
    "written", ['"{}"', "'{}'", '"{}', "$$" * 60_000], ids=["double", "single", "unclosed", "dollars"]
)
def test_a_huge_value_is_rejected_without_much_memory(written):
    text = "V=" + written.replace("{}", "x" * 4_000_000)
    tracemalloc.start()
    try:
        rejection(text)
        assert tracemalloc.get_traced_memory()[1] < 10 * len(text)
    finally:
        tracemalloc.stop()


def test_an_assignment_in_a_text_of_unknown_format_is_not_quoted():
    with pytest.raises(findings.InvalidError) as caught:
        kv_file.read([("<stdin>", "stripe.live=hunter2\n")])
    assert "hunter2" not in findings.lines(caught.value.findings, caught.value.texts)


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("text", "words", "values"),
    [
        ("# a\nexport A=1\nB='x: y'\n", (), {"A": "1", "B": "x: y"}),
        ("a: b=c\n", (), {"a": "b=c"}),
        ("a=1\nb.c='x'\n", (), {}),
        ("a=1\nb.c='x'\n", ("--input-format", "env"), {"a": "1", "b.c": "x"}),
        ("a=1\nb.c='x'\n", ("--input-format", "properties"), {"a": "1", "b.c": "'x'"}),
    ],
)
async def test_a_file_can_come_from_a_pipe(tmp_path, text, words, values):
    os.mkfifo(pipe := tmp_path / "63")
    (writer := threading.Thread(target=pipe.write_text, args=(text,), daemon=True)).start()
    async with (world := history_world.World()).leader():
        done = await world.tiercast("kv", "apply", str(pipe), "flags/", "--yes", *words)
        assert (done.exit, await world.values()) == (0 if values else 3, values)
    writer.join()
