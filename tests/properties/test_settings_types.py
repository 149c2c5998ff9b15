"""Generates models and files, and compares what a program gets from an owned folder with what pydantic or msgspec makes
of the file as PyYAML parses it. Besides plain models, there are dataclasses with a constraint of pydantic,
`BaseSettings` with their own sources, fields without a schema, schema hooks, and schemas above the size limit.
"""

import collections
import dataclasses
import datetime as dt
import decimal
import enum
import functools
import json
import operator
import pathlib
import random
import re
import uuid
from collections.abc import Callable
from typing import Annotated, Any, Literal, NamedTuple, Optional

import msgspec
import pydantic
import pydantic_settings
import pytest
import yaml

from tests.support import settings_folders as folders
from tiercast.common import key_tree, key_types
from tiercast.settings import models as converters
from tiercast_cli.console.output import findings
from tiercast_cli.keys.settings import kv_file
from tiercast_core.document.key_schemas import shortening


class Level(enum.Enum):
    ON = "on"
    TEN = "10"
    INFO = "info"


class Engine:
    """Has no JSON Schema."""


class OwnSources(pydantic_settings.BaseSettings, env_prefix="TIERCAST_TEST_UNSET_", validate_default=False):
    @classmethod
    def settings_customise_sources(cls, _settings_cls, **sources):
        return (sources["env_settings"],)


def describe_fields(schema, model):
    """A hook that fails on any property that is not a field."""
    for name, part in schema["properties"].items():
        part["x-required"] = model.model_fields[name].is_required()


WITHOUT_SCHEMA = [
    (Engine | None, None),
    (Engine, Engine()),
    (Callable[[], int], int),
    (pathlib.Path, pathlib.Path("/")),
]


class Scalar(NamedTuple):
    spelling: str
    kind: str = "typed"
    """`text` keeps its spelling, and `ambiguous` may change its type with a warning."""


class Kind(NamedTuple):
    annotation: Any
    draw: Callable[[], Any]


UNCLEAR = ["no", "010", "08540", "1_000", "2027-01-05"]
TEXTS = [
    *UNCLEAR,
    *("db.example", "1.10", "on", "true", "1e3", "0x1F", "12:30", "5432", "é", "a/b", ".5", ".inf"),
    *("two words", '""', '"null"', '"[1, 2]"', '"{}"', '"a\\nb"', '" x "', "'5'", "9" * 25),
]
UNTYPED = [
    *UNCLEAR,
    "false",
    "True",
    "5",
    "-1.5",
    "1.10",
    "text",
    "null",
    "~",
    "0x1F",
    ".5",
    '"false"',
    '"5"',
    '""',
    "",
]
SCALARS = [
    (str, "text", TEXTS),
    (Level, "text", ["on", "10", "info", '"on"']),
    (Literal["1.10", "no", "b"], "text", ["1.10", "no", "b"]),
    (int, "typed", ["0", "-7", "+5", "1_000_000", "0x1F", "5.0", '"80"', "9" * 25, "08", "5432", "64", "3", "010"]),
    (float, "typed", ["1.5", ".5", "5.", "-0.25", "1.10", "3", "1.0e+3", "1e3", "1_000.5", '"2.5"']),
    (bool, "typed", ["true", "False", "TRUE", "yes", "No", "on", "off", "1", "0", '"true"']),
    (Literal[1, 2], "typed", ["1", "2"]),
    (dt.timedelta, "typed", ["30", "1.5", "0", "-5", "PT90S", "P1DT2H", "00:01:30", "1:30:00", "2d", "86_400", ".5"]),
    (dt.date, "typed", ["2027-01-05", '"2027-01-05"']),
    (dt.datetime, "typed", ["2027-01-05T09:00:00Z", "2027-01-05 09:00:00", "2027-01-05T09:00:00+02:00"]),
    (dt.time, "typed", ["09:30:00", '"17:30:00"']),
    (decimal.Decimal, "typed", ["1.10", "19.99", "5", '"0.190"', '"2.5"']),
    (uuid.UUID, "typed", ["123e4567-e89b-12d3-a456-426614174000"]),
    (int | str, "ambiguous", ["5", '"5"', "auto", "010", "1_000", "0x1F", "+5", "1.0"]),
    (float | str, "ambiguous", ["1.5", "1.10", '"1.5"', "auto", ".5", "3"]),
    (bool | str, "ambiguous", ["true", '"true"', "no", "auto", "1"]),
    (int | Literal["auto"], "typed", ["5", "auto"]),
    (Any, "ambiguous", UNTYPED),
]
OF_PYDANTIC = [
    (pydantic.AnyUrl, "typed", ['"https://h.example/a?ids[]=1&f[x]=2"', "redis://h:6379/0", '"https://h.example/ä b"']),
    (pydantic.PostgresDsn, "typed", ["postgresql://u@h:5432/d"]),
    (pydantic.ByteSize, "ambiguous", ["1024", "1MiB"]),
    (pathlib.Path, "text", ["/var/lib", "2027"]),
    (dt.datetime, "typed", ["2027-01-05", "2027-01-05T09:00"]),
]
NAMES = ["a", "b", "with space", "x.y", "application/json", "/health", "é"]


