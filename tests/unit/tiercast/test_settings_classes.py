"""Classes as programs have them: mixed dataclasses, own sources, fields without a schema, and schema hooks."""

import dataclasses
import datetime as dt
import json
import pathlib
import sys
import types
import typing
from collections.abc import Callable
from typing import Annotated, Any, Literal

import msgspec
import pydantic
import pydantic_settings
import pytest

from tests.support import settings_folders as folders
from tiercast import errors, schema
from tiercast.settings import live, models
from tiercast.settings.sources import Snapshot


def rejection(model, texts, **options):
    with pytest.raises(models.InvalidSettingsError) as caught:
        folders.load(model, texts, **options)
    return caught.value.message


class Region(str):
    __slots__ = ()


class Engine:
    pass


class Mirror(msgspec.Struct):
    ports: list[int]


@dataclasses.dataclass
class Pool:
    size: pydantic.PositiveInt = 1
    idle: dt.timedelta = dt.timedelta(0)


def mixed(kind, *default, **options):
    return dataclasses.make_dataclass("Shop", [("f", kind, *default), ("size", pydantic.PositiveInt, 1)], **options)


HALF_A_MINUTE = dt.timedelta(seconds=30)


@pytest.mark.parametrize(
    ("kind", "texts", "expected"),
    [
        (dt.timedelta, {"f": "30"}, HALF_A_MINUTE),
        (dt.timedelta, {"f": "00:00:30"}, HALF_A_MINUTE),
        (Annotated[dt.timedelta, pydantic.Field(gt=dt.timedelta(0))], {"f": "30"}, HALF_A_MINUTE),
        (bool, {"f": "yes"}, True),
        (Annotated[tuple[int, ...], pydantic.Strict()], {"f": "[1]"}, (1,)),
        (Region, {"f": "eu"}, Region("eu")),
        (list[Region] | None, {"f": '["eu"]'}, ["eu"]),
        (Annotated[Region, pydantic.Field(max_length=2)], {"f": "eu"}, Region("eu")),
        (pathlib.Path, {"f": "/srv"}, pathlib.Path("/srv")),
        (Annotated[bytes, pydantic.Field()], {"f": "aGk="}, b"aGk="),
        (pydantic.Base64Bytes, {"f": "aGk="}, b"hi"),
        (Mirror, {"f/ports": "[1]"}, Mirror([1])),
        (dict[str, Pool], {"f/a/idle": "30"}, {"a": Pool(idle=HALF_A_MINUTE)}),
    ],
)
def test_a_dataclass_with_one_constraint_reads_what_either_library_can_read(kind, texts, expected):
    settings, warnings = folders.load(mixed(kind), texts)
    assert (settings.f, type(settings.f), warnings) == (expected, type(expected), [])


@pytest.mark.parametrize(
    ("model", "fields"),
    [
        (mixed(bytes), ["Shop.f"]),
        (mixed(dict[str, bytes] | None), ["Shop.f"]),
        (mixed(Annotated[bytes, pydantic.Field(min_length=1)]), ["Shop.f"]),
        (mixed(list[dataclasses.make_dataclass("Inner", [("key", bytes)])]), ["Inner.key"]),
        (mixed(Annotated[bytes, pydantic.Field()]), []),
        (mixed(Annotated[bytes, pydantic.Field(min_length=1), pydantic.Field()]), []),
        (mixed(pydantic.Base64Bytes), []),
        (dataclasses.make_dataclass("Shop", [("f", bytes)]), []),
        (pydantic.create_model("Shop", f=(bytes, ...), size=(pydantic.PositiveInt, 1)), []),
    ],
)
def test_plain_bytes_in_a_dataclass_with_a_constraint_are_rejected(model, fields, monkeypatch, capsys):
    monkeypatch.setitem(sys.modules, "shop_settings", types.SimpleNamespace(Shop=model))
    assert schema.main(["shop_settings:Shop"]) == (64 if fields else 0)
    _, printed = capsys.readouterr()
    assert printed.split()[1:2] == fields
    assert printed.count("`pydantic.Base64Bytes`") == len(fields)
    if fields:
        with pytest.raises(errors.UsageError, match="could be base64 or plain text"):
            models.Model(model)


