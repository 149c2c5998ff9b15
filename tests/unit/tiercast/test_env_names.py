"""A program gets the values of a `.env` file as its model's own library would read them, or it does not start."""

import dataclasses
import types

import pydantic
import pydantic_settings
import pytest

from tests.support import settings_folders as folders
from tiercast.settings import live, models, sources
from tiercast_cli.keys.settings import kv_file


class Database(pydantic.BaseModel):
    host: str = "localhost"
    poolSize: int = 1  # noqa: N815 its case must not matter
    limits: dict[str, int] = {}


def settings_class(**config):
    class Shop(pydantic_settings.BaseSettings, **{"extra": "ignore"} | config):
        debug: bool = True
        hosts: list[str] = []
        motto: str | None = "hello"
        workers: int = pydantic.Field(1, validation_alias="web_concurrency")
        db: Database = Database()

    return Shop


def to_texts(text, name=".env"):
    return folders.with_types(kv_file.to_keys(kv_file.read([(name, text)])))


PREFIXED = 'SHOP_DEBUG=false\nSHOP_HOSTS=["a"]\nWEB_CONCURRENCY=2\n'


@pytest.mark.parametrize(
    ("config", "text"),
    [
        ({}, "DEBUG=false\nWEB_CONCURRENCY=2\nOTHER=1\n"),
        ({"env_prefix": "SHOP_", "extra": "forbid"}, PREFIXED),
        ({"env_prefix": "shop_"}, f"{PREFIXED}DEBUG=true\nMOTTO=other\n"),
        ({"env_prefix": "SHOP_", "env_prefix_target": "all"}, f"{PREFIXED}SHOP_WEB_CONCURRENCY=3\n"),
        ({"env_prefix": "SHOP_", "case_sensitive": True}, "SHOP_debug=false\nSHOP_MOTTO=other\n"),
        ({"env_nested_delimiter": "__"}, "DB__HOST=a\nDB__POOLSIZE=2\nDB__LIMITS__READ=3\nDEBUG=0\nDEBUG__X=1\n"),
        ({"env_prefix": "S_", "env_nested_delimiter": "_", "env_nested_max_split": 2}, "S_DB_LIMITS_PER_DAY=3\n"),
        ({"env_prefix": "S_"}, 'S_DB={"host": "a"}\n'),
        ({"env_ignore_empty": True, "env_parse_none_str": "none"}, "DEBUG=\nMOTTO=none\n"),
    ],
)
def test_base_settings_gets_what_it_would_read_from_the_file(tmp_path, monkeypatch, config, text):
    monkeypatch.setattr("os.environ", {})
    (file := tmp_path / ".env").write_text(text, encoding="utf-8")
    model = settings_class(**config)
    assert folders.load(model, to_texts(text))[0] == model(_env_file=file) != model()


def test_the_exact_name_of_a_field_takes_precedence_with_a_warning():
    settings, (warning,) = folders.load(settings_class(env_prefix="S_"), {"motto": "exact", "S_MOTTO": "other"})
    assert (settings.motto, warning.endswith(": S_MOTTO")) == ("exact", True)


def test_a_secret_fills_the_field_of_its_variable():
    converter = models.Model(settings_class(env_prefix="S_"), has_secrets=True)
    assert converter.declares("S_MOTTO")
    assert converter.convert({"S_MOTTO": "hunter2"}, {"S_MOTTO"}).motto == "hunter2"


@dataclasses.dataclass
class Plain:
    debug: bool = True
    motto: str = "hello"


@pytest.mark.parametrize("allows_empty", [False, True])
def test_a_folder_without_a_matching_key_counts_as_empty(monkeypatch, allows_empty):
    source = types.SimpleNamespace(
        prefix="/kv/shop/",
        send_report=None,
        has_secrets=False,
        allows_empty=allows_empty,
        starts_empty=False,
        is_development=False,
    )
    monkeypatch.setattr(live.caches, "Caches", lambda *_: None)
    settings = live.Settings(Plain, source, models.Model(Plain), None)
    assert not settings._to_converted(sources.Snapshot(to_texts("debug=false\nPORT=1\n"), 1)).settings.debug
    snapshot = sources.Snapshot(to_texts("DEBUG=false\n"), 1)
    if allows_empty:
        assert settings._to_converted(snapshot).settings == Plain()
    else:
        with pytest.raises(models.InvalidSettingsError, match="DEBUG"):
            settings._to_converted(snapshot)


@pytest.mark.parametrize(
    ("model", "name", "text"),
    [(Plain, "a.yaml", "motto: null"), (Plain, "a.yaml", "motto: ~"), (Database, "a.json", '{"host": null}')],
)
def test_a_null_does_not_reach_a_text_field_as_text(model, name, text):
    with pytest.raises(models.InvalidSettingsError):
        folders.load(model, to_texts(text, name))


def test_the_text_null_stays_text():
    assert folders.load(Plain, to_texts("motto: 'null'", "a.yaml"))[0].motto == "null"
