"""A stored digest holds in a version that knows more fields; the constants were computed by the released version."""

import hashlib
import json
import tarfile
from typing import Any

import msgspec
import pytest

from coordinator.accounts import domain_export
from coordinator.state import digests
from coordinator.store import commands
from tests.released import check, formats
from tiercast.api import base, people, prepare

SOURCE = base.Source(files=(base.File("a.yaml", "text"),))
APPLY = base.Apply(source=SOURCE, message="m")
TXN = commands.Txn(
    (commands.compare_absent(b"k"),),
    (commands.put(b"k", b"v"), commands.delete_prefix(b"p")),
    (commands.read(b"k"),),
)
FILE = people.Carried(
    format="tiercast-domain/1",
    domain="branch",
    cluster="c",
    exported=7.5,
    people=(people.CarriedPerson("dan", "viewer"),),
    entities=(people.CarriedEntity("users", "ldap1", "note"),),
    digest="",
)


def sha(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


@pytest.mark.parametrize(
    ("api_request", "released"),
    [
        (APPLY, "f985c0528a96dde0c4dc59119c6d5aae34ddb6cb4bb95454c8e6a4e224e75862"),
        (base.Rollback(to=3), "32a544aec2abd8a3e5e6459232eafe453718b5990b09b524cbc51442a8774d9b"),
        (
            base.Upload((base.File("a", "t"),), "m"),
            "b739641a826c77d7e856cb434ca23b50c62552953d750f2099ed5644c9a05453",
        ),
        (prepare.Withdraw(), "706ebc1ee238727c8efc3fefe014a23d8c0faf833a68ea38a3ce292aed19a06d"),
    ],
)
def test_a_request_has_the_digest_of_the_released_version(api_request: msgspec.Struct, released: str) -> None:
    assert sha(digests.request("", api_request)[1:]) == released


def test_keys_and_exports_have_the_digests_of_the_released_version() -> None:
    assert sha(digests.transaction(TXN)) == "275b5a744eca78af5fdfe0b5a528def466ce3d625a70eb2f6dfeea18269cdf1e"
    assert domain_export.digest(FILE) == "c3cc2df8af57a7121f2b22d1a05c023b4e8b3c21ca0f51c5f6406f1ae7aa4cbc"


def test_the_digest_of_an_exported_file_of_the_released_version_holds() -> None:
    with tarfile.open(check.fixtures()["full"]) as packed:
        member = packed.extractfile("files/branch.json")
        assert member is not None
        file = msgspec.json.decode(member.read(), type=people.Carried)
    assert file.people
    assert domain_export.digest(file) == file.digest


def longer(first: type[msgspec.Struct], **fields: Any) -> type[msgspec.Struct]:
    """The type as a later version may have it."""
    old = msgspec.structs.fields(first)
    config = first.__struct_config__
    known = [
        (one.name, one.type)
        if one.required
        else (one.name, one.type, msgspec.field(default=one.default))
        if one.default is not msgspec.NODEFAULT
        else (one.name, one.type, msgspec.field(default_factory=one.default_factory))
        for one in old
    ]
    new = [(name, type(default), msgspec.field(default=default)) for name, default in fields.items()]
    return msgspec.defstruct(
        first.__name__,
        [*known, *new],
        frozen=True,
        array_like=config.array_like,
        tag=config.tag,
        kw_only=True,
    )


@pytest.mark.parametrize("value", [APPLY, SOURCE, TXN, TXN.success[0], TXN.compare[0]])
def test_a_field_that_is_added_later_counts_only_where_it_is_given(
    value: msgspec.Struct, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = type(value)
    later = longer(first, ticket="none", added_later=False)
    known = digests.FIRST_FIELDS[first]
    monkeypatch.setattr(digests, "FIRST_FIELDS", {**digests.FIRST_FIELDS, later: known})
    same = {name: getattr(value, name) for name in first.__struct_fields__}
    before = digests.request("verb", value)
    assert digests.request("verb", later(**same)) == before
    assert digests.request("verb", later(**same, ticket="T-1")) != before
    assert digests.request("verb", later(**same, added_later=True)) != before


def test_the_number_of_first_fields_is_that_of_the_released_version() -> None:
    lines = formats.released()["types"]
    names = {base.Apply: "request cfg.apply", base.Rollback: "request cfg.rollback"}
    names |= {base.Upload: "request cfg.upload", prepare.Withdraw: "request cfg.withdraw"}
    for type_, name in names.items():
        values = json.loads(bytes.fromhex(lines[name]["bytes"]))
        assert digests.FIRST_FIELDS[type_] == len(values)
