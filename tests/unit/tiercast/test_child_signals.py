"""Which models need the profiler that gives a validator's processes their signals."""

import dataclasses
import enum
import pathlib
import typing

import msgspec
import pydantic
import pytest

from tiercast.settings import child_signals, models


class Colour(enum.Enum):
    RED = "red"


@dataclasses.dataclass
class Plain:
    size: int = 1
    colour: Colour = Colour.RED
    names: list[str] = dataclasses.field(default_factory=list)


class PlainModel(pydantic.BaseModel):
    size: int = pydantic.Field(1, gt=0)
    colour: Colour = Colour.RED


@dataclasses.dataclass
class Checked:
    size: int = 1

    def __post_init__(self):
        assert self.size


class CheckedStruct(msgspec.Struct):
    size: int = 1

    def __post_init__(self):
        assert self.size


class CheckedModel(pydantic.BaseModel):
    size: typing.Annotated[int, pydantic.AfterValidator(abs)] = 1


def with_field(kind, **options):
    return dataclasses.make_dataclass("Outer", [("inner", kind, dataclasses.field(**options or {"default": None}))])


@pytest.mark.parametrize(
    ("model", "is_expected"),
    [
        (Plain, False),
        (PlainModel, False),
        (with_field(dict[str, Plain] | None), False),
        (Checked, True),
        (CheckedStruct, True),
        (CheckedModel, True),
        (with_field(dict[str, list[Checked]] | None), True),
        (with_field(str, default_factory=lambda: "a"), True),
        (with_field(pathlib.Path, default=pathlib.Path()), True),
        (pydantic.create_model("Outer", inner=(Checked, Checked())), True),
    ],
)
def test_only_a_model_with_code_of_its_own_is_converted_under_the_profiler(model, is_expected, monkeypatch):
    calls, unblocked = [], child_signals.unblocked
    monkeypatch.setattr(child_signals, "unblocked", lambda: calls.append(model) or unblocked())
    models.Model(model).convert({})
    assert bool(calls) == is_expected
