"""Whether a removed secret leaves a default or nothing, in each kind of model."""

import dataclasses

import msgspec
import pydantic
import pytest

from tiercast.settings import models, secret_defaults
from tiercast_core.settings import settings_variables

DEFAULT = pydantic.SecretStr("dev")


class Login(pydantic.BaseModel):
    user: str = "shop"
    password: pydantic.SecretStr | None = None


class Pair(pydantic.BaseModel):
    user: str
    password: str


class Shop(pydantic.BaseModel):
    key: pydantic.SecretStr = pydantic.Field(DEFAULT, alias="signing-key")
    generated: str = pydantic.Field(default_factory=lambda: "dev")
    db: Login = Login(password=DEFAULT)
    mail: Login = Login()
    proxy: Pair | None = None
    visitors: dict[str, str] = {}
    admins: dict[str, str] = {"dev": "dev"}


@dataclasses.dataclass
class Plain:
    key: str = "dev"
    visitor: str | None = None


@dataclasses.dataclass
class Typed:
    key: pydantic.SecretStr = DEFAULT


class Optional(pydantic.BaseModel):
    text: str = ""
    data: bytes = b""
    hidden: pydantic.SecretStr = pydantic.SecretStr("")
    key: str = "dev"


class Compact(msgspec.Struct, rename="upper"):
    key: str = "dev"
    visitor: str | None = None


@pytest.mark.parametrize(
    ("model", "remaining", "replaced", "revoked"),
    [
        (Shop, [], ["db/password", "generated", "signing-key"], ["mail/password"]),
        (Shop, ["db/user"], [], ["db/password"]),
        (Shop, [], [], ["proxy/user", "proxy/password"]),
        (Shop, [], ["admins/ann"], ["visitors/ann"]),
        (Shop, ["admins/bob"], [], ["admins/ann"]),
        (Optional, [], ["key"], ["text", "data", "hidden"]),
        (Plain, [], ["key"], ["visitor"]),
        (Compact, [], ["KEY"], ["VISITOR"]),
        (None, ["user"], [], ["password"]),
    ],
)
def test_only_a_secret_that_leaves_a_value_is_replaced(model, remaining, replaced, revoked):
    convert = (models.Model(model, has_secrets=True) if model else settings_variables.Variables("")).convert
    texts, removed = dict.fromkeys(remaining, "text"), dict.fromkeys(replaced + revoked, "horse")
    assert secret_defaults.replaced(convert(texts), texts, removed, convert) == replaced


def test_a_default_is_found_without_the_value_of_its_removed_secret():
    convert = models.Model(Shop, has_secrets=True).convert
    names = ["generated", "mail/password", "signing-key", "visitors/ann"]
    assert secret_defaults.find_removed(convert({}), {}, names, convert) == ["generated", "signing-key"]


def test_an_empty_secret_is_replaced_only_by_a_default_that_is_not_empty():
    convert = models.Model(Optional, has_secrets=True).convert
    assert secret_defaults.replaced(convert({}), {}, {"text": "", "hidden": "", "key": ""}, convert) == ["key"]


@pytest.mark.parametrize(
    ("settings", "found"),
    [
        (Shop(), ["key", "db/password"]),
        (Shop.model_validate({"signing-key": "dev", "db": {"user": "till"}, "mail": {"password": "horse"}}), []),
        (Typed(), ["key"]),
        (Typed(pydantic.SecretStr("horse")), []),
        (msgspec.defstruct("Typed", [("key", pydantic.SecretStr, DEFAULT)])(), ["key"]),
        (Plain(), []),
        (Optional(), []),
    ],
)
def test_the_default_passwords_of_an_instance_are_found(settings, found):
    assert list(secret_defaults.find(settings)) == found