@pytest.mark.parametrize(
    ("kind", "texts", "place"),
    [
        (dt.timedelta, {"f": "30", "size": "0"}, "size"),
        (Annotated[dt.timedelta, pydantic.Field(gt=dt.timedelta(minutes=1))], {"f": "30"}, "f"),
        (Annotated[Region, pydantic.Field(max_length=2)], {"f": "asia"}, "f"),
        (Annotated[int, msgspec.Meta(gt=0)], {"f": "0"}, "f"),
        (list[pydantic.StrictInt], {"f": '["5"]'}, "f/0"),
        (Pool | None, {"f/size": "0", "f/idle": "30"}, "f/size"),
        (Mirror, {"f/ports": '["a"]'}, "f"),
    ],
)
def test_the_other_library_bypasses_no_constraint(kind, texts, place):
    assert rejection(mixed(kind), texts).startswith(f"{place}: ")


def test_a_dataclass_keeps_its_field_validators():
    shout = pydantic.field_validator("f")(classmethod(lambda _cls, value: value.upper()))
    assert folders.load(mixed(str, namespace={"shout": shout}), {"f": "a"})[0].f == "A"


def test_a_dataclass_that_only_msgspec_can_read_warns_of_its_constraints():
    class Limits(typing.TypedDict):
        rate: int

    unreadable = Annotated[Limits, pydantic.Field(discriminator="kind")]
    settings, (warning,) = folders.load(mixed(unreadable), {"f/rate": "5"})
    assert (settings.f, "constraints do not apply" in warning) == ({"rate": 5}, True)


class Lenient(pydantic_settings.BaseSettings, extra="ignore", env_prefix="SHOP_"):
    port: int = 1


class Open(pydantic_settings.BaseSettings, extra="allow", env_prefix="SHOP_"):
    inner: Lenient = Lenient()


@pytest.mark.parametrize("stray", ["tcp://10.0.0.1:80", "81"])
def test_a_name_in_another_case_does_not_replace_the_exact_name(stray):
    settings, (warning,) = folders.load(Lenient, {"port": "80", "PORT": stray})
    assert (settings.port, "PORT is ignored" in warning) == (80, True)
    assert folders.load(Open, {"inner/port": "80", "inner/PORT": stray})[0].inner.port == 80


def test_a_name_in_another_case_counts_by_itself():
    settings, warnings = folders.load(Lenient, {"PORT": "80"})
    assert (settings.port, warnings) == (80, [])


def test_only_the_options_of_base_settings_are_forbidden_names():
    assert folders.load(Open, {"_note": "a"})[0].model_extra == {"_note": "a"}
    assert "_secrets_dir would be an option" in rejection(Open, {"_secrets_dir": "/run"}, has_secrets=True)
    assert "f/_env_file" in rejection(pydantic.create_model("M", f=Open), {"f/_env_file": "a"})


class Database(pydantic.BaseModel):
    host: str = "localhost"
    port: int = 1


def with_sources(*names):
    class Shop(pydantic_settings.BaseSettings, env_prefix="SHOP_", env_nested_delimiter="__"):
        db: Database = Database()
        size: int = pydantic.Field(1, validation_alias="shop_workers")

        @classmethod
        def settings_customise_sources(cls, _settings_cls, **sources):
            return tuple(sources[f"{name}_settings"] for name in names)

    return Shop


@pytest.mark.parametrize("sources", [("env",), ("env", "init"), ("env", "init", "dotenv")])
@pytest.mark.parametrize("above", ["", "shop/"])
def test_keys_fill_what_the_own_sources_leave_unset_and_a_key_that_loses_draws_a_warning(monkeypatch, sources, above):
    inner = with_sources(*sources)
    model = pydantic.create_model("Outer", shop=inner) if above else inner
    texts = {f"{above}db/host": "key", f"{above}db/port": "2", f"{above}shop_workers": "3"}
    assert folders.load(model, texts)[1] == []
    monkeypatch.setenv("SHOP_DB__HOST", "environment")
    settings, (warning,) = folders.load(model, texts)
    shop = settings.shop if above else settings
    assert (type(shop), shop.db, shop.size) == (inner, Database(host="environment", port=2), 3)
    assert warning.endswith("Shop prefers its source EnvSettingsSource: db/host")


