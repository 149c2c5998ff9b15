"""Role types of other packages: checked where they come in; parameters may be a pydantic model."""

import importlib.metadata
import pathlib

import msgspec
import pydantic
import pytest

from tiercast_core import role
from tiercast_core.document import reading, schema
from tiercast_core.host import role_types

SMALL = pathlib.Path(__file__).parents[3].joinpath("examples", "small.yaml").read_text(encoding="utf-8")


class Line(pydantic.BaseModel):
    port: int = pydantic.Field(gt=0, description="Where it listens.")


class TickerParams(pydantic.BaseModel):
    file: str
    lines: list[Line] = []

    @pydantic.field_validator("file")
    @classmethod
    def known(cls, value):
        return {"/tmp/ticks": value}[value]  # a KeyError is nothing that pydantic expects


def load():
    raise AssertionError("the contract is checked without loading the role")


TICKER = role.RoleType("ticker", TickerParams, load, ports=lambda params: tuple(x.port for x in params.lines))


class Point:
    """An entry point of a package."""

    def __init__(self, name, value):
        self.name = name
        self._value = value

    def load(self):
        if isinstance(self._value, Exception):
            raise self._value
        return self._value


def check(params):
    text = SMALL.replace("roles:\n", f"roles:\n  ticker1: {{type: ticker, params: {params}}}\n", 1)
    text = text.replace("      - web1\n", "      - web1\n      - ticker1\n")
    found = reading.check([reading.Source("it", text.encode())], {**role_types.load(), "ticker": TICKER}).findings
    return [(one.rule, one.path, one.message) for one in found]


def test_parameters_that_fit_a_pydantic_model_are_valid_and_their_ports_are_known():
    assert check("{file: /tmp/ticks, lines: [{port: 9001}]}") == []
    taken = check("{file: /tmp/ticks, lines: [{port: 8080}]}")  # of web1
    assert [rule for rule, _, _ in taken] == ["S15"]


def test_every_fault_of_a_pydantic_model_has_its_place():
    place = ("roles", "ticker1", "params")
    assert check("{fil: x, lines: [{port: 0}, {port: 1, x: 1}]}") == [
        ("S18", place, "ticker ticker1: the key 'file' is missing"),
        ("S18", (*place, "fil"), "ticker fil: unknown key 'fil'"),
        ("S18", (*place, "lines", 0, "port"), "ticker lines[0].port: Input should be greater than 0"),
        ("S18", (*place, "lines", 1, "x"), "ticker lines[1].x: unknown key 'x'"),
    ]


def test_a_validator_that_breaks_is_a_fault_of_the_role_and_shows_no_value():
    with pytest.raises(msgspec.ValidationError, match="failed while validating") as caught:
        TICKER.read({"file": "s3cret"})
    assert "s3cret" not in str(caught.value)
    assert caught.value.__cause__ is caught.value.__context__ is None


def test_the_schema_of_the_document_has_the_fields_of_a_pydantic_model():
    made = schema.json_schema({"ticker": TICKER})
    then = next(one["then"] for one in made["$defs"]["Role"]["allOf"])
    params = then["properties"]["params"]
    assert params["required"] == ["file"]
    assert params["additionalProperties"] is False
    assert params["properties"]["lines"]["items"] == {"$ref": "#/$defs/ticker.Line"}
    assert made["$defs"]["ticker.Line"]["properties"]["port"]["description"] == "Where it listens."


def test_an_invalid_role_type_is_reported_and_left_out_and_the_others_work(monkeypatch):
    bad = role.RoleType("bad", int, load)
    points = [
        Point("ticker", TICKER),
        Point("bad", bad),
        Point("odd", "text"),
        Point("gone", ImportError("x")),
    ]
    monkeypatch.setattr(importlib.metadata, "entry_points", lambda group: points)
    received = {}
    assert role_types.load(tell=received.__setitem__) == {"ticker": TICKER}
    assert "must be a subclass of tiercast_core.role.Params" in received["bad"]
    assert "must be a tiercast_core.role.RoleType" in received["odd"]
    assert "ImportError" in received["gone"]
    assert schema.json_schema(role_types.load(tell=received.__setitem__))
