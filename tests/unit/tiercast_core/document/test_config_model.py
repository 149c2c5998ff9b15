import json
import subprocess
import sys

import msgspec
import pytest

from tests.support import builders
from tiercast_core.document import model


def test_the_canonical_form_is_stable_under_key_order() -> None:
    plain = builders.written(builders.document())
    turned = {key: plain[key] for key in sorted(plain, reverse=True)}
    turned["roles"] = dict(reversed(plain["roles"].items()))
    assert model.canonical(msgspec.convert(turned, model.Document)) == model.canonical(builders.document())


def test_the_canonical_form_is_sorted_and_without_defaults() -> None:
    body = model.canonical(builders.document(sites={"s": {"type": "master", "description": "", "labels": {}}}))
    plain = json.loads(body)
    assert list(plain) == sorted(plain)
    assert plain["sites"] == {"s": {"type": "master"}}
    assert "transition" not in plain


def test_templates_stay_templates_in_the_canonical_form() -> None:
    document = builders.document(
        templates={"web": {"type": "process", "params": {"command": ["x"]}}},
        roles={"web1": {"like": "web", "params": {"reload": None}}},
    )
    plain = json.loads(model.canonical(document))
    assert plain["roles"]["web1"] == {"like": "web", "params": {"reload": None}}


def test_decoding_undoes_the_canonical_form() -> None:
    document = builders.document(
        overrides={"D4": {"reason": "r", "author": "a", "expires": "2026-12-01"}},
        transition={"plan": "p", "relaxes": ["S09"]},
    )
    assert model.decode(model.canonical(document)) == document


@pytest.mark.parametrize(
    "body",
    [b"", b"null", b"{}", b'{"schema": "tiercast/1"', b"\xff", b"[" * 100_000, b'{"schema":1,"general":{}}'],
)
def test_a_body_that_is_no_document_is_a_decode_error(body: bytes) -> None:
    with pytest.raises(msgspec.DecodeError):
        model.decode(body)


def test_an_unknown_key_is_an_error_on_every_tier() -> None:
    body = model.canonical(builders.document()).replace(b'"schema"', b'"extra":1,"schema"')
    with pytest.raises(msgspec.ValidationError):
        model.decode(body)


def test_a_digest_is_that_of_the_bytes() -> None:
    assert model.digest(b"") == "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"


MANY_NAMES = """
from tiercast.common import limits
from tiercast_core.document import model
names = ["ws1", "mic1", "dc1", *(f"r{number:06}" for number in range(limits.ROLES))]
params = {"environment": dict.fromkeys(names, "x")}
roles = {name: model.Role(type="process") for name in names} | {"ws1": model.Role(type="ws", params=params)}
document = model.Document(schema="", general=model.General(""), roles=roles, structure={"s": {"c": tuple(names)}})
body = model.canonical(document)
again = model.decode(body)
assert list(again.roles) == sorted(names) == list(again.roles["ws1"].params["environment"])
assert again.structure["s"]["c"] == tuple(names)
"""


@pytest.mark.timeout(120)
def test_as_many_names_as_are_allowed_are_sorted_in_whatever_order_they_were_written() -> None:
    """In a process of its own: a sort by recursion would end it by a signal."""
    done = subprocess.run([sys.executable, "-c", MANY_NAMES], capture_output=True, check=False)
    assert (done.returncode, done.stderr) == (0, b"")


@pytest.mark.parametrize("count", [2, 64, 65, 200])
def test_sorting_large_maps_beforehand_changes_no_byte(count: int) -> None:
    keys = [*"zya", *(f"{number}é木🔧"[: 2 + number % 4] + str(number) for number in range(count))]
    deep = {
        "list": [1, [dict.fromkeys(keys, None)], "x"],
        "map": {"b": {key: {"z": 1, "a": []} for key in keys}},
    }
    document = builders.document(
        templates={name: {"type": "process", "params": deep} for name in keys},
        servers={"c1": {"interfaces": {"lan": "10.1.0.11"}, "labels": dict.fromkeys(keys, "x")}},
        overrides={"D4": {"reason": "r", "author": "a", "expires": "2026-12-01"}},
    )
    assert model.canonical(document) == msgspec.json.encode(document, order="sorted")