def test_a_key_that_loses_draws_a_warning_whenever_it_changes(monkeypatch, caplog):
    monkeypatch.setenv("SHOP_DB__HOST", "environment")
    source = types.SimpleNamespace(prefix="/kv/shop/", send_report=None)
    monkeypatch.setattr(live.caches, "Caches", lambda *_: None)
    settings = live.Settings(Engine(), source, models.Model(with_sources("env")), None)
    counts = []
    for host, port in (("a", "1"), ("a", "2"), ("b", "2")):
        settings._convert(Snapshot({"db/host": host, "db/port": port}, 1))
        counts.append(caplog.text.count("have no effect"))
    assert counts == [1, 1, 2]


def test_a_class_with_own_sources_is_unchanged_for_the_program_and_outlives_an_unknown_key():
    model = with_sources("env")
    settings, (warning,) = folders.load(model, {"shop_workers": "3", "old": "1"})
    assert (settings.size, warning.endswith(": old")) == (3, True)
    assert model(shop_workers=3).size == 1


def test_keys_still_win_where_a_class_prefers_its_arguments(monkeypatch):
    monkeypatch.setenv("SHOP_WORKERS", "2")
    settings, warnings = folders.load(with_sources("init", "env"), {"shop_workers": "3"})
    assert (settings.size, warnings) == (3, [])


def model_of(library, kind, default):
    if library == "pydantic":
        config = {"arbitrary_types_allowed": True}
        return pydantic.create_model("Shop", __config__=config, f=(kind, default), size=(int, 1))
    if library == "mixed":
        return mixed(kind, default)
    make = msgspec.defstruct if library == "struct" else dataclasses.make_dataclass
    return make("Shop", [("f", kind, default), ("size", int, 1)])


@pytest.mark.parametrize("library", ["pydantic", "struct", "dataclass", "mixed"])
@pytest.mark.parametrize(
    ("kind", "default"),
    [
        (Engine | None, None),
        (Engine, Engine()),
        (Callable[[], int], int),
        (type[Engine], Engine),
        (tuple[Engine, ...], (Engine(),)),
        (Any, Engine()),
        (pathlib.Path, pathlib.Path("/srv")),
    ],
)
def test_a_field_without_a_schema_keeps_its_default(library, kind, default):
    model = model_of(library, kind, default)
    texts = folders.to_keys(models.describe(model), "size: 5").texts
    assert folders.problems(models.describe(model), texts) == []
    settings, warnings = folders.load(model, texts)
    assert (settings.size, settings.f, warnings) == (5, default, [])


def test_a_key_for_a_field_without_a_schema_names_the_field_and_a_union_keeps_its_other_types():
    assert rejection(model_of("pydantic", Engine, None), {"f": "a"}).startswith("f: ")
    assert models.describe(model_of("pydantic", int | Engine, 0))["properties"]["f"]["type"] == "integer"


def test_a_tagged_struct_keeps_its_schema_despite_a_default_that_has_none():
    fields = [("data_dir", pathlib.Path, pathlib.Path("/srv")), ("sizes", list[int], [])]
    disk, bucket = (
        msgspec.defstruct("Disk", fields, tag=True, rename="camel"),
        msgspec.defstruct("Bucket", [], tag=True),
    )
    model = msgspec.defstruct("Shop", [("store", disk | bucket | None)])
    texts = {"store/type": "Disk", "store/dataDir": "/a", "store/sizes": "[1]"}
    assert folders.load(model, texts) == (model(disk(pathlib.Path("/a"), [1])), [])
    assert folders.problems(models.describe(model), texts) == []


def fail(schema):
    return schema["absent"]


