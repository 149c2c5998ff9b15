"""The saved values of a role, and the caches of its Python client, last only as long as their role and folder."""

import json
import stat

import pytest

from nodeagent.supervision import saved_settings
from tiercast.settings import cache_file

TILL = cache_file.Cached("/kv/till/", 7, {"printer": "usb0"})


def write_cache(server, name, prefix):
    path = server / "state/till" / saved_settings.CACHE_FOLDER / name
    cache_file.save(path, cache_file.Cached(prefix, 7, {"printer": "usb0"}))
    return path


def test_saved_values_are_private_and_serve_only_their_folder(tmp_path):
    saved_settings.store(tmp_path, "till", TILL)
    assert saved_settings.load(tmp_path, "till", "/kv/till/") == TILL
    assert saved_settings.load(tmp_path, "till", "/kv/shop/") is None
    assert stat.S_IMODE((tmp_path / "settings").stat().st_mode) == 0o700


@pytest.mark.parametrize("content", [b"", b"\xff", json.dumps({"prefix": "/kv/till/"}).encode()])
def test_damaged_values_count_as_none(tmp_path, content):
    saved_settings.store(tmp_path, "till", TILL)
    (tmp_path / "settings/till.json").write_bytes(content)
    assert saved_settings.load(tmp_path, "till", "/kv/till/") is None


@pytest.mark.parametrize(
    ("role", "published", "caches"),
    [
        ("till", ("/kv/",), {"own", "other"}),
        ("till", ("/kv/till/",), {"own"}),
        ("till", ("/kv/shop/",), {"other"}),
        ("till", ("/kv/till/part/",), set()),
        ("shop", ("/kv/",), set()),
    ],
)
def test_values_are_deleted_with_their_role_or_folder(tmp_path, role, published, caches):
    saved_settings.store(tmp_path, "till", TILL)
    write_cache(tmp_path, "own", "/kv/till/")
    folder = write_cache(tmp_path, "other", "/kv/shop/").parent
    (tmp_path / "state/renamed").symlink_to("./till/.")
    assert saved_settings.remove_withdrawn(tmp_path, {role}, published)
    assert (saved_settings.load(tmp_path, "till", "/kv/till/") is not None) == ("own" in caches)
    assert {path.name for path in folder.iterdir()} == caches