class Generator:
    def __init__(self, seed):
        self.random = random.Random(seed)
        self.library = self.random.choice(["pydantic", "pydantic", "struct", "dataclass", "mixed"])
        self.classes = 0

    def kind(self, depth):
        makers = [self.scalar] * 8 + [self.optional] * 2
        makers += [self.sequence, self.mapping, self.free_form, self.model, self.model, self.union] if depth < 3 else []
        return self.random.choice(makers)(depth + 1)

    def scalar(self, depth):
        annotation, kind, spellings = self.random.choice(SCALARS + OF_PYDANTIC * (self.library == "pydantic"))
        return Kind(annotation, lambda: Scalar(self.random.choice(spellings), kind))

    def optional(self, depth):
        inner = self.kind(depth)
        nulls = [
            Scalar(spelling, "ambiguous" if inner.annotation is Any else "typed") for spelling in ("", "null", "~")
        ]
        return Kind(
            Optional[inner.annotation],  # noqa: UP045 not every annotation has the operator
            lambda: self.random.choice(nulls) if self.random.random() < 0.4 else inner.draw(),
        )

    def sequence(self, depth):
        inner, other = self.kind(depth), self.scalar(depth)
        if self.random.random() < 0.2:
            return Kind(tuple[inner.annotation, other.annotation], lambda: [inner.draw(), other.draw()])
        return Kind(list[inner.annotation], lambda: [inner.draw() for _ in range(self.random.randrange(3))])

    def mapping(self, depth):
        inner = self.kind(depth)
        return Kind(dict[str, inner.annotation], lambda: {name: inner.draw() for name in self.names()})

    def names(self):
        return self.random.sample(NAMES, self.random.randrange(3))

    def free_form(self, depth):
        return Kind(dict[str, Any], lambda: {name: self.anything(depth) for name in self.names()})

    def anything(self, depth):
        match self.random.randrange(5) if depth < 4 else None:
            case 0:
                return [self.anything(depth + 1) for _ in range(self.random.randrange(3))]
            case 1:
                return {name: self.anything(depth + 1) for name in self.names()}
        spelling = self.random.choice(UNTYPED)
        return Scalar(spelling, "ambiguous" if spelling in UNCLEAR else "typed")

    def model(self, depth, tag=None):
        """The alternatives of a union draw from the same few names, so that one name gets different types."""
        fields = {name: self.kind(depth) for name in self.random.sample("pqrst", self.random.randint(1, 4))}
        optional = {name for name in fields if self.random.random() < 0.3}
        self.classes += 1
        name, is_strict = f"Model{self.classes}", self.random.random() < 0.3
        extras = {"engine": self.random.choice(WITHOUT_SCHEMA)} if self.random.random() < 0.2 else {}
        if self.library == "pydantic":
            members = {one: (kind.annotation, None if one in optional else ...) for one, kind in fields.items()}
            members |= {"kind": (Literal[tag], ...)} if tag else {}
            config = {"extra": "forbid" if is_strict else "ignore", "arbitrary_types_allowed": True}
            if self.random.random() < 0.2:
                config["json_schema_extra"] = describe_fields
                extras["old"] = (int, pydantic.Field(0, validation_alias=pydantic.AliasChoices("old", "new")))
            if depth == 0 and self.random.random() < 0.1:
                extras["manual"] = (int, pydantic.Field(0, description="word " * 14_000))
            model = pydantic.create_model(name, __config__=config, **members, **extras)
        else:
            members = [(one, kind.annotation, *[None] * (one in optional)) for one, kind in fields.items()]
            members += [(one, *field) for one, field in extras.items()]
            members += [("workers", pydantic.PositiveInt, 1)] if self.library == "mixed" and depth == 0 else []
            if self.library == "struct" or tag:
                tagged = {"tag": tag, "tag_field": "kind"} if tag else {}
                model = msgspec.defstruct(name, members, kw_only=True, forbid_unknown_fields=is_strict, **tagged)
            else:
                model = dataclasses.make_dataclass(name, members, kw_only=True)

        def draw():
            given = {
                one: kind.draw() for one, kind in fields.items() if one not in optional or self.random.random() < 0.5
            }
            return given | ({"kind": Scalar(tag)} if tag else {})

        return Kind(model, draw)

    def union(self, depth):
        alternatives = [self.model(depth, tag) for tag in ("redis", "disk", "memory")[: self.random.randint(2, 3)]]
        annotation = functools.reduce(operator.or_, (one.annotation for one in alternatives))
        if self.library == "pydantic" and self.random.random() < 0.5:
            annotation = Annotated[annotation, pydantic.Field(discriminator="kind")]
        return Kind(annotation, lambda: self.random.choice(alternatives).draw())