@pytest.mark.parametrize(
    "inner",
    [
        model_of("dataclass", Engine | str, ""),
        model_of("dataclass", "Undefined", ""),
        model_of("pydantic", int, pydantic.Field(0, json_schema_extra=fail)),
    ],
)
def test_the_error_about_an_unusable_field_names_it(inner):
    with pytest.raises(errors.UsageError, match="the field shop/f of the model Outer"):
        models.Model(dataclasses.make_dataclass("Outer", [("shop", inner)]))


def list_variables(schema, model):
    """Fails on any property that is not a field."""
    for name, part in schema["properties"].items():
        part["x-variable"] = model.__annotations__[name] and part["title"].upper()
    schema["properties"]["token"]["writeOnly"] = True


def test_a_schema_hook_sees_no_added_alias_and_the_aliases_still_work():
    class Shop(pydantic_settings.BaseSettings, json_schema_extra=list_variables):
        hosts: list[str] = pydantic.Field([], validation_alias=pydantic.AliasChoices("hosts", "servers"))
        token: str = ""

    assert folders.load(Shop, {"servers": '["a"]'}) == (Shop(hosts=["a"]), [])
    assert models.Model(Shop).has_secrets
    assert models.describe(Shop) == Shop.model_json_schema()


def test_a_hook_that_fails_by_itself_is_named():
    with pytest.raises(errors.UsageError, match=r"KeyError: 'absent' \(raised by fail in"):
        models.Model(pydantic.create_model("Shop", __config__={"json_schema_extra": fail}))


def test_the_schema_of_a_folder_has_a_name_that_the_field_really_reads():
    model = pydantic.create_model("Shop", port=(int, pydantic.Field(validation_alias=pydantic.AliasPath("db", "port"))))
    assert folders.problems(models.describe(model), {"db/port": "5"}) == []
    assert folders.problems(models.describe(model), {"port": "5"}) != []


@pytest.fixture
def module(monkeypatch):
    monkeypatch.setitem(sys.modules, "shop_settings", found := types.ModuleType("shop_settings"))
    return found


@pytest.mark.parametrize("library", ["pydantic", "struct", "dataclass", "mixed"])
def test_the_command_prints_the_schema_of_each_kind_of_model(module, capsys, library):
    module.Shop = model_of(library, Literal["a", "b"], "a")
    assert schema.main(["shop_settings:Shop"]) == 0
    printed = json.loads(capsys.readouterr().out)
    assert folders.problems(printed, {"f": "b", "size": "2"}) == []
    assert len(folders.problems(printed, {"f": "c", "size": "x"})) == 2


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ([], "usage: "),
        (["shop_settings.Shop"], "expected MODULE:CLASS"),
        (["app/shop_settings.py:Shop"], "expected MODULE:CLASS"),
        (["no_such_module:Shop"], "No module named 'no_such_module'"),
        (["shop_settings:Absent"], "has no class Absent"),
        (["shop_settings:settings"], "not an instance of Pool"),
    ],
)
def test_the_command_explains_a_wrong_argument(module, capsys, arguments, expected):
    module.settings = Pool()
    assert schema.main(arguments) == 64
    out, err = capsys.readouterr()
    assert (out, expected in err) == ("", True), err


def report(model, texts, **options):
    with pytest.raises(models.InvalidSettingsError) as caught:
        folders.load(model, texts, **options)
    return caught.value.report


def quote_the_url(self):
    raise ValueError(f"{self.pool} is too large for {self.url}")


def with_validator(base, default):
    if base is None:
        fields = [("pool", int, 1), ("url", str, default)]
        return dataclasses.make_dataclass("Shop", fields, namespace={"__post_init__": quote_the_url})
    validators = {"check": pydantic.model_validator(mode="after")(quote_the_url)}
    return pydantic.create_model("Shop", __base__=base, __validators__=validators, pool=(int, 1), url=(str, default))


