"""A report lists the keys that a model uses, and never omits one that has an effect."""

import dataclasses
import itertools
from typing import Any

import msgspec
import pydantic
import pydantic_settings
import pytest

from tiercast.settings import models


@dataclasses.dataclass
class Database:
    port: int = 0


@dataclasses.dataclass
class Shop:
    timeout: int = 0
    db: Database = dataclasses.field(default_factory=Database)
    limits: dict[str, int] = dataclasses.field(default_factory=dict)
    hosts: list[str] = dataclasses.field(default_factory=list)
    extra: Any = None


class Strict(msgspec.Struct, forbid_unknown_fields=True):
    timeout: int = 0


class Tree(pydantic.BaseModel):
    timeout: int = pydantic.Field(0, alias="Timeout")
    db: Tree | Database | None = None


class FromEnvironment(pydantic_settings.BaseSettings):
    timeout: int = 0
    db: Database = Database()

    model_config = pydantic_settings.SettingsConfigDict(env_prefix="SHOP_", env_nested_delimiter="__", extra="ignore")


PARTS = "timeout", "Timeout", "timout", "db", "port", "limits", "hosts", "0", "extra", "SHOP_TIMEOUT", "SHOP_DB__PORT"


@pytest.mark.parametrize("ignore_unknown", [False, True])
@pytest.mark.parametrize("kind", [Shop, Strict, Tree, FromEnvironment])
def test_every_key_with_an_effect_is_covered(kind, ignore_unknown):
    model = models.Model(kind, ignore_unknown=ignore_unknown, has_secrets=True)
    names = ("/".join(parts) for depth in (1, 2, 3) for parts in itertools.product(PARTS, repeat=depth))
    used = model.list_used()
    assert [name for name in names if used and model.uses(name) and not used.covers(name)] == []


@pytest.mark.parametrize(
    ("kind", "name"), [(Shop, "timout"), (Shop, "Timeout"), (Shop, "db/prot"), (FromEnvironment, "SHOP_TIMOUT")]
)
def test_a_misspelt_key_is_not_covered(kind, name):
    assert not models.Model(kind).list_used().covers(name)


def test_a_model_that_rejects_unknown_keys_or_has_too_many_fields_lists_nothing():
    large = dataclasses.make_dataclass("Large", [(f"field_{number}", int, 0) for number in range(300)])
    assert (models.Model(Strict).list_used(), models.Model(large).list_used()) == (None, None)