def to_yaml(value, indent=""):
    if isinstance(value, Scalar):
        return f" {value.spelling}\n"
    if not value:
        return f" {value}\n"
    heads = [f"{json.dumps(name)}:" for name in value] if isinstance(value, dict) else ["-"] * len(value)
    items = value.values() if isinstance(value, dict) else value
    return "\n" + "".join(indent + head + to_yaml(item, indent + "  ") for head, item in zip(heads, items, strict=True))


def parsed(value):
    if isinstance(value, Scalar):
        is_plain_text = value.kind == "text" and value.spelling[0] not in "'\""
        return value.spelling if is_plain_text else yaml.safe_load(value.spelling)
    return {name: parsed(item) for name, item in value.items()} if isinstance(value, dict) else list(map(parsed, value))


def by_library(model, document):
    if issubclass(model, pydantic.BaseModel):
        return model.model_validate(document)
    return msgspec.convert(document, model, strict=False)


def differences(written, wanted, found, name=""):
    """Yield the name and the written value of each setting that differs in its value or its type."""
    is_same_type = type(wanted) is type(found) or {type(wanted), type(found)} == {int, float}
    if (
        isinstance(written, Scalar)
        or not is_same_type
        or (isinstance(wanted, dict | list) and len(wanted) != len(found))
    ):
        if not is_same_type or wanted != found:
            yield name, written
        return
    for step, below in written.items() if isinstance(written, dict) else enumerate(written):
        get = (
            operator.itemgetter(step)
            if isinstance(wanted, dict | list | tuple)
            else lambda one, step=step: getattr(one, step, None)
        )
        yield from differences(below, get(wanted), get(found), name if isinstance(step, int) else f"{name}/{step}")


def play(seed):
    """Return the outcomes of several files for one model."""
    generator = Generator(seed)
    model, draw = generator.model(0)
    schema, _ = shortening.shorten(msgspec.json.decode(msgspec.json.encode(converters.describe(model))))
    has_sources = generator.library == "pydantic" and generator.random.random() < 0.3
    reader = type("Settings", (OwnSources, model), {"model_config": model.model_config}) if has_sources else model
    for _ in range(4):
        written = draw()
        text = to_yaml(written)
        try:
            wanted = by_library(model, parsed(written))
        except ValueError:
            continue
        story = f"seed {seed}, {generator.library}:{text}{json.dumps(schema)}"
        try:
            keys = folders.to_keys(schema, text)
            reasons = folders.problems(schema, keys.texts)
        except findings.InvalidError as error:
            reasons = [finding.message for finding in error.findings]
        if reasons:
            yield re.sub(r"^[^:]*: (at [^,]*, )?|^.*?(?= is | has )", "", reasons[0])
            continue
        found, _ = folders.load(reader, folders.with_types(keys))
        if has_sources:
            assert type(found) is reader
            found = model.model_construct(**dict(found))
        for name, value in differences(written, wanted, found):
            assert getattr(value, "kind", "") == "ambiguous", f"{name} has changed: {story}"
            assert any(name[1:] in warning for warning in keys.warnings), f"{name} has changed in silence: {story}"
        for form in ("yaml", "json"):
            exported = kv_file.format_file(folders.with_types(keys), form, folders.PREFIX, folders.listed(schema))
            again = folders.to_keys(schema, exported)
            assert again.texts.keys() == keys.texts.keys(), story
            for name, text in keys.texts.items():  # JSON has only one spelling of a boolean
                is_word = form == "json" and keys.codes[name] != key_types.STRING
                assert again.texts[name] in {text, key_tree.YAML_WORDS.get(text) if is_word else text}, story
        yield "accepted"


@pytest.mark.parametrize("models", [100, pytest.param(500, marks=pytest.mark.soak)])
def test_a_program_gets_what_its_library_makes_of_the_file(seed, models):
    outcomes = collections.Counter(outcome for number in range(models) for outcome in play(f"{seed}/{number}"))
    print(outcomes)
    assert outcomes.total() > 2 * models
    assert outcomes["accepted"] >= 0.9 * outcomes.total(), outcomes