@pytest.mark.parametrize("base", [None, pydantic.BaseModel, pydantic_settings.BaseSettings])
def test_a_report_quotes_only_keys_and_no_password_of_a_url(base, monkeypatch):
    monkeypatch.setenv("URL", "hunter2")
    model = with_validator(base, "hunter2")
    for texts in ({"pool": "99"}, {"pool": "99", "url": "postgres://app:hunter2@db/shop"}):
        assert report(model, texts).endswith("(raised by quote_the_url)")
    is_quoted = "99 is too large for db" in report(model, {"pool": "99", "url": "db"})
    assert is_quoted == (base is not pydantic_settings.BaseSettings)


def test_a_report_of_an_invalid_choice_has_no_password_of_a_url():
    model = msgspec.defstruct("Shop", [("mode", Literal["fast"])])
    assert "postgres://app:*******@db" in report(model, {"mode": "postgres://app:hunter2@db"})


def test_a_generic_secret_is_write_only():
    model = pydantic.create_model("Shop", pin=(pydantic.Secret[int] | None, None))
    assert "writeOnly" in folders.problems(models.describe(model), {"pin": "1234"})[0]
    assert folders.load(model, {"pin": "1234"})[0].pin.get_secret_value() == 1234


def test_a_key_sets_a_field_that_is_no_argument():
    model = mixed(int, dataclasses.field(init=False, default=0))
    assert folders.load(model, {"f": "5"})[0].f == 5
    assert folders.load(model, {})[0].f == 0


def test_a_rejection_names_the_mapping_with_an_invalid_name():
    model = msgspec.defstruct("Shop", [("pages", dict[int, str])])
    assert report(model, {"pages/abc": "x"}, has_secrets=True) == "pages: invalid name: Expected `int`, got `str`"


def test_a_rejection_names_a_constructor_that_takes_no_keys():
    class Shop(pydantic_settings.BaseSettings):
        port: int = 1

        def __init__(self):
            super().__init__()

    assert "Shop.__init__() got an unexpected keyword argument 'port'; it must" in report(Shop, {"port": "2"})


def test_a_rejection_within_a_union_names_the_key():
    disk = pydantic.create_model("Disk", kind=Literal["disk"])
    bucket = pydantic.create_model("Bucket", kind=Literal["bucket"], size=int)
    model = pydantic.create_model("Shop", store=Annotated[disk | bucket, pydantic.Field(discriminator="kind")])
    assert report(model, {"store/kind": "bucket", "store/size": "x"}).startswith("store/size: ")


def test_strict_base_settings_take_what_a_strict_model_takes():
    class Shop(pydantic_settings.BaseSettings, strict=True):
        ports: tuple[int, ...]
        folder: pathlib.Path
        is_open: bool = False

    texts = {"ports": "[1,2]", "folder": "/x"}
    expected = Shop(ports=(1, 2), folder=pathlib.Path("/x"))
    assert folders.load(Shop, texts)[0] == expected
    outer = pydantic.create_model("Outer", shop=Shop)
    assert folders.load(outer, {f"shop/{name}": text for name, text in texts.items()})[0].shop == expected
    assert rejection(Shop, texts | {"is_open": "yes"}) == "is_open: Input should be a valid boolean"


def test_the_schema_has_an_alias_path_and_the_name_of_its_field():
    class Shop(pydantic.BaseModel, populate_by_name=True):
        port: int = pydantic.Field(1, validation_alias=pydantic.AliasPath("db", "port"))

    for texts in ({"db/port": "3"}, {"port": "3"}):
        assert folders.problems(models.describe(Shop), texts) == []
        assert folders.load(Shop, texts)[0].port == 3


def test_a_default_in_a_pydantic_field_is_not_reported_as_lost():
    inner = mixed(int, pydantic.Field(default=2))
    model = dataclasses.make_dataclass("Job", [("shop", inner, dataclasses.field(default_factory=inner))])
    assert folders.load(model, {"shop/size": "3"})[1] == []


def test_a_large_integer_with_a_decimal_point_keeps_its_digits():
    assert folders.load(mixed(int), {"f": "9007199254740993.0"})[0].f == 9007199254740993
