"""A folder of keys as separate variables, and as one JSON variable."""

import contextlib
import json

import pytest

from tests.support import settings_folders
from tiercast import errors
from tiercast_cli.console.output import findings
from tiercast_core.settings import settings_variables


def to_json(texts, secret_names=()):
    return settings_variables.JsonVariable("CONFIG").convert(texts, secret_names)["CONFIG"]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        *((text, text) for text in ("5", "-1.5", "true", "null", "{}", '["a", 1.10, 123456789012345678901234567890]')),
        *((text, text) for text in ("[" * 64 + "]" * 64, json.dumps(['"' + "[" * 65, *[[]] * 65]))),
        *((text, json.dumps(text)) for text in ('{"a":' + "[" * 64 + "]" * 64 + "}", "[" * 60_000 + "]" * 60_000)),
        ("False", "false"),
        ("~", "null"),
        *((text, json.dumps(text)) for text in ("1.10", "007", "9007199254740993", "1e400", "NaN", "", "[a", '"a"')),
        *((text, json.dumps(text)) for text in ("a\0\n", "Köln 🛒", '["\\ud800"]', "[" * 5000 + "]" * 5000)),
        ('["Köln"]', '["K\\u00f6ln"]'),
    ],
    ids=lambda text: ascii(text[:20]),
)
def test_a_value_is_json_only_if_the_program_reads_it_unchanged(text, expected):
    assert to_json({"a": text}) == f'{{"a":{expected}}}'


def test_a_file_arrives_with_its_lists_and_the_spelling_of_its_names():
    text = "origins: [a.example, b.example]\neureka: {service-url: {defaultZone: x}}\nfee: {Москва: 5, Казань: 6}"
    whole = to_json(settings_folders.to_keys({}, text, owned=False).texts)
    expected = {"eureka": {"service-url": {"defaultZone": "x"}}, "fee": {"Москва": 5, "Казань": 6}}
    assert (json.loads(whole), whole.isascii()) == ({"origins": ["a.example", "b.example"], **expected}, True)


def test_a_secret_stays_a_text():
    assert json.loads(to_json({"pin": "1234", "port": "1234"}, {"pin"})) == {"pin": "1234", "port": 1234}


def test_the_limit_counts_the_name_and_the_escapes():
    room = settings_variables.VARIABLE_BYTES - len('CONFIG={"a":""}')
    assert len(to_json({"a": "x" * room})) + len("CONFIG=") == settings_variables.VARIABLE_BYTES
    with pytest.raises(errors.UsageError, match="too large"):
        to_json({"a": "x" * (room - 5) + "ö"})


@pytest.mark.parametrize("texts", [{}, {"a/": ""}, {"a": "1", "a/b": "2"}, {"a//b": "1"}])
def test_keys_without_a_document_are_rejected(texts):
    with pytest.raises(errors.UsageError):
        to_json(texts)


def test_every_unusable_key_is_found():
    texts = {"Москва": "1", "Казань": "2", "a-b": "1", "a.b": "2", "c": "x" * settings_variables.VARIABLE_BYTES}
    assert len(list(settings_variables.Variables("SHOP_").find_errors(texts))) == 3


@pytest.mark.parametrize("owned", [True, False])
@pytest.mark.parametrize(
    ("types", "value", "is_rejected"),
    [("string", "[a, b]", True), (["string", "null"], "{}", True), (["string", "array"], "[a]", False)],
)
def test_a_list_or_a_mapping_for_a_text_field_is_rejected(types, value, is_rejected, owned):
    with pytest.raises(findings.InvalidError) if is_rejected else contextlib.nullcontext():
        assert settings_folders.to_keys(
            {"properties": {"hosts": {"type": types}}}, f"hosts: {value}", owned=owned
        ).texts


def test_a_mapping_with_names_is_no_value_for_a_text_field():
    schema = {"properties": {"hosts": {"type": "string"}}}
    assert settings_folders.problems(schema, settings_folders.to_keys(schema, "hosts: {a: b}").texts)
